//! Hands verified entries and content to the `dwcp_fstree` receiver, which confines, flushes and renames them. Pieces
//! arrive in any order, so only the most recently written large files stay open.
use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::{
    ENTRY_HEADER_BYTES, Entry, EntryHeader, EntryKind, ErrorCode, PACK_DIGEST_BYTES, PackWriter,
};
use dwcp_fstree::{Failure, OpenedObject, Opening, Receiver, TreeError, Unpacked, Zeros};
use dwcp_outcome::{Cause, CauseKind, list};
use nix::unistd::fdatasync;

use super::opening::DIGEST;
use super::receipt::FailedNames;
use super::state::Summary;
use super::targets::{SharedTarget, Targets};
use crate::buffers::PieceBuffer;
use crate::error::Error;

/// [`Receiver::publish`], [`Receiver::end_publish`] or [`Receiver::poll_publish`].
pub(super) type EndPublication = fn(&mut Receiver) -> Result<Vec<Failure>, TreeError>;

/// The tree that is being built.
#[derive(Debug)]
pub(super) struct TreeWriter {
    /// Open partial files, most recently used last. Their writes must end before the receiver is dropped.
    open: VecDeque<PartialFile>,
    pub(super) receiver: Receiver,
    pack: Vec<u8>,
    failures: Vec<Cause>,
    pub(super) failed_names: FailedNames,
    omitted: u64,
    /// The first omitted entries. They are kept apart, so that they cannot displace failures.
    omissions: Vec<Cause>,
}

/// The partial file of a large file.
#[derive(Debug)]
pub(super) struct PartialFile {
    object: u64,
    name: Vec<u8>,
    flags: u8,
    pub(super) file: Arc<OwnedFd>,
    target: Arc<SharedTarget>,
    is_persistent: bool,
    /// The file was created when it was opened, so it holds no earlier piece.
    pub(super) is_new: bool,
    /// The file was written since [`TreeWriter::take_written`] last returned it.
    is_written: bool,
}

impl TreeWriter {
    pub(super) fn new(receiver: Receiver) -> Self {
        Self {
            receiver,
            open: VecDeque::new(),
            pack: Vec::new(),
            failures: Vec::new(),
            failed_names: FailedNames::default(),
            omitted: 0,
            omissions: Vec::new(),
        }
    }

