//! One inotify watch for each directory that the transfers read. This module keeps the watches current and translates
//! their events into changed paths. A new directory is watched before it is reported, so its transfer finds whatever
//! was created before the watch existed.
//!
//! An event says only which name to examine. The name may have changed again since then, and `RENAME_EXCHANGE` reports
//! `MOVED_FROM` for a name that still exists.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_fstree::{Escaped, is_temporary};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use crate::change_set::{Change, below};
use crate::sources::{Source, Sources, is_on_other_device, join};
use crate::writers::Writers;

/// The watched directories. Their paths are relative to the destination.
#[derive(Debug)]
pub(crate) struct Tree {
    inotify: OwnedFd,
    /// For each source, the watch descriptor of each path.
    descriptors: Vec<BTreeMap<Vec<u8>, i32>>,
    /// The sources and paths of each watch descriptor. A directory has several if sources overlap, or if it has moved
    /// and that event is still queued.
    places: HashMap<i32, Vec<(usize, Vec<u8>)>>,
    /// For each source, the directories that could not be read or searched. Their subdirectories may lack watches, and
    /// their files may not have been sent.
    unreadable: Vec<BTreeSet<Vec<u8>>>,
    /// For each source, the device and inode number of the watched directory.
    identities: Vec<Option<(u64, u64)>>,
    /// Describes a directory that cannot be watched.
    warning: Option<String>,
    /// Present if the batches wait for writers.
    pub(crate) writers: Option<Writers>,
}

/// The watches no longer cover the sources, so the tree must be built again and everything must be compared.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stale;

/// Whether a walk has skipped a mount point because of `--one-file-system`.
#[derive(Debug, PartialEq, Eq)]
enum Mounts {
    None,
    Skipped,
}

/// The effect of new permissions on a directory and those below it.
#[derive(Debug, PartialEq, Eq)]
enum Access {
    /// A directory that was unreadable is readable now.
    Regained,
    NotRegained,
}

impl Tree {
    /// Watches all directories of the sources.
    ///
    /// # Errors
    /// A message that names the exhausted limit, or the source that cannot be watched.
    pub(crate) fn build(sources: &Sources) -> Result<Self, String> {
        let inotify =
            inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(|errno| match errno {
                Errno::MFILE => INSTANCES_EXHAUSTED.to_owned(),
                errno => format!("cannot use inotify: {errno}"),
            })?;
        let descriptors = vec![BTreeMap::new(); sources.roots.len()];
        let unreadable = vec![BTreeSet::new(); sources.roots.len()];
        let identities = sources.roots.iter().map(Source::identity).collect();
        let mut tree = Self {
            inotify,
            descriptors,
            places: HashMap::new(),
            unreadable,
            identities,
            warning: None,
            writers: sources.awaits_writers.then(Writers::default),
        };
        tree.add_sources(sources)?;
        Ok(tree)
    }

    /// Watches the directories that have no watch yet. No event is lost.
    ///
    /// # Errors
    /// As [`Self::build`].
    pub(crate) fn add_sources(&mut self, sources: &Sources) -> Result<(), String> {
        for (index, source) in sources.roots.iter().enumerate() {
            self.unreadable[index].clear();
            if !sources.filters.exclude_directory(&source.name) {
                self.add(sources, index, &source.name)?;
            }
        }
        Ok(())
    }

    /// Whether each source's path still leads to the watched directory. Events continue after a lazy unmount or the
    /// rename of an ancestor, but their entries then seem to be missing. The source may be back before its pin is checked.
    pub(crate) fn is_in_place(&self, sources: &Sources) -> bool {
        sources.roots.iter().map(Source::identity).eq(self.identities.iter().copied())
    }

    pub(crate) fn take_warning(&mut self) -> Option<String> {
        self.warning.take()
    }

