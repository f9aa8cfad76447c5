//! Decides whether a job with `--delete` may delete, and runs the deletion.
//!
//! Everything else that can fail comes first: the flush, the metadata of directories, and a check of each directory
//! that a file is to replace. Then the entries are counted for `--max-delete`. After any failure nothing is deleted, as
//! in rsync: an entry that could not be read or stored would look like one that the source has removed.
//! `--ignore-errors` lifts this rule for the failures of entries, but not for those of the checks that limit deletion.
use super::boundary::Boundary;
use super::delete::{DeleteMode, Deleter};
use super::extraneous::Search;
use super::protection::RuleCache;
use crate::changes::Changes;
use crate::destination::orphans::Orphans;
use crate::error::{EntryError, Failure, Failures, TreeError};
use crate::filters::DirectoryRules;
use crate::receive::finalize::Pass;
use crate::receive::receiver::Receiver;
use dwcp_abi::wire::{ErrorCode, FLAG_MOUNTED};
use dwcp_outcome::CauseKind;

impl Receiver {
    /// Runs the checks that precede any deletion. Each failure counts in `errors`, which forbids deletions. Returns
    /// whether the directories have been through [`Pass::Trial`].
    pub(crate) fn check_deletion(&mut self, failures: &mut Failures) -> Result<bool, TreeError> {
        let may_delete = self.options.delete || self.options.force && !self.waiting.is_empty();
        if !may_delete || self.has_failed() {
            return Ok(false);
        }
        let before = failures.count;
        self.flush()?;
        let is_tried = !self.options.dry_run;
        if is_tried {
            self.finish_directories(Pass::Trial, failures);
            self.attributes.report_failures(failures);
        }
        self.errors += failures.count - before;
        self.run_check(failures, |receiver, failures| {
            if !receiver.sent.close() {
                failures.push(lost_names("nothing is deleted"));
            }
            if let Err(error) = receiver.planned.begin() {
                failures.push(unrecorded(&error));
            }
        });
        let mut replaced = 0;
        if !self.has_failed() {
            let before = failures.count;
            replaced = self.replacing().check_deferred(failures);
            self.errors += failures.count - before;
        }
        if !self.has_failed() {
            self.run_check(failures, |receiver, failures| receiver.check_limit(replaced, failures));
        }
        self.planned.end();
        Ok(is_tried)
    }

    /// Runs a check whose failure forbids deletions even with `--ignore-errors`.
    fn run_check(&mut self, failures: &mut Failures, check: impl FnOnce(&mut Self, &mut Failures)) {
        let before = failures.count;
        check(self, failures);
        self.errors += failures.count - before;
        self.is_deletion_barred |= failures.count > before;
    }

    /// Fails if the number of deletions exceeds `--max-delete`. This includes `replaced`, the number of entries in
    /// directories that files replace, and the deletions of earlier attempts.
    fn check_limit(&mut self, replaced: u64, failures: &mut Failures) {
        let Some(limit) = self.options.max_delete else { return };
        let mut changes = self.totals.changes.clone();
        changes.records_deletions &= self.options.dry_run;
        // The real deletion reports what it cannot delete.
        self.delete_all(Some(DeleteMode::DryRun), Purpose::Count, &mut changes, &mut Failures::default());
        // The counts lack the deletions of a killed attempt, and a job may have no journal, so the larger number
        // applies.
        let count = self.planned.count().max(changes.deleted + replaced);
        if count <= limit {
            if let Err(error) = self.planned.commit() {
                failures.push(unrecorded(&error));
            }
            return;
        }
        self.sync.report.summary.is_over_max_delete = true;
        let what = match count {
            _ if self.options.write_only => "the entries to delete exceed".to_owned(),
            1 => "1 entry would be deleted, which exceeds".to_owned(),
            _ => format!("{count} entries would be deleted, which exceeds"),
        };
        let text = format!("{what} --max-delete={limit}, so none is; check the source, or raise the limit");
        failures.push(EntryError::new(CauseKind::MaxDelete, b"destination", &text).of(b"", None));
        if self.options.dry_run {
            // The user needs the names to decide.
            self.totals.changes = changes;
        }
    }

