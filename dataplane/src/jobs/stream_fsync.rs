//! Makes stream parts durable, on a separate thread because a flush can take arbitrarily long. The sender discards
//! acknowledged parts and cannot read them again. Each flush covers all parts that are complete when it starts (group
//! commit), so a fast stream needs few flushes and never waits for one.
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender, unbounded};
use dwcp_abi::wire::StreamPart;
use nix::errno::Errno;
use nix::unistd::fdatasync;

/// A handle to the fsync thread. Dropping it stops the thread.
pub(super) struct FsyncThread {
    parts: Sender<StreamPart>,
    /// Each batch of flushed parts, with the result of its flush.
    pub(super) flushed: Receiver<(Vec<StreamPart>, Result<(), Errno>)>,
}

impl FsyncThread {
    /// Starts the thread for one file.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub(super) fn start(job: u64, file: &Arc<OwnedFd>) -> io::Result<Self> {
        let (parts, complete) = unbounded::<StreamPart>();
        let (results, flushed) = unbounded();
        let file = Arc::clone(file);
        thread::Builder::new().name(format!("settle-{job}")).spawn(move || {
            while let Ok(first) = complete.recv() {
                let mut all = vec![first];
                all.extend(complete.try_iter());
                let result = fdatasync(&file);
                // A closed channel means that the job was abandoned.
                if results.send((all, result)).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { parts, flushed })
    }

    /// Queues a complete part for the next flush.
    pub(super) fn push(&self, part: StreamPart) {
        // If the thread has exited, the reader of its results notices that.
        let _ = self.parts.send(part);
    }
}
