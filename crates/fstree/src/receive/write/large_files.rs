//! Large files at the receiver. They stay open under temporary names until all their data has arrived.
use super::rename_into_place::RenameContext;
use crate::destination::assembly::{SpoolDirectory, Upload};
use crate::destination::dir_cache::Directory;
use crate::destination::files::{Access, create_exclusive, remove, times_of};
use crate::destination::filesystems::Volumes;
use crate::destination::orphans::{Orphans, lock, unlock};
use crate::error::EntryError;
use crate::metadata::refused::UnappliedMetadata;
use crate::metadata::xattr::Attributes;
use crate::metadata::{Policy, atime};
use crate::options::Options;
use crate::paths::regular::{is_regular, regular_file};
use crate::paths::temp_name::{Escaped, NameBuffer, TemporaryNames, object_key};
use crate::storage::durable::{concurrently, sync_shared};
use crate::storage::extents::{Zeros, clear_outside};
use crate::storage::free_space::{self, FreeSpaceCheck};
use crate::storage::resume_map::{self, MapFile, Partial, ResumeRejected, Resumed};
use dwcp_abi::disk::PartialLayout;
use dwcp_abi::wire::{Entry, EntryHeader, ErrorCode};
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::ftruncate;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;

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

/// An open partial file.
#[derive(Debug, Clone)]
pub struct OpenPartial {
    /// The file. Everything outside `held` is a hole.
    pub file: Arc<OwnedFd>,
    /// The ordered ranges of whole chunks that an earlier attempt has written. With
    /// [`crate::Options::caller_verifies`], this is the whole file if the file already existed.
    pub held: Vec<(u64, u64)>,
    /// The resume map in which writes are recorded. `None` if the file cannot be resumed.
    pub partial: Option<Arc<Partial>>,
    /// Whether its file system survives a power loss.
    pub is_persistent: bool,
    /// The regular file that it will replace, if that is wanted as a baseline. Close it before the commit: an SMB server
    /// refuses to replace an open file, and NFS keeps it under another name.
    pub old_version: Option<Arc<OwnedFd>>,
    /// Whether pages of zeros are written or skipped.
    pub zeros: Zeros,
}

/// The objects of one job.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    open: HashMap<u64, OpenObject>,
    /// Keys of temporary names that are in use: two objects of a job may have the same path.
    keys: HashSet<u128>,
    orphans: Orphans,
    settled: Settled,
    pub(crate) free_space: FreeSpaceCheck,
    pub(crate) spool: SpoolDirectory,
    /// The bytes that are known to fit, as long as the job may [reclaim](super::reclaim) space.
    pub(crate) headroom: Option<u64>,
    /// The number of partial files that could not be resumed because their source has changed.
    pub(crate) changed: u64,
    /// See [`crate::Options::caller_verifies`].
    caller_verifies: bool,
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

/// An object that is being written.
#[derive(Debug)]
pub(crate) struct OpenObject {
    directory: Arc<Directory>,
    spool: Option<Arc<Directory>>,
    mode: Mode,
    open_partial: OpenPartial,
    temporary: Temporary,
    /// The caller tracks the written ranges, so the file can be resumed without a map.
    is_unmapped: bool,
    header: EntryHeader,
    pub(crate) path: Vec<u8>,
    leaf: Vec<u8>,
    /// The optional records of its entry.
    extra: Vec<u8>,
    /// The result of [`Objects::flush`].
    flushed: Option<Result<UnappliedMetadata, EntryError>>,
}

/// How the temporary name of an object is derived.
#[derive(Debug, Clone, Copy)]
enum Temporary {
    /// From a hash of its path, so that the next attempt finds it.
    Keyed(u128),
    Numbered(u64),
}

impl Temporary {
    fn name<'a>(self, names: &TemporaryNames, space: &'a mut NameBuffer) -> &'a [u8] {
        match self {
            Self::Keyed(key) => names.keyed(key, space),
            Self::Numbered(number) => names.object(number, space),
        }
    }

    /// The name of a separate resume map. It looks like another object's, so it is cleaned up in the same way.
    fn map_name<'a>(self, names: &TemporaryNames, space: &'a mut NameBuffer) -> Option<&'a [u8]> {
        match self {
            Self::Keyed(key) => Some(names.keyed(!key, space)),
            Self::Numbered(_) => None,
        }
    }
}

