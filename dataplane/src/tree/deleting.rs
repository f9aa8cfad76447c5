//! Decides whether a job with `--delete` may delete, and runs the sweep.
//!
//! Everything else that can fail comes first: the flush, the metadata of directories, and a look at each directory that a
//! file is to replace. Then the entries are counted for `--max-delete`. After any failure nothing is deleted, as in rsync:
//! an entry that could not be read or stored would look like one that the source has removed.
use super::changes::Changes;
use super::directories::{Directories, Directory, Making};
use super::failure::{Failures, Problem, TreeError};
use super::finish::Pass;
use super::leftovers::Leftovers;
use super::receiver::Receiver;
use super::sweep::{Sweep, Sweeping};
use dwcp_abi::wire::{Code, FLAG_MOUNTED};

impl Receiver {
    /// Runs the checks that precede any deletion. Each failure counts in `errors`, which forbids deletions. Returns whether
    /// the directories have been through [`Pass::Trial`].
    pub(super) fn check_deletion(&mut self, failures: &mut Failures) -> Result<bool, TreeError> {
        if !self.options.delete || self.has_failed() {
            return Ok(false);
        }
        let before = failures.count;
        self.flush()?;
        let is_tried = !self.options.dry_run;
        if is_tried {
            self.finish_directories(Pass::Trial, failures);
            self.attributes.tell(failures);
        }
        if !self.sent.close() {
            failures.push(Problem::new(Code::Io, b"destination", TOO_MANY_NAMES).of(b"", None));
        }
        if failures.count == before {
            let replaced = self.replacing().look_at_waiting(failures);
            if failures.count == before {
                self.check_limit(replaced, failures);
            }
        }
        self.errors += failures.count - before;
        Ok(is_tried)
    }

    /// Fails if the sweep, and the `replaced` entries of directories that files replace, exceed `--max-delete`.
    fn check_limit(&mut self, replaced: u64, failures: &mut Failures) {
        let Some(limit) = self.options.max_delete else { return };
        let mut planned = self.totals.changes.clone();
        // The real sweep reports what it cannot delete.
        self.sweep(Some(Sweeping::Rehearse), &mut planned, &mut Failures::default());
        let count = planned.deleted + replaced;
        if count <= limit {
            return;
        }
        let what = match count {
            _ if self.options.write_only => "the entries to delete exceed".to_owned(),
            1 => "1 entry would be deleted, which exceeds".to_owned(),
            _ => format!("{count} entries would be deleted, which exceeds"),
        };
        let text = format!("{what} --max-delete={limit}, so none is; check the source, or raise the limit");
        failures.push(Problem::new(Code::Forbidden, b"destination", &text).of(b"", None));
        if self.options.dry_run {
            // The user needs the names to decide.
            self.totals.changes = planned;
        }
    }

    /// Deletes what the source does not have if nothing has failed. In any case it removes the temporary files of earlier
    /// attempts.
    pub(super) fn delete_extraneous(&mut self, failures: &mut Failures) {
        if self.options.delete && self.has_failed() {
            self.note("nothing is deleted, because the transfer has failures");
        }
        let sweeping = if self.options.dry_run { Sweeping::Rehearse } else { Sweeping::Delete };
        let sweeping = (self.options.delete && !self.has_failed()).then_some(sweeping);
        if sweeping.is_none() && (self.options.placed_since.is_none() || self.options.dry_run) {
            return;
        }
        let mut changes = std::mem::take(&mut self.totals.changes);
        self.sweep(sweeping, &mut changes, failures);
        self.totals.changes = changes;
        if let Err(problem) = self.backups.commit(b"destination") {
            failures.push(problem.of(b"", None));
        }
    }

    fn has_failed(&self) -> bool {
        self.errors > 0 || self.finals.dropped > 0
    }

    /// Sweeps every directory that was sent. Without `sweeping` only temporary files are removed.
    fn sweep(&mut self, sweeping: Option<Sweeping>, changes: &mut Changes, failures: &mut Failures) {
        let is_root_listed = self.follows_folder();
        let Self { place, directories, options, finals, sent, filters, names, backups, .. } = self;
        let Some(root) = place.opened() else { return };
        let mut sweep = Sweep {
            sent,
            filters,
            names,
            leftovers: &Leftovers::new(options.abandoned_before),
            sweeping: sweeping.unwrap_or(Sweeping::Delete),
            only_empty: sweeping.is_none(),
            max_delete: options.max_delete,
            backups,
            changes,
            failures,
        };
        let start = finals.position();
        while let Some((header, path, _)) = finals.last() {
            if header.flags & FLAG_MOUNTED == 0 {
                match directories.open(root, path, Making::Refuse) {
                    Ok(directory) => sweep_one(&mut sweep, directories, &directory, path),
                    Err(problem) if sweeping == Some(Sweeping::Delete) => {
                        sweep.failures.push(problem.of(path, None))
                    }
                    // A dry run has not created the directory.
                    Err(_) => {}
                }
            }
            finals.pop();
        }
        finals.rewind(start);
        if !is_root_listed && (sweep.only_empty || sweep.sent.root) {
            sweep_one(&mut sweep, directories, root, b"");
        }
    }
}

fn sweep_one(sweep: &mut Sweep<'_>, directories: &mut Directories, directory: &Directory, path: &[u8]) {
    sweep.directory(directory, path);
    if sweep.sweeping == Sweeping::Delete {
        directories.volumes.mark(directory);
    }
}

const TOO_MANY_NAMES: &str =
    "nothing is deleted: the transfer has too many names to track; send its subdirectories separately";
