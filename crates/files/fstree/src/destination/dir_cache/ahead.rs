//! Opens and creates the directories of a group of entries concurrently, one level at a time. A directory for which the
//! plain calls fail is left to [`Directories::open_replacing`], which handles the special cases and reports errors.
use std::collections::{BTreeMap, HashMap};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode, mkdirat};
use nix::unistd::{Whence, lseek};
use rustix::fs::RawDir;

use super::{Directories, Directory};
use crate::destination::listed_names::ListedNames;
use crate::destination::listing::{Listing, directory_status};
use crate::metadata::mode;
use crate::paths::temp_name::split;
use crate::window::{Operation, Window};

/// A directory of the current group.
#[derive(Debug)]
pub(crate) enum Ahead {
    Open {
        directory: Arc<Directory>,
        /// Its status before the group wrote into it.
        status: Box<FileStat>,
        /// It was created for this group.
        is_new: bool,
    },
    Missing,
}

/// What the directories of a group are opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Only their own status is read. They are opened with `O_PATH`, which costs no request on NFS, so they can be neither
    /// listed nor flushed, and must not stay cached.
    Status,
    /// Entries are written without a comparison.
    Write,
    /// Their entries are examined. A listing makes a server send the attributes of all entries at once.
    Compare,
    /// As `Compare`, in a job that deletes. Even a small directory is listed, which saves opening it again.
    Mirror,
}

/// Directories and all their ancestors, each with the number of names that will be looked up in it.
#[derive(Debug, Default)]
pub(crate) struct WantedDirectories<'a>(HashMap<&'a [u8], usize>);

