//! Decides whether a remote shell has failed to log in, or has run a command that has failed. No other program is tried
//! after a failed login, because another login would ask for the password again, and could get this host banned.
//!
//! The exit status cannot decide that. ssh(1) exits with 255 after its own errors, but it also passes on the 255 of a
//! forced command such as the Perl rrsync. The last line of the error output shows which of them has failed.

/// Where the remote shell reports its own errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorLog {
    /// It is not known to be OpenSSH, or it is quiet.
    Unknown,
    /// OpenSSH writes them to standard error, and ends each line with CR LF.
    StandardError,
    /// OpenSSH writes them to a file or to syslog.
    Elsewhere,
}

/// How a remote shell has ended without an answer from the far end.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Exit<'a> {
    /// `None` if a signal has killed it, or if it is still running.
    pub(crate) status: Option<i32>,
    /// The end of its error output, if that was captured.
    pub(crate) errors: Option<&'a [u8]>,
    /// It has written to standard output, which only the remote account does.
    pub(crate) has_output: bool,
}

impl Exit<'_> {
    pub(super) fn is_failed_login(&self, log: ErrorLog) -> bool {
        let line = self.last_line();
        match self.status {
            None => true,
            Some(255) if self.errors.is_none() || log == ErrorLog::Elsewhere => !self.has_output,
            Some(255) if log == ErrorLog::StandardError => line.ends_with("\r\n"),
            // This is how `ssh -q` fails.
            Some(255) if line.is_empty() => !self.has_output,
            Some(255) => line.ends_with("\r\n") || contains_any(&line, SSH_ERRORS),
            // CR LF proves nothing here, because a shell on Windows prints it too.
            Some(_) => contains_any(&line, OTHER_CLIENTS_ERRORS),
        }
    }

    /// Whether the login shell has not found the program, or cannot run it.
    pub(super) fn is_missing_program(&self) -> bool {
        // csh and tcsh exit with 1, unlike a POSIX shell or fish.
        matches!(self.status, Some(126 | 127)) || self.last_line().contains(": Command not found.")
    }

    /// The last message, with its line ending.
    fn last_line(&self) -> String {
        let text = String::from_utf8_lossy(self.errors.unwrap_or_default());
        let is_message = |line: &&str| {
            !line.trim().is_empty() && !VERBOSE_LINES.iter().any(|start| line.starts_with(start))
        };
        text.split_inclusive('\n').rfind(is_message).unwrap_or_default().to_owned()
    }
}

fn contains_any(line: &str, phrases: &[&str]) -> bool {
    let line = line.to_lowercase();
    phrases.iter().any(|phrase| line.contains(phrase))
}

/// The errors of ssh clients and their wrappers that exit with 255.
const SSH_ERRORS: &[&str] = &[
    "ssh: ",
    "permission denied",
    "password",
    "authentication",
    "host key",
    "connection closed",
    "connection refused",
    "connection reset",
    "timed out",
    "disconnect",
];
/// The errors of sshpass, Dropbear and plink, which have other exit statuses.
const OTHER_CLIENTS_ERRORS: &[&str] =
    &["permission denied, please try again", "dbclient: ", "fatal error: no supported authentication"];
/// `ssh -v` prints these after the remote command's own output.
const VERBOSE_LINES: &[&str] = &["debug1: ", "debug2: ", "debug3: ", "Transferred: ", "Bytes per second: "];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_message_shows_whether_ssh_or_the_command_has_failed() {
        use ErrorLog::{Elsewhere, StandardError, Unknown};
        for (log, status, errors, is_failed_login) in [
            (StandardError, 255, "Banner\nann@far: Permission denied (password).\r\n", true),
            (StandardError, 255, "Permission denied, please try again.\r\nrrsync: not rsync\n", false),
            (StandardError, 255, "gate: permission denied\ndebug1: Exit status 255\r\n", false),
            (StandardError, 255, "", false),
            (Elsewhere, 255, "Banner\n", true),
            (Unknown, 255, "", true),
            (Unknown, 255, "Unable to negotiate with 192.0.2.1\r\n", true),
            (Unknown, 255, "Host key verification failed.\n", true),
            (Unknown, 255, "rrsync: SSH_ORIGINAL_COMMAND='dwcp temporary-node' is not rsync\n", false),
            (Unknown, 5, "Permission denied, please try again.\r\n", true),
            (StandardError, 1, "dwcp: Permission denied.\n", false),
            (StandardError, 1, "'dwcp' is not recognized as a command\r\n", false),
        ] {
            let exit = Exit { status: Some(status), errors: Some(errors.as_bytes()), has_output: false };
            assert_eq!(exit.is_failed_login(log), is_failed_login, "{log:?} {status} {errors:?}");
        }
    }
}