    /// Deletes what the source does not have if nothing has failed. In any case it removes the temporary files of
    /// earlier attempts.
    pub(crate) fn delete_extraneous(&mut self, failures: &mut Failures) {
        if self.options.delete && self.has_failed() {
            self.note(CauseKind::NothingDeleted, "nothing is deleted, because the transfer has failures");
        }
        let delete_mode = if self.options.dry_run { DeleteMode::DryRun } else { DeleteMode::Delete };
        let delete_mode = (self.options.delete && !self.has_failed()).then_some(delete_mode);
        let may_have_orphans = self.options.placed_since.is_some() || self.sent.may_have_orphans;
        if delete_mode.is_none() && (!may_have_orphans || self.options.dry_run) {
            return;
        }
        let mut changes = std::mem::take(&mut self.totals.changes);
        self.delete_all(delete_mode, Purpose::Report, &mut changes, failures);
        if delete_mode.is_some() && !self.sent.is_complete() {
            failures.push(lost_names("the deletion is incomplete"));
        }
        self.totals.changes = changes;
        if let Err(entry_error) = self.backups.commit(b"destination") {
            failures.push(entry_error.of(b"", None));
        }
    }

    fn has_failed(&self) -> bool {
        self.errors_against_deletion(0) > 0 || self.dir_metadata_list.dropped > 0
    }

    /// The number of failures that forbid deletions. `pending` is the number that are not yet in `errors`.
    pub(crate) fn errors_against_deletion(&self, pending: u64) -> u64 {
        if self.options.ignores_errors { self.is_deletion_barred.into() } else { self.errors + pending }
    }

    /// Cleans every directory that was sent. Without `delete_mode` only temporary files are removed.
    fn delete_all(
        &mut self,
        delete_mode: Option<DeleteMode>,
        purpose: Purpose,
        changes: &mut Changes,
        failures: &mut Failures,
    ) {
        let boundary = Boundary::of(self).filter(|_| delete_mode.is_some());
        let is_root_listed = self.applies_root_metadata();
        let Self {
            destination: place,
            directories,
            options,
            dir_metadata_list,
            sent,
            protection,
            names,
            backups,
            planned,
            sync,
            ..
        } = self;
        let Some(root) = place.opened() else { return };
        let deleter = Deleter {
            sent,
            filters: &protection.filters,
            rules: DirectoryRules::default(),
            names,
            orphans: &Orphans::new(options.abandoned_before).superseding(options.superseded_before),
            delete_mode: delete_mode.unwrap_or(DeleteMode::Delete),
            only_empty: delete_mode.is_none(),
            max_delete: options.max_delete,
            one_file_system: options.one_file_system,
            backups,
            planned,
            changes,
            failures,
        };
        let report = (purpose == Purpose::Report).then_some(&mut sync.report);
        let mut search = Search {
            deleter,
            root,
            directories,
            protection,
            boundary,
            report,
            cache: RuleCache::default(),
            restores_root_mode: is_root_listed,
        };
        let start = dir_metadata_list.position();
        while let Some(batch) = dir_metadata_list.next_batch() {
            let paths = batch
                .iter()
                .filter(|record| record.header.flags & FLAG_MOUNTED == 0)
                .map(|record| &record.path[..]);
            // The names of a directory that the sender could not read completely would look removed.
            search.directories(
                paths.filter(|path| !(options.ignores_errors && sent.has_failure(path))).collect(),
            );
        }
        dir_metadata_list.rewind(start);
        for path in sync.replaced.iter().filter(|_| delete_mode.is_some()) {
            search.replaced(path);
        }
        for path in sync.missing.iter().filter(|_| delete_mode.is_some()) {
            search.missing(path);
        }
        if !is_root_listed && (delete_mode.is_none() || sent.root) {
            search.directories(vec![b""]);
        }
    }
}

/// What the entries that a search finds are used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// They are counted for `--max-delete`.
    Count,
    /// They go into the job's report.
    Report,
}

fn lost_names(consequence: &str) -> Failure {
    let text = format!(
        "{consequence}: the transfer has too many names for the memory, and the receiver's state directory is full or \
         unreadable; free more than 1 GiB there, or set TMPDIR for a temporary node"
    );
    EntryError::new(ErrorCode::Io, b"destination", &text).of(b"", None)
}

fn unrecorded(error: &std::io::Error) -> Failure {
    let text =
        format!("cannot record the deletions for --max-delete in the receiver's state directory: {error}");
    EntryError::new(ErrorCode::Io, b"destination", &text).with_errno(error.raw_os_error()).of(b"", None)
}
