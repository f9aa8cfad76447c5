//! Creates ordinary hard links concurrently. A link that needs more, such as a backup, a change of permissions or an error
//! message, is left to [`super::hard_links`].
use std::collections::HashSet;
use std::fmt::Debug;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::Change;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, renameat};
use nix::sys::stat::{FileStat, fstatat};
use nix::unistd::{UnlinkatFlags, linkat, unlinkat};

use super::hard_links::{Link, LinkKind, Links, target_times};
use crate::destination::short_names::short_prefix;
use crate::paths::regular::{is_regular, is_same};
use crate::paths::temp_name::{NameBuffer, split};
use crate::policies::BasisUse;
use crate::receive::by_path::{Allowance, open_all, open_beneath};
use crate::receive::context::Context;
use crate::receive::placer::Placer;
use crate::window::Operation;

/// A link that is in place.
#[derive(Debug, Clone, Copy)]
pub(super) struct Placed {
    pub(super) file: FileStat,
    /// `None` if the destination had the link already.
    pub(super) change: Option<Change>,
}

impl Links {
    /// Returns one result for each link.
    pub(super) fn link_concurrently(
        &self,
        cx: &mut Context,
        placer: &Placer,
        batch: &[Link<'_>],
    ) -> Vec<Option<Placed>> {
        let is_ordinary = !cx.plan.is_dry_run()
            && !cx.plan.hides_destination
            && cx.plan.update.basis != BasisUse::Omit
            && placer.waiting.is_empty()
            && are_independent(batch);
        let Some(root) = cx.tree.destination.opened().filter(|_| is_ordinary).cloned() else {
            return vec![None; batch.len()];
        };
        let parents = |link: &Link<'_>, other: &Link<'_>| {
            split(link.name).0 == split(other.name).0 && split(link.target).0 == split(other.target).0
        };
        let runs = batch.chunk_by(parents).flat_map(|run| run.chunks(RUN_MAX));
        let numbered: Vec<_> = runs.map(|run| (run, cx.names.take_number())).collect();
        let times = target_times(cx);
        let names = &cx.names;
        let is_meant = |link: &Link<'_>, found_s| self.is_meant(link, found_s, times);
        let may_write = !cx.plan.naming.backs_up;
        let results = root.window.map(Operation::Name, numbered, |(run, number)| {
            let open = |path| open_beneath(&root, split(path).0, OFlag::O_PATH);
            let Some((at, to)) = open(run[0].name).zip(open(run[0].target)) else {
                return vec![None; run.len()];
            };
            let mut space = NameBuffer::new();
            let linker = Linker { at, to, temporary: names.inline(number, &mut space), may_write };
            run.iter().map(|link| linker.place(link, is_meant)).collect()
        });
        let placed = results.concat();
        let changed = batch
            .iter()
            .zip(&placed)
            .filter(|(_, placed)| placed.is_some_and(|placed| placed.change.is_some()));
        let mut directories: Vec<_> = changed.map(|(link, _)| split(link.name).0).collect();
        directories.dedup();
        let allowance = Allowance::take();
        for group in directories.chunks(allowance.group()) {
            for opened in open_all(&root, &mut cx.tree.directories, group) {
                match opened {
                    Ok(opened) => cx.tree.directories.volumes.mark_directory(&opened.directory),
                    // A directory that cannot be opened is flushed with its file system, if that is possible.
                    Err(_) => cx.tree.directories.volumes.mark(&root),
                }
            }
        }
        placed
    }
}

/// Whether the order of the links does not matter. It does if a pack has arrived twice, or if a link refers to another.
fn are_independent(batch: &[Link<'_>]) -> bool {
    let mut names = HashSet::with_capacity(batch.len());
    batch.iter().all(|link| link.name == link.target || names.insert(link.name))
        && batch.iter().all(|link| !names.contains(link.target))
}

/// Creates links in the directory `at` to files in the directory `to`.
struct Linker<'a> {
    at: OwnedFd,
    to: OwnedFd,
    temporary: &'a [u8],
    may_write: bool,
}

impl Linker<'_> {
    fn place(&self, link: &Link<'_>, is_meant: impl Fn(&Link<'_>, i64) -> bool) -> Option<Placed> {
        if link.kind != LinkKind::File || link.name == link.target {
            return None;
        }
        let leaf = split(link.name).1;
        let target = split(link.target).1;
        let file = fstatat(&self.to, target, AtFlags::AT_SYMLINK_NOFOLLOW).ok();
        let file = file.filter(|file| is_regular(file) && is_meant(link, file.st_mtime))?;
        let link_as = |name: &[u8]| linkat(&self.to, target, &self.at, name, AtFlags::empty()).ok();
        let change = match fstatat(&self.at, leaf, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(existing) if is_same(&existing, &file) => return Some(Placed { file, change: None }),
            // The target is complete and durable, so a new link needs no temporary name.
            Err(Errno::ENOENT) if self.may_write => link_as(leaf).map(|()| Change::Created)?,
            // Only the ordinary rename checks whether this is the short name of another file.
            Ok(_) if short_prefix(leaf).is_some() => return None,
            Ok(existing) if self.may_write && is_regular(&existing) => {
                link_as(self.temporary)?;
                let renamed = renameat(&self.at, self.temporary, &self.at, leaf);
                if renamed.is_err()
                    && let Err(errno) = unlinkat(&self.at, self.temporary, UnlinkatFlags::NoRemoveDir)
                {
                    tracing::debug!(%errno, "cannot remove a temporary file");
                }
                renamed.ok().map(|()| Change::Replaced)?
            }
            Ok(_) | Err(_) => return None,
        };
        Some(Placed { file, change: Some(change) })
    }
}

/// The links of a large directory are split, so that their lookups overlap.
const RUN_MAX: usize = 64;
