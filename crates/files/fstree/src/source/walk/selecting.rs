//! The decisions of a walk that depend on rsync's options: which symlinks it follows, which directories it prunes, and
//! how far it descends.
use std::fmt::Debug;
use std::os::fd::AsFd;

use dwcp_abi::wire::{COMPONENTS_MAX, ErrorCode, SkipReason};
use nix::dir::{Dir, Entry, Type};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::{Item, Walk, list_ahead};
use crate::error::EntryError;
use crate::filters::{DirectoryRules, Filters, MergeFiles, Parent};
use crate::metadata::kind_of;
use crate::own_files::OWN_FILE;
use crate::paths::beneath::{Links, open_directory};
use crate::paths::regular::is_same;
use crate::paths::selection::Naming;
use crate::paths::unsafe_link::is_unsafe_at;
use crate::policies::{Depth, OnMissing, WalkPolicy};
use crate::source::directory::Directory;
use crate::storage::mount_point;

/// The targets for which a symlink is followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Followed {
    Directories,
    Everything,
}

impl Walk {
    /// Replaces a symlink with what it refers to if the job asks for that, and a missing listed path with its notice.
    pub(super) fn resolve(&mut self, item: Item) -> Item {
        let Item::Name(kind) = item else { return item };
        let is_listed = self.place.naming != Naming::Found;
        let follows_directories = self.place.naming == Naming::Contents
            || self.is_implied() && self.plan.names_listed_paths()
            || self.plan.follows_directory_links;
        let copies_unsafe = self.plan.follows_unsafe_links;
        let may_be_missing = is_listed || self.stack.is_empty() && self.ignores_missing_source();
        if !may_be_missing && !follows_directories && !copies_unsafe {
            return item;
        }
        let kind = kind.map_or_else(|| self.stat().map(|stat| kind_of(&stat)), |kind| Ok(Some(kind)));
        let item = match kind {
            Ok(Some(Type::Symlink))
                if self.plan.follows_all_links
                    || copies_unsafe && is_unsafe_at(self.parent(), self.leaf(), &self.path) =>
            {
                self.follow(Followed::Everything)
            }
            Ok(Some(Type::Symlink)) if follows_directories => self.follow(Followed::Directories),
            Ok(kind) => Item::Name(kind),
            Err(Errno::ENOENT) if may_be_missing => return self.missing(Errno::ENOENT),
            // The visit reports it.
            Err(_) => return item,
        };
        match item {
            Item::Name(kind) if self.place.naming == Naming::Implied && kind != Some(Type::Directory) => {
                self.missing(Errno::ENOTDIR)
            }
            item => item,
        }
    }

    /// Whether `--ignore-missing-args` applies to the current source. With a list, it applies to the listed paths.
    pub(super) fn ignores_missing_source(&self) -> bool {
        self.plan.on_missing == OnMissing::Skip && self.sources.selection().is_none()
    }

    pub(super) fn missing(&self, errno: Errno) -> Item {
        let deletes = self.plan.on_missing == OnMissing::Delete;
        if deletes && self.place.naming != Naming::Implied {
            Item::Skipped(SkipReason::Missing)
        } else if deletes || self.plan.on_missing == OnMissing::Skip {
            Item::Skipped(SkipReason::Unselected)
        } else {
            // The user has typed a path below an implied directory, and not the directory itself.
            let below =
                self.place.below.clone().next().filter(|_| self.is_implied()).zip(self.sources.selection());
            let listed = below.map_or_else(|| self.path.clone(), |(index, selection)| selection.path(index));
            Item::Broken(EntryError::resolving(errno, "read the listed path", &listed))
        }
    }

    fn follow(&mut self, followed: Followed) -> Item {
        let found = self.sources.current().ok_or(Errno::ENOENT).and_then(|source| {
            let (parent, leaf) = source.locate(&self.path, Links::Follow)?;
            let stat = mount_point::status(&parent, &leaf, self.sources.stays_on_file_systems)?;
            Ok((parent, leaf, stat))
        });
        let is_named = self.plan.checks_named_paths
            && self.plan.follows_all_links
            && (self.place.naming != Naming::Found || self.stack.is_empty());
        let follows_all = followed == Followed::Everything;
        match found {
            Ok((parent, leaf, stat)) if follows_all || kind_of(&stat) == Some(Type::Directory) => {
                let mut ancestors = self.stack.iter().map(|frame| frame.scope.stat);
                if self.place.naming == Naming::Found && ancestors.any(|ancestor| is_same(&ancestor, &stat)) {
                    return Item::Broken(EntryError::new(ErrorCode::Io, &self.path, LOOP));
                }
                self.followed = Some((Directory::new(parent), leaf));
                self.has_followed = true;
                Item::Name(kind_of(&stat))
            }
            Err(OWN_FILE) if follows_all && !self.excludes_current(|| false) => self.own_file(),
            // The type of a missing target is unknown, so a rule for directories excludes the link too.
            Err(Errno::ENOENT)
                if follows_all
                    && !is_named
                    && self.place.naming == Naming::Found
                    && self.excludes_current(|| true) =>
            {
                Item::Name(Some(Type::Directory))
            }
            // As in rsync, a named path that leads nowhere is reported even if it is excluded.
            Err(errno) if follows_all && (is_named || !self.excludes_current(|| false)) => {
                Item::Broken(EntryError::resolving(errno, "follow the symbolic link", &self.path))
            }
            Ok(_) | Err(_) => Item::Name(Some(Type::Symlink)),
        }
    }