    /// Reads a bounded number of queued events and reports their changes. Returns whether the queue is empty now.
    pub(crate) fn read(
        &mut self,
        sources: &Sources,
        mut report: impl FnMut(&[u8], Change),
    ) -> Result<bool, Stale> {
        let mut buffer = [MaybeUninit::uninit(); 16 << 10];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut events = Vec::new();
        let is_drained = loop {
            match reader.next() {
                Ok(event) => {
                    events.push((
                        event.wd(),
                        event.events(),
                        event.file_name().map(|name| name.to_bytes().to_vec()),
                    ));
                }
                Err(Errno::AGAIN) => break true,
                Err(_) => return Err(Stale),
            }
            if events.len() >= EVENTS_PER_READ && reader.is_buffer_empty() {
                break false;
            }
        };
        // Only these events lead to a lookup by path.
        let has_lookups = events.iter().any(|(_, flags, _)| flags.intersects(NAME_EVENTS | ReadFlags::ISDIR));
        if has_lookups && !self.is_in_place(sources) {
            return Err(Stale);
        }
        for (descriptor, flags, name) in events {
            if flags.intersects(ReadFlags::QUEUE_OVERFLOW | ReadFlags::UNMOUNT) {
                return Err(Stale);
            }
            for (source, directory) in self.places.get(&descriptor).cloned().unwrap_or_default() {
                // A directory's parent reports the same events with a name, but a source's parent is not watched.
                let change = match &name {
                    Some(name) if is_temporary(name) => None,
                    Some(name) => {
                        let path = join(&directory, name);
                        self.handle_entry(sources, source, &path, flags)?.map(|change| (path, change))
                    }
                    None if directory != sources.roots[source].name => None,
                    None if flags.contains(ReadFlags::ATTRIB) => {
                        // A batch of paths cannot list the source itself.
                        if self.handle_permissions(sources, source, &directory) == Access::Regained {
                            return Err(Stale);
                        }
                        Some((directory, Change::Attributes))
                    }
                    None => return Err(Stale),
                };
                change.into_iter().for_each(|(path, change)| report(&path, change));
            }
        }
        if has_lookups && !self.is_in_place(sources) { Err(Stale) } else { Ok(is_drained) }
    }

