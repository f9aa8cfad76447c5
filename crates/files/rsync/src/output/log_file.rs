//! The file of `--log-file`, in rsync's format. Some backup scripts ignore the exit code, and instead search this file for
//! `rsync:`, `rsync error:` and error numbers.
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::sync::Once;
use std::time::SystemTime;

use dwcp_api::Timestamp;
use dwcp_terminal::output::{self, plain};

use super::format::local_time;

/// A log that is open for appending. As in rsync, a log that cannot be written does not stop the transfer.
pub(crate) struct LogFile {
    path: OsString,
    /// It is used if the path cannot be opened later, as after `--copy-as`.
    first: Option<File>,
}

impl LogFile {
    pub(crate) fn open(path: &OsStr) -> Self {
        let first = open(path)
            .inspect_err(|error| warn(&format!("cannot open {}: {error}", plain(&path.to_string_lossy()))));
        Self { path: path.to_owned(), first: first.ok() }
    }

    /// Appends the lines, each after the time and the process ID. A regular file is opened again, because a watch outlasts
    /// the rotation of its log.
    pub(crate) fn write(&self, lines: impl Iterator<Item = String>) {
        let Some(first) = &self.first else { return };
        let is_regular = first.metadata().is_ok_and(|found| found.is_file());
        let current = is_regular.then(|| open(&self.path).ok()).flatten();
        let mut file = current.as_ref().unwrap_or(first);
        let prefix = format!("{} [{}]", local_time(Timestamp::from(SystemTime::now())), std::process::id());
        let text: String = lines.map(|line| format!("{prefix} {line}\n")).collect();
        if let Err(error) = file.write_all(text.as_bytes()) {
            warn(&format!("cannot write the log: {error}"));
        }
    }
}

fn open(path: &OsStr) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

/// Reports the first error of the log.
fn warn(cause: &str) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| output::error(&format!("dwcp: warning: --log-file: {cause}; continuing without it")));
}
