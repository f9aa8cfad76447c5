//! Renames complete entries that have waited: for their turn with `--in-order`, or for the end of the job with
//! `--delay-updates`.
use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::CauseKind;

use super::name_order::{NameOrder, Turn};
use super::writer::Writer;
use crate::error::{EntryError, Failures, TreeError};
use crate::receive::context::Context;
use crate::receive::deletion::deleting::Deletion;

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
            turns.iter().for_each(|turn| self.take_turn(cx, turn));
        }
        self.placer.waiting.order = Some(order);
    }

    fn take_turn(&mut self, cx: &mut Context, turn: &Turn) {
        let path = match turn {
            Turn::Link(offset) => return self.links.make_link_early(cx, &mut self.placer, *offset),
            Turn::Path(path) => path,
        };
        let result = if let Ok(Some(temporary)) = self.placer.waiting.name_of(path) {
            self.placer.waiting.forget(path);
            self.placer.rename_one(cx, path, &temporary)
        } else {
            self.held_writes.take(path).map_or(Ok(()), |record| self.write_held(cx, path, &record))
        };
        if let Err(entry_error) = result {
            cx.ledger.late_failures.push(entry_error.of(path, None));
            cx.ledger.errors += 1;
            cx.ledger.totals.failed += 1;
        }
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
        self.rename_delayed(cx, &mut failures);
        self.links.make_links(cx, &mut self.placer, &mut failures);
        Ok(failures)
    }

    /// Renames the delayed entries. Those that must replace a non-empty directory continue to wait.
    fn rename_delayed(&mut self, cx: &mut Context, failures: &mut Failures) {
        self.placer.waiting.is_delaying = false;
        if !cx.plan.naming.at_end && !cx.plan.naming.in_order {
            return;
        }
        self.placer.waiting.order.iter_mut().for_each(NameOrder::settle_all);
        std::mem::swap(&mut cx.ledger.late_failures, failures);
        self.take_turns(cx);
        std::mem::swap(&mut cx.ledger.late_failures, failures);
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
    }
}

/// The number of entries whose backups share a flush.
const TURNS_MAX: usize = 4096;
