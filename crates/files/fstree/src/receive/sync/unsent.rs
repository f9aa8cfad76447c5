//! Reports the digest of each file of a move whose content was not sent in this attempt, so that the sender can compare it
//! with the source before it removes that. An equal size and mtime do not prove that the content is equal.
//!
//! The files are read at the end of the attempt, under their final names. It therefore does not matter which option has kept,
//! linked or copied them, and an attempt that is interrupted wastes no time on them.
use std::path::Path;

use dwcp_abi::wire::{Entry, ItemAction, ItemKind, ReportContent, ReportItem, ReportRecord};

use super::itemize::is_file;
use crate::destination::target::IsOnlyEntry;
use crate::receive::context::Context;
use crate::receive::tree::Lookup;
use crate::receive::write::write_entry::EntryOutcome;
use crate::source::sent_files::content::FileContent;
use crate::spill::Spill;
use crate::window::{Operation, Window};

/// The names of those files, each after a byte that is 1 for the job's only entry.
#[derive(Debug, Default)]
pub(crate) struct UnsentFiles(Spill);

impl UnsentFiles {
    pub(super) fn spill_to(&mut self, state: &Path) {
        self.0.spill_to(state);
    }

    /// Records an entry if it is such a file. `--checksum` has compared the content already.
    pub(super) fn note(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
        outcome: &EntryOutcome,
    ) {
        let is_compared =
            cx.plan.update.is_only_copy && !cx.plan.is_dry_run() && !cx.plan.quick_check.reads_content();
        let is_unsent = outcome.is_kept() || matches!(outcome, EntryOutcome::Copied);
        if is_compared && is_unsent && is_file(entry) {
            let is_recorded = self.0.push(&[&[u8::from(sole == IsOnlyEntry::Yes)], entry.name]).is_some();
            // The sender removes nothing after an incomplete report.
            cx.ledger.report.summary.is_truncated |= !is_recorded;
        }
    }

    /// Reads the files, and adds their digests to the report.
    pub(crate) fn report(&self, cx: &mut Context) {
        let mut batch = Vec::new();
        let read = self.0.for_each(|record| {
            batch.push(record.to_vec());
            if batch.len() >= dwcp_sys::limits::descriptors(BATCH_FILES_MAX) {
                report_batch(cx, &std::mem::take(&mut batch));
            }
        });
        report_batch(cx, &batch);
        cx.ledger.report.summary.is_truncated |= read.is_err();
    }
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
}

/// Each file of a batch holds its directory open.
const BATCH_FILES_MAX: usize = 64;
