//! Decides whether a job with `--delete` may delete, and runs the deletion.
//!
//! Everything else that can fail comes first: the flush, the metadata of directories, and a check of each directory
//! that a file is to replace. Then the entries are counted for `--max-delete`. After any failure nothing is deleted, as
//! in rsync: an entry that could not be read or stored would look like one that the source has removed.
//! `--ignore-errors` lifts this rule for the failures of entries, but not for those of the checks that limit deletion.
use super::boundary::Boundary;
use super::delete::{DeleteMode, Deleter};
use super::protection::{Protection, RuleCache};
use crate::changes::Changes;
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::orphans::Orphans;
use crate::error::{EntryError, Failure, Failures, TreeError};
use crate::filters::DirectoryRules;
use crate::paths::temp_name::split;
use crate::receive::finalize::Pass;
use crate::receive::receiver::Receiver;
use dwcp_abi::wire::{ErrorCode, FLAG_MOUNTED};
use std::sync::Arc;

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
                failures.push(EntryError::new(ErrorCode::Io, b"destination", TOO_MANY_NAMES).of(b"", None));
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
        // The real deletion reports what it cannot delete.
        self.delete_all(Some(DeleteMode::DryRun), &mut changes, &mut Failures::default());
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
        failures.push(EntryError::new(ErrorCode::Forbidden, b"destination", &text).of(b"", None));
        if self.options.dry_run {
            // The user needs the names to decide.
            self.totals.changes = changes;
        }
    }

    /// Deletes what the source does not have if nothing has failed. In any case it removes the temporary files of
    /// earlier attempts.
    pub(crate) fn delete_extraneous(&mut self, failures: &mut Failures) {
        if self.options.delete && self.has_failed() {
            self.note("nothing is deleted, because the transfer has failures");
        }
        let delete_mode = if self.options.dry_run { DeleteMode::DryRun } else { DeleteMode::Delete };
        let delete_mode = (self.options.delete && !self.has_failed()).then_some(delete_mode);
        if delete_mode.is_none() && (self.options.placed_since.is_none() || self.options.dry_run) {
            return;
        }
        let mut changes = std::mem::take(&mut self.totals.changes);
        self.delete_all(delete_mode, &mut changes, failures);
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
        let mut deleter = Deleter {
            sent,
            filters: &protection.filters,
            rules: DirectoryRules::default(),
            names,
            orphans: &Orphans::new(options.abandoned_before),
            delete_mode: delete_mode.unwrap_or(DeleteMode::Delete),
            only_empty: delete_mode.is_none(),
            max_delete: options.max_delete,
            one_file_system: options.one_file_system,
            backups,
            planned,
            changes,
            failures,
        };
        let mut sweep = Sweep { root, protection, cache: RuleCache::default() };
        let start = dir_metadata_list.position();
        while let Some((header, path, _)) = dir_metadata_list.last() {
            // The names of a directory that the sender could not read completely would look removed.
            let is_unread = options.ignores_errors && deleter.sent.has_failure(path);
            let is_outside =
                boundary.as_ref().is_some_and(|boundary| boundary.excludes(root, directories, path));
            if header.flags & FLAG_MOUNTED == 0 && !is_unread && !is_outside {
                match directories.open(root, path, MkdirPolicy::Refuse) {
                    Ok(directory) => sweep.directory(&mut deleter, directories, &directory, path),
                    Err(entry_error) if delete_mode == Some(DeleteMode::Delete) => {
                        deleter.failures.push(entry_error.of(path, None))
                    }
                    // A dry run has not created the directory.
                    Err(_) => {}
                }
            }
            dir_metadata_list.pop();
        }
        dir_metadata_list.rewind(start);
        for path in sync.missing.iter().filter(|_| delete_mode.is_some()) {
            // If the job has sent `Docs`, the destination's `docs/a` may be the source's `Docs/a`.
            let mut ancestors = (0..path.len()).filter(|end| path[*end] == b'/').map(|end| &path[..end]);
            let is_below_alias = ancestors.any(|ancestor| {
                deleter.sent.spellings.has_candidate(ancestor)
                    && directories
                        .open(root, split(ancestor).0, MkdirPolicy::Refuse)
                        .is_ok_and(|parent| deleter.may_have_sent_alias(&parent, ancestor))
            });
            let is_outside =
                boundary.as_ref().is_some_and(|boundary| boundary.excludes(root, directories, split(path).0));
            if is_below_alias || is_outside {
                continue;
            }
            // If the parent is missing, so is the entry.
            if let Ok(parent) = directories.open(root, split(path).0, MkdirPolicy::Refuse) {
                sweep.entry(&mut deleter, directories, &parent, path);
            }
        }
        if !is_root_listed && (deleter.only_empty || deleter.sent.root) {
            sweep.directory(&mut deleter, directories, root, b"");
        }
    }
}

/// Gives a [`Deleter`] the rules of each directory that it works in.
struct Sweep<'a> {
    root: &'a Arc<Directory>,
    protection: &'a Protection,
    cache: RuleCache,
}

impl Sweep<'_> {
    fn directory(
        &mut self,
        deleter: &mut Deleter<'_>,
        directories: &mut Directories,
        directory: &Directory,
        path: &[u8],
    ) {
        // No rule applies to temporary files.
        if !deleter.only_empty {
            match self.protection.rules_at(self.root, directories, path, &mut self.cache) {
                Ok(rules) => deleter.rules = rules,
                Err(entry_error) => return deleter.fail(entry_error, path),
            }
        }
        deleter.directory(directory, path);
        if deleter.delete_mode == DeleteMode::Delete {
            directories.volumes.mark(directory);
        }
    }

    /// Deletes a listed path that the source does not have.
    fn entry(
        &mut self,
        deleter: &mut Deleter<'_>,
        directories: &mut Directories,
        parent: &Directory,
        path: &[u8],
    ) {
        let parent_path = split(path).0;
        let rules =
            match self.protection.protects_directory(self.root, directories, parent_path, &mut self.cache) {
                Ok(true) => return,
                Ok(false) => self.protection.rules_at(self.root, directories, parent_path, &mut self.cache),
                Err(entry_error) => Err(entry_error),
            };
        match rules {
            Ok(rules) => deleter.rules = rules,
            Err(entry_error) => return deleter.fail(entry_error, path),
        }
        deleter.entry(parent, path);
        if deleter.delete_mode == DeleteMode::Delete {
            directories.volumes.mark(parent);
        }
    }
}

fn unrecorded(error: &std::io::Error) -> Failure {
    let text =
        format!("cannot record the deletions for --max-delete in the receiver's state directory: {error}");
    EntryError::new(ErrorCode::Io, b"destination", &text).of(b"", None)
}

const TOO_MANY_NAMES: &str =
    "nothing is deleted: the transfer has too many names to track; send its subdirectories separately";