impl Objects {
    /// Creates an empty table for a job with these options.
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            orphans: Orphans::new(options.abandoned_before),
            caller_verifies: options.caller_verifies,
            ..Self::default()
        }
    }

    /// Number of open objects.
    pub(crate) fn count(&self) -> usize {
        self.open.len()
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
        let keys = self.keys.iter().flat_map(|key| [*key, !key]);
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

    /// Creates the partial file of an object, or opens the one that an earlier attempt left.
    pub(crate) fn create(
        &mut self,
        names: &TemporaryNames,
        announced: Announced<'_>,
    ) -> Result<Opening, Errno> {
        let Announced { entry, directory, leaf, spool, mode, is_persistent: keeps, wants_baseline } =
            announced;
        let Entry { header, name: path, extra, .. } = *entry;
        self.orphans.visit(&directory, names);
        let holder = spool.as_ref().unwrap_or(&directory);
        self.orphans.visit(holder, names);
        let (key, hash) = object_key(path, leaf);
        let keyed = !self.keys.contains(&key);
        let temporary = if keyed { Temporary::Keyed(key) } else { Temporary::Numbered(header.object) };
        let mut space = NameBuffer::new();
        let name = temporary.name(names, &mut space);
        let is_mapped = keyed && !self.caller_verifies;
        let mut map_space = NameBuffer::new();
        let has_separate_map =
            is_mapped && PartialLayout::of(header.size).is_some() && holder.writes().fills_holes;
        let map_name = temporary.map_name(names, &mut map_space).filter(|_| has_separate_map);
        let file_names = FileNames { data: name, map: map_name };
        let resumed =
            if is_mapped { find(holder, file_names, &header, path, hash, &mut self.changed)? } else { None };
        // If the old file holds no chunks, a new one costs nothing and has no stale data.
        let resumed = resumed.filter(|found| !found.held.is_empty());
        let zeros = Zeros::of(header.size, extra);
        let mut open_partial = match resumed {
            Some(Resumed { partial, held }) => {
                let file = Arc::clone(partial.file());
                // Data that was written but not recorded in the map must be cleared. It would otherwise remain wherever
                // pages of zeros are skipped.
                let is_clear = clear_outside(&file, &held, header.size).is_ok();
                let zeros = if is_clear { zeros } else { Zeros::Written };
                OpenPartial {
                    file,
                    held,
                    partial: Some(Arc::new(partial)),
                    is_persistent: keeps,
                    old_version: None,
                    zeros,
                }
            }
            None if self.caller_verifies => {
                OpenPartial { zeros, ..open_unmapped(holder, name, mode, header.size)? }
            }
            None => OpenPartial { zeros, ..make(holder, file_names, mode, &header, hash)? },
        };
        if open_partial.partial.as_deref().is_some_and(Partial::has_separate_map) {
            open_partial.zeros = Zeros::Overwritten;
        }
        open_partial.is_persistent = keeps;
        if keyed {
            self.keys.insert(key);
        } else {
            lock(&open_partial.file);
        }
        // Only the caller gets the old version, because it must be closed before the rename.
        let old_version = if wants_baseline { regular_file(&*directory, leaf).map(Arc::new) } else { None };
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
            flushed: None,
        };
        self.open.insert(open.header.object, open);
        Ok(opening)
    }

    /// The path of an open object.
    pub(crate) fn path(&self, object: u64) -> Option<&[u8]> {
        self.open.get(&object).map(|open| open.path.as_slice())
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
        let mut unsynced = Vec::new();
        for object in objects {
            let is_due = |open: &&mut OpenObject| open.spool.is_none() && open.flushed.is_none();
            let Some(open) = self.open.get_mut(object).filter(is_due) else { continue };
            let completed = open.complete(policy, attributes);
            if completed.is_ok() && volumes.is_persistent(open.directory.volume) {
                unsynced.push(*object);
            }
            open.flushed = Some(completed);
        }
        for (object, synced) in
            concurrently(unsynced, |object| (object, self.open[&object].sync(policy, names)))
        {
            if let (Err(entry_error), Some(open)) = (synced, self.open.get_mut(&object)) {
                open.flushed = Some(Err(entry_error));
            }
        }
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
    }

    /// Closes all open objects, and keeps the files that the next attempt can resume.
    pub(crate) fn leave_all(&mut self, names: &TemporaryNames) {
        self.keys.clear();
        self.open.drain().for_each(|(_, open)| open.leave(names));
    }
}

