//! A receiver of an order. It verifies segments and pieces from any partner, builds the tree, and serves what it holds.
mod accept;
mod assembler;
mod dry_run;
mod examiner;
mod existing;
mod ledger;
mod old_files;
mod opening;
mod other_names;
mod presence;
mod quick_check;
mod receipt;
mod state;
mod targets;
mod tree;
mod twins;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use crossbeam_channel::RecvError;
use dwcp_abi::wire::{EntryKind, ErrorCode, SyncFlag, TreeOptions};
use dwcp_fstree::{BackupDir, Escaped, FetchScope, Operation, ReadAt as _, Receiver, Request, Root, Window};
use dwcp_sys::payload_counters::copy_payload;

pub use accept::{Accepted, Block};
pub use dry_run::{DryRun, dry_run};
pub use old_files::Base;
pub use presence::presence;
pub use receipt::Receipts;
pub use state::Summary;

use self::assembler::{Assembler, Shared};
use self::examiner::Examiner;
use self::old_files::OldFiles;
use self::opening::{Mode, Rules, open_receiver};
use self::receipt::ReceiptLog;
use self::state::State;
use self::targets::Targets;
use self::tree::TreeWriter;
use crate::block::{self, Withdrawn};
use crate::buffers::PieceBuffer;
use crate::delta_spool::DeltaSpool;
use crate::error::Error;
use crate::holder::{Encoding, Holder, ManifestId, Status};
use crate::lock;
use crate::manifest::{Manifest, Piece, Segment, remove_state};

use crate::pool::{IncomingCopy, Pool};
use crate::release::{Release, has_name};
use crate::runs;

/// Where a receiver puts the tree.
#[derive(Debug)]
pub enum Destination {
    /// A path, with the same rules as the destination of `dwcp send`.
    Path(Root),
    /// The hidden directory of a release, which [`Release::switch`] later puts in place.
    Release(Box<Release>),
    /// A stored copy.
    Pool {
        /// The pool that holds it.
        pool: Pool,
        /// The name of its directory.
        name: String,
        /// Opaque bytes that are stored beside the data.
        rule: Vec<u8>,
    },
}

/// The parameters of a [`Sink`].
#[derive(Debug)]
pub struct SinkSpec {
    /// The manifest to accept.
    pub manifest: ManifestId,
    /// A directory for this part alone. It is created if it is missing.
    pub directory: PathBuf,
    /// Where the tree goes.
    pub destination: Destination,
    /// The order's source as `export/path`. As in a fetch, the source may then send only that name.
    pub source_path: Option<Vec<u8>>,
    /// The order's options. Content is always compared, so `--checksum` and `--skip-unchanged` have no effect.
    pub options: TreeOptions,
    /// The options with values and the filter rules, in the format of a job's `filters` field.
    pub filters: Vec<u8>,
    /// The author may read the destination. Otherwise only the existing files on `receipts` are reused.
    pub may_read: bool,
    /// The previous version, if it is not at the destination. For a release, it must be the current release.
    pub base: Option<Base>,
    /// The record of the files that the author's orders have delivered.
    pub receipts: Option<Receipts>,
    /// The author may set owners, set-ID bits and privileged attributes, and create devices.
    pub privileged: bool,
    /// The backup directory that the safeguards name, as the caller has resolved it.
    pub backup_dir: Option<BackupDir>,
    /// The limit on the total size of the files, such as a pool's reservation.
    pub bytes_max: u64,
}

/// A receiver's part of an order. If it is dropped, its partial files stay and the next [`Sink::open`] resumes them.
#[derive(Debug)]
pub struct Sink {
    shared: Shared,
    spool: DeltaSpool,
    work: Mutex<Work>,
    directory: PathBuf,
    copy: Option<IncomingCopy>,
    release: Option<Release>,
    /// Set if the order must leave a receipt, because its author may not read the destination.
    receipts: Option<Receipts>,
    scope: FetchScope,
    bytes_max: u64,
    deletes: bool,
}

/// The state that changes files. It stays locked while files are opened, staged and committed.
#[derive(Debug)]
struct Work {
    examiner: Examiner,
    /// `None` once the receiver has finished.
    assembler: Option<Assembler>,
    summary: Option<Summary>,
    /// The error that has stopped the part.
    failure: Option<Error>,
}

