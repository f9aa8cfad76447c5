//! Ends a backup before its scratch files run out of space, because QEMU would then fail the guest's writes.
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use super::companion::Companion;
use super::state;
use crate::Problem;

/// A thread that watches the space. The backup ends with it.
pub(super) struct Watch {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Result<(), Problem>>,
}

struct Scratch {
    file: File,
    directory: PathBuf,
    /// The backup ends if less than this is free.
    margin_bytes: u64,
}

impl Watch {
    /// `abort` ends the backup when it is dropped.
    pub(super) fn start(paths: impl Iterator<Item = String>, abort: Companion) -> Result<Self, Problem> {
        let files = paths.map(|path| Scratch::open(Path::new(&path))).collect::<Result<Vec<_>, _>>()?;
        let (stop, stopped) = mpsc::channel();
        let watch = move || {
            let _abort = abort;
            loop {
                files.iter().try_for_each(Scratch::keep_space)?;
                if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return Ok(());
                }
            }
        };
        let thread = thread::Builder::new().name("scratch".to_owned()).spawn(watch);
        Ok(Self {
            stop,
            thread: thread.map_err(|error| Problem::failure(format!("cannot start a thread: {error}")))?,
        })
    }

    /// Ends the backup.
    ///
    /// # Errors
    /// The thread had ended it before.
    pub(super) fn stop(self) -> Result<(), Problem> {
        drop(self.stop);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Scratch {
    fn open(path: &Path) -> Result<Self, Problem> {
        let file = File::options().write(true).open(path).map_err(Problem::at("open", path))?;
        let directory = state::parent(path).to_owned();
        // The abort takes a moment, in which a guest on fast storage writes a lot.
        let margin_bytes = (state::free_bytes(&directory)? / 4).min(MARGIN_BYTES_MAX);
        Ok(Self { file, directory, margin_bytes })
    }

    fn keep_space(&self) -> Result<(), Problem> {
        // The file grows at its end. Space that is reserved there covers the abort if another program takes all the rest.
        let end = self.file.metadata().map_err(Problem::at("read a file in", &self.directory))?.len();
        let reserved =
            fallocate(&self.file, FallocateFlags::FALLOC_FL_KEEP_SIZE, end.cast_signed(), RESERVE_BYTES);
        let is_full = matches!(reserved, Err(Errno::ENOSPC | Errno::EDQUOT));
        if !is_full && state::free_bytes(&self.directory)? >= self.margin_bytes {
            return Ok(());
        }
        let message = format!(
            "{} is running out of space for the blocks that the guest overwrites during the copy",
            self.directory.display()
        );
        Err(Problem::failure(message)
            .with_hint("the standby keeps its version; free space there, and run the command again"))
    }
}

const INTERVAL: Duration = Duration::from_millis(20);
const RESERVE_BYTES: i64 = 32 << 20;
const MARGIN_BYTES_MAX: u64 = 4 << 30;
