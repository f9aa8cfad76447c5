//! The receiver's accounts: the totals, the failures that forbid deletions, and the report.
use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::{BuildHasher as _, RandomState};

use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, ItemAction, ItemKind, NodeKind, RemarkKind, ReportRecord};
use dwcp_outcome::{Cause, CauseKind, Notes};
use nix::errno::Errno;

use super::history::History;
use super::proving::Delivered;
use super::receipts::Receipts;
use super::receiver::{Totals, error};
use super::resources::Resources;
use super::sync::details::copied_bytes;
use super::sync::itemize::{is_file, item, item_kind};
use super::sync::itemize_links::LinkChanges;
use super::write::special;
use super::write::write_entry::EntryOutcome;
use crate::error::{EntryError, Failure, Failures, TreeError};
use crate::policies::Policies;
use crate::report::Report;

/// The accounts of one attempt.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(super) plan: Policies,
    pub(super) totals: Totals,
    /// The number of failures that forbid deletion, because the source may have entries that did not arrive.
    pub(super) errors: u64,
    /// One of those failures forbids deletion even with `--ignore-errors`.
    pub(super) is_deletion_barred: bool,
    /// The first entry that failed for lack of space.
    no_space: Option<Failure>,
    /// What the disk would still lack after an early deletion, which therefore does not happen.
    pub(super) shortfall: Option<String>,
    /// Failures that the end of the job reports.
    pub(super) late_failures: Failures,
    pub(super) report: Report,
    pub(super) receipts: Receipts,
    pub(super) history: History,
    pub(super) link_changes: LinkChanges,
    /// The number of files whose source changed while it was read.
    pub(super) changed_sources: u64,
    /// Hashes of recently counted names, because a pack can arrive twice.
    counted: HashSet<u64>,
    hasher: RandomState,
}

impl Ledger {
    pub(super) fn new(plan: Policies, notes: Notes, resources: &mut Resources) -> Self {
        let mut ledger = Self { plan, ..Self::default() };
        ledger.totals.changes.notes = notes;
        ledger.totals.changes.hides_names = plan.hides_destination;
        ledger.totals.changes.records_deletions = plan.report.changes;
        ledger.report.attempt = resources.attempt;
        if plan.report.digests {
            ledger.report.bytes_max = dwcp_abi::wire::CONTENT_REPORT_BYTES_MAX;
        }
        resources.report.take().into_iter().for_each(|file| ledger.report.write_to(file));
        resources.state.iter().for_each(|state| ledger.link_changes.spill_to(state));
        resources.state.iter().for_each(|state| ledger.report.held_items.spill_to(state));
        // A move that deletes would delete its own copies if it were repeated, so it removes sources only at its end, or
        // when the disk is full.
        let removes_early = plan.space.freeing.is_some() || !plan.deletion.only_before;
        let is_move = plan.update.is_only_copy && !plan.is_dry_run();
        if is_move && removes_early {
            ledger.receipts =
                Receipts::start(resources.attempt, &mut ledger.report, resources.state.as_deref());
        }
        ledger.receipts.delivered = Delivered::start(resources.prover.take(), resources.state.as_deref());
        ledger.history = resources.counts.as_deref().map(History::load).unwrap_or_default();
        if plan.space.freeing.is_none() {
            // This attempt tries every entry again.
            ledger.history.record.has_failed = false;
        }
        ledger
    }

    /// Adds a note to the job's result.
    pub(crate) fn note(&mut self, kind: CauseKind, reason: &str) {
        self.totals.changes.notes.add(kind, reason);
    }

    /// Counts a failure that no current call can return.
    pub(super) fn fail_at_end(&mut self, failure: Failure) {
        self.classify(&failure.cause);
        self.late_failures.push(failure);
        self.errors += 1;
        self.totals.failed += 1;
    }

