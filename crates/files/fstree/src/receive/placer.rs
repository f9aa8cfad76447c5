//! The stage that gives complete entries their final names. It backs up or removes what is in their way, and counts the
//! changes once they have taken effect.
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::fmt::Debug;
use std::os::fd::AsFd as _;

use super::context::Context;
use super::deletion::backups::{Backups, Existing};
use super::deletion::limit::PlannedDeletions;
use super::deletion::protection::Protection;
use super::preview::tally::Tally;
use super::resources::Resources;
use super::write::deferred_rename::DeferredRenames;
use super::write::name_order::Turn;
use super::write::rename_into_place::RenameContext;
use crate::destination::dir_cache::Directory;
use crate::destination::dir_cache::MkdirPolicy;
use crate::destination::files::remove;
use crate::destination::orphans::Orphans;
use crate::error::{EntryError, Failures, TreeError};
use crate::metadata::dir_metadata::DirMetadata;
use crate::paths::beneath::open_inside;
use crate::paths::temp_name::split;
use crate::plan::BackupPlan;

/// The entries that wait for their names, and the rules for what they replace.
#[derive(Debug)]
pub(crate) struct Placer {
    pub(super) waiting: DeferredRenames,
    /// The directories that get their metadata when the job ends.
    pub(super) dir_metadata_list: DirMetadata,
    pub(super) backups: Backups,
    pub(super) protection: Protection,
    pub(super) planned: PlannedDeletions,
    /// Decides which temporary files of other jobs may be deleted.
    pub(super) orphans: Orphans,
    pub(super) tally: Tally,
}

impl Placer {
    pub(super) fn open(
        cx: &mut Context,
        protection: Protection,
        backups: BackupPlan,
        resources: &mut Resources,
    ) -> Result<Self, TreeError> {
        let superseded_before = if cx.plan.deletion.extraneous { resources.superseded_before } else { None };
        let mut placer = Self {
            waiting: DeferredRenames::new(cx.plan.naming),
            dir_metadata_list: DirMetadata::new(resources.limits.dir_metadata_memory_max),
            backups: Backups::open(cx, backups, resources)?,
            protection,
            planned: PlannedDeletions::default(),
            orphans: Orphans::new(resources.abandoned_before).superseding(superseded_before),
            tally: Tally::default(),
        };
        placer.orphans.spares_own = cx.plan.space.freeing.is_some();
        if let Some(state) = &resources.state {
            placer.waiting.spill_to(state);
            placer.dir_metadata_list.records.spill_to(state);
            placer.tally.deferred.spill_to(state);
        }
        Ok(placer)
    }

    /// Borrows the parts that give a file its final name.
    pub(crate) fn replacing<'a>(&'a mut self, cx: &'a mut Context) -> RenameContext<'a> {
        RenameContext {
            errors: cx.ledger.errors_against_deletion(0),
            root: cx.tree.destination.opened(),
            directories: &mut cx.tree.directories,
            sent: &mut cx.sent,
            protection: &self.protection,
            orphans: &self.orphans,
            names: &cx.names,
            plan: &cx.plan,
            attributes: &cx.attributes,
            policy: cx.policy,
            changes: &mut cx.ledger.totals.changes,
            receipts: &mut cx.ledger.receipts,
            waiting: &mut self.waiting,
            backups: &mut self.backups,
            planned: &mut self.planned,
        }
    }

    /// Replaces non-empty directories with the deferred entries that need their names.
    pub(crate) fn rename_deferred(&mut self, cx: &mut Context, failures: &mut Failures) {
        let (before, dropped) = (failures.count, self.dir_metadata_list.dropped);
        let mut replacing = self.replacing(cx);
        let Some(root) = replacing.root else { return };
        replacing.errors += dropped;
        replacing.rename_deferred(root, failures);
        cx.ledger.errors += failures.count - before;
    }

    /// Makes all backups first, so that one flush covers them. If a backup fails, the rename reports the error.
    pub(crate) fn back_up_turns(&mut self, cx: &mut Context, turns: &[Turn]) {
        for turn in turns {
            if cx.plan.naming.backs_up
                && let Turn::Path(path) = turn
                && let Ok(Some(temporary)) = self.waiting.name_of(path)
            {
                drop(self.back_up_one(cx, path, &temporary));
            }
        }
    }

    pub(crate) fn back_up_one(
        &mut self,
        cx: &mut Context,
        path: &[u8],
        temporary: &[u8],
    ) -> Result<(), EntryError> {
        let Some(root) = cx.tree.destination.opened() else { return Ok(()) };
        let (parent, leaf) = split(path);
        let directory = cx.tree.directories.open(root, parent, MkdirPolicy::Refuse)?;
        self.backups.before_replace(Existing { directory: directory.as_fd(), leaf, path }, Some(temporary))
    }

    pub(crate) fn rename_one(
        &mut self,
        cx: &mut Context,
        path: &[u8],
        temporary: &[u8],
    ) -> Result<(), EntryError> {
        let Some(root) = cx.tree.destination.opened() else { return Ok(()) };
        let (parent, leaf) = split(path);
        let directory = cx.tree.directories.open(root, parent, MkdirPolicy::Refuse)?;
        cx.tree.directories.volumes.mark_directory(&directory);
        self.replacing(cx)
            .rename(&directory, temporary, leaf, path)
            .inspect_err(|_| remove(&directory, temporary))?;
        if cx.plan.naming.at_end {
            remove_copy_of_rsync(&directory, leaf);
        }
        Ok(())
    }
}

/// An interrupted rsync leaves its delayed files in a subdirectory, and removes each when it has delivered that file.
/// The command excludes that subdirectory, so nothing else would ever remove them.
fn remove_copy_of_rsync(directory: &Directory, leaf: &[u8]) {
    let Ok(staging) = open_inside(directory, RSYNC_STAGING) else { return };
    let removed = unlinkat(&staging, leaf, UnlinkatFlags::NoRemoveDir)
        .and_then(|()| unlinkat(directory, RSYNC_STAGING, UnlinkatFlags::RemoveDir));
    if let Err(errno) = removed {
        tracing::debug!(%errno, "the directory of rsync's delayed files stays");
    }
}

const RSYNC_STAGING: &[u8] = b".~tmp~";