    /// Whether the current directory is sent at all.
    pub(crate) fn sends_directory(&self) -> bool {
        self.plan.depth != Depth::Nothing || !self.place.below.is_empty()
    }

    /// Whether all entries of the current directory are sent. Otherwise only the listed ones are.
    pub(crate) fn sends_all_entries(&self) -> bool {
        sends_all_entries_of(self.plan, self.place.naming)
    }

    /// Whether the current directory is only on the way to listed paths.
    pub(crate) fn is_implied(&self) -> bool {
        self.place.naming == Naming::Implied
    }

    /// Whether the item is a directory that `--prune-empty-dirs` or `-xx` leaves out.
    pub(super) fn is_pruned(&mut self, item: &Item) -> bool {
        let may_be_mount_point = self.plan.omits_mount_points
            && self.plan.is_recursive()
            && self.place.below.is_empty()
            && self.is_directory(item);
        if may_be_mount_point && self.stat().is_ok_and(|stat| self.is_unnamed_mount_point(stat.st_dev)) {
            return true;
        }
        self.plan.prunes_empty_directories
            && self.place.below.is_empty()
            && self.sends_directory()
            && self.is_directory(item)
            && !self.unpruned.protects_directory(&self.path)
            && !(self.sends_all_entries() && self.has_files())
    }

    /// Whether `--prune-empty-dirs` is certain to leave out a listed directory that the walk has not reached yet.
    pub(super) fn prunes_listed(&self, parent: impl AsFd, leaf: &[u8], path: &[u8], naming: Naming) -> bool {
        let search = Search {
            filters: &self.filters,
            unpruned: &self.unpruned,
            device: self
                .sources
                .stays_on_file_systems
                .then(|| fstatat(&parent, leaf, AtFlags::empty()).ok())
                .flatten()
                .map(|stat| stat.st_dev),
        };
        // A merge file on the way could include what the other rules exclude.
        if !self.plan.prunes_empty_directories || self.filters.has_merges() {
            return false;
        }
        let is_sent = self.unpruned.protects_directory(path)
            || sends_all_entries_of(self.plan, naming)
                && has_files(parent, leaf, &mut path.to_vec(), search, self.rules(), self.depth());
        !is_sent
    }

    fn has_files(&mut self) -> bool {
        // The search below reads one directory at a time.
        if list_ahead::current_shows_files(&mut self.stack) {
            return true;
        }
        let device =
            self.sources.stays_on_file_systems.then(|| self.stat().ok()).flatten().map(|stat| stat.st_dev);
        if device.is_some_and(|device| self.is_unnamed_mount_point(device)) {
            return false;
        }
        let search = Search { filters: &self.filters, unpruned: &self.unpruned, device };
        has_files(self.parent(), self.leaf(), &mut self.path.clone(), search, self.rules(), self.depth())
    }
}

/// As [`Walk::sends_all_entries`], for any directory.
pub(super) fn sends_all_entries_of(plan: WalkPolicy, naming: Naming) -> bool {
    match naming {
        Naming::Implied => false,
        Naming::Contents if plan.depth == Depth::OneLevel => true,
        Naming::Contents | Naming::Found | Naming::Listed => plan.is_recursive(),
    }
}

/// The limits of a search for files.
#[derive(Clone, Copy)]
struct Search<'a> {
    filters: &'a Filters,
    unpruned: &'a Filters,
    /// Set if the search stays on this file system.
    device: Option<u64>,
}

/// Whether a directory or one below it has a name that is neither excluded nor a directory. A directory that cannot be
/// read counts as having one, so that the walk reports the error.
fn has_files(
    parent: impl AsFd,
    leaf: &[u8],
    path: &mut Vec<u8>,
    search: Search<'_>,
    parent_rules: &DirectoryRules,
    depth: usize,
) -> bool {
    let Search { filters, unpruned, device } = search;
    if device.is_some_and(|device| {
        mount_point::status(&parent, leaf, true).is_ok_and(|stat| stat.st_dev != device)
    }) {
        return false;
    }
    let opened = open_directory(parent, leaf, Links::Refuse).and_then(Dir::from_fd);
    let Some(mut directory) = opened.ok().filter(|_| depth < COMPONENTS_MAX) else { return true };
    let Ok(rules) = filters.enter(parent_rules, &directory, path, MergeFiles::All) else { return true };
    let length = path.len();
    while let Some(entry) = next_name(&mut directory) {
        let Ok(entry) = entry else { return true };
        let name = entry.file_name().to_bytes();
        if matches!(name, b"." | b"..") {
            continue;
        }
        let stat = || mount_point::status(&directory, name, device.is_some()).ok();
        let is_directory = entry.file_type().or_else(|| kind_of(&stat()?)) == Some(Type::Directory);
        path.truncate(length);
        path.push(b'/');
        path.extend_from_slice(name);
        if !filters.exclude_in(&rules, path, Parent::Kept, || is_directory)
            && (!is_directory
                || unpruned.protects_directory(path)
                || has_files(directory.as_fd(), name, path, search, &rules, depth + 1))
        {
            return true;
        }
    }
    false
}

fn next_name(directory: &mut Dir) -> Option<Result<Entry, Errno>> {
    let mut names = directory.iter();
    let next = names.next();
    // Dropping the iterator would rewind the directory.
    std::mem::forget(names);
    next
}

const LOOP: &str =
    "this symbolic link leads to a directory that contains it; exclude it, or send links as links";
