//! Renames complete entries that have waited: for their turn with `--in-order`, or for the end of the job with
//! `--delay-updates`.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{Entry, ErrorCode};
use dwcp_outcome::CauseKind;
use nix::errno::Errno;

use super::name_order::{NameOrder, Turn};
use super::staged::{JobSettings, NewEntry};
use super::unwritten::NewKind;
use super::writer::Writer;
use crate::destination::dir_cache::MkdirPolicy;
use crate::error::{EntryError, Failure, Failures, TreeError};
use crate::paths::regular::is_regular;
use crate::paths::temp_name::split;
use crate::receive::context::Context;
use crate::receive::deletion::deleting::Deletion;
use crate::receive::tree::Existing;

impl Writer {
    /// Renames the entries whose turn has come. The end of the job reports any failures.
    pub(crate) fn take_turns(&mut self, cx: &mut Context) {
        // Without its order, the receiver renames at once.
        let Some(mut order) = self.placer.waiting.order.take_if(|_| !self.placer.waiting.is_delaying) else {
            return;
        };
        let first_missing_pack = cx.packs.first_missing();
        loop {
            let turns: Vec<_> =
                std::iter::from_fn(|| order.next(first_missing_pack)).take(TURNS_MAX).collect();
            if turns.is_empty() {
                break;
            }
            self.placer.back_up_turns(cx, &turns);
            let taken = turns
                .iter()
                .try_for_each(|turn| self.take_turn(cx, turn))
                .and_then(|()| self.publish_due(cx));
            if let Err(failure) = taken {
                self.staged.losses.fatal.get_or_insert(*failure);
                order.halt();
            }
        }
        self.placer.waiting.order = Some(order);
    }

    /// An error stops the job.
    fn take_turn(&mut self, cx: &mut Context, turn: &Turn) -> Result<(), Box<Failure>> {
        let path = match turn {
            Turn::Link(offset) => {
                return self
                    .publish_due(cx)
                    .map(|()| self.links.make_link_early(cx, &mut self.placer, *offset));
            }
            Turn::Path(path) => path,
        };
        let held = self.held_writes.take(path);
        let result = if let Ok(Some(temporary)) = self.placer.waiting.name_of(path) {
            self.publish_due(cx)?;
            self.placer.waiting.forget(path);
            self.placer.rename_one(cx, path, &temporary)
        } else if let Some(record) = held {
            // A damaged record is reported when it is written.
            let size = Entry::decode(&record).map_or(0, |entry| entry.header.size);
            if !self.source_space.reserve(size) {
                self.publish_due(cx)?;
                self.make_room(cx, size).map_err(|error| Failure::new(error.into(), b"", None))?;
            }
            self.write_held(cx, path, &record)
        } else {
            Ok(())
        };
        if let Err(entry_error) = result {
            cx.ledger.fail_at_end(entry_error.of(path, None));
        }
        if self.held_writes.due.is_full() { self.publish_due(cx) } else { Ok(()) }
    }

    /// Overwrites or stages a small file that has waited for its turn.
    fn write_held(&mut self, cx: &mut Context, path: &[u8], record: &[u8]) -> Result<(), EntryError> {
        let gone = || EntryError::system(Errno::ESTALE, "write it", path);
        let entry = &Entry::decode(record).map_err(|_| gone())?;
        let root = cx.tree.destination.opened().ok_or_else(gone)?;
        let (parent, leaf) = split(path);
        let directory = cx.tree.directories.open(root, parent, MkdirPolicy::Refuse)?;
        if cx.plan.update.overwrites() {
            match Existing::find(std::sync::Arc::clone(&directory), path, None) {
                Ok(existing) if is_regular(&existing.stat) => {
                    return self.overwrite_file(cx, entry, &existing).map(drop);
                }
                // A move also holds new files.
                Err(Errno::ENOENT) => {}
                Ok(_) | Err(_) => return Err(gone()),
            }
        }
        let job = JobSettings {
            names: &mut cx.names,
            plan: &cx.plan,
            policy: cx.policy,
            attributes: &cx.attributes,
            volumes: &cx.tree.directories.volumes,
        };
        self.held_writes
            .due
            .push(NewEntry { directory, leaf, entry, kind: NewKind::File { was_missing: false } }, job)
    }