/// The temporary names of one object.
#[derive(Debug, Clone, Copy)]
struct FileNames<'a> {
    data: &'a [u8],
    /// Present if the resume map needs a file of its own.
    map: Option<&'a [u8]>,
}

/// Opens the partial file of an earlier attempt if its source is unchanged.
///
/// # Errors
/// The file could be resumed, but its disk has no space for the map.
fn find(
    directory: &Directory,
    names: FileNames<'_>,
    header: &EntryHeader,
    path: &[u8],
    hash: [u8; 32],
    changed: &mut u64,
) -> Result<Option<Resumed>, Errno> {
    // `O_NONBLOCK`, in case the name is a FIFO.
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let Ok(file) = openat(directory, names.data, flags, Mode::empty()) else { return Ok(None) };
    // Without a separate map, the file may have a trailer from an older release, or be complete.
    let separate = names.map.and_then(|name| openat(directory, name, flags, Mode::empty()).ok());
    let separate =
        separate.filter(|map| fstat(map).is_ok_and(|stat| is_regular(&stat) && stat.st_nlink == 1));
    let map_file = separate.map_or(MapFile::Trailer, MapFile::separate);
    // If another user owns the file, that user could change it after it has been verified.
    let is_own = fstat(&file).is_ok_and(|stat| directory.is_own(&stat));
    let found = if is_own {
        Partial::find(file, map_file, header, hash, resume_map::boot())
    } else {
        Err(ResumeRejected::Unreadable)
    };
    match found {
        Ok(found) => {
            let held: u64 = found.held.iter().map(|(start, end)| end - start).sum();
            tracing::info!(path = %Escaped(path), held, size = header.size, "resuming a partial file");
            Ok(Some(found))
        }
        Err(ResumeRejected::Changed) => {
            tracing::info!(path = %Escaped(path), "the source has changed since an earlier attempt; restarting the file");
            *changed += 1;
            Ok(None)
        }
        Err(ResumeRejected::Unreadable) => {
            tracing::warn!(path = %Escaped(path), "cannot resume the partial file; restarting it");
            Ok(None)
        }
        Err(ResumeRejected::NoSpace(errno)) => Err(errno),
    }
}

/// Creates a partial file, with a resume map if possible.
fn make(
    directory: &Directory,
    names: FileNames<'_>,
    mode: Mode,
    header: &EntryHeader,
    hash: [u8; 32],
) -> Result<OpenPartial, Errno> {
    let name = names.data;
    // An old map must be gone before the new file exists, or it would describe data that the file lacks.
    let map_file = names.map.map_or(Ok(MapFile::Trailer), |map_name| {
        create_exclusive(directory, map_name, mode, Access::ReadWrite).map(MapFile::separate)
    });
    let file = create_exclusive(directory, name, mode, Access::ReadWrite)?;
    let file = Arc::new(file);
    let partial = match map_file
        .and_then(|map_file| Partial::create(&file, map_file, header, hash, resume_map::boot()))
    {
        Ok(partial) => partial,
        Err(errno) => {
            tracing::debug!(%errno, "cannot create the resume map of a partial file");
            None
        }
    };
    if partial.is_none() {
        names.map.into_iter().for_each(|map_name| remove(directory, map_name));
        let size = i64::try_from(header.size).map_err(|_| Errno::EFBIG);
        size.and_then(|size| ftruncate(&file, size)).inspect_err(|_| remove(directory, name))?;
    }
    let (held, partial, zeros) = (Vec::new(), partial.map(Arc::new), Zeros::Written);
    Ok(OpenPartial { file, held, partial, is_persistent: false, old_version: None, zeros })
}

