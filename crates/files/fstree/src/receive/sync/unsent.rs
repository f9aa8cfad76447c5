//! Reports the digest of each file of a move whose content was not sent in this attempt, so that the sender can compare it
//! with the source before it removes that. An equal size and mtime do not prove that the content is equal.
//!
//! The files are read under their final names, so it does not matter which option has kept, linked or copied them. A file
//! that needs no further step is *settled*, and is read at the next [checkpoint](crate::receive::receipts). The others are
//! read at the end of the attempt.
use std::path::Path;

use dwcp_abi::wire::{Entry, EntryKind, ItemAction, ItemKind, ReportContent, ReportItem, ReportRecord};

use super::itemize::{is_file, item_kind};
use crate::destination::target::IsOnlyEntry;
use crate::receive::context::Context;
use crate::receive::tree::Lookup;
use crate::receive::write::write_entry::EntryOutcome;
use crate::source::sent_files::content::FileContent;
use crate::spill::Spill;
use crate::window::{Operation, Window};

/// The names of those files, each after a byte that is 1 for the job's only entry.
#[derive(Debug, Default)]
pub(crate) struct UnsentFiles {
    settled: Spill,
    settled_bytes: u64,
    unsettled: Spill,
    /// Hard links, and files that `--checksum` has compared. The job's success proves that they have arrived, so they are
    /// read only if it has failures.
    optional: Spill,
}

/// What the destination has under an entry's name, now that the entry has been handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NameState {
    /// If the entry was kept, then this name has all its metadata already.
    Settled,
    /// A link, a copy or an update of the metadata may be pending.
    Unsettled,
}

impl UnsentFiles {
    pub(super) fn spill_to(&mut self, state: &Path) {
        [&mut self.settled, &mut self.unsettled, &mut self.optional]
            .into_iter()
            .for_each(|names| names.spill_to(state));
    }

    pub(crate) fn has_settled(&self) -> bool {
        self.settled.length() > 0
    }

    /// Records an entry of a move that has arrived without its content, if this is one.
    pub(super) fn note(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
        outcome: &EntryOutcome,
        state: NameState,
    ) {
        let is_link = entry.header.kind == EntryKind::HardLink;
        let is_unsent = is_link || outcome.is_kept() || matches!(outcome, EntryOutcome::Copied);
        let is_move = cx.plan.update.is_only_copy && !cx.plan.is_dry_run();
        if !is_move || !is_unsent || item_kind(entry) == ItemKind::Directory {
            return;
        }
        let record: [&[u8]; _] = [&[u8::from(sole == IsOnlyEntry::Yes)], entry.name];
        let is_settled = state == NameState::Settled && outcome.is_kept();
        let receipts = &mut cx.ledger.receipts;
        if is_file(entry) && !cx.plan.quick_check.reads_content() {
            receipts.note_unproven(entry.name);
            // A checkpoint holds up the job, so it reads only a limited amount.
            let bytes = self.settled_bytes.saturating_add(entry.header.size);
            let names = if is_settled && bytes <= CHECKPOINT_BYTES_MAX {
                self.settled_bytes = bytes;
                &mut self.settled
            } else {
                &mut self.unsettled
            };
            // The sender removes nothing more after an incomplete report.
            cx.ledger.report.summary.is_truncated |= names.push(&record).is_none();
        } else if is_settled {
            receipts.note_placed(entry.name);
        } else if receipts.are_issued() && (is_link || is_file(entry)) && !cx.plan.hides_destination {
            // A write-only peer gets no digest, because the name may have kept another peer's file.
            self.optional.push(&record);
        }
    }

    /// Reads the settled files, and adds their digests to the report.
    pub(crate) fn report_settled(&mut self, cx: &mut Context) {
        report(cx, &mut self.settled);
        self.settled_bytes = 0;
    }

    /// Does the same for all files. `needs_receipts` means that the attempt will not confirm them by its success.
    pub(crate) fn report_all(&mut self, cx: &mut Context, needs_receipts: bool) {
        if needs_receipts && !cx.ledger.receipts.are_issued() {
            // The sender will remove nothing.
            return;
        }
        self.report_settled(cx);
        report(cx, &mut self.unsettled);
        if needs_receipts {
            report(cx, &mut self.optional);
        }
    }
}

fn report(cx: &mut Context, names: &mut Spill) {
    let mut batch = Vec::new();
    let read = names.for_each(|record| {
        batch.push(record.to_vec());
        if batch.len() >= dwcp_sys::limits::descriptors(BATCH_FILES_MAX) {
            report_batch(cx, &std::mem::take(&mut batch));
        }
    });
    report_batch(cx, &batch);
    names.clear();
    cx.ledger.report.summary.is_truncated |= read.is_err();
}

fn report_batch(cx: &mut Context, records: &[Vec<u8>]) {
    let mut names = Vec::new();
    let mut files = Vec::new();
    for (is_sole, name) in records.iter().filter_map(|record| record.split_first()) {
        let sole = if *is_sole == 1 { IsOnlyEntry::Yes } else { IsOnlyEntry::No };
        if let Ok(Ok(Lookup::Found(existing))) = cx.tree.look_up(name, sole) {
            names.push(name);
            files.push(existing);
        } else {
            report_content(cx, name, None);
        }
    }
    let contents = Window::map_each(
        Operation::Read,
        files,
        |file| &file.parent.window,
        |file| FileContent::read(&*file.parent, file.leaf()).ok(),
    );
    for (name, content) in names.into_iter().zip(contents) {
        report_content(cx, name, content);
    }
}

/// A file that cannot be read gets an empty digest, which matches no source.
fn report_content(cx: &mut Context, name: &[u8], content: Option<FileContent>) {
    let item = ReportItem {
        action: ItemAction::Listed,
        kind: ItemKind::File,
        changes: 0,
        mode: 0,
        size: content.map_or(0, |content| content.size),
        mtime_s: 0,
        name,
        target: &[],
    };
    let digest = content.as_ref().map_or(&[][..], |content| &content.digest);
    cx.ledger.report.push(&ReportRecord::Content(ReportContent { item, digest }));
    if content.is_some() {
        cx.ledger.receipts.note_digested(name);
    }
}

/// Each file of a batch holds its directory open.
const BATCH_FILES_MAX: usize = 64;
const CHECKPOINT_BYTES_MAX: u64 = 256 << 20;