    /// Stages entries that need no later content.
    pub(super) fn add(&mut self, entries: &[Entry<'_>]) -> Result<(), Error> {
        entries.chunks(PACK_ENTRIES_MAX).try_for_each(|pack| self.stage(pack).map(drop))
    }

    /// Stages small files, each with its content. Content that lies in `block` is not copied. The files get their names when
    /// their batch is published.
    pub(super) fn add_files(
        &mut self,
        files: &[(Entry<'_>, &[u8])],
        block: Option<&Arc<PieceBuffer>>,
    ) -> Result<(), Error> {
        for files in files.chunks(PACK_ENTRIES_MAX) {
            let mut entries = Vec::with_capacity(files.len());
            for &(entry, content) in files {
                let header = EntryHeader {
                    kind: EntryKind::InlineFile,
                    object: 0,
                    size: content.len() as u64,
                    ..entry.header
                };
                // The manifest has validated the entry as an object. Encoding its header validates it as an inline file.
                let length = PackWriter::content_offset(entry.name, entry.extra) + content.len();
                self.pack.resize(self.pack.len().max(length), 0);
                PackWriter::encode_in_place(header, entry.name, entry.extra, &mut self.pack[..length])
                    .map_err(TreeError::Malformed)?;
                entries.push(Entry { header, content, ..entry });
            }
            let unpacked =
                self.receiver.stage_decoded(&entries, block.map(|block| Arc::clone(block) as _))?;
            self.omitted += unpacked.omitted;
            self.report(&unpacked.failures)?;
        }
        Ok(())
    }

    /// Keeps existing files whose content the caller has verified, and updates their metadata. Returns false for each file
    /// that must be written again, for example because it has another mtime.
    pub(super) fn keep_files(&mut self, entries: &[Entry<'_>]) -> Result<Vec<bool>, Error> {
        let mut kept = Vec::new();
        for pack in entries.chunks(PACK_ENTRIES_MAX) {
            let offers = pack.iter().map(|entry| Entry {
                header: EntryHeader { kind: EntryKind::Offered, object: 1, ..entry.header },
                ..*entry
            });
            let wanted = self.stage(&offers.collect::<Vec<_>>())?.offered.missing;
            kept.extend(
                (0..pack.len())
                    .map(|index| wanted.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 0)),
            );
        }
        Ok(kept)
    }

    /// Reports a file that the source has withdrawn. After that, `--delete` removes nothing.
    pub(super) fn withdraw(&mut self, entry: &Entry<'_>) -> Result<(), Error> {
        let cause = Cause::new(CauseKind::Changed, WITHDRAWN).with_entry(entry.name);
        let (header, text) = dwcp_outcome::entry::write(&cause);
        self.add(&[Entry { header, name: entry.name, extra: &[], content: text.as_bytes() }])
    }

    /// Opens or creates the partial files of at most [`OPENED_TOGETHER_MAX`] large files, whose entries have distinct object
    /// numbers. Returns `None` for each file that has failed.
    pub(super) fn partials(
        &mut self,
        targets: &Targets,
        entries: &[Entry<'_>],
    ) -> Result<Vec<Option<&mut PartialFile>>, Error> {
        let mut closed = Vec::new();
        for entry in entries {
            match self.take_open(entry.header.object) {
                Some(mut partial) => {
                    partial.is_new = false;
                    self.open.push_back(partial);
                }
                None => closed.push(*entry),
            }
        }
        if !closed.is_empty() {
            self.open_partials(targets, &closed)?;
        }
        let mut open: HashMap<_, _> =
            self.open.iter_mut().rev().take(entries.len()).map(|partial| (partial.object, partial)).collect();
        Ok(entries.iter().map(|entry| open.remove(&entry.header.object)).collect())
    }

    fn open_partials(&mut self, targets: &Targets, entries: &[Entry<'_>]) -> Result<(), Error> {
        while self.open.len() + entries.len() > OPEN_MAX
            && let Some(oldest) = self.open.pop_front()
        {
            oldest.target.close();
            // The kernel may forget a writeback error once the file is closed.
            if oldest.is_persistent {
                fdatasync(&oldest.file)
                    .map_err(|error| Error::system(error, "flush it to disk", &oldest.name))?;
            }
            self.receiver.close(oldest.object);
        }
        for OpenedObject { object, opening, .. } in self.stage(entries)?.opened {
            let Opening::Write(partial) = opening else { continue };
            let Some(entry) = entries.iter().find(|entry| entry.header.object == object) else { continue };
            self.open.push_back(PartialFile {
                object,
                name: entry.name.to_vec(),
                flags: entry.header.flags,
                target: targets.add(object, entry.header.size, &partial),
                file: partial.file,
                is_persistent: partial.is_persistent,
                is_new: partial.held.is_empty(),
                is_written: false,
            });
        }
        Ok(())
    }

    /// Flushes complete, open large files concurrently. [`TreeWriter::commit`] must follow for each, and reports any error.
    pub(super) fn flush(&mut self, objects: &[u64]) {
        self.open.retain(|partial| !objects.contains(&partial.object));
        self.receiver.flush_objects(objects);
    }

    /// Gives a flushed large file its name. Returns false if that file has failed.
    pub(super) fn commit(&mut self, object: u64) -> Result<bool, Error> {
        match self.receiver.commit(object) {
            Ok(()) => Ok(true),
            Err(TreeError::Entry(failure)) => self.report(&[failure]).map(|()| false),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes a large file's partial file, if it is open.
    pub(super) fn discard(&mut self, object: u64) {
        self.take_open(object);
        self.receiver.leave_out(object);
    }

    /// Makes one of the receiver's calls that end a publication, and records the failures.
    pub(super) fn conclude(&mut self, end: EndPublication) -> Result<(), Error> {
        let failures = end(&mut self.receiver)?;
        self.report(&failures)
    }

    /// Returns the entry names and flags of the partial files that were written since the last call.
    pub(super) fn take_written(&mut self) -> Vec<(Vec<u8>, u8)> {
        let written = self.open.iter_mut().filter_map(|partial| {
            (std::mem::take(&mut partial.is_written) && partial.is_persistent)
                .then(|| (partial.name.clone(), partial.flags))
        });
        written.collect()
    }

    /// Creates hard links, deletes if the order asks for it and nothing has failed, and makes everything durable.
    pub(super) fn finish(mut self) -> Result<Summary, Error> {
        let totals = self.receiver.finish()?;
        for failure in totals.failures {
            list::add(&mut self.failures, failure.cause, FAILURES_MAX);
        }
        let causes = [&self.failures[..], &self.omissions, &totals.changes.notes].concat();
        let (deleted, failed) = (totals.changes.deleted, totals.failed - self.omitted);
        Ok(Summary { deleted, failed, omitted: self.omitted, causes, ..Summary::default() })
    }

    /// Removes the temporary files.
    pub(super) fn abandon(mut self) {
        self.open.clear();
        self.receiver.abandon_all();
    }

    fn take_open(&mut self, object: u64) -> Option<PartialFile> {
        self.open.remove(self.open.iter().rposition(|partial| partial.object == object)?)
    }

    /// The receiver works on the entries of one pack concurrently, so the entries share one.
    fn stage(&mut self, entries: &[Entry<'_>]) -> Result<Unpacked, Error> {
        let size = |entry: &Entry<'_>| {
            ENTRY_HEADER_BYTES + entry.name.len() + 4 + entry.extra.len() + entry.content.len()
        };
        let bytes = PACK_DIGEST_BYTES + entries.iter().map(size).sum::<usize>();
        self.pack.resize(self.pack.len().max(bytes), 0);
        let mut pack = PackWriter::new(&mut self.pack);
        for &Entry { header, name, extra, content } in entries {
            pack.append_with(header, name, extra, content).map_err(TreeError::Malformed)?;
        }
        let length = pack.finish(|entries| DIGEST.of_pack(entries));
        let unpacked = self.receiver.stage(&self.pack[..length])?;
        self.omitted += unpacked.omitted;
        self.report(&unpacked.failures)?;
        Ok(unpacked)
    }

    /// Records the failures of single entries. A lack of space stops the part, so that it can be retried.
    fn report(&mut self, failures: &[Failure]) -> Result<(), Error> {
        for failure in failures {
            self.failed_names.insert(&failure.path);
            if failure.omitted {
                list::add(&mut self.omissions, without_advice(failure.cause.clone()), OMISSIONS_MAX);
            } else {
                list::add(&mut self.failures, failure.cause.clone(), FAILURES_MAX);
            }
        }
        let lack = failures.iter().find(|failure| failure.code == ErrorCode::NoSpace);
        lack.map_or(Ok(()), |lack| Err(Error::Failed(lack.cause.clone())))
    }
}

impl PartialFile {
    /// Writes a verified piece, unless it was written to this very opening of the file. An earlier opening may have been
    /// closed before that write.
    pub(super) fn write(
        &mut self,
        offset: u64,
        content: &[u8],
        written_to: Option<&Arc<SharedTarget>>,
    ) -> Result<(), Error> {
        self.is_written = true;
        if written_to.is_some_and(|target| Arc::ptr_eq(target, &self.target)) {
            return Ok(());
        }
        self.target.write(&[(offset, content)]).map_err(|error| Error::system(error, "write it", &self.name))
    }

    /// Writes a piece of zeros, unless the file is sparse.
    pub(super) fn write_zeros(&mut self, offset: u64, length: u32) -> Result<(), Error> {
        if self.target.zeros == Zeros::Skipped {
            Ok(())
        } else {
            self.write(offset, &vec![0; length as usize], None)
        }
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        self.target.close();
    }
}

/// Removes the scanner's advice from an omission, because it would crowd out names in the order's report.
fn without_advice(omission: Cause) -> Cause {
    if omission.kind != CauseKind::SpecialFile || omission.path.is_empty() {
        return omission;
    }
    Cause { reason: "not a regular file, directory or symbolic link".into(), is_relayed: false, ..omission }
}

/// Each open file takes up to three descriptors.
const OPEN_MAX: usize = 64;
pub(super) const OPENED_TOGETHER_MAX: usize = OPEN_MAX / 2;
const PACK_ENTRIES_MAX: usize = 2048;
const FAILURES_MAX: usize = 100;
const OMISSIONS_MAX: usize = 10;

const WITHDRAWN: &str =
    "changed or became unreadable during the order; place the order again when nothing writes to it";
