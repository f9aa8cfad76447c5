//! Appends the JSON lines to `dwcp.log` in `$LOGS_DIRECTORY`, in addition to the process's own stream. All processes of
//! a node share the file. Each line is one `O_APPEND` write to a freshly opened file, so lines do not interleave and
//! any tool may rename or delete the file.
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::{Fields, json};

/// The directory of the log file: the first in `$LOGS_DIRECTORY`, which systemd sets (systemd.exec(5)).
#[must_use]
pub fn directory() -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("LOGS_DIRECTORY")?).next().filter(|path| path.is_absolute())
}

/// The layer that writes the file. A thread does the writing, so that stalled storage does not block the caller.
pub(crate) struct LogFile {
    directory: PathBuf,
    component: &'static str,
    /// The thread starts with the first event, because it must inherit the signal mask that the process sets up.
    queue: OnceLock<SyncSender<String>>,
}

impl LogFile {
    pub(crate) fn new(directory: PathBuf, component: &'static str) -> Self {
        Self { directory, component, queue: OnceLock::new() }
    }

    fn start_writer(&self) -> SyncSender<String> {
        let (queue, lines) = sync_channel::<String>(QUEUED_LINES_MAX);
        let directory = self.directory.clone();
        let write = move || lines.iter().for_each(|line| append(&directory, &line));
        // Without the thread, the queue is disconnected and the lines reach only the process's stream.
        drop(std::thread::Builder::new().name("log".to_owned()).spawn(write));
        queue
    }
}

impl<S: Subscriber> Layer<S> for LogFile {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = *event.metadata().level();
        let line = json::line(level, self.component, &fields);
        if level == Level::ERROR {
            // The process may exit right after an error.
            return append(&self.directory, &line);
        }
        // If the queue is full, the line reaches only the process's stream.
        drop(self.queue.get_or_init(|| self.start_writer()).try_send(line));
    }
}

/// Appends a line. A failure is ignored, because the process's stream has the line too.
pub(crate) fn append(directory: &Path, line: &str) {
    drop(append_and_rotate(directory, line, FILE_BYTES_MAX));
}

fn append_and_rotate(directory: &Path, line: &str, bytes_max: u64) -> io::Result<()> {
    let path = directory.join("dwcp.log");
    let mut file = OpenOptions::new().append(true).create(true).mode(0o640).open(&path)?;
    file.write_all(line.as_bytes())?;
    // Another process may have rotated the file already, so the size at the path is checked under the lock.
    if file.metadata()?.len() >= bytes_max
        && file.try_lock().is_ok()
        && fs::metadata(&path)?.len() >= bytes_max
    {
        fs::rename(&path, directory.join("dwcp.log.1"))?;
    }
    Ok(())
}

const FILE_BYTES_MAX: u64 = 64 << 20;
const QUEUED_LINES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn a_full_file_replaces_the_previous_one() {
        let directory = tempfile::tempdir().unwrap();
        for line in ["a\n", "b\n", "c\n", "d\n", "e\n"] {
            append_and_rotate(directory.path(), line, 4).unwrap();
        }
        let read = |name| fs::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!([read("dwcp.log.1"), read("dwcp.log")], ["c\nd\n", "e\n"]);
    }

    #[test]
    fn errors_are_written_immediately_and_other_events_soon() {
        let directory = tempfile::tempdir().unwrap();
        let read = || fs::read_to_string(directory.path().join("dwcp.log")).unwrap();
        let subscriber = tracing_subscriber::registry().with(LogFile::new(directory.path().into(), "test"));
        tracing::subscriber::with_default(subscriber, || {
            tracing::error!("first");
            assert!(read().contains(r#""level":"error","component":"test","message":"first""#));
            tracing::info!("second");
        });
        let deadline = Instant::now() + Duration::from_secs(60);
        while !read().contains("second") {
            assert!(Instant::now() < deadline);
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }
}