impl Sink {
    /// Opens the destination, and loads the segments that an earlier process has stored.
    ///
    /// # Errors
    /// The destination or the part's directory cannot be used, or an option is not supported.
    pub fn open(spec: SinkSpec) -> Result<Self, Error> {
        let SinkSpec { directory, mut options, may_read, privileged, bytes_max, .. } = spec;
        let manifest = Manifest::open_in(&directory, spec.manifest)?;
        let state = State::open(&directory)?;
        let summary = if manifest.tail().is_complete { state.result() } else { None };
        let mut release = None;
        let mut default_backup_dir = None;
        let mut may_compare = may_read;
        let (root, copy) = match spec.destination {
            Destination::Path(root) => (root, None),
            Destination::Release(new) if summary.is_none() => {
                let start = release.insert(*new).begin(
                    &manifest,
                    spec.manifest,
                    options,
                    &spec.filters,
                    &directory,
                )?;
                may_compare |= start.is_known;
                default_backup_dir = start.backup_dir;
                if start.keeps_added {
                    options = options.without(TreeOptions::DELETE);
                }
                (start.root, None)
            }
            Destination::Release(new) => (release.insert(*new).resume(options, &spec.filters)?, None),
            Destination::Pool { pool, name, rule } => {
                let copy = pool.begin(&name, &rule)?;
                (copy.destination()?, Some(copy))
            }
        };
        let mut reader =
            root.reader(state.tag).map_err(|errno| Error::system(errno, "open it", b"the destination"))?;
        let parsed = Request::of_order(options, &spec.filters)?;
        if parsed.sync.has(SyncFlag::KeepDirlinks) {
            reader = reader.keeping_dirlinks();
        }
        let rules = Rules {
            options,
            filters: &spec.filters,
            source_path: spec.source_path.as_deref(),
            may_read,
            privileged,
            backup_dir: spec.backup_dir,
            default_backup_dir,
        };
        let receiver = summary.is_none().then(|| open_receiver(root, rules, Mode::Write(&state), &directory));
        let tree = receiver.transpose()?.map(TreeWriter::new);
        let is_named = spec.source_path.as_deref().is_some_and(has_name);
        let old = OldFiles::new(may_compare, spec.base, is_named, spec.receipts.as_ref())?;
        let top = match &spec.source_path {
            Some(path) if is_named => path.rsplit(|byte| *byte == b'/').next(),
            Some(_) | None => None,
        };
        let window = runs::window_of(&reader, top.unwrap_or_default());
        let receipts = if may_read { None } else { spec.receipts };
        // The tree of a release that does not finish is removed, so it needs no receipt.
        let logged = if release.is_none() { receipts.as_ref() } else { None };
        let assembler = tree.map(|tree| Assembler::new(tree, logged.and_then(Receipts::open_log)));
        let sink = Self {
            shared: Shared {
                manifest,
                state,
                reader,
                window,
                ledger: Mutex::default(),
                old,
                targets: Targets::default(),
                is_new_tree: OnceLock::new(),
            },
            spool: DeltaSpool::open(&directory)?,
            work: Mutex::new(Work { examiner: Examiner::new(), assembler, summary, failure: None }),
            directory,
            copy,
            release,
            receipts,
            scope: spec.source_path.map_or_else(FetchScope::default, |path| FetchScope::of(&[path])),
            bytes_max,
            deletes: options.has(TreeOptions::DELETE),
        };
        // The manifest of a rollback was admitted for another order.
        if sink.release.is_some() {
            for number in 1..sink.status().segments {
                sink.admit(&*sink.shared.manifest.segment(number)?)?;
            }
        }
        Ok(sink)
    }

    /// Keeps written pieces in the page cache if partners will request them. Call it before the first piece.
    #[must_use]
    pub fn forwarding(mut self, forwards: bool) -> Self {
        self.shared.targets = Targets::new(forwards);
        self
    }

