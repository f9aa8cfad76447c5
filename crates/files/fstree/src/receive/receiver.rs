//! The receiver, which turns packs into a tree. Nothing is visible under its final name before it is complete, verified
//! and durable, and nothing outside the root is ever opened.
//!
//! An entry passes the [`Gate`], the [`Decider`] and the [`Writer`], whose [`Placer`](super::placer::Placer) gives it its
//! name. The [`Deletion`] follows at the end. A stage gets the shared [`Context`] and later stages as arguments.
mod entries;
mod groups;
mod objects;
mod opening;
mod publishing;

use std::fmt::Debug;
use std::sync::Arc;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, Pack, PackBody, open_pack};
use dwcp_engine::Files;

use self::publishing::GroupCommit;
pub use self::publishing::Published;
use super::admission::Admission;
use super::admission::Gate;
use super::compare::offer_reply::Offered;
use super::context::Context;
use super::deletion::deleting::Deletion;
use super::file_list::ReceivedList;
use super::postponed::Due;
use super::sync::Decider;
use super::write::entry_bytes::{SharedPack, SharedPart};
use super::write::large_files::OpenedObject;

use super::write::writer::Writer;
use crate::changes::Changes;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failure, TreeError};
use crate::long_list::LongList;
use crate::storage::digest::DigestKind;

/// The result of unpacking one pack.
#[derive(Debug, Default)]
pub struct Unpacked {
    /// Entries that were stored, and announced objects.
    pub entries: u64,
    /// Bytes of the pack's content that were stored.
    pub bytes: u64,
    /// Entries that were skipped because the destination already had them.
    pub skipped: u64,
    /// The skipped files whose content was in the pack.
    pub sent_needlessly: Files,
    /// Announced objects, including repeated announcements.
    pub opened: Vec<OpenedObject>,
    /// Entries that failed here or at the sender.
    pub failures: Vec<Failure>,
    /// The number of `failures` that the sender skipped on purpose. They are reported but are not errors.
    pub omitted: u64,
    /// Failed entries that are in neither `entries` nor `skipped`. A later failure of a counted entry is not included.
    pub lost: u64,
    /// The reply to the pack's offers.
    pub offered: Offered,
    /// The number of those offers.
    offers: usize,
    /// The pack has arrived before.
    is_duplicate: bool,
}

/// The totals of a finished job. Duplicate packs count twice.
#[derive(Debug, Default)]
pub struct Totals {
    /// Entries in place.
    pub entries: u64,
    /// Objects committed.
    pub objects: u64,
    /// Bytes in place, objects included.
    pub bytes: u64,
    /// Entries that were skipped.
    pub skipped: u64,
    /// Entries that failed in any call.
    pub failed: u64,
    /// The failures that are errors. A vanished or skipped entry is none.
    pub errors: u64,
    /// The number of entries that failed in [`Receiver::finish`].
    pub failed_at_end: u64,
    /// The first 100 failures of [`Receiver::finish`].
    pub failures: Vec<Failure>,
    /// Notes and deletions; other changes only in a dry run or with `--delete`.
    pub changes: Changes,
}

/// Builds a tree from packs. If it is dropped before [`Receiver::finish`], it keeps the partial files that the next
/// attempt can resume. [`Receiver::abandon`] removes those too.
#[derive(Debug)]
pub struct Receiver {
    pub(super) cx: Context,
    gate: Gate,
    pub(super) decider: Decider,
    pub(super) writer: Writer,
    pub(super) deletion: Deletion,
    /// The stages search it, and a read error fails the job.
    pub(super) long_list: Option<Arc<LongList>>,
    pub(super) file_list: ReceivedList,
    commit: GroupCommit,
}

impl Receiver {
    /// Runs [`Receiver::stage`] and then [`Receiver::publish`]. The same pack may be unpacked again at any time.
    ///
    /// # Errors
    /// Those of the two steps.
    pub fn unpack(&mut self, pack: &[u8]) -> Result<Unpacked, TreeError> {
        let mut unpacked = self.stage(pack)?;
        unpacked.failures.extend(self.publish()?);
        Ok(unpacked)
    }

    /// Starts writing a pack's entries. They are in place only after [`Receiver::publish`], which reports the errors of
    /// the writes, and can flush many packs for the cost of one.
    ///
    /// # Errors
    /// [`TreeError::Damaged`] if the digest does not match; nothing has changed then. [`TreeError::Malformed`] if the
    /// pack is invalid, and [`TreeError::Destination`] if no further entry can be stored. Both remove all staged files,
    /// including those of earlier packs, unless the cause is a lack of space: complete files can then still be
    /// published.
    pub fn stage(&mut self, pack: &[u8]) -> Result<Unpacked, TreeError> {
        self.stage_numbered(self.cx.packs.first_missing(), pack)
    }

