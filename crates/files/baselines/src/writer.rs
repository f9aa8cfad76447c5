//! The background thread that stores sent files as baselines. It copies files, evicts old
//! versions and saves the catalog of sent files. Used by [`super::sender_cache`].
use std::borrow::Borrow;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError, bounded};
use dwcp_abi::wire::{CHUNK_BYTES, ContentId};

use crate::sent_catalog::{SentCatalog, Tag};
use crate::store::Store;
use dwcp_fstree::{Content, FileStamp};
use dwcp_sys::roots::MountTable;

/// A handle to the writer thread.
pub(crate) struct BaselineWriter {
    sent: Arc<SentCatalog>,
    /// `None` once shutdown has begun.
    commands: Mutex<Option<Sender<WriterCommand>>>,
    /// Carries no messages; it closes when the thread exits.
    ended: Receiver<()>,
}

pub(crate) enum WriterCommand {
    Keep(Box<DeliveredFile>),
    Evict,
}

/// A file that a peer has received in full.
pub(crate) struct DeliveredFile {
    pub(crate) peer: Tag,
    pub(crate) file: Content,
    /// The file's path at delivery, since it may be gone by the time it is copied. Empty if unknown.
    pub(crate) path: Arc<[u8]>,
    pub(crate) seen: FileStamp,
    pub(crate) content: ContentId,
    /// It is the last field, so that it outlasts the descriptor.
    pub(crate) _hold: Option<Box<dyn Send>>,
}

impl Borrow<Content> for DeliveredFile {
    fn borrow(&self) -> &Content {
        &self.file
    }
}

/// Smallest file that is stored. Smaller ones save too little to justify a copy.
pub(crate) const STORED_BYTES_MIN: u64 = CHUNK_BYTES as u64 / 2;
/// Queue capacity. Files that do not fit are not stored.
const QUEUE_MAX: usize = 1024;
/// Only this many queued files keep their pages. Later ones are read from their storage again.
const CACHED_MAX: usize = 32;
/// A version may take at most 1/N of the store.
const SHARE_MAX: u64 = 2;
/// The catalog is saved after this much idle time, because the machine may be powered off right after a backup.
const QUIET: Duration = Duration::from_secs(2);
/// Interval between saves while files keep arriving. Each file changes the catalog, which may be megabytes long.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// How long shutdown waits for the queue. `dwcp server` kills the process after ten seconds, and the kernel may need
/// five of them to release the workers' buffers.
const STOP_MAX: Duration = Duration::from_secs(3);

impl BaselineWriter {
    /// Starts the thread.
    pub(crate) fn start(store: &Arc<Store>, sent: &Arc<SentCatalog>) -> io::Result<Self> {
        let ((commands, received), (ends, ended)) = (bounded(QUEUE_MAX), bounded(0));
        let (store, noting) = (Arc::clone(store), Arc::clone(sent));
        thread::Builder::new().name("baselines".into()).spawn(move || {
            run(&store, &noting, &received);
            drop(ends);
        })?;
        Ok(Self { sent: Arc::clone(sent), commands: Mutex::new(Some(commands)), ended })
    }

    pub(crate) fn submit(&self, command: WriterCommand) {
        let Some(commands) = self.lock().clone() else { return };
        if let WriterCommand::Keep(delivered) = &command
            && commands.len() < CACHED_MAX
        {
            // The copy can then use the pages that the transfer has read.
            delivered.file.keep_pages();
        }
        if let Err(TrySendError::Full(WriterCommand::Keep(_))) = commands.try_send(command) {
            tracing::debug!("baseline queue is full; a sent file is not stored as a baseline");
        }
    }

    /// Closes the queue and waits up to [`STOP_MAX`] for it to drain. The catalog is saved in either case.
    pub(crate) fn stop(&self) {
        drop(self.lock().take());
        if self.ended.recv_timeout(STOP_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::info!(
                "stopping before all sent files were stored as baselines; their next transfer may send more data"
            );
            self.sent.save();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Sender<WriterCommand>>> {
        self.commands.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn run(store: &Store, sent: &SentCatalog, commands: &Receiver<WriterCommand>) {
    let mut saved = Instant::now();
    let mut noted_mount = None;
    loop {
        let command = commands.recv_timeout(QUIET);
        if command.is_err() || saved.elapsed() >= SAVE_INTERVAL {
            sent.save();
            saved = Instant::now();
            noted_mount = None;
        }
        match command {
            Ok(WriterCommand::Keep(arrived)) => {
                // The files of one job mostly share their mount, and the table may be long.
                if noted_mount.replace(arrived.seen.device) != Some(arrived.seen.device) {
                    let path = Path::new(OsStr::from_bytes(&arrived.path));
                    store.mounts.note(&MountTable::read().unwrap_or_default(), path);
                }
                keep(store, sent, *arrived);
            }
            Ok(WriterCommand::Evict) => store.enforce_limits(),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Whether a file of this size may be stored.
pub(crate) fn accepts(store: &Store, size: u64) -> bool {
    (STORED_BYTES_MIN..=store.lock().rules().bytes_max / SHARE_MAX).contains(&size)
}

fn keep(store: &Store, sent: &SentCatalog, delivered: DeliveredFile) {
    let DeliveredFile { peer, seen, content, .. } = delivered;
    let path = Arc::clone(&delivered.path);
    let noted = sent.note(peer, &delivered.file, &path, seen.size.unsigned_abs(), content);
    // A file without a path has been deleted.
    if path.is_empty() {
        return;
    }
    if let Err(error) = noted.and_then(|()| store.keep(delivered, &path, &seen, content)) {
        tracing::warn!(%error, "cannot store a sent file as a baseline; its next transfer may send more data");
    }
}
