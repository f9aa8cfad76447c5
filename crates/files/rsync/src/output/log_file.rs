//! The file of `--log-file`, in rsync's format. Some backup scripts ignore the exit code, and instead search this file for
//! `rsync:`, `rsync error:` and error numbers.
use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::sync::Once;
use std::time::SystemTime;

use dwcp_api::Timestamp;
use dwcp_terminal::output::{self, plain};

use super::format::local_time;

/// A log that is open for appending. As in rsync, a log that cannot be written does not stop the transfer.
pub(crate) struct LogFile(Option<File>);

impl LogFile {
    pub(crate) fn open(path: &OsStr) -> Self {
        let file = File::options().append(true).create(true).open(path);
        Self(
            file.inspect_err(|error| {
                warn(&format!("cannot open {}: {error}", plain(&path.to_string_lossy())))
            })
            .ok(),
        )
    }

    /// Appends the lines, each after the time and the process ID.
    pub(crate) fn write(&self, lines: impl Iterator<Item = String>) {
        let Some(mut file) = self.0.as_ref() else { return };
        let prefix = format!("{} [{}]", local_time(Timestamp::from(SystemTime::now())), std::process::id());
        let text: String = lines.map(|line| format!("{prefix} {line}\n")).collect();
        if let Err(error) = file.write_all(text.as_bytes()) {
            warn(&format!("cannot write the log: {error}"));
        }
    }
}

/// Reports the first error of the log.
fn warn(cause: &str) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| output::error(&format!("dwcp: warning: --log-file: {cause}; continuing without it")));
}
