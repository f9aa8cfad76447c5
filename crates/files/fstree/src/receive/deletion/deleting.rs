//! Decides whether a job with `--delete` may delete, and runs the deletion.
//!
//! Everything else that can fail comes first: the flush, the metadata of directories, and a check of each directory
//! that a file is to replace. Then the entries are counted for `--max-delete`. After any failure nothing is deleted, as
//! in rsync: an entry that could not be read or stored would look like one that the source has removed.
//! `--ignore-errors` lifts this rule for the failures of entries, but not for those of the checks that limit deletion.
use std::collections::{BTreeSet, HashSet};
use std::fmt::Debug;

use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, FLAG_MOUNTED};
use dwcp_outcome::CauseKind;
use nix::dir::Type;

use super::delete::{DeleteMode, Deleter};
use super::extraneous::Search;
use super::fit::{FreedSpace, NeededSpace};
use super::protection::RuleCache;
use super::seen_names::SeenAs;
use crate::changes::Changes;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failure, Failures, TreeError};
use crate::filters::DirectoryRules;
use crate::metadata::kind_of;
use crate::paths::snapshot_records::{SNAPSHOT_RECORDS, has_snapshot_records};
use crate::paths::temp_name::split;
use crate::plan::Boundary;
use crate::receive::context::Context;
use crate::receive::finalize::Pass;
use crate::receive::finalize::directories::finish_directories;
use crate::receive::placer::Placer;
use crate::receive::sync::itemize::is_file;
use crate::receive::tree::Existing;
use crate::receive::write::write_entry::EntryOutcome;

/// The last stage, which removes what the source does not have.
#[derive(Debug, Default)]
pub(crate) struct Deletion {
    boundary: Option<Boundary>,
    /// Listed paths that the source does not have, and that are to be deleted.
    pub(crate) missing: Vec<Vec<u8>>,
    /// Directories whose names belong to other types at the source, if they are emptied to make room.
    replaced: BTreeSet<Vec<u8>>,
    /// The memory of these two lists.
    missing_bytes: usize,
    /// Filled by a pass that deletes because the disk is full.
    pub(crate) needed: NeededSpace,
}

impl Deletion {
    pub(crate) fn new(boundary: Option<Boundary>) -> Self {
        Self { boundary, ..Self::default() }
    }

    /// Runs the checks that precede any deletion. Each failure counts in `errors`, which forbids deletions. Returns
    /// whether the directories have been through [`Pass::Trial`].
    pub(crate) fn check_deletion(
        &self,
        cx: &mut Context,
        placer: &mut Placer,
        failures: &mut Failures,
    ) -> Result<bool, TreeError> {
        let may_delete =
            cx.plan.deletion.extraneous || cx.plan.deletion.obstacles && !placer.waiting.is_empty();
        if !may_delete || has_failed(cx, placer) {
            return Ok(false);
        }
        let before = failures.count;
        cx.tree.flush()?;
        let is_tried = !cx.plan.is_dry_run();
        if is_tried {
            finish_directories(cx, placer, self, Pass::Trial, failures);
            cx.attributes.report_failures(failures);
        }
        cx.ledger.errors += failures.count - before;
        let before = failures.count;
        if !cx.sent.close() {
            failures.push(lost_names("nothing is deleted"));
        }
        if would_delete_snapshots(cx) {
            failures.push(EntryError::new(ErrorCode::Forbidden, b"destination", HAS_SNAPSHOTS).of(b"", None));
        }
        if let Err(error) = placer.planned.begin() {
            failures.push(unrecorded(&error));
        }
        cx.ledger.bar_deletion(failures.count - before);
        let mut replaced = 0;
        if !has_failed(cx, placer) {
            let before = failures.count;
            replaced = placer.replacing(cx).check_deferred(failures);
            cx.ledger.errors += failures.count - before;
        }
        if !has_failed(cx, placer) && cx.plan.space.next_pass.is_some() {
            cx.ledger.shortfall = self.shortfall(cx, placer);
            cx.ledger.bar_deletion(cx.ledger.shortfall.is_some().into());
        }
        if !has_failed(cx, placer) {
            let before = failures.count;
            self.check_limit(cx, placer, replaced, failures);
            cx.ledger.bar_deletion(failures.count - before);
        }
        placer.planned.end();
        Ok(is_tried)
    }

    /// Describes what the disk would still lack if the extraneous entries were deleted. Returns `None` if the rest of
    /// the job would fit, or if no entry would be deleted.
    fn shortfall(&self, cx: &mut Context, placer: &mut Placer) -> Option<String> {
        let (mut freed, mut changes) = (FreedSpace::new(&self.needed), Changes::default());
        let purpose = Purpose::Measure(&mut freed);
        self.delete_all(
            cx,
            placer,
            Some(DeleteMode::DryRun),
            purpose,
            &mut changes,
            &mut Failures::default(),
        );
        if changes.deleted > 0 { self.needed.shortfall(&freed) } else { None }
    }