    /// The first lack of space, if it ends the attempt instead of failing only its entry. It does if the job can free
    /// space, if another attempt can keep what has arrived, or if the entries after it must not get their names.
    pub(super) fn take_lack_of_space(&mut self) -> Option<Failure> {
        let lack = self.no_space.take()?;
        let record = &mut self.history.record;
        let has_received_before = self.plan.quick_check.placed_since.is_some() && !record.has_stored_nothing;
        record.has_stored_nothing = self.totals.bytes == 0 && !has_received_before;
        let ends_attempt =
            self.plan.space.frees_when_full || !record.has_stored_nothing || self.plan.naming.in_order;
        ends_attempt.then_some(lack)
    }

    pub(crate) fn note_no_space(&mut self, failures: &[Failure]) {
        if self.no_space.is_none() {
            self.no_space = failures.iter().find(|failure| failure.code == ErrorCode::NoSpace).cloned();
        }
        failures.iter().for_each(|failure| self.classify(&failure.cause));
    }

    /// Records whether a failure is a reason to free space, or forbids that.
    fn classify(&mut self, cause: &Cause) {
        if !self.plan.space.frees_when_full || cause.kind.is_omission() {
            return;
        }
        // A backup that lacks space has the kind `Io`, because a mere retry would not help it.
        let is_full = cause.code() == ErrorCode::NoSpace || cause.errno == Some(Errno::ENOSPC as u16);
        if is_full && !cause.is_relayed {
            let lack =
                || Failure::new(Cause { kind: CauseKind::NoSpace, ..cause.clone() }, &cause.path, None);
            self.no_space.get_or_insert_with(lack);
        } else {
            self.history.record.has_failed = true;
        }
    }

    /// Fails a move whose first pass has not deleted everything. The user will repeat the command, and that run would
    /// delete the copy of each source that is gone.
    pub(super) fn check_early_deletion(&mut self) {
        let record = self.history.record;
        if !self.plan.deletion.only_before || record.has_deleted_all {
            return;
        }
        let (kind, why) = match record.is_over_max_delete {
            true => (CauseKind::MaxDelete, "would exceed --max-delete; check the source, or raise the limit"),
            false => (CauseKind::Io, "has not succeeded; fix any other failure, and run the command again"),
        };
        let text = format!("the source files stay, because the deletion {why}");
        self.fail_at_end(EntryError::new(kind, b"destination", &text).of(b"", None));
    }

    /// Saves the findings if another pass may follow.
    pub(super) fn save_history(&self) {
        if self.plan.space.frees_when_full
            || self.plan.space.freeing.is_some()
            || self.history.has_earlier_pass
        {
            self.history.save();
        }
    }

    /// Counts the failures of a check that forbids deletions even with `--ignore-errors`.
    pub(crate) fn bar_deletion(&mut self, failures: u64) {
        self.errors += failures;
        self.is_deletion_barred |= failures > 0;
    }

    /// The number of failures that forbid deletions. `pending` is the number that are not yet in `errors`.
    pub(crate) fn errors_against_deletion(&self, pending: u64) -> u64 {
        if self.plan.deletion.ignores_errors { self.is_deletion_barred.into() } else { self.errors + pending }
    }

    /// Records the failure of a file that the sender takes for received.
    pub(crate) fn fail_late(
        &mut self,
        entry_error: EntryError,
        path: &[u8],
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        if entry_error.stops_job {
            return Err(error(entry_error, path, None));
        }
        failures.push(entry_error.of(path, None));
        self.errors += 1;
        self.totals.failed += 1;
        Ok(())
    }

    /// Adds an entry to the summary, once.
    pub(crate) fn add_to_summary(&mut self, entry: &Entry<'_>) {
        if self.counted.len() >= COUNTED_MAX {
            self.counted.clear();
        }
        let is_counted = self.plan.report.summary && entry.header.kind != EntryKind::DirectoryFinal;
        if !is_counted || !self.counted.insert(self.hasher.hash_one(entry.name)) {
            return;
        }
        let summary = &mut self.report.summary;
        *match item_kind(entry) {
            ItemKind::File => &mut summary.files,
            ItemKind::Directory => &mut summary.directories,
            ItemKind::Symlink => &mut summary.symlinks,
            ItemKind::Device | ItemKind::Special => &mut summary.specials,
        } += 1;
        if is_file(entry) || entry.header.kind == EntryKind::Symlink {
            summary.total_bytes = summary.total_bytes.saturating_add(entry.header.size);
        }
    }

