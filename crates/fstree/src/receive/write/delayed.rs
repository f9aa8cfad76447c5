//! Renames complete entries that have waited: for their turn with `--in-order`, or for the end of the job with
//! `--delay-updates`.
use super::name_order::{NameOrder, Turn};
use nix::unistd::{UnlinkatFlags, unlinkat};

use crate::destination::dir_cache::{Directory, MkdirPolicy};
use crate::destination::files::remove;
use crate::error::{EntryError, Failures};
use crate::paths::beneath::open_inside;
use crate::paths::temp_name::split;
use crate::receive::deletion::backups::Existing;
use crate::receive::receiver::Receiver;
use std::os::fd::AsFd as _;

impl Receiver {
    /// Renames the entries whose turn has come. The end of the job reports any failures.
    pub(crate) fn take_turns(&mut self) {
        // Without its order, the receiver renames at once.
        let Some(mut order) = self.waiting.order.take_if(|_| !self.options.delays_updates) else { return };
        let first_missing_pack = self.packs.first_missing();
        loop {
            let turns: Vec<_> =
                std::iter::from_fn(|| order.next(first_missing_pack)).take(TURNS_MAX).collect();
            if turns.is_empty() {
                break;
            }
            self.back_up_turns(&turns);
            turns.iter().for_each(|turn| self.take_turn(turn));
        }
        self.waiting.order = Some(order);
    }

    /// Makes all backups first, so that one flush covers them. If a backup fails, the rename reports the error.
    fn back_up_turns(&mut self, turns: &[Turn]) {
        for turn in turns {
            if self.options.backs_up
                && let Turn::Path(path) = turn
                && let Ok(Some(temporary)) = self.waiting.name_of(path)
            {
                drop(self.back_up_one(path, &temporary));
            }
        }
    }

    fn take_turn(&mut self, turn: &Turn) {
        let path = match turn {
            Turn::Link(offset) => return self.make_link_early(*offset),
            Turn::Path(path) => path,
        };
        let Ok(Some(temporary)) = self.waiting.name_of(path) else { return };
        self.waiting.forget(path);
        if let Err(entry_error) = self.rename_one(path, &temporary) {
            self.late_failures.push(entry_error.of(path, None));
            self.errors += 1;
            self.totals.failed += 1;
        }
    }

    /// Renames the delayed entries. Those that must replace a non-empty directory continue to wait.
    pub(crate) fn rename_delayed(&mut self, failures: &mut Failures) {
        self.has_delayed = std::mem::take(&mut self.options.delays_updates);
        if !self.has_delayed && !self.options.keeps_order {
            return;
        }
        self.waiting.order.iter_mut().for_each(NameOrder::settle_all);
        std::mem::swap(&mut self.late_failures, failures);
        self.take_turns();
        std::mem::swap(&mut self.late_failures, failures);
        self.waiting.order = None;
        let delayed = self.waiting.take();
        // All backups come first, so that one flush covers them. If a backup fails, the rename reports the error.
        if self.options.backs_up {
            drop(delayed.for_each(|path, temporary| drop(self.back_up_one(path, temporary))));
        }
        let before = failures.count;
        let renamed = delayed.for_each(|path, temporary| {
            if let Err(entry_error) = self.rename_one(path, temporary) {
                failures.push(entry_error.of(path, None));
            }
        });
        if let Err(entry_error) = renamed {
            // The deletion would remove the complete files as orphans.
            self.is_deletion_barred = true;
            failures.push(entry_error.of(b"", None));
        }
        self.errors += failures.count - before;
        self.totals.failed += failures.count - before;
    }

    fn back_up_one(&mut self, path: &[u8], temporary: &[u8]) -> Result<(), EntryError> {
        let Some(root) = self.destination.opened() else { return Ok(()) };
        let (parent, leaf) = split(path);
        let directory = self.directories.open(root, parent, MkdirPolicy::Refuse)?;
        self.backups.before_replace(Existing { directory: directory.as_fd(), leaf, path }, Some(temporary))
    }

    fn rename_one(&mut self, path: &[u8], temporary: &[u8]) -> Result<(), EntryError> {
        let Some(root) = self.destination.opened() else { return Ok(()) };
        let (parent, leaf) = split(path);
        let directory = self.directories.open(root, parent, MkdirPolicy::Refuse)?;
        self.directories.volumes.mark_directory(&directory);
        self.replacing()
            .rename(&directory, temporary, leaf, path)
            .inspect_err(|_| remove(&directory, temporary))?;
        if self.has_delayed {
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

/// The number of entries whose backups share a flush.
const TURNS_MAX: usize = 4096;
