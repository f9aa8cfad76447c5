//! Passes one entry through the stages, and adds its result to that of its pack.
use dwcp_abi::wire::{Attribute, Entry, EntryKind, ErrorCode};

use super::{Receiver, Unpacked, error};
use crate::error::{Failure, TreeError};
use crate::receive::admission::Admission;
use crate::receive::sync::skipped_by_sender;
use crate::receive::write::write_entry::EntryOutcome;

impl Receiver {
    /// Processes one entry, and adds its result to that of its pack.
    pub(super) fn stage_entry(
        &mut self,
        entry: &Entry<'_>,
        admission: Admission,
        unpacked: &mut Unpacked,
    ) -> Result<(), TreeError> {
        // The originals that have arrived so far are not in memory, so they need their names to be found.
        if self.cx.plan.reuse.moves_and_copies && self.writer.reuse.note_first_copy(entry) {
            self.publish_now(unpacked)?;
        }
        if matches!(admission, Admission::Admitted(_)) {
            self.reserve_space(entry, unpacked)?;
        }
        let staged_before = self.writer.staged.count;
        if unpacked.is_duplicate && entry.header.kind == EntryKind::Object {
            // The object is decided again, so it must not also count as postponed.
            self.writer.postponed.remove(entry.header.object);
        }
        let is_repeated_file =
            unpacked.is_duplicate && matches!(entry.header.kind, EntryKind::InlineFile | EntryKind::Patched);
        let is_admitted = matches!(admission, Admission::Admitted(_));
        if is_admitted && let Some(opened) = self.writer.open_successor(&mut self.cx, entry) {
            // The entry was counted with its first announcement, and keeps its turn.
            match opened {
                Ok(opened) => unpacked.opened.push(opened),
                Err(entry_error) => {
                    if entry_error.cause.code() == ErrorCode::Changed {
                        self.pass_over(entry.name);
                    }
                    unpacked.failures.push(entry_error.of(entry.name, Some(entry.header.object)));
                }
            }
            return Ok(());
        }
        let result = match admission {
            // The file may have had its turn. A second copy would replace it, and separate it from its hard links.
            Admission::Admitted(_) if is_repeated_file && self.cx.plan.naming.in_order => {
                Ok(EntryOutcome::Duplicate)
            }
            Admission::Admitted(sole) => {
                self.decider.decide(&mut self.cx, &mut self.writer, &mut self.deletion, entry, sole)?
            }
            Admission::Warning => {
                if !matches!(entry.header.mode, Attribute::PRIVILEGED_NOTE_MODE | Attribute::ACL_NOTE_MODE) {
                    self.cx.ledger.totals.changes.notes.push(dwcp_outcome::entry::read(entry));
                }
                Ok(EntryOutcome::Duplicate)
            }
            Admission::IdleMountPoint => Ok(EntryOutcome::Duplicate),
            Admission::SkippedBySender(reason) => {
                skipped_by_sender(&mut self.cx, &mut self.deletion, entry, reason)
            }
            Admission::FailedAtSender => Ok(EntryOutcome::SenderFailure(Failure::new(
                dwcp_outcome::entry::read(entry),
                entry.name,
                None,
            ))),
            Admission::Refused(entry_error) => Err(*entry_error),
        };
        if !unpacked.is_duplicate {
            self.writer.note_turn(entry, &result, self.writer.staged.count > staged_before);
        }
        if let Ok(EntryOutcome::Postponed) = result {
            self.writer.postponed.push(entry, unpacked.offers, self.writer.objects.count());
        }
        if entry.header.kind == EntryKind::Offered {
            let signed = unpacked.offered.answer(entry.header.object, unpacked.offers, result.as_ref().ok());
            signed.into_iter().for_each(|content| self.writer.reuse.signed.insert(entry.name, content));
            unpacked.offers += 1;
            self.file_list.has_requests |=
                matches!(result, Ok(EntryOutcome::Wanted(_) | EntryOutcome::NeedsDigest));
        }
        match result {
            // The entry is counted when its content arrives, or was counted before.
            Ok(EntryOutcome::Wanted(_) | EntryOutcome::NeedsDigest | EntryOutcome::Duplicate) => {}
            Ok(EntryOutcome::Postponed) => {
                unpacked.entries += u64::from(entry.header.kind == EntryKind::Object)
            }
            Ok(EntryOutcome::Stored(bytes)) => {
                // A directory's closing entry does not count as another entry.
                unpacked.entries += u64::from(entry.header.kind != EntryKind::DirectoryFinal);
                unpacked.bytes += bytes;
            }
            Ok(EntryOutcome::Skipped | EntryOutcome::Copied) => {
                unpacked.skipped += 1;
                match entry.header.kind {
                    EntryKind::Offered => unpacked.offered.held.add(entry.header.size),
                    EntryKind::InlineFile => unpacked.sent_needlessly.add(entry.header.size),
                    _ => {}
                }
            }
            Ok(EntryOutcome::Opened(opened)) => {
                unpacked.entries += 1;
                unpacked.opened.push(opened);
            }
            Ok(EntryOutcome::SenderFailure(failure)) => {
                unpacked.lost += 1;
                unpacked.omitted += u64::from(failure.omitted);
                unpacked.failures.push(failure);
            }
            Err(entry_error) => {
                let is_object = entry.header.kind == EntryKind::Object;
                let object = is_object.then_some(entry.header.object);
                if entry_error.stops_job {
                    return Err(error(entry_error, entry.name, object));
                }
                unpacked.lost += u64::from(entry.header.kind != EntryKind::DirectoryFinal);
                unpacked.failures.push(entry_error.of(entry.name, object));
            }
        }
        if self.writer.unflushed_in_place.is_full() {
            self.writer.flush_in_place(&mut self.cx, unpacked);
        }
        if self.writer.staged.is_full() {
            self.publish_now(unpacked)?;
        }
        Ok(())
    }

    /// Lets a move free the space for an entry that would not fit.
    fn reserve_space(&mut self, entry: &Entry<'_>, unpacked: &mut Unpacked) -> Result<(), TreeError> {
        let size = match entry.header.kind {
            EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object => entry.header.size,
            EntryKind::Directory | EntryKind::Symlink | EntryKind::Special => 0,
            EntryKind::Offered
            | EntryKind::DirectoryFinal
            | EntryKind::HardLink
            | EntryKind::Failed
            | EntryKind::StreamEnd => return Ok(()),
        };
        if self.writer.source_space.reserve(size) {
            return Ok(());
        }
        // Beside other open objects, one that does not fit is postponed, and comes here again when they are complete.
        let may_be_postponed = self.cx.plan.space.postpones_objects && self.writer.objects.count() > 0;
        if entry.header.kind == EntryKind::Object && may_be_postponed {
            return Ok(());
        }
        self.publish_now(unpacked)?;
        self.writer.make_room(&mut self.cx, size)
    }

    fn publish_now(&mut self, unpacked: &mut Unpacked) -> Result<(), TreeError> {
        let before = unpacked.failures.len() as u64 - unpacked.omitted;
        self.writer.publish_staged(&mut self.cx, before, &mut unpacked.failures)
    }
}
