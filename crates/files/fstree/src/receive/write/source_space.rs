//! Lets a move within a nearly full disk continue where it is. Before a file that does not fit, the receiver makes a
//! [checkpoint](crate::receive::receipts), and waits until the sender has removed the confirmed sources. This changes
//! only when the sender gets its receipts, and not which sources it may remove.
//!
//! If the file still does not fit, the attempt ends, and a pass of its own frees the space. Such a pass scans all
//! remaining sources, so a move that needed one for each round would take quadratic time.
use std::fmt::Debug;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::room::free_bytes;
use super::staged::BLOCK_BYTES;
use super::writer::Writer;
use crate::destination::dir_cache::Directory;
use crate::error::TreeError;
use crate::receive::context::Context;
use crate::receive::receipts;

/// The sender of a move, as its receiver reaches it.
pub trait SourceRemover: Debug + Send {
    /// Sends the report's new records at once. The channel gets a message when the sender has acted on all records, and
    /// is closed without one if the sender removes nothing more before the end of the attempt.
    fn request_removal(&self) -> Receiver<()>;
}

/// The account of the space that the next files may use.
#[derive(Debug, Default)]
pub(crate) struct SourceSpace {
    /// `None` if the attempt does not wait for removals, or does so no longer.
    remover: Option<Box<dyn SourceRemover>>,
    /// The bytes that can be written before the free space is measured again.
    headroom: u64,
    /// The number of consecutive waits that have freed nothing for a file that did not fit.
    fruitless_waits: u32,
}

impl SourceSpace {
    pub(super) fn new(remover: Option<Box<dyn SourceRemover>>) -> Self {
        Self { remover, ..Self::default() }
    }

    /// Accounts for an entry with `size` bytes of content. Returns false if it may not fit. The caller then
    /// publishes its staged entries, and calls [`Writer::make_room`].
    pub(crate) fn reserve(&mut self, size: u64) -> bool {
        if self.remover.is_none() {
            return true;
        }
        let rest = self.headroom.checked_sub(size.saturating_add(BLOCK_BYTES));
        self.headroom = rest.unwrap_or(0);
        rest.is_some()
    }

    /// Waits until the sender has removed the confirmed sources, or until `wanted` bytes are free. The entry itself has
    /// only `size` bytes of content.
    fn await_removal(&mut self, root: &Directory, wanted: u64, size: u64) {
        let Some(remover) = &self.remover else { return };
        let free_before = free_bytes(root);
        let removed = remover.request_removal();
        let started = Instant::now();
        // The sender's answer may be queued behind packs that this thread has not taken, so the disk is watched too.
        while free_bytes(root) < wanted {
            match removed.recv_timeout(POLL_INTERVAL) {
                Ok(()) => break,
                Err(RecvTimeoutError::Timeout) if started.elapsed() < PATIENCE => {}
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    self.remover = None;
                    return;
                }
            }
        }
        // A source keeps its blocks until the sender has closed it, and some file systems free them in the background.
        let answered = Instant::now();
        while free_bytes(root) < size && answered.elapsed() < RELEASE_DELAY_MAX {
            std::thread::sleep(POLL_INTERVAL);
        }
        // The sources may be on another disk, or root may be writing into the reserved blocks. A flush and a round trip
        // for each further file would then only slow the job down.
        let free = free_bytes(root);
        if free > free_before {
            self.fruitless_waits = 0;
        } else if free < size.saturating_add(BLOCK_BYTES) {
            self.fruitless_waits += 1;
        }
        if self.fruitless_waits == FRUITLESS_WAITS_MAX {
            self.remover = None;
        }
    }
}

impl Writer {
    /// Measures the free space, and has sources removed if an entry with `size` bytes of content would not fit.
    ///
    /// # Errors
    /// [`TreeError::Destination`] if the checkpoint's flush fails.
    pub(crate) fn make_room(&mut self, cx: &mut Context, size: u64) -> Result<(), TreeError> {
        let Some(root) = cx.tree.destination.opened().cloned() else { return Ok(()) };
        let needed = size.saturating_add(BLOCK_BYTES);
        // The open objects have been promised their space already.
        let wanted = needed.saturating_add(self.objects.unwritten_bytes()).saturating_add(MARGIN_BYTES);
        // The kernel reports an error of the disk only to the first flush, so a running publication must end first.
        if free_bytes(&root) < wanted && cx.ledger.receipts.has_news() && self.staged.await_flush() {
            receipts::checkpoint(cx, self)?;
            cx.ledger.receipts.note_awaited();
            self.source_space.await_removal(&root, wanted, size);
        }
        self.source_space.headroom = free_bytes(&root).saturating_sub(wanted);
        Ok(())
    }
}

/// The space for what no entry announces, such as the growth of directories and the maps of partial files.
const MARGIN_BYTES: u64 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// After this time without an answer, the attempt continues as if the sender removed nothing early.
const PATIENCE: Duration = Duration::from_secs(10);
const RELEASE_DELAY_MAX: Duration = Duration::from_millis(100);
const FRUITLESS_WAITS_MAX: u32 = 3;