    fn handle_entry(
        &mut self,
        sources: &Sources,
        source: usize,
        path: &[u8],
        flags: ReadFlags,
    ) -> Result<Option<Change>, Stale> {
        let was_directory = flags.contains(ReadFlags::ISDIR);
        // Both names of an exchange get an event for each of the two entries, so the new entry has its own event.
        if sources.filters.exclude(path, || was_directory) {
            return Ok(None);
        }
        let is_renamed = flags.intersects(NAME_EVENTS);
        match &mut self.writers {
            Some(writers) if flags.contains(ReadFlags::MODIFY) && !was_directory => {
                writers.handle_write(path)
            }
            Some(writers) if is_renamed || flags.contains(ReadFlags::CLOSE_WRITE) => {
                writers.handle_close(path)
            }
            Some(_) | None => {}
        }
        if !is_renamed && !was_directory {
            let is_written = flags.intersects(ReadFlags::MODIFY | ReadFlags::CLOSE_WRITE);
            return Ok(Some(if is_written { Change::Written } else { Change::Attributes }));
        }
        if !is_renamed && self.handle_permissions(sources, source, path) == Access::NotRegained {
            return Ok(Some(Change::Attributes));
        }
        self.remove(source, path);
        let status = sources.roots[source].locate(path).symlink_metadata();
        // If the entry cannot be examined, the walk records why.
        let is_directory = status.as_ref().map_or(was_directory, fs::Metadata::is_dir);
        if is_directory && !sources.filters.exclude(path, || true) {
            // A batch of paths would enter a mount point, so only a full comparison may send this directory.
            if self.add(sources, source, path) != Ok(Mounts::None) {
                return Err(Stale);
            }
        }
        let is_removed = status.is_err() && flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM);
        Ok(Some(if is_removed { Change::Removed } else { Change::Contents }))
    }

    /// Examines a directory whose attributes have changed.
    fn handle_permissions(&mut self, sources: &Sources, index: usize, path: &[u8]) -> Access {
        let source = &sources.roots[index];
        let unreadable = &mut self.unreadable[index];
        if check_readable(&source.locate(path)).is_err() {
            unreadable.insert(path.to_vec());
            return Access::NotRegained;
        }
        // A directory that this one has hidden is recorded under its own path.
        let is_readable = |hidden: &Vec<u8>| check_readable(&source.locate(hidden)).is_ok();
        let is_regained = if path.is_empty() {
            unreadable.iter().any(is_readable)
        } else {
            unreadable.contains(path) || unreadable.range(below(path)).any(is_readable)
        };
        if is_regained { Access::Regained } else { Access::NotRegained }
    }

    /// Watches a directory and those below it. Each is watched before it is listed, so no subdirectory is missed.
    fn add(&mut self, sources: &Sources, index: usize, top: &[u8]) -> Result<Mounts, String> {
        let source = &sources.roots[index];
        let own_device = sources.only_device(source);
        let mut pending = vec![top.to_vec()];
        let mut mounts = Mounts::None;
        while let Some(path) = pending.pop() {
            let local = source.locate(&path);
            if is_on_other_device(&local, own_device) {
                mounts = Mounts::Skipped;
                continue;
            }
            let watched = inotify::add_watch(&self.inotify, &local, EVENTS).map_err(io::Error::from);
            let entries = watched.and_then(|descriptor| {
                self.register(index, &path, descriptor);
                // Opening `.` also needs the permission to search the directory.
                fs::read_dir(local.join("."))
            });
            let listed = entries.and_then(|entries| {
                for entry in entries {
                    let entry = entry?;
                    if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                        let name = entry.file_name();
                        let child = join(&path, name.as_bytes());
                        if !is_temporary(name.as_bytes()) && !sources.filters.exclude(&child, || true) {
                            pending.push(child);
                        }
                    }
                }
                Ok(())
            });
            let Err(error) = listed else { continue };
            let text = format!("cannot watch {}: {error}", Escaped(local.as_os_str().as_bytes()));
            match Errno::from_io_error(&error) {
                Some(Errno::NOSPC) => return Err(watches_exhausted(self.places.len())),
                _ if path == source.name => return Err(text),
                // A queued event reports where the directory has gone.
                Some(Errno::NOENT | Errno::NOTDIR) => {}
                Some(Errno::ACCESS | Errno::PERM | Errno::NAMETOOLONG) => {
                    self.unreadable[index].insert(path);
                    self.warning = Some(text);
                }
                _ => return Err(text),
            }
        }
        Ok(mounts)
    }

    fn register(&mut self, source: usize, path: &[u8], descriptor: i32) {
        let previous = self.descriptors[source].insert(path.to_vec(), descriptor);
        if previous == Some(descriptor) {
            return;
        }
        self.places.entry(descriptor).or_default().push((source, path.to_vec()));
        if let Some(previous) = previous {
            self.unregister(source, path, previous);
        }
    }

    /// Stops watching a directory and those below it.
    fn remove(&mut self, source: usize, top: &[u8]) {
        let unreadable = &mut self.unreadable[source];
        unreadable.remove(top);
        unreadable.extract_if(below(top), |_| true).for_each(drop);
        let descriptors = &mut self.descriptors[source];
        let own = descriptors.remove_entry(top);
        let removed: Vec<_> = descriptors.extract_if(below(top), |_, _| true).chain(own).collect();
        for (path, descriptor) in removed {
            self.unregister(source, &path, descriptor);
        }
    }

    fn unregister(&mut self, source: usize, path: &[u8], descriptor: i32) {
        let Some(places) = self.places.get_mut(&descriptor) else { return };
        places.retain(|place| place.0 != source || place.1 != path);
        if places.is_empty() {
            self.places.remove(&descriptor);
            // The kernel has already removed the watch of a deleted directory.
            inotify::remove_watch(&self.inotify, descriptor).unwrap_or_default();
        }
    }
}

impl AsFd for Tree {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inotify.as_fd()
    }
}

/// Fails unless this process may read and search a directory.
fn check_readable(directory: &Path) -> io::Result<()> {
    fs::read_dir(directory.join(".")).map(drop)
}

fn watches_exhausted(watched: usize) -> String {
    format!(
        "the user's inotify watches are exhausted after {watched} directories; raise the sysctl \
         fs.inotify.max_user_watches, or exclude directories"
    )
}

/// `CLOSE_WRITE` is the only event after writes through a memory mapping.
const EVENTS: WatchFlags = WatchFlags::MODIFY
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::CREATE)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE)
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::ONLYDIR)
    .union(WatchFlags::DONT_FOLLOW)
    .union(WatchFlags::EXCL_UNLINK);
/// The events after which a name may refer to another entry, or to none.
const NAME_EVENTS: ReadFlags =
    ReadFlags::CREATE.union(ReadFlags::DELETE).union(ReadFlags::MOVED_FROM).union(ReadFlags::MOVED_TO);
const EVENTS_PER_READ: usize = 4096;
const INSTANCES_EXHAUSTED: &str = "the user's inotify instances or file descriptors are exhausted; raise the sysctl \
    fs.inotify.max_user_instances or the limit of open files";