    /// Flushes and renames the files that [`Writer::write_held`] has staged. An error stops the job.
    fn publish_due(&mut self, cx: &mut Context) -> Result<(), Box<Failure>> {
        let due = &mut self.held_writes.due;
        if due.is_empty() {
            return Ok(());
        }
        let mut failures = Vec::new();
        let flushed = due.publish(&mut self.placer.replacing(cx), &mut failures);
        failures.into_iter().for_each(|failure| cx.ledger.fail_at_end(failure));
        if flushed.is_err() {
            // The kernel reports the error only once, so the flush of a later checkpoint would prove nothing.
            cx.ledger.receipts.stop();
        }
        flushed.map_err(|errno| EntryError::system(errno, "flush to disk", b"destination").of(b"", None))?;
        due.losses.fatal.take().map_or(Ok(()), |failure| Err(Box::new(failure)))
    }

    /// Removes the incomplete objects, and gives all other entries their names. Returns the failures that no call has
    /// returned yet.
    pub(crate) fn place_remaining(
        &mut self,
        cx: &mut Context,
        deletion: &mut Deletion,
    ) -> Result<Failures, TreeError> {
        cx.ledger.errors +=
            (self.objects.count() + self.postponed.object_count() + self.in_place.0.len()) as u64;
        self.objects.discard_all(&cx.names);
        let changed = self.objects.changed;
        if changed > 0 {
            let text =
                format!("changed since an earlier attempt and sent again from the start: {changed} files");
            cx.ledger.note(CauseKind::Resent, &text);
        }
        // The remaining turns are taken below, when their failures can be reported.
        self.placer.waiting.halt_turns();
        let mut failures = std::mem::take(&mut cx.ledger.late_failures);
        self.publish_into(cx, &mut failures)?;
        self.place_reused(cx, deletion, &mut failures)?;
        self.rename_delayed(cx, &mut failures)?;
        self.update_linked_files(cx, &mut failures)?;
        self.links.make_links(cx, &mut self.placer, &mut failures);
        Ok(failures)
    }

    /// Renames the delayed entries. Those that must replace a non-empty directory continue to wait.
    fn rename_delayed(&mut self, cx: &mut Context, failures: &mut Failures) -> Result<(), TreeError> {
        self.placer.waiting.is_delaying = false;
        if !cx.plan.naming.at_end && !cx.plan.naming.in_order {
            return Ok(());
        }
        self.placer.waiting.order.iter_mut().for_each(NameOrder::settle_all);
        std::mem::swap(&mut cx.ledger.late_failures, failures);
        self.take_turns(cx);
        std::mem::swap(&mut cx.ledger.late_failures, failures);
        self.check_losses()?;
        self.placer.waiting.order = None;
        let delayed = self.placer.waiting.take();
        // All backups come first, so that one flush covers them. If a backup fails, the rename reports the error.
        if cx.plan.naming.backs_up {
            drop(delayed.for_each(|path, temporary| drop(self.placer.back_up_one(cx, path, temporary))));
        }
        let before = failures.count;
        if !self.held_writes.is_empty() {
            let text = "some files are not written, because the receiver's state directory is full or unreadable; free some space there";
            failures.push(EntryError::new(ErrorCode::Io, b"destination", text).of(b"", None));
        }
        let renamed = delayed.for_each(|path, temporary| {
            if let Err(entry_error) = self.placer.rename_one(cx, path, temporary) {
                failures.push(entry_error.of(path, None));
            }
        });
        if let Err(entry_error) = renamed {
            // The deletion would remove the complete files as orphans.
            cx.ledger.is_deletion_barred = true;
            failures.push(entry_error.of(b"", None));
        }
        cx.ledger.errors += failures.count - before;
        cx.ledger.totals.failed += failures.count - before;
        Ok(())
    }
}

/// The number of entries whose backups share a flush.
const TURNS_MAX: usize = 4096;