    /// Fails if the number of deletions exceeds `--max-delete`. This includes `replaced`, the number of entries in
    /// directories that files replace, and the deletions of earlier attempts.
    fn check_limit(&self, cx: &mut Context, placer: &mut Placer, replaced: u64, failures: &mut Failures) {
        let Some(limit) = cx.plan.deletion.limit else { return };
        let mut changes = cx.ledger.totals.changes.clone();
        changes.records_deletions &= cx.plan.is_dry_run();
        // The real deletion reports what it cannot delete.
        self.delete_all(
            cx,
            placer,
            Some(DeleteMode::DryRun),
            Purpose::Count,
            &mut changes,
            &mut Failures::default(),
        );
        // The counts lack the deletions of a killed attempt, and a job may have no journal, so the larger number
        // applies.
        let count = placer.planned.count().max(changes.deleted + replaced);
        if count <= limit {
            if let Err(error) = placer.planned.commit() {
                failures.push(unrecorded(&error));
            }
            return;
        }
        cx.ledger.report.summary.is_over_max_delete = true;
        let what = match count {
            _ if cx.plan.hides_destination => "the entries to delete exceed".to_owned(),
            1 => "1 entry would be deleted, which exceeds".to_owned(),
            _ => format!("{count} entries would be deleted, which exceeds"),
        };
        let limit = if cx.plan.deletion.is_limit_shared {
            format!("the {limit} that --max-delete still allows within 24 hours")
        } else {
            format!("--max-delete={limit}")
        };
        let text = format!("{what} {limit}, so none is; check the source, or raise the limit");
        failures.push(EntryError::new(CauseKind::MaxDelete, b"destination", &text).of(b"", None));
        if cx.plan.is_dry_run() {
            // The user needs the names to decide.
            cx.ledger.totals.changes = changes;
        }
    }

    /// Deletes what the source does not have if nothing has failed. In any case it removes the temporary files of
    /// earlier attempts.
    pub(crate) fn delete_extraneous(&self, cx: &mut Context, placer: &mut Placer, failures: &mut Failures) {
        if cx.plan.deletion.extraneous && has_failed(cx, placer) {
            // An earlier pass or attempt may have deleted entries before the failure.
            let text = if cx.ledger.totals.changes.deleted > 0 {
                "nothing is deleted at the end, because the transfer has failures; its earlier deletions are not undone"
            } else {
                "nothing is deleted, because the transfer has failures"
            };
            cx.ledger.note(CauseKind::NothingDeleted, text);
        }
        let delete_mode = if cx.plan.is_dry_run() { DeleteMode::DryRun } else { DeleteMode::Delete };
        let delete_mode = (cx.plan.deletion.extraneous && !has_failed(cx, placer)).then_some(delete_mode);
        let may_have_orphans = cx.plan.quick_check.placed_since.is_some() || cx.sent.may_have_orphans;
        if delete_mode.is_none() && (!may_have_orphans || cx.plan.is_dry_run()) {
            return;
        }
        let mut changes = std::mem::take(&mut cx.ledger.totals.changes);
        self.delete_all(cx, placer, delete_mode, Purpose::Report, &mut changes, failures);
        if delete_mode.is_some() && !cx.sent.is_complete() {
            failures.push(lost_names("the deletion is incomplete"));
        }
        cx.ledger.totals.changes = changes;
        if let Err(entry_error) = placer.backups.commit(b"destination") {
            failures.push(entry_error.of(b"", None));
        }
    }

    /// Cleans every directory that was sent. Without `delete_mode` only temporary files are removed.
    fn delete_all(
        &self,
        cx: &mut Context,
        placer: &mut Placer,
        delete_mode: Option<DeleteMode>,
        purpose: Purpose<'_>,
        changes: &mut Changes,
        failures: &mut Failures,
    ) {
        let boundary = if delete_mode.is_some() { self.boundary.as_ref() } else { None };
        let is_root_listed = cx.tree.applies_root_metadata();
        let sent = &cx.sent;
        let protection = &placer.protection;
        let plan = cx.plan;
        let dir_metadata_list = &mut placer.dir_metadata_list;
        let Some(root) = cx.tree.destination.opened() else { return };
        let (report, freed) = match purpose {
            Purpose::Count => (None, None),
            Purpose::Measure(freed) => (None, Some(freed)),
            Purpose::Report => (Some(&mut cx.ledger.report), None),
        };
        let deleter = Deleter {
            sent,
            filters: &protection.filters,
            own_files: cx.tree.destination.own_files.clone(),
            rules: DirectoryRules::default(),
            names: &cx.names,
            orphans: &placer.orphans,
            delete_mode: delete_mode.unwrap_or(DeleteMode::Delete),
            only_empty: delete_mode.is_none(),
            max_delete: plan.deletion.limit,
            one_file_system: plan.deletion.stays_on_file_systems,
            backups: &mut placer.backups,
            planned: &mut placer.planned,
            changes,
            failures,
            freed,
        };
        let mut search = Search {
            deleter,
            root,
            directories: &mut cx.tree.directories,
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
                .filter(|record| plan.deletion.is_everywhere || record.header.flags & FLAG_MOUNTED == 0)
                .map(|record| &record.path[..]);
            // The names of a directory that the sender could not read completely would look removed.
            search.directories(
                paths.filter(|path| !(plan.deletion.ignores_errors && sent.has_failure(path))).collect(),
            );
        }
        dir_metadata_list.rewind(start);
        if delete_mode.is_some() {
            for path in &self.replaced {
                search.replaced(path);
            }
            for path in &self.missing {
                search.missing(path);
            }
        }
        if !is_root_listed && (delete_mode.is_none() || sent.root || plan.deletion.is_everywhere) {
            search.directories(vec![b""]);
        }
    }