    /// Moves the records of the deletions into the report.
    pub(super) fn report_deletions(&mut self) {
        let changes = &mut self.totals.changes;
        self.report.extend(&std::mem::take(&mut changes.deletion_records));
        self.report.summary.is_truncated |= changes.lacks_deletion_records;
        self.report.flush();
    }

    /// Completes the report. `errors` is the number of failures, including the one for exceeding `--max-delete`.
    pub(crate) fn close_report(&mut self, errors: u64) {
        self.report_deletions();
        let report = &mut self.report;
        // The last pass of a move no longer lists the sources that earlier ones have removed.
        report.summary.files = report.summary.files.max(self.history.record.files);
        report.summary.total_bytes = report.summary.total_bytes.max(self.history.record.total_bytes);
        report.summary.errors = errors.saturating_sub(report.summary.is_over_max_delete.into());
        report.close();
    }

    pub(crate) fn report_skipped(&mut self, entry: &Entry<'_>, kind: ItemKind) {
        let skipped = dwcp_abi::wire::ReportItem { kind, ..item(ItemAction::Skipped, entry) };
        self.report.push(&ReportRecord::Item(skipped));
    }

    pub(crate) fn report_failure(&mut self, cause: &Cause) {
        self.classify(cause);
        self.receipts.delivered.note_failure(cause);
        self.report.push_failure(cause);
    }

    pub(crate) fn report_matched(&mut self, bytes: u64) {
        self.report.matched_bytes = self.report.matched_bytes.saturating_add(bytes);
    }

    pub(crate) fn report_completed(&mut self, path: &[u8]) {
        if self.plan.report.changes {
            self.report.push_remark(RemarkKind::Completed, path);
            // No further pack may arrive to flush the report.
            self.report.flush();
        }
    }

    /// Reports the exact type of a listed device or special file.
    pub(crate) fn report_node_kind(&mut self, entry: &Entry<'_>) {
        let remark = match special::node(entry.extra).map(|node| node.kind) {
            Some(NodeKind::Fifo) => RemarkKind::Fifo,
            Some(NodeKind::Socket) => RemarkKind::Socket,
            Some(NodeKind::Character) => RemarkKind::CharacterDevice,
            Some(NodeKind::Block) => RemarkKind::BlockDevice,
            None => return,
        };
        self.report.push_remark(remark, entry.name);
    }

    /// Reports where the content of a transferred file comes from.
    pub(crate) fn report_content(&mut self, entry: &Entry<'_>, outcome: &EntryOutcome) {
        if matches!(outcome, EntryOutcome::Opened(_)) && self.plan.report.changes {
            self.report.push_remark(RemarkKind::Started, entry.name);
        } else if matches!(outcome, EntryOutcome::Copied) {
            self.report_matched(entry.header.size);
        } else if entry.header.kind == EntryKind::Patched {
            self.report_matched(copied_bytes(entry.content));
        }
    }

    /// For `-ii`: reports an entry that the destination or a basis had already.
    pub(crate) fn report_unchanged(&mut self, entry: &Entry<'_>, action: ItemAction) {
        // The command announces a new destination even if a basis has the same directory.
        let is_new_root = entry.name.is_empty() && action == ItemAction::Created;
        if is_new_root || self.plan.report.unchanged {
            self.report.push(&ReportRecord::Item(item(action, entry)));
        }
    }
}

/// The capacity of a hash table with 2²⁰ buckets, which takes 9 MB.
const COUNTED_MAX: usize = 7 << 17;
