//! Large files at the receiver. They stay open under temporary names until all their data has arrived.
use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::SystemTime;

use dwcp_abi::wire::{Entry, EntryHeader, ErrorCode};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{Mode, fstat, fstatat};

use super::open_object::OpenObject;
use super::partial_file::{Findings, Request, Temporary};
use crate::destination::assembly::SpoolDirectory;
use crate::destination::dir_cache::Directory;
use crate::destination::files::remove;
use crate::destination::filesystems::Volumes;
use crate::destination::orphans::{Leftover, Orphans, lock};
use crate::error::EntryError;
use crate::metadata::Policy;
use crate::metadata::xattr::Attributes;
use crate::paths::regular::regular_file;
use crate::paths::temp_name::{NameBuffer, TemporaryNames, object_key};
use crate::policies::Policies;
use crate::receive::number_set::NumberSet;
use crate::receive::resources::ReceiverLimits;
use crate::storage::caches::drop_aliased_pages;
use crate::storage::free_space;
use crate::storage::free_space::FreeSpaceCheck;
use crate::window::{Operation, Window};

pub use super::partial_file::OpenPartial;

/// The metadata of an announced file.
#[derive(Debug, Clone, Copy)]
pub struct IncomingFile<'a> {
    /// Its name, with or without directories.
    pub name: &'a [u8],
    /// Its size in bytes.
    pub size: u64,
    /// Its mtime, in seconds and nanoseconds since the Unix epoch.
    pub modified: (i64, i64),
    /// The entry's extension records; see [`dwcp_abi::wire::extension_records`].
    pub extra: &'a [u8],
}

impl IncomingFile<'_> {
    /// Whether the source has holes, or preallocated ranges that are sent as holes.
    #[must_use]
    pub fn has_holes(&self) -> bool {
        free_space::needed(self.size, self.extra) != Some(self.size)
    }
}

/// An object that a pack announced.
#[derive(Debug)]
pub struct OpenedObject {
    /// Its number within the job.
    pub object: u64,
    /// Size in bytes.
    pub size: u64,
    /// Whether its data is needed.
    pub opening: Opening,
}

/// The receiver's state of an announced object.
#[derive(Debug)]
pub enum Opening {
    /// A partial file that can be written at any offset in any order. [`crate::Receiver::commit`] completes it.
    Write(OpenPartial),
    /// The destination already has a matching file, so no data is needed.
    Unchanged,
    /// The object was already committed; the pack is a duplicate.
    Committed,
}

/// The objects of one job.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    open: HashMap<u64, OpenObject>,
    /// Keys of temporary names that are in use: two objects of a job may have the same path.
    keys: HashSet<u128>,
    /// The partial files of [`Objects::open_ahead`], by key.
    ahead: HashMap<u128, OpenedAhead>,
    orphans: Orphans,
    settled: NumberSet,
    /// The limit on open and postponed objects; further ones are refused.
    pub(crate) count_max: usize,
    /// The limit on open objects; further ones are postponed.
    pub(crate) open_max: usize,
    pub(crate) free_space: FreeSpaceCheck,
    pub(crate) spool: SpoolDirectory,
    /// The bytes that are known to fit, as long as the job may [reclaim](super::reclaim) space.
    pub(crate) headroom: Option<u64>,
    /// The number of partial files that could not be resumed because their source has changed.
    pub(crate) changed: u64,
    /// See [`crate::policies::Comparison::ByCaller`].
    caller_verifies: bool,
    /// A write-only peer must not learn of another peer's files, or use them up.
    hides_leftovers: bool,
}

#[derive(Debug)]
struct OpenedAhead {
    directory: Arc<Directory>,
    header: EntryHeader,
    open_partial: OpenPartial,
}

impl OpenedAhead {
    fn suits(&self, holder: &Directory, header: &EntryHeader) -> bool {
        let version = |header: &EntryHeader| (header.object, header.size, header.mtime_s, header.mtime_ns);
        self.directory.serial == holder.serial && version(&self.header) == version(header)
    }
}

/// An object to open.
pub(crate) struct Announced<'a> {
    pub(crate) entry: &'a Entry<'a>,
    /// The directory at the destination.
    pub(crate) directory: Arc<Directory>,
    /// The object's final name in `directory`.
    pub(crate) leaf: &'a [u8],
    /// Holds the partial file if `directory` accepts only sequential writes, or the job has `--temp-dir`.
    pub(crate) spool: Option<Arc<Directory>>,
    /// The mode with which the temporary file in `directory` is created.
    pub(crate) mode: Mode,
    /// The partial file's file system survives a loss of power.
    pub(crate) is_persistent: bool,
    /// The file that the object replaces should be opened as a baseline.
    pub(crate) wants_baseline: bool,
}