    /// Whether `directory` has the state of a finished receiver, for which [`Sink::open`] writes nothing.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub fn has_finished(directory: &Path, manifest: ManifestId) -> Result<bool, Error> {
        let is_complete = Manifest::open_in(directory, manifest)?.tail().is_complete;
        Ok(is_complete && State::open(directory)?.result().is_some())
    }

    /// Verifies and stores the segment whose number is [`Status::segments`]. A known segment is ignored.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the source has not signed the bytes as that segment. [`Error::Failed`] if it has, but the
    /// segment is invalid or exceeds what the order allows.
    pub fn add_segment(&self, bytes: &[u8]) -> Result<Status, Error> {
        self.shared.manifest.append(bytes, |segment| self.admit(segment))?;
        Ok(self.status())
    }

    /// Whether [`Sink::step`] has something to do. This call performs no I/O.
    #[must_use]
    pub fn has_work(&self) -> bool {
        let segments = self.shared.manifest.tail().segments;
        segments > 1 && lock(&self.shared.ledger).examined_segments < segments
    }

    /// Looks for a few more pieces in existing and partial files, which raises [`Status::pieces`]. Returns the pieces
    /// that have become held.
    ///
    /// # Errors
    /// The destination is full or unusable.
    pub fn step(&self) -> Result<Vec<u32>, Error> {
        self.work(|work| {
            work.examiner.step(&self.shared, work.assembler.as_mut())?;
            Ok(self.take_newly_held())
        })
    }

    /// The encoding to request for a missing piece. This call performs no I/O.
    #[must_use]
    pub fn encoding(&self, piece: u32) -> Encoding {
        if lock(&self.shared.ledger).has_baseline.contains(piece) { Encoding::Delta } else { Encoding::Plain }
    }

    /// The window of the destination's file system.
    #[must_use]
    pub const fn window(&self) -> &Window {
        &self.shared.window
    }

    /// Gives waiting small files their names, and writes partial files to the disk. Call it about once a second.
    ///
    /// # Errors
    /// The destination is full or has failed.
    pub fn flush(&self) -> Result<(), Error> {
        let published = self.work(|work| {
            let Some(assembler) = &mut work.assembler else { return Ok(None) };
            assembler.conclude(&self.shared, Receiver::end_publish)?;
            assembler.tree.receiver.begin_publish();
            Ok(assembler.tree.receiver.publication().cloned())
        })?;
        // The lock is free meanwhile, so pieces keep arriving while the disk flushes.
        if let Some(published) = published {
            let Err(RecvError) = published.recv();
        }
        let written = self.work(|work| {
            let Some(assembler) = &mut work.assembler else { return Ok(Vec::new()) };
            assembler.conclude(&self.shared, Receiver::poll_publish)?;
            assembler.receipt.iter_mut().for_each(ReceiptLog::flush);
            Ok(assembler.tree.take_written())
        })?;
        // This shortens the flush before the rename. Each open file description reports a writeback error separately
        // (fsync(2)), so that flush still sees any error that is ignored here.
        self.shared.window.map(Operation::Flush, written, |(name, flags)| {
            let _flushed = self
                .shared
                .reader
                .clone()
                .open_partial(&name, flags)
                .map(|file| File::from(file).sync_data());
        });
        Ok(())
    }

    /// Whether the manifest is complete and every piece is held. This call performs no I/O.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let status = self.status();
        status.is_final && status.pieces_held == status.pieces
    }

    /// Completes the tree: hard links, `--delete` unless an entry has failed, directory metadata, and the final flush.
    /// A stored copy gets its manifest if no entry has failed. Later calls return the same result, also after a restart.
    ///
    /// # Errors
    /// Pieces are missing, or the destination is full or has failed.
    pub fn finish(&self) -> Result<Summary, Error> {
        self.work(|work| {
            if !self.is_complete() {
                return Err(Error::Unavailable);
            }
            if let Some(assembler) = &mut work.assembler {
                assembler.conclude(&self.shared, Receiver::publish)?;
            }
            if let Some(mut assembler) = work.assembler.take() {
                // The log must be written before the receipt is replaced.
                assembler.receipt = None;
                let failed_names = std::mem::take(&mut assembler.tree.failed_names);
                let summary = assembler.tree.finish()?;
                if summary.failed == 0
                    && let Some(copy) = &self.copy
                {
                    copy.complete(&self.shared.manifest)?;
                }
                let is_release = self.release.is_some();
                // A failed release is removed, but the files of any other order stay.
                if (summary.failed == 0 || !is_release)
                    && let Some(receipts) = &self.receipts
                {
                    receipts.store(
                        &self.shared.manifest,
                        self.shared.reader.clone(),
                        &failed_names,
                        is_release,
                    );
                }
                self.shared.manifest.sync()?;
                if summary.failed == 0
                    && let Some(release) = &self.release
                {
                    release.finish(&self.shared.manifest, &self.directory)?;
                }
                self.shared.state.store_result(&summary)?;
                work.summary = Some(summary);
                // A partner that verifies this copy must get the pieces from its files.
                lock(&self.shared.ledger).clear_cache();
            }
            let Status { files_total: files, bytes_total: bytes, .. } = self.status();
            Ok(Summary { files, bytes, ..work.summary.clone().unwrap_or_default() })
        })
    }

    /// Ends the part. It removes the partial files, an incomplete stored copy, a release that was not switched to, and
    /// the part's directory. Other files that have their final names stay.
    pub fn remove(&self) {
        let mut work = lock(&self.work);
        let has_failed = work.failure.replace(Error::removed()).is_some();
        if let Some(mut assembler) = work.assembler.take() {
            // The complete files of a write-only destination must be on its receipt, or a retry would send them again.
            if assembler.receipt.is_some()
                && !has_failed
                && let Err(error) = assembler.conclude(&self.shared, Receiver::publish)
            {
                tracing::debug!(%error, "cannot keep the last files of an order that has ended");
            }
            assembler.tree.abandon();
        }
        if work.summary.is_none() {
            self.remove_partial_files();
        }
        if let Some(copy) = &self.copy {
            copy.remove_if_incomplete();
        }
        if let Some(release) = &self.release {
            release.discard();
        }
        remove_state(&self.directory);
    }

    /// Runs `change` under the lock, unless the part has stopped.
    fn work<T>(&self, change: impl FnOnce(&mut Work) -> Result<T, Error>) -> Result<T, Error> {
        let mut work = lock(&self.work);
        if let Some(failure) = &work.failure {
            return Err(failure.clone());
        }
        change(&mut work).inspect_err(|error| work.failure = Some(error.clone()).filter(Error::is_fatal))
    }

    /// Checks a valid segment against what the order allows.
    fn admit(&self, segment: &Segment) -> Result<(), Error> {
        let head = self.shared.manifest.head()?;
        if let Some(copy) = &self.copy {
            copy.admit(head.root)?;
        }
        // The source's volume may have been unmounted between the order's submission and the start of its part.
        if self.deletes && head.files == 0 {
            return Err(Error::empty_source());
        }
        if head.bytes.max(segment.end.bytes) > self.bytes_max {
            let text = format!(
                "the source has grown beyond the {} bytes that were reserved; place the order again",
                self.bytes_max
            );
            return Err(Error::new(ErrorCode::Changed, text));
        }
        let mut entries = segment.entries().filter(|entry| entry.header.kind != EntryKind::Failed);
        let foreign = entries.find(|entry| {
            !self.scope.covers(entry.name)
                || entry.header.kind == EntryKind::HardLink && !self.scope.covers(entry.content)
        });
        foreign.map_or(Ok(()), |entry| {
            let text = format!(
                "{}: the source sent a name that was not ordered; check the source node",
                Escaped(entry.name)
            );
            Err(Error::new(ErrorCode::Forbidden, text))
        })
    }

    fn is_held(&self, piece: u32) -> bool {
        lock(&self.shared.ledger).held.contains(piece)
    }

    fn take_newly_held(&self) -> Vec<u32> {
        std::mem::take(&mut lock(&self.shared.ledger).newly_held)
    }

    /// Reads a held piece from its partial or final files, with zeros for withdrawn files. The result is not verified.
    fn read(&self, piece: &Piece<'_>, withdrawn: Option<&Withdrawn>, plain: &mut [u8]) -> Option<()> {
        let mut reader = self.shared.reader.clone();
        // A complete release moves with each switch, and the hidden directory then has another release.
        let release = match &self.release {
            Some(release) if self.is_complete() => Some(release),
            Some(_) | None => None,
        };
        let mut located = release.and_then(|release| release.reader(self.shared.manifest.id()));
        for (index, extent) in piece.extents.iter().enumerate() {
            if withdrawn.is_some_and(|withdrawn| withdrawn.contains(index)) {
                plain[extent.range.clone()].fill(0);
                continue;
            }
            let (name, flags) = (extent.entry.name, extent.entry.header.flags);
            let partial = piece.large_file.as_ref().and_then(|_| reader.open_partial(name, flags).ok());
            let file = match partial {
                Some(partial) => partial,
                None if release.is_some() => {
                    located.as_mut()?.open(self.shared.old.name_in_base(name), flags).ok()?
                }
                None => reader.open(name, flags).ok()?,
            };
            let out = &mut plain[extent.range.clone()];
            file.read_at(out, extent.offset).ok().filter(|count| *count == out.len())?;
        }
        Some(())
    }

    /// Removes the partial files by name, because a search of the destination stops after a limit.
    fn remove_partial_files(&self) {
        let (manifest, mut reader) = (&self.shared.manifest, self.shared.reader.clone());
        let piece_bytes = u64::from(manifest.status().piece_bytes);
        for segment in (1..manifest.tail().segments).filter_map(|number| manifest.segment(number).ok()) {
            for entry in segment.entries().filter(|entry| entry.header.size > piece_bytes) {
                // Most files have no partial file.
                let _removed = reader.remove_partial(entry.name, entry.header.flags);
            }
        }
    }
}