/// Opens the partial file of an object that has no resume map, or creates it.
fn open_unmapped(directory: &Directory, name: &[u8], mode: Mode, size: u64) -> Result<OpenPartial, Errno> {
    let length = i64::try_from(size).map_err(|_| Errno::EFBIG)?;
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    // Another user or another name could change the file after it has been verified.
    let is_usable =
        |stat| is_regular(&stat) && directory.is_own(&stat) && stat.st_nlink == 1 && stat.st_size == length;
    let (file, held) = match openat(directory, name, flags, Mode::empty()) {
        Ok(file) if fstat(&file).is_ok_and(is_usable) => (file, vec![(0, size)]),
        Ok(_) | Err(_) => {
            let file = create_exclusive(directory, name, mode, Access::ReadWrite)?;
            ftruncate(&file, length).inspect_err(|_| remove(directory, name))?;
            (file, Vec::new())
        }
    };
    let file = Arc::new(file);
    Ok(OpenPartial {
        file,
        held,
        partial: None,
        is_persistent: false,
        old_version: None,
        zeros: Zeros::Written,
    })
}

impl OpenObject {
    /// Sets the file's metadata, makes it durable and gives it its final name. Returns its size.
    pub(crate) fn commit(
        &self,
        policy: Policy,
        attributes: &Attributes,
        replacing: &mut RenameContext<'_>,
    ) -> Result<u64, EntryError> {
        let mut space = NameBuffer::new();
        let temporary = self.temporary.name(replacing.names, &mut space);
        let (file, size) = (&self.open_partial.file, self.header.size);
        let is_moved = self.spool.as_deref().is_some_and(|spool| self.move_from(spool, temporary));
        let unset = if self.spool.is_some() && !is_moved {
            self.cut()?;
            let times = times_of(policy, &self.header, &self.extra);
            let upload = Upload { directory: &self.directory, name: temporary, mode: self.mode, size, times };
            let set_metadata = |file: &OwnedFd| self.set_metadata(file, policy, attributes);
            upload.run(file, set_metadata).map_err(self.failed("copy it from the spool"))?
        } else {
            let unset = self.flushed.clone().unwrap_or_else(|| self.complete(policy, attributes))?;
            if self.flushed.is_none() && replacing.directories.volumes.is_persistent(self.directory.volume) {
                self.sync(policy, replacing.names)?;
            }
            if let Temporary::Numbered(_) = self.temporary {
                unlock(file);
            }
            unset
        };
        let renamed = replacing.rename(&self.directory, temporary, &self.leaf, &self.path);
        match (&self.spool, &renamed) {
            (Some(spool), Ok(())) => remove(spool, temporary),
            (Some(_), Err(_)) => remove(&self.directory, temporary),
            (None, _) => {}
        }
        renamed?;
        self.remove_separate_map(replacing.names);
        replacing.directories.volumes.refused.add(unset, &self.path);
        replacing.directories.volumes.mark_directory(&self.directory);
        Ok(size)
    }

    /// Moves the file next to its final name if the spool is on the same mount, which saves the copy.
    fn move_from(&self, spool: &Directory, temporary: &[u8]) -> bool {
        spool.volume == self.directory.volume
            && renameat(spool, temporary, &*self.directory, temporary).is_ok()
    }

    /// Removes the resume map and sets the metadata.
    fn complete(&self, policy: Policy, attributes: &Attributes) -> Result<UnappliedMetadata, EntryError> {
        self.cut()?;
        self.set_metadata(&self.open_partial.file, policy, attributes)
            .map_err(self.failed("set its mode and time"))
    }

    fn cut(&self) -> Result<(), EntryError> {
        let partial = self.open_partial.partial.as_ref();
        partial.map_or(Ok(()), |partial| partial.cut(self.header.size)).map_err(self.failed("complete it"))
    }

    fn set_metadata(
        &self,
        file: &OwnedFd,
        policy: Policy,
        attributes: &Attributes,
    ) -> Result<UnappliedMetadata, Errno> {
        attributes.apply(file, &self.extra, &self.path);
        policy
            .finish_private(file, &self.header)
            .inspect(|_| attributes.restore_capability(file, &self.extra))
            .inspect(|_| atime::set(file, &self.extra))
    }

