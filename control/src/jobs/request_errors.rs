//! Separates failures that the request caused, such as a mistyped path, from faults of a node or its storage. The
//! shipped alerts page only for faults.
//!
//! Both this node and its peers report failed entries only as text, so the classification matches on that text. An
//! unknown cause counts as a fault.
use dwcp_abi::wire::FailedEntry;
use nix::errno::Errno;

impl super::JobRecord {
    /// Whether the job's error is only the request's fault.
    pub(crate) fn blames_request(&self) -> bool {
        self.error.as_deref().is_some_and(is_request_error)
    }
}

/// Whether every line of a failed job's error blames the request.
fn is_request_error(error: &str) -> bool {
    !error.is_empty() && error.lines().all(blames_request)
}

fn blames_request(line: &str) -> bool {
    let entry = FailedEntry::parse(line);
    let cause = entry.map_or(line, |entry| entry.reason);
    entry.is_some_and(|entry| entry.is_omitted)
        || PATH_ERRORS.iter().any(|errno| cause.contains(errno.desc()))
        || EXPORT_REFUSALS.iter().any(|refusal| cause.contains(refusal))
}

const PATH_ERRORS: [Errno; 5] =
    [Errno::ENOENT, Errno::ENOTDIR, Errno::EISDIR, Errno::EACCES, Errno::ENAMETOOLONG];
/// The messages with which `RuntimeConfig::covering` in the dataplane refuses a path.
const EXPORT_REFUSALS: [&str; 3] =
    ["no export covers it", "may not read the export", "may not write the export"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_fault_among_request_errors_makes_it_a_fault() {
        let line = |path, is_omitted, reason| FailedEntry { path, is_omitted, reason }.to_string();
        let typo = line("/srv/tpyo", false, "cannot open: No such file or directory; check the path");
        let pipe = line("/srv/fifo", true, "a named pipe is not sent");
        let fault = line("/srv/Permission denied", false, "cannot read: I/O error");
        assert!(is_request_error(&format!("{typo}\n{pipe}")));
        assert!(is_request_error("bakups/: no export covers it; `dwcp exports add` at the peer makes one"));
        assert!(!is_request_error(&format!("{typo}\n{fault}")));
        assert!(!is_request_error("gave up after 5 attempts; last error: connection refused"));
        assert!(!is_request_error(""));
    }
}