impl Objects {
    /// Creates an empty table for a job with these options.
    pub(crate) fn new(plan: &Policies, limits: ReceiverLimits, abandoned_before: Option<SystemTime>) -> Self {
        let count_max = limits.objects_max;
        Self {
            orphans: Orphans::new(abandoned_before),
            count_max,
            open_max: if plan.space.waits_for_descriptors {
                limits.open_objects_max.min(count_max)
            } else {
                count_max
            },
            headroom: plan.space.gives_up_partial_files.then_some(0),
            caller_verifies: plan.quick_check.is_by_caller(),
            hides_leftovers: plan.hides_destination,
            ..Self::default()
        }
    }

    /// Number of open objects.
    pub(crate) fn count(&self) -> usize {
        self.open.len()
    }

    /// The total size of the open objects.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.open.values().map(|open| open.header.size).fold(0, u64::saturating_add)
    }

    /// The space that the open objects still need.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        let unwritten = |open: &OpenObject| {
            let needed = free_space::needed(open.header.size, &open.extra).unwrap_or(0);
            needed.saturating_sub(
                fstat(&open.open_partial.file).map_or(0, |stat| stat.st_blocks.unsigned_abs() * 512),
            )
        };
        self.open.values().map(unwritten).fold(0, u64::saturating_add)
    }

    /// The resumable names of the open objects and their maps.
    pub(crate) fn temporary_names(&self, names: &TemporaryNames) -> Vec<Vec<u8>> {
        let keys = self.keys.iter().chain(self.ahead.keys()).flat_map(|key| [*key, !key]);
        keys.map(|key| names.keyed(key, &mut NameBuffer::new()).to_vec()).collect()
    }

    /// The state of an object, if it was announced before.
    pub(crate) fn known(&self, header: &EntryHeader, path: &[u8]) -> Result<Option<Opening>, EntryError> {
        if self.settled.contains(header.object) {
            return Ok(Some(Opening::Committed));
        }
        let Some(open) = self.open.get(&header.object) else { return Ok(None) };
        if open.path != path || open.header.size != header.size {
            return Err(EntryError::new(
                ErrorCode::Protocol,
                path,
                "another file has the same object number",
            ));
        }
        // `held` is not updated: the workers know what they have written since.
        Ok(Some(Opening::Write(open.open_partial.clone())))
    }

    /// Opens partial files concurrently, for [`Objects::create`] to take. That also reports any errors.
    pub(crate) fn open_ahead(
        &mut self,
        names: &TemporaryNames,
        requests: Vec<Request<'_>>,
        wants_baselines: bool,
    ) {
        self.orphans.visit_all(requests.iter().map(|request| &request.holder), names);
        let mut keys = HashSet::new();
        let keyed =
            requests.into_iter().map(|request| (object_key(request.entry.name, request.leaf).0, request));
        let unused = keyed.filter(|(key, _)| !self.keys.contains(key) && keys.insert(*key)).collect();
        let results = Window::map_each(
            Operation::Create,
            in_turns(unused, |(_, request)| &request.holder),
            |(_, request)| &request.holder.window,
            |(key, request)| {
                let (leftovers, mut findings) = (self.leftovers(&request.holder), Findings::default());
                let temporary = Temporary::Keyed(key);
                let mut open_partial =
                    request.open(names, temporary, self.caller_verifies, leftovers, &mut findings).ok()?;
                if wants_baselines && !request.holder.was_missing(request.leaf) {
                    open_partial.old_version = open_old_version(&request.holder, request.leaf);
                }
                Some((
                    key,
                    findings,
                    OpenedAhead { directory: request.holder, header: request.entry.header, open_partial },
                ))
            },
        );
        for (key, findings, opened) in results.into_iter().flatten() {
            self.note(findings);
            self.ahead.insert(key, opened);
        }
    }

    fn leftovers(&self, holder: &Directory) -> &[Leftover] {
        if self.hides_leftovers { &[] } else { self.orphans.leftovers(holder) }
    }

    fn note(&mut self, findings: Findings) {
        self.changed += findings.changed;
        self.orphans.add_outdated(findings.outdated);
    }

    /// Closes the partial files that were opened ahead and not taken, and removes those without data.
    pub(crate) fn release_unused(&mut self, names: &TemporaryNames) {
        for (key, OpenedAhead { directory, open_partial, .. }) in self.ahead.drain() {
            if open_partial.held.is_empty() {
                // Some file systems refuse to remove an open file.
                drop(open_partial);
                for key in [key, !key] {
                    remove(&directory, names.keyed(key, &mut NameBuffer::new()));
                }
            }
        }
    }

    /// Creates the partial file of an object, or opens the one that an earlier attempt left.
    pub(crate) fn create(
        &mut self,
        names: &TemporaryNames,
        announced: Announced<'_>,
    ) -> Result<Opening, Errno> {
        let Announced { entry, directory, leaf, spool, mode, is_persistent: keeps, wants_baseline } =
            announced;
        let Entry { header, name: path, extra, .. } = *entry;
        let holder = spool.as_ref().unwrap_or(&directory);
        let key = object_key(path, leaf).0;
        let keyed = !self.keys.contains(&key);
        let temporary = if keyed { Temporary::Keyed(key) } else { Temporary::Numbered(header.object) };
        let mut open_partial = match self.ahead.remove(&key).filter(|ahead| ahead.suits(holder, &header)) {
            Some(ahead) => ahead.open_partial,
            None => {
                self.orphans.visit_all([&directory, holder], names);
                let request = Request { entry, holder: Arc::clone(holder), leaf, mode };
                let mut findings = Findings::default();
                let opened = request.open(
                    names,
                    temporary,
                    self.caller_verifies,
                    self.leftovers(holder),
                    &mut findings,
                )?;
                self.note(findings);
                let old_version = if wants_baseline { open_old_version(&directory, leaf) } else { None };
                OpenPartial { old_version, ..opened }
            }
        };
        open_partial.is_persistent = keeps;
        if keyed {
            self.keys.insert(key);
        } else {
            lock(&open_partial.file);
        }
        // Only the caller gets the old version, because it must be closed before the rename.
        let old_version = open_partial.old_version.take();
        let opening = Opening::Write(OpenPartial { old_version, ..open_partial.clone() });
        let (path, leaf, extra) = (path.to_vec(), leaf.to_vec(), extra.to_vec());
        let is_unmapped = self.caller_verifies;
        let open = OpenObject {
            directory,
            spool,
            mode,
            open_partial,
            temporary,
            is_unmapped,
            header,
            path,
            leaf,
            extra,
            is_reread: false,
            flushed: None,
            placed: None,
        };
        self.open.insert(open.header.object, open);
        Ok(opening)
    }

    /// Gives the file of a superseded object to its successor. Returns `None` if the object is not open.
    pub(super) fn restart(
        &mut self,
        previous: u64,
        header: &EntryHeader,
        names: &TemporaryNames,
    ) -> Option<Result<Opening, EntryError>> {
        if let Err(entry_error) = self.open.get_mut(&previous)?.restart(header, names) {
            return Some(Err(entry_error));
        }
        let open = self.open.remove(&previous)?;
        let old_version = Some(Arc::clone(&open.open_partial.file)).filter(|_| header.size > 0);
        let opening = Opening::Write(OpenPartial { old_version, ..open.open_partial.clone() });
        self.open.insert(header.object, open);
        Some(Ok(opening))
    }

    /// For the successor of a superseded object: its size, up to which it is compared with the file's data.
    pub(super) fn reread_bytes(&self, object: u64) -> Option<u64> {
        self.open.get(&object).filter(|open| open.is_reread).map(|open| open.header.size)
    }

    /// Whether the final name of an open object is known to be free.
    pub(crate) fn replaces_nothing(&self, object: u64) -> bool {
        self.open.get(&object).is_some_and(|open| {
            fstatat(&*open.directory, &open.leaf[..], AtFlags::AT_SYMLINK_NOFOLLOW).err()
                == Some(Errno::ENOENT)
        })
    }

    /// The path of an open object.
    pub(crate) fn path(&self, object: u64) -> Option<&[u8]> {
        self.open.get(&object).map(|open| open.path.as_slice())
    }

    /// The entry of an open object, and its directory.
    pub(crate) fn entry(&self, object: u64) -> Option<(Entry<'_>, &Directory)> {
        let OpenObject { header, path, extra, directory, .. } = self.open.get(&object)?;
        Some((Entry { header: *header, name: path, extra, content: &[] }, directory))
    }

    /// The metadata that an open object will get.
    pub(crate) fn header_mut(&mut self, object: u64) -> Option<&mut EntryHeader> {
        self.open.get_mut(&object).map(|open| &mut open.header)
    }

    /// Describes an open object for the baseline search.
    pub(crate) fn incoming(&self, object: u64) -> Option<IncomingFile<'_>> {
        let OpenObject { header, leaf, extra, .. } = self.open.get(&object)?;
        let modified = (header.mtime_s, i64::from(header.mtime_ns));
        Some(IncomingFile { name: leaf, size: header.size, modified, extra })
    }

    /// Sets the metadata of complete objects and flushes them at the same time. Objects in the spool are left to
    /// [`OpenObject::commit`].
    pub(crate) fn flush(
        &mut self,
        objects: &[u64],
        policy: Policy,
        attributes: &Attributes,
        names: &TemporaryNames,
        volumes: &Volumes,
    ) {
        let due = self.select(objects, |open| open.spool.is_none() && open.flushed.is_none());
        Window::map_each(
            Operation::Flush,
            due,
            |open| &open.directory.window,
            |open| {
                open.flush(policy, attributes, names, volumes.is_persistent(open.directory.volume));
            },
        );
    }

    /// Renames flushed objects at the same time.
    pub(crate) fn place(&mut self, objects: &[u64], names: &TemporaryNames) {
        // A numbered object shares its path with another one, and then the order of the commits decides.
        if self.open.len() != self.keys.len() {
            return;
        }
        let due = self.select(objects, |open| matches!(open.flushed, Some(Ok(_))) && open.placed.is_none());
        Window::map_each(
            Operation::Name,
            in_turns(due, |open| &open.directory),
            |open| &open.directory.window,
            |open| open.place(names),
        );
    }

    fn select(&mut self, objects: &[u64], is_due: impl Fn(&OpenObject) -> bool) -> Vec<&mut OpenObject> {
        self.open.values_mut().filter(|open| objects.contains(&open.header.object) && is_due(open)).collect()
    }

    /// Removes an open object from the table and returns it.
    pub(crate) fn take(&mut self, object: u64) -> Option<OpenObject> {
        let open = self.open.remove(&object)?;
        if let Temporary::Keyed(key) = open.temporary {
            self.keys.remove(&key);
        }
        Some(open)
    }

    /// Records that an object needs no more data.
    pub(crate) fn settle(&mut self, object: u64) {
        self.settled.insert(object);
    }

    /// Lets the receiver use object numbers again, once no more packs can arrive.
    pub(crate) fn forget_settled(&mut self) {
        self.settled = NumberSet::default();
    }

    /// Whether an object was committed or found unchanged.
    pub(crate) fn is_settled(&self, object: u64) -> bool {
        self.settled.contains(object)
    }

    /// Removes the partial files of all open objects.
    pub(crate) fn discard_all(&mut self, names: &TemporaryNames) {
        self.keys.clear();
        for (_, open) in self.open.drain() {
            open.discard(names);
        }
    }

    /// Removes partial files of earlier attempts that this one has not resumed. All resumed files must have been
    /// renamed by now.
    pub(crate) fn remove_orphans(&mut self) {
        self.orphans.remove_own();
        self.orphans.remove_stalled();
    }

    /// Closes all open objects, and keeps the files that the next attempt can resume.
    pub(crate) fn leave_all(&mut self, names: &TemporaryNames) {
        self.keys.clear();
        self.open.drain().for_each(|(_, open)| open.leave(names));
    }
}

fn open_old_version(directory: &Directory, leaf: &[u8]) -> Option<Arc<OwnedFd>> {
    regular_file(directory, leaf).inspect(|file| drop_aliased_pages(file)).map(Arc::new)
}

/// Orders items so that their directories take turns, because the kernel locks a directory for each change.
fn in_turns<T>(mut items: Vec<T>, directory: impl Fn(&T) -> &Directory) -> Vec<T> {
    let mut ranks: HashMap<u64, usize> = HashMap::new();
    items.sort_by_cached_key(|item| {
        *ranks.entry(directory(item).serial).and_modify(|rank| *rank += 1).or_default()
    });
    items
}
