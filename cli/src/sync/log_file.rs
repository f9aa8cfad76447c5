//! The file of `--log-file`, in rsync's format. Some backup scripts ignore the exit code, and instead search this file for
//! `rsync:`, `rsync error:` and error numbers.
use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::time::SystemTime;

use dwcp_api::Timestamp;
use nix::errno::Errno;

use super::format::local_time;
use crate::exit::CliError;

/// A log that is open for appending.
pub(crate) struct LogFile(File);

impl LogFile {
    pub(crate) fn open(path: &OsStr) -> Result<Self, CliError> {
        let file = File::options().append(true).create(true).open(path);
        file.map(Self).map_err(|error| CliError::usage(format!("--log-file cannot be opened: {error}")))
    }

    /// Appends the lines, each after the time and the process ID.
    pub(crate) fn write(&self, lines: impl Iterator<Item = String>) -> Result<(), CliError> {
        let prefix = format!("{} [{}]", local_time(Timestamp::from(SystemTime::now())), std::process::id());
        let text: String = lines.map(|line| format!("{prefix} {line}\n")).collect();
        let written = (&self.0).write_all(text.as_bytes());
        written.map_err(|error| CliError::general(format!("--log-file cannot be written: {error}")))
    }
}

/// A failure as rsync words it: after `rsync:`, and ending with the system's error and its number if there is one.
pub(crate) fn marked(failure: &str) -> String {
    let failure = failure.replace('\n', " ");
    let Some(errno) = errno_in(&failure) else { return format!("rsync: {failure}") };
    let (cause, number) = (errno.desc(), errno as i32);
    match failure.rsplit_once(cause) {
        Some((before, after)) => format!("rsync: {before}{cause} ({number}){after}"),
        None => format!("rsync: {failure}: {cause} ({number})"),
    }
}

/// The system's error in a failure. Nodes report failures as text, in the form `PATH: ACTION: ERROR; FIX`.
pub(super) fn errno_in(failure: &str) -> Option<Errno> {
    // The receiver checks the free space before it writes a large file, so no system call fails.
    if failure.contains(LACKS_SPACE) {
        return Some(Errno::ENOSPC);
    }
    let known =
        (1..=Errno::EHWPOISON as i32).map(Errno::from_raw).filter(|errno| *errno != Errno::UnknownErrno);
    // The path comes first, and may contain anything.
    failure.rsplit([':', ';', '(']).find_map(|part| known.clone().find(|errno| errno.desc() == part.trim()))
}

const LACKS_SPACE: &str = "are free at the receiver: free some space there";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_follows_the_error() {
        for (failure, end) in [
            ("a: cannot write it: No space left on device; free space", "device (28); free space"),
            (
                "a: No space left on device: free up space at the receiver",
                "device (28): free up space at the receiver",
            ),
            ("a: needs 2.0 MB, and 0.1 MB are free at the receiver: free some space there", "on device (28)"),
            ("No space left on device: cannot read it: Permission denied", "it: Permission denied (13)"),
            ("a: cannot read it: Is a directory (at the sender)", "directory (21) (at the sender)"),
            ("the far end is silent", "silent"),
        ] {
            let line = marked(failure);
            assert!(line.starts_with("rsync: ") && line.ends_with(end), "{line}");
        }
    }
}
