//! The part of a walk that concerns listed paths. Each is sent as if it stood alone, even if it lies inside another
//! listed directory, below an excluded one, or on another file system.
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::{Item, Walk};
use crate::metadata::kind_of;
use crate::paths::beneath::Links;
use crate::paths::selection::Naming;
use crate::paths::temp_name::split;
use crate::policies::{Depth, OnMissing};

impl Walk {
    /// Resolves the current name, and decides whether it is sent for its own sake or only leads to listed paths.
    pub(super) fn classify(&mut self, item: Item) -> Item {
        let Item::Name(kind) = item else { return item };
        let is_in_whole = self.stack.last().is_some_and(|frame| frame.scope.is_whole);
        if self.place.below.is_empty() || self.is_implied() && !is_in_whole {
            return self.resolve(item);
        }
        // The name has both roles. Its own role selects more, so that one is tried first.
        let own_naming = if self.is_implied() { Naming::Found } else { self.place.naming };
        self.place.naming = own_naming;
        let own = self.resolve(item);
        if self.is_directory(&own) && !self.is_excluded(&own) {
            return own;
        }
        let is_unlisted_and_missing = own_naming == Naming::Found && self.stat().is_err();
        let own_target = self.followed.take();
        self.place.naming = Naming::Implied;
        let implied = self.resolve(Item::Name(kind));
        // An excluded directory, or a link to a directory, still leads to the listed paths.
        if self.is_directory(&implied) || is_unlisted_and_missing {
            return implied;
        }
        self.place.naming = own_naming;
        self.followed = own_target;
        self.unreachable = std::mem::take(&mut self.place.below);
        own
    }

    /// Whether all listed paths below the current name are excluded or pruned. As in rsync, the directory is then not
    /// sent, because it could replace a file at the destination.
    pub(super) fn leads_only_to_excluded(&self) -> bool {
        let Some(selection) = self.sources.selection() else { return false };
        let prunes = self.plan.prunes_empty_directories;
        self.plan.omits_unused_parents
            && self.place.below.clone().all(|index| self.omits_listed(&selection.path(index), prunes))
    }

    /// Whether a path is written as `./PATH`. As in rsync, that has no effect if the rules exclude every listed path.
    /// Pruning does not count, because the source directory is never pruned.
    pub(super) fn is_root_named(&self) -> bool {
        let Some(selection) = self.sources.selection() else { return false };
        let mut root = selection.place(b"");
        let is_included = |index| !self.omits_listed(&selection.path(index), false);
        selection.names_root() && (root.naming != Naming::Implied || root.below.any(is_included))
    }

    /// Whether a listed path is excluded, or is an empty directory while `prunes` is set.
    fn omits_listed(&self, path: &[u8], prunes: bool) -> bool {
        let Some((source, selection)) = self.sources.current().zip(self.sources.selection()) else {
            return false;
        };
        // Most paths match no rule, and need no lookup.
        let may_match = self.filters.exclude(path, || true) || self.filters.exclude(path, || false);
        if !may_match && !prunes {
            return false;
        }
        let naming = selection.place(path).naming;
        let follows = naming == Naming::Contents || self.plan.follows_directory_links;
        let last = if follows { Links::Follow } else { Links::Refuse };
        // A missing path counts as included, so that it is reported.
        let Ok((parent, leaf)) = source.locate(path, last) else { return false };
        let Ok(stat) = fstatat(&parent, &leaf[..], AtFlags::AT_SYMLINK_NOFOLLOW) else { return false };
        let is_directory = kind_of(&stat) == Some(Type::Directory);
        let is_pruned = || prunes && is_directory && self.prunes_listed(&parent, &leaf, path, naming);
        self.filters.exclude(path, || is_directory) || is_pruned()
    }

    /// The failure of the next listed path whose parent is not a directory.
    pub(super) fn next_unreachable(&mut self) -> Option<Item> {
        if self.plan.on_missing != OnMissing::Fail {
            return None;
        }
        let index = self.unreachable.next()?;
        self.path = self.sources.selection()?.path(index);
        Some(self.missing(Errno::ENOTDIR))
    }

    /// Applies `--one-file-system` to the current directory. If it is a mount point that the user has not named, only
    /// the listed paths below it are sent.
    pub(crate) fn stop_at_mount_point(&mut self, device: u64) {
        if self.is_unnamed_mount_point(device) {
            self.place.naming = Naming::Implied;
        }
    }

    pub(super) fn is_unnamed_mount_point(&self, device: u64) -> bool {
        let is_named = self.place.naming != Naming::Found && self.plan.names_listed_paths();
        self.sources.stays_on_file_systems
            && !is_named
            && self.stack.last().is_some_and(|parent| parent.scope.stat.st_dev != device)
    }

    /// Whether the walk of another source reads the directory that holds the current path, or lists that path.
    pub(super) fn reaches_in_source(&self, source: usize) -> bool {
        let listed = self.sources.selections.get(source).and_then(Option::as_ref);
        let Some(selection) = listed.filter(|selection| selection.place(&self.path).naming == Naming::Found)
        else {
            return true;
        };
        let Some(top) = selection.listed_ancestor(&self.path) else { return false };
        let ends = (top.len()..self.path.len()).filter(|end| self.path[*end] == b'/');
        let mut directories = ends.map(|end| &self.path[..end]);
        let has_one_level =
            self.plan.depth == Depth::OneLevel && selection.place(top).naming == Naming::Contents;
        let descends = self.plan.is_recursive() || has_one_level && split(&self.path).0 == top;
        descends && !directories.any(|directory| self.filters.exclude(directory, || true))
    }
}