    fn sync(&self, policy: Policy, names: &TemporaryNames) -> Result<(), EntryError> {
        let times = times_of(policy, &self.header, &self.extra);
        // The page cache may still serve data that failed to be written, so no later attempt may find the file.
        let synced = sync_shared(&self.open_partial.file, times).inspect_err(|_| self.discard(names));
        synced.map_err(self.failed("flush it to disk"))
    }

    fn failed(&self, action: &'static str) -> impl Fn(Errno) -> EntryError {
        move |errno| EntryError::storage(errno, action, &self.path, self.directory.volume)
    }

    /// Stops using the partial file. If the next attempt can resume it, it is kept once all writes have finished.
    pub(crate) fn leave(&self, names: &TemporaryNames) {
        match &self.open_partial.partial {
            Some(partial) if matches!(self.temporary, Temporary::Keyed(_)) && partial.leave() => {}
            None if matches!(self.temporary, Temporary::Keyed(_)) && self.is_unmapped => {}
            Some(_) | None => self.discard(names),
        }
    }

    /// Keeps a complete file that could not be renamed for lack of space. After a failed flush, its map decides which
    /// chunks are valid.
    pub(crate) fn leave_whole(&self, names: &TemporaryNames) {
        if self.open_partial.partial.as_ref().is_some_and(|partial| !partial.has_failed_flush()) {
            resume_map::mark_complete(&self.open_partial.file, &self.header);
        }
        self.leave(names);
    }

    /// Removes the temporary file.
    pub(crate) fn discard(&self, names: &TemporaryNames) {
        let holder = self.spool.as_ref().unwrap_or(&self.directory);
        remove(holder, self.temporary.name(names, &mut NameBuffer::new()));
        if self.spool.is_some() {
            // A commit that failed may have moved the file already.
            remove(&self.directory, self.temporary.name(names, &mut NameBuffer::new()));
        }
        self.remove_separate_map(names);
    }

    fn remove_separate_map(&self, names: &TemporaryNames) {
        let mut space = NameBuffer::new();
        if let Some(partial) = self.open_partial.partial.as_ref().filter(|partial| partial.has_separate_map())
            && let Some(name) = self.temporary.map_name(names, &mut space)
        {
            partial.close_separate_map();
            remove(self.spool.as_ref().unwrap_or(&self.directory), name);
        }
    }
}

/// A set of object numbers, stored as half-open ranges.
#[derive(Debug, Default)]
struct Settled {
    ranges: BTreeMap<u64, u64>,
}

impl Settled {
    fn contains(&self, object: u64) -> bool {
        self.ranges.range(..=object).next_back().is_some_and(|(_, end)| object < *end)
    }

    fn insert(&mut self, object: u64) {
        if self.contains(object) {
            return;
        }
        let mut start = object;
        if let Some((before, end)) = self.ranges.range(..object).next_back()
            && *end == object
        {
            start = *before;
        }
        let end = object.saturating_add(1);
        let end = self.ranges.remove(&end).unwrap_or(end);
        self.ranges.insert(start, end);
        if self.ranges.len() > RANGES_MAX {
            self.join_lowest();
        }
    }

    /// Closes the lowest gap. A well-behaved sender completes objects roughly in order.
    fn join_lowest(&mut self) {
        let Some((lowest, _)) = self.ranges.pop_first() else { return };
        let Some((_, end)) = self.ranges.pop_first() else { return };
        self.ranges.insert(lowest, end);
    }
}

const RANGES_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settled_numbers_join_to_ranges() {
        let mut settled = Settled::default();
        for object in [5, 3, 4, 9, 1, 3, u64::MAX] {
            settled.insert(object);
        }
        assert_eq!(settled.ranges, BTreeMap::from([(1, 2), (3, 6), (9, 10), (u64::MAX, u64::MAX)]));
        assert!(settled.contains(3) && settled.contains(5) && !settled.contains(6) && !settled.contains(2));
    }
}