    pub(crate) fn delete_later(&mut self, cx: &Context, path: &[u8]) -> Result<EntryOutcome, EntryError> {
        self.missing_bytes += path.len() + size_of::<Vec<u8>>();
        if !cx.plan.deletion.missing_paths || self.missing_bytes > MISSING_BYTES_MAX {
            return Err(EntryError::new(ErrorCode::Protocol, path, "unexpected request to delete a path"));
        }
        self.missing.push(path.to_vec());
        Ok(EntryOutcome::Skipped)
    }

    /// Lets a pass that makes room empty a directory that the next pass will replace with this entry.
    pub(crate) fn note_replaced(
        &mut self,
        cx: &Context,
        entry: &Entry<'_>,
        sole: IsOnlyEntry,
        existing: Option<&Existing>,
    ) {
        let is_replaced = cx.plan.deletion.declined_obstacles
            && sole == IsOnlyEntry::No
            && (is_file(entry)
                || entry.header.kind == EntryKind::Symlink && !cx.plan.update.skips_unsafe_links)
            && existing.is_some_and(|existing| kind_of(&existing.stat) == Some(Type::Directory))
            && self.missing_bytes < MISSING_BYTES_MAX;
        if is_replaced {
            self.missing_bytes += entry.name.len() + size_of::<Vec<u8>>();
            self.replaced.insert(entry.name.to_vec());
        }
    }

    /// Whether `--delete` is going to remove a path that no rule protects. Its nearest received ancestor decides.
    pub(crate) fn will_delete(
        &self,
        cx: &Context,
        placer: &Placer,
        mut path: &[u8],
        uncleaned: &HashSet<Vec<u8>>,
    ) -> bool {
        if cx.ledger.errors_against_deletion(0) > 0 || cx.sent.contains(path) {
            return false;
        }
        while !path.is_empty() && !cx.sent.contains(path) {
            if self.missing.binary_search_by(|missing| missing[..].cmp(path)).is_ok() {
                return true;
            }
            path = split(path).0;
        }
        if path.is_empty() {
            cx.sent.root
        } else if matches!(placer.waiting.name_of(path), Ok(Some(_))) {
            // A file or a link replaces the whole directory.
            true
        } else {
            cx.sent.may_have(path, SeenAs::Directory) && !uncleaned.contains(path)
        }
    }
}

/// Whether a mirror meets a series of snapshots, and is not itself the copy of one. Its user has forgotten `--retain`.
fn would_delete_snapshots(cx: &Context) -> bool {
    cx.plan.deletion.extraneous
        && cx.sent.root
        && !cx.sent.contains(SNAPSHOT_RECORDS.as_bytes())
        && cx.tree.destination.opened().is_some_and(|root| has_snapshot_records(&**root))
}

fn has_failed(cx: &Context, placer: &Placer) -> bool {
    cx.ledger.errors_against_deletion(0) > 0 || placer.dir_metadata_list.dropped > 0
}

/// The received directories in which nothing is deleted: mount points, and those that only lead to listed paths.
pub(crate) fn uncleaned_directories(placer: &mut Placer) -> HashSet<Vec<u8>> {
    let start = placer.dir_metadata_list.position();
    let records = std::iter::from_fn(|| placer.dir_metadata_list.next_batch()).flatten();
    let paths =
        records.filter(|record| record.header.flags & FLAG_MOUNTED != 0).map(|record| record.path).collect();
    placer.dir_metadata_list.rewind(start);
    paths
}

/// What the entries that a search finds are used for.
#[derive(Debug)]
enum Purpose<'a> {
    /// They are counted for `--max-delete`.
    Count,
    /// Their space is summed up.
    Measure(&'a mut FreedSpace),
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

const HAS_SNAPSHOTS: &str = "nothing is deleted, because it holds snapshots; add --retain to make another one, or remove \
    its directory .dwcp-snapshots to give them up";
const MISSING_BYTES_MAX: usize = 2 * dwcp_abi::wire::LISTS_BYTES_MAX;
