//! The output of daemons. If a test panics, the end of each of its logs is printed, and the whole logs are copied to
//! `test-logs/failed/TEST` in the target directory.
use std::cell::RefCell;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Once};
use std::{io, panic, thread};

use anyhow::{Context as _, Result};

use crate::process::build_directory;

/// A log file that belongs to the test on the current thread. It stays open until that thread ends, so a failure can
/// show it even if the daemon has stopped and its directory is gone.
pub struct Log(Arc<OpenLog>);

struct OpenLog {
    name: String,
    file: File,
}

impl Log {
    /// Opens a file for appending. `name` identifies it in a failure's output.
    pub fn open(name: &str, path: &Path) -> Result<Self> {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let print_message = panic::take_hook();
            panic::set_hook(Box::new(move |information| {
                print_message(information);
                report();
            }));
        });
        let file = File::options().create(true).read(true).append(true).open(path);
        let file = file.with_context(|| path.display().to_string())?;
        let log = Arc::new(OpenLog { name: name.to_owned(), file });
        UNREPORTED.with_borrow_mut(|logs| {
            // A long benchmark would otherwise run out of descriptors.
            logs.drain(..logs.len().saturating_sub(LOGS_MAX - 1));
            logs.push(Arc::clone(&log));
        });
        Ok(Self(log))
    }

    /// Makes a command write both of its outputs to this log.
    pub fn capture<'a>(&self, command: &'a mut Command) -> io::Result<&'a mut Command> {
        Ok(command.stdin(Stdio::null()).stdout(self.0.file.try_clone()?).stderr(self.0.file.try_clone()?))
    }

    /// Everything that was written so far.
    pub fn text(&self) -> String {
        read(&self.0.file)
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        // A panic that another thread passes on with `resume_unwind` does not run the hook on this thread.
        if thread::panicking() {
            report();
        }
    }
}

/// Prints and keeps this thread's logs, each at most once. A program that fails without a panic calls this itself.
pub fn report() {
    let directory = kept_directory();
    for (number, log) in (1..).zip(UNREPORTED.try_with(RefCell::take).unwrap_or_default()) {
        let text = read(&log.file);
        let path = directory.join(format!("{number}-{}.log", log.name));
        match fs::create_dir_all(&directory).and_then(|()| fs::write(&path, &text)) {
            Ok(()) => eprintln!("the log of {}, which is kept in {}, ends with:", log.name, path.display()),
            Err(error) => eprintln!("the log of {}, which cannot be kept ({error}), ends with:", log.name),
        }
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(LINES_SHOWN)..].iter().for_each(|line| eprintln!("  {line}"));
    }
}

/// The harness names each test's thread after the test.
fn kept_directory() -> PathBuf {
    let test = thread::current().name().unwrap_or("unnamed").replace("::", ".");
    build_directory()
        .with_file_name("test-logs")
        .join("failed")
        .join(format!("{test}.{}", std::process::id()))
}

/// Reads a whole file without moving the offset, which its writer shares.
pub(crate) fn read(file: &File) -> String {
    let mut bytes = Vec::new();
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = file.read_at(&mut buffer, bytes.len() as u64) {
        bytes.extend_from_slice(&buffer[..count]);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

thread_local! {
    static UNREPORTED: RefCell<Vec<Arc<OpenLog>>> = const { RefCell::new(Vec::new()) };
}

const LINES_SHOWN: usize = 25;
const LOGS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_keeps_a_log_whose_directory_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let log = Log::open("oslo", &directory.path().join("log")).unwrap();
        assert!(log.capture(Command::new("echo").arg("the cause")).unwrap().status().unwrap().success());
        drop(log);
        drop(directory);
        assert!(!kept_directory().exists());
        panic::catch_unwind(|| panic!("a deliberate failure")).unwrap_err();
        assert_eq!(fs::read_to_string(kept_directory().join("1-oslo.log")).unwrap(), "the cause\n");
        fs::remove_dir_all(kept_directory()).unwrap();
    }
}
