//! Separates failures that the request caused, such as a mistyped path, from faults of a node or its storage. The
//! shipped alerts page only for faults. An unknown cause counts as a fault.
use dwcp_outcome::{Cause, CauseKind};
use nix::errno::Errno;

impl super::JobRecord {
    /// Whether the job's error is only the request's fault.
    pub(crate) fn blames_request(&self) -> bool {
        are_request_errors(&self.causes)
    }
}

fn are_request_errors(causes: &[Cause]) -> bool {
    !causes.is_empty() && causes.iter().all(blames_request)
}

fn blames_request(cause: &Cause) -> bool {
    cause.kind.is_omission()
        || matches!(cause.kind, CauseKind::NoExport | CauseKind::ExportDenied | CauseKind::MissingParent)
        || cause.errno.is_some_and(|errno| PATH_ERRORS.contains(&Errno::from_raw(errno.into())))
}

const PATH_ERRORS: [Errno; 5] =
    [Errno::ENOENT, Errno::ENOTDIR, Errno::EISDIR, Errno::EACCES, Errno::ENAMETOOLONG];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_fault_among_request_errors_makes_it_a_fault() {
        let typo = Cause::new(CauseKind::NotFound, "").with_errno(Errno::ENOENT as i32);
        let pipe = Cause::new(CauseKind::SpecialFile, "");
        let fault = Cause::new(CauseKind::Io, "no export covers it: Permission denied");
        assert!(are_request_errors(&[typo.clone(), pipe, Cause::new(CauseKind::NoExport, "")]));
        assert!(!are_request_errors(&[typo, fault]));
        assert!(!are_request_errors(&[Cause::new(CauseKind::Unknown, "")]));
        assert!(!are_request_errors(&[]));
    }
}