    /// As [`Receiver::stage`], for packs that may arrive out of order. The caller must then call
    /// [`Receiver::stage_postponed`].
    ///
    /// # Errors
    /// As for [`Receiver::stage`].
    pub fn stage_numbered(&mut self, number: u64, pack: &[u8]) -> Result<Unpacked, TreeError> {
        self.stage_verified(number, pack, DigestKind::verify_pack(pack, None))
    }

    /// As [`Receiver::stage_numbered`], for a pack in one part, without a pass over the content on this thread.
    /// `verified` is the result of [`DigestKind::verify_pack`]. The receiver drops the pack when it has written the
    /// files, without a further call.
    ///
    /// # Errors
    /// As for [`Receiver::stage`].
    pub fn stage_shared(
        &mut self,
        number: u64,
        pack: &Arc<impl SharedPack + 'static>,
        verified: Option<DigestKind>,
    ) -> Result<Unpacked, TreeError> {
        let bytes = pack.part(0).unwrap_or_default();
        self.sharing(Some(Arc::clone(pack) as _), |receiver| receiver.stage_verified(number, bytes, verified))
    }

    /// As [`Receiver::stage_shared`], for the [parts](crate::ScatteredPack::parts) of a pack that a scanner in this
    /// process has filled. They are the memory that the files were read into, so a digest would have nothing to
    /// compare.
    ///
    /// # Errors
    /// As for [`Receiver::stage`].
    pub fn stage_scattered(
        &mut self,
        number: u64,
        pack: &Arc<impl SharedPack + 'static>,
    ) -> Result<Unpacked, TreeError> {
        self.commit.packs += 1;
        let entries = (0..).map_while(|index| pack.part(index)).flat_map(Pack::new);
        self.sharing(Some(Arc::clone(pack) as _), |receiver| receiver.stage_as_pack(number, entries))
    }

    /// As [`Receiver::stage`], for entries that the caller has verified, and that would be valid in a pack. Content that
    /// lies in `buffer` is written from there.
    ///
    /// # Errors
    /// As for [`Receiver::stage`].
    pub fn stage_decoded(
        &mut self,
        entries: &[Entry<'_>],
        buffer: Option<Arc<dyn SharedPack>>,
    ) -> Result<Unpacked, TreeError> {
        let number = self.cx.packs.first_missing();
        self.sharing(buffer, |receiver| receiver.stage_as_pack(number, entries.iter().copied().map(Ok)))
    }

    /// Lets the files that `stage` adds be written from `pack`.
    fn sharing<T>(&mut self, pack: Option<Arc<dyn SharedPack>>, stage: impl FnOnce(&mut Self) -> T) -> T {
        self.writer.staged.pack = pack.map(SharedPart::first);
        let staged = stage(self);
        self.writer.staged.pack = None;
        staged
    }

    fn stage_verified(
        &mut self,
        number: u64,
        pack: &[u8],
        verified: Option<DigestKind>,
    ) -> Result<Unpacked, TreeError> {
        self.commit.packs += 1;
        let (digest, entries) = open_pack(pack)?;
        if digest.is_some() && verified != Some(self.cx.plan.digest_kind) {
            return Err(TreeError::Damaged);
        }
        let body = PackBody::split(entries)?;
        let Some(head) = body.head else { return self.stage_as_pack(number, Pack::new(entries)) };
        let mut copied = Vec::new();
        let entries = self.file_list.expand(head, body, &mut copied)?;
        self.stage_as_pack(number, entries.iter().copied().map(Ok))
    }

    fn stage_as_pack<'a>(
        &mut self,
        number: u64,
        entries: impl Iterator<Item = Result<Entry<'a>, CodecError>> + Clone,
    ) -> Result<Unpacked, TreeError> {
        let mut unpacked = Unpacked::default();
        let is_gone = self.cx.tree.destination.reset_if_removed(&mut self.cx.tree.directories);
        let totals = &self.cx.ledger.totals;
        if is_gone && totals.entries + totals.objects + totals.skipped > 0 {
            unpacked.failures.push(EntryError::new(ErrorCode::Changed, b"destination", GONE).of(b"", None));
            self.cx.ledger.receipts.stop();
        }
        unpacked.is_duplicate = self.cx.packs.contains(number);
        self.cx.is_early = number > self.cx.packs.first_missing();
        self.cx.packs.insert(number);
        self.writer.placer.waiting.set_current_pack((!unpacked.is_duplicate).then_some(number));
        let result = self.stage_entries(entries, &mut unpacked);
        self.writer.placer.waiting.set_current_pack(None);
        self.cx.is_early = false;
        self.writer.postponed.end_pack(number, &mut unpacked.offered);
        self.end_staging(result, &mut unpacked).map(|()| unpacked)
    }