impl Holder for Sink {
    fn status(&self) -> Status {
        let (manifest, ledger) = (self.shared.manifest.status(), lock(&self.shared.ledger));
        Status {
            pieces: ledger.examined,
            is_final: manifest.has_manifest && ledger.examined_segments == manifest.segments,
            pieces_held: ledger.pieces_held,
            bytes_held: ledger.bytes_held,
            bytes_reused: ledger.bytes_reused,
            ..manifest
        }
    }

    fn check(&self, piece: u32, block: &[u8]) -> Result<(), Error> {
        block::check(&self.shared.manifest, piece, block)
    }

    fn segment(&self, number: u32) -> Result<Vec<u8>, Error> {
        self.shared.manifest.segment_bytes(number)
    }

    fn read_block(&self, piece: u32, encoding: Encoding) -> Result<PieceBuffer, Error> {
        let (cached, unpublished, withdrawn) = {
            let ledger = lock(&self.shared.ledger);
            if !ledger.held.contains(piece) {
                return Err(Error::Unavailable);
            }
            (
                ledger.cached(piece),
                ledger.unpublished.get(&piece).cloned(),
                ledger.withdrawals.get(&piece).cloned(),
            )
        };
        let (segment, head) = (self.shared.manifest.segment_of(piece)?, self.shared.manifest.head()?);
        let piece = segment.piece(piece);
        let delta = if encoding == Encoding::Delta { self.spool.block(head, &piece) } else { None };
        if let Some(block) = delta {
            return Ok(block.into());
        }
        if let Some(block) = cached {
            // A lane overwrites the block that it sends, so each partner needs a copy.
            let mut out = PieceBuffer::with_capacity(block.len());
            out.set_length(block.len());
            copy_payload(&mut out, &block);
            return Ok(out);
        }
        let mut out = PieceBuffer::for_content(piece.length as usize);
        let plain = out.content_mut();
        match unpublished {
            Some(unpublished) => copy_payload(plain, unpublished.content()),
            None => self.read(&piece, withdrawn.as_ref(), plain).ok_or(Error::Unavailable)?,
        }
        match withdrawn {
            Some(withdrawn) if withdrawn.matches(head, plain) => Ok(withdrawn.block(plain).into()),
            None if head.matches(&piece, plain) => {
                block::finish_uncompressed(&mut out);
                Ok(out)
            }
            Some(_) | None => Err(Error::Unavailable),
        }
    }
}