impl<'a> WantedDirectories<'a> {
    pub(crate) fn add(&mut self, mut path: &'a [u8], mut names: usize) {
        loop {
            let known = self.0.len();
            *self.0.entry(path).or_default() += names;
            if self.0.len() == known || path.is_empty() {
                return;
            }
            path = split(path).0;
            names = 1;
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

impl Directories {
    /// What [`Directories::open_ahead`] has found at `path`.
    pub(crate) fn ahead(&self, path: &[u8]) -> Option<&Ahead> {
        self.ahead.get(path)
    }

    fn opened_ahead(&self, path: &[u8]) -> Option<Arc<Directory>> {
        let Some(Ahead::Open { directory, .. }) = self.ahead.get(path) else { return None };
        Some(Arc::clone(directory))
    }

    /// Opens up to `count_max` directories until [`Directories::close_ahead`]. Returns the complete listings that it has made.
    pub(crate) fn open_ahead(
        &mut self,
        root: &Arc<Directory>,
        wanted: &WantedDirectories<'_>,
        count_max: usize,
        purpose: Purpose,
    ) -> Vec<(Vec<u8>, Listing)> {
        let is_worth_listing = |path: &[u8], on: &Directory| {
            !on.capabilities.is_local()
                && match purpose {
                    Purpose::Status | Purpose::Write => false,
                    Purpose::Compare => wanted.0[path] > 1,
                    Purpose::Mirror => true,
                }
        };
        let access = if purpose == Purpose::Status { OFlag::O_PATH } else { OFlag::O_RDONLY };
        let listings = Mutex::new(Vec::new());
        let list = |directory: &OwnedFd, status: &FileStat, path: &[u8]| {
            let (listing, names) = list(directory, status, wanted.0[path].max(1))?;
            listings.lock().unwrap_or_else(PoisonError::into_inner).push((path.to_vec(), listing));
            Some(names)
        };
        let record = |directory: &Directory, path: &[u8], names: Option<ListedNames>| {
            // A later group with more names tries an incomplete listing again.
            if names.is_some() || wanted.0[path] >= NAMES_OF_FULL_GROUP {
                directory.listed.get_or_init(|| names);
            }
        };
        let cached = self.slots.iter().map(|slot| (&slot.path[..], &slot.directory)).chain([(&[][..], root)]);
        let cached: Vec<_> = cached.filter(|(path, _)| wanted.0.contains_key(path)).collect();
        let refreshed = Window::map_each(
            Operation::List,
            cached,
            |(_, directory)| &directory.window,
            |(path, directory)| {
                let status = Box::new(directory_status(&**directory).ok()?);
                if is_worth_listing(path, directory) && directory.listed.get().is_none() {
                    record(directory, path, list(&directory.descriptor, &status, path));
                }
                Some((path.to_vec(), Ahead::Open { directory: Arc::clone(directory), status, is_new: false }))
            },
        );
        self.ahead.extend(refreshed.into_iter().flatten());
        let unknown =
            wanted.0.keys().copied().filter(|path| !path.is_empty() && !self.ahead.contains_key(*path));
        for level in levels(unknown) {
            let mut children = Vec::new();
            for path in level.into_iter().take(count_max.saturating_sub(self.ahead.len())) {
                match self.ahead.get(split(path).0) {
                    Some(Ahead::Open { directory, .. }) => children.push((path, Arc::clone(directory))),
                    Some(Ahead::Missing) => drop(self.ahead.insert(path.to_vec(), Ahead::Missing)),
                    None => {}
                }
            }
            let results = Window::map_each(
                Operation::List,
                children,
                |(_, parent)| &parent.window,
                |(path, parent)| {
                    let opened = open_with_status(&parent, split(path).1, access);
                    let listable = opened.as_ref().ok().filter(|_| is_worth_listing(path, &parent));
                    let names = listable.and_then(|(child, status)| list(child, status, path));
                    (path, opened, names)
                },
            );
            for (path, opened, names) in results {
                match opened.and_then(|opened| self.add_ahead(path, opened, false)) {
                    Ok(directory) => record(&directory, path, names),
                    Err(Errno::ENOENT) => drop(self.ahead.insert(path.to_vec(), Ahead::Missing)),
                    Err(_) => {}
                }
            }
        }
        listings.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates missing directories with these modes, and their missing ancestors with mode 0700.
    pub(crate) fn create_ahead(&mut self, mut modes: HashMap<&[u8], Mode>) {
        let parents: Vec<_> = modes.keys().map(|path| split(path).0).collect();
        for mut ancestor in parents {
            while !modes.contains_key(ancestor) && matches!(self.ahead.get(ancestor), Some(Ahead::Missing)) {
                modes.insert(ancestor, mode(0o700));
                ancestor = split(ancestor).0;
            }
        }
        for level in levels(modes.keys().copied()) {
            let children = level
                .into_iter()
                .filter_map(|path| Some((path, self.opened_ahead(split(path).0)?)))
                .collect();
            let results = Window::map_each(
                Operation::Create,
                children,
                |(_, parent)| &parent.window,
                |(path, parent)| {
                    let leaf = split(path).1;
                    let made = mkdirat(&*parent, leaf, modes[path])
                        .map(|()| open_with_status(&parent, leaf, OFlag::O_RDONLY));
                    (path, parent, made)
                },
            );
            for (path, parent, made) in results {
                self.ahead.remove(path);
                let Ok(opened) = made else {
                    // Another job may have created it, so nothing is known about its descendants either.
                    self.forget(path);
                    continue;
                };
                self.volumes.mark_directory(&parent);
                drop(opened.and_then(|opened| self.add_ahead(path, opened, true)));
            }
        }
    }

    fn add_ahead(
        &mut self,
        path: &[u8],
        opened: (OwnedFd, Box<FileStat>),
        is_new: bool,
    ) -> Result<Arc<Directory>, Errno> {
        let (descriptor, status) = opened;
        let directory = self.volumes.adopt_with(&status, descriptor)?;
        if is_new {
            directory.listed.get_or_init(|| Some(ListedNames::new(Vec::new())));
        }
        self.ahead.insert(path.to_vec(), Ahead::Open { directory: Arc::clone(&directory), status, is_new });
        Ok(directory)
    }

    /// Ends a group. The directories on the way to its last entry stay cached, because the next group continues there.
    pub(crate) fn close_ahead(&mut self, last: &[u8]) {
        for end in (1..=last.len()).filter(|end| matches!(last.get(*end), None | Some(b'/'))) {
            if let Some(directory) = self.opened_ahead(&last[..end]) {
                self.clock += 1;
                self.slots.retain(|slot| slot.path != last[..end]);
                self.remember(&last[..end], &directory);
            }
        }
        self.ahead.clear();
    }
}

/// Groups paths by depth. Within a level the parents take turns, because the kernel locks each parent.
fn levels<'a>(paths: impl Iterator<Item = &'a [u8]>) -> Vec<Vec<&'a [u8]>> {
    let mut paths: Vec<_> = paths.collect();
    paths.sort_unstable();
    let mut ranks: HashMap<&[u8], usize> = HashMap::new();
    paths.sort_by_cached_key(|path| *ranks.entry(split(path).0).and_modify(|rank| *rank += 1).or_default());
    let mut levels: BTreeMap<usize, Vec<&[u8]>> = BTreeMap::new();
    for path in paths {
        levels.entry(path.split(|byte| *byte == b'/').count()).or_default().push(path);
    }
    levels.into_values().collect()
}

fn open_with_status(
    parent: &Directory,
    leaf: &[u8],
    access: OFlag,
) -> Result<(OwnedFd, Box<FileStat>), Errno> {
    let directory = openat(
        parent,
        leaf,
        access | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC,
        Mode::empty(),
    )?;
    let status = directory_status(&directory)?;
    Ok((directory, Box::new(status)))
}

/// Lists a directory in which `names` names will be looked up. A few names do not justify listing a huge directory, so
/// it may stop early. A failure costs only speed, because each name is still looked up.
fn list(directory: &OwnedFd, status: &FileStat, names: usize) -> Option<(Listing, ListedNames)> {
    // An earlier group may have stopped in the middle.
    lseek(directory, 0, Whence::SeekSet).ok()?;
    let mut buffer = Vec::with_capacity(LISTING_BYTES);
    let mut entries = RawDir::new(directory, buffer.spare_capacity_mut());
    let mut listing = Listing::new(status);
    let mut keys = Vec::new();
    for _ in 0..names * LISTED_PER_NAME {
        let Some(entry) = entries.next() else { return Some((listing, ListedNames::new(keys))) };
        let entry = entry.ok()?;
        listing.add(entry.file_name().to_bytes());
        keys.push(ListedNames::key(entry.file_name().to_bytes()));
    }
    None
}

const LISTING_BYTES: usize = 32 << 10;
/// One request for a listing returns about this many entries.
const LISTED_PER_NAME: usize = 64;
const NAMES_OF_FULL_GROUP: usize = 1024;