    /// Stages some postponed entries that need not wait any longer, if there are any. An error that stops the job is
    /// returned by the next publication, or at the end.
    pub fn stage_postponed(&mut self) -> Option<Unpacked> {
        // An object that was opened now would take space, and then wait for the small files before it.
        let awaits_flush = self.cx.plan.naming.in_order && !self.writer.staged.is_idle();
        let open_objects = if awaits_flush { usize::MAX } else { self.writer.objects.count() };
        let Due { entries, reply } =
            self.writer.postponed.next(self.cx.packs.first_missing(), open_objects)?;
        self.commit.packs += 1;
        let mut unpacked = Unpacked { offered: reply, ..Unpacked::default() };
        let result = entries.iter().try_for_each(|(place, entry)| {
            unpacked.offers = *place;
            self.stage_entry(&entry.entry(), Admission::Admitted(IsOnlyEntry::No), &mut unpacked)
        });
        // An object was counted with its pack.
        unpacked.entries = 0;
        if let Err(TreeError::Destination(failure) | TreeError::Entry(failure)) =
            self.end_staging(result, &mut unpacked)
        {
            // The sender waits for the reply about an object.
            let object = entries
                .first()
                .map(|(_, entry)| entry.entry().header)
                .filter(|header| header.kind == EntryKind::Object);
            unpacked.failures.push(Failure { object: object.map(|header| header.object), ..failure.clone() });
            self.writer.staged.losses.fatal.get_or_insert(failure);
        }
        Some(unpacked)
    }

    fn end_staging(
        &mut self,
        result: Result<(), TreeError>,
        unpacked: &mut Unpacked,
    ) -> Result<(), TreeError> {
        self.writer.staged.start_writes();
        self.writer.flush_in_place(&mut self.cx, unpacked);
        self.writer.placer.protection.first_versions.sync();
        unpacked.offered.close();
        self.cx.ledger.totals.failed += unpacked.failures.len() as u64;
        self.cx.ledger.errors += unpacked.failures.len() as u64 - unpacked.omitted;
        self.cx.ledger.report.summary.vanished += unpacked.omitted;
        self.cx.ledger.report.flush();
        self.cx.ledger.note_no_space(&unpacked.failures);
        if result.as_ref().is_err_and(|error| error.code() != ErrorCode::NoSpace) {
            self.writer.staged.discard(&self.cx.names);
            self.writer.placer.tally.discard_staged();
        }
        // The rest of the pack is lost, so no later entry may get its name.
        result.inspect_err(|_| self.writer.placer.waiting.halt_turns())?;
        self.cx.ledger.totals.entries += unpacked.entries;
        self.cx.ledger.totals.bytes += unpacked.bytes;
        self.cx.ledger.totals.skipped += unpacked.skipped;
        self.writer.take_turns(&mut self.cx);
        Ok(())
    }
}

pub(crate) fn stop(entry_error: EntryError) -> EntryError {
    EntryError { stops_job: true, ..entry_error }
}

pub(crate) fn error(entry_error: EntryError, path: &[u8], object: Option<u64>) -> TreeError {
    if entry_error.stops_job {
        TreeError::Destination(entry_error.of(path, object))
    } else {
        TreeError::Entry(entry_error.of(path, object))
    }
}

const GONE: &str =
    "the destination was removed while the job ran, with the files received until then; send them again";

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::codec::Encoded as _;
    use dwcp_abi::wire::{Entry, EntryHeader, TreeOptions};

    fn file(name: &[u8]) -> Vec<u8> {
        let header = EntryHeader {
            name_length: name.len() as u16,
            mode: 0o644,
            size: name.len() as u64,
            ..EntryHeader::bare(EntryKind::InlineFile)
        };
        let mut bytes = vec![0; 200];
        let length = Entry { header, name, extra: b"", content: name }.encode(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    /// An earlier attempt may have renamed the file and been killed before it flushed the directory.
    #[test]
    fn skipped_recent_file_is_flushed_before_the_job_ends() {
        let space = tempfile::tempdir().unwrap();
        std::fs::write(space.path().join("there"), "there").unwrap();
        let mut receiver = Receiver::at(space.path(), TreeOptions::CHECKSUM);
        receiver.cx.tree.directories.volumes.keep_all();
        let mut unpacked = Unpacked::default();
        receiver.stage_entries(Pack::new(&file(b"there")), &mut unpacked).unwrap();
        assert_eq!((unpacked.entries, unpacked.skipped), (0, 1));
        assert!(!receiver.cx.tree.directories.volumes.is_flushed());
        receiver.finish().unwrap();
    }
}
