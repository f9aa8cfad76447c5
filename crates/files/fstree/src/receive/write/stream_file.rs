//! The destination file of a stream. Like any object, it has a temporary name until all parts have arrived. An
//! interrupted attempt leaves the file for the next one; the sender knows from the acknowledgements which parts it
//! contains. If the stream is aborted, the file is removed.
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use dwcp_abi::wire::{EntryHeader, EntryKind, ErrorCode, limit_to_readers};
use dwcp_outcome::Notes;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, PosixFadviseAdvice, openat, posix_fadvise};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::{AccessFlags, Gid, Uid, faccessat, fchown, ftruncate, geteuid};

use super::kept_version::replace_keeping;
use super::replace::{ReplaceError, replace};
use crate::destination::assembly::{SpoolDirectory, Upload};
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::files::{Access, create_exclusive, remove, times_of};
use crate::destination::orphans::{Orphans, lock, unlock};
use crate::destination::target::{Destination, IsOnlyEntry, Root};
use crate::error::{EntryError, TreeError};
use crate::metadata::{Policy, mode};
use crate::paths::regular::{is_regular, is_unchanged, open_regular, regular_file};
use crate::paths::temp_name::{NameBuffer, TemporaryNames, split};
use crate::receive::receiver::{error, stop};
use crate::storage::durable::sync_shared;

/// How a stream is received.
#[derive(Debug, Clone, Copy)]
pub struct StreamOptions<'a> {
    /// The job's tag, as in [`crate::Resources::tag`].
    pub tag: [u8; 8],
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// The file may be given to any user.
    pub is_privileged: bool,
    /// The peer may not read the export.
    pub write_only: bool,
    /// Partial files of other jobs that were last changed before this time are removed.
    pub abandoned_before: Option<SystemTime>,
    /// The node's state directory, for a destination that accepts only sequential writes.
    pub state: &'a Path,
}

/// The file that a stream is being written to.
#[derive(Debug)]
pub struct StreamFile {
    file: Arc<OwnedFd>,
    directories: Box<Directories>,
    directory: Arc<Directory>,
    /// Holds `file` if `directory` accepts only sequential writes.
    spool: Option<Arc<Directory>>,
    /// Restores the mode of a read-only `directory` when it is dropped.
    _place: Box<Destination>,
    names: TemporaryNames,
    leaf: Vec<u8>,
    destination: Vec<u8>,
    is_privileged: bool,
    /// An earlier attempt created the file.
    is_resumed: bool,
    /// The file must not be removed on drop: it has its final name, or the next attempt will resume it.
    stays: bool,
    keeps_replaced: bool,
}

impl StreamFile {
    /// Creates the file and its parent directories, or opens the file that an earlier attempt left. `destination` is
    /// the path as the sender wrote it, for messages.
    ///
    /// # Errors
    /// [`TreeError::Destination`].
    pub fn open(root: Root, destination: &[u8], options: StreamOptions<'_>) -> Result<Self, TreeError> {
        let StreamOptions { tag, attempt, is_privileged, write_only, abandoned_before, state } = options;
        let mut directories = Box::new(Directories::new(1));
        let mut place = Box::new(Destination::find(root, &mut directories)?);
        if !write_only {
            place.inspect_outside_link();
        }
        let refuse = |entry_error| error(stop(entry_error), destination, None);
        if place.is_directory() {
            let text = "is a directory: add the name of the file to write the stream to";
            return Err(refuse(EntryError::new(ErrorCode::Forbidden, destination, text)));
        }
        place.admit(EntryKind::InlineFile, IsOnlyEntry::Yes)?;
        let target = place.target(&mut directories, b"stream", IsOnlyEntry::Yes)?;
        let (parent, leaf) = split(target.path);
        let leaf = leaf.to_vec();
        let directory =
            directories.open(&target.root, parent, MkdirPolicy::Create(mode(0o700))).map_err(refuse)?;
        let names = TemporaryNames::new(tag);
        let mut space = NameBuffer::new();
        let (name, private) = (names.object(0, &mut space), Mode::S_IRUSR | Mode::S_IWUSR);
        let spool = SpoolDirectory::below(state).for_destination(&directory, &mut directories.volumes);
        let spool = spool
            .map_err(|errno| refuse(EntryError::system(errno, "open the spool directory", destination)))?;
        let holder = spool.as_ref().unwrap_or(&directory);
        let left = if attempt > 1 { find(holder, name) } else { None };
        let (is_resumed, volume) = (left.is_some(), directory.volume);
        let file = left.map_or_else(|| create_exclusive(holder, name, private, Access::ReadWrite), Ok);
        let file =
            file.map_err(|errno| refuse(EntryError::storage(errno, "create it", destination, volume)))?;
        // Lock the file first: it may be old enough to be mistaken for an orphan.
        lock(&file);
        let mut orphans = Orphans::new(abandoned_before);
        orphans.visit(&directory, &names);
        orphans.visit(holder, &names);
        Ok(Self {
            file: Arc::new(file),
            directories,
            directory,
            spool,
            _place: place,
            names,
            leaf,
            destination: destination.to_vec(),
            is_privileged,
            is_resumed,
            stays: false,
            keeps_replaced: false,
        })
    }

    /// Keeps the file that the stream replaces under a hidden name, because the stream may be truncated.
    #[must_use]
    pub const fn keeping_replaced(mut self) -> Self {
        self.keeps_replaced = true;
        self
    }

    /// The file to write to.
    #[must_use]
    pub fn file(&self) -> &Arc<OwnedFd> {
        &self.file
    }

    /// Whether an earlier attempt created the file.
    #[must_use]
    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// The file under the final name, if its size and mtime match `end`, which means that an earlier attempt completed
    /// it. Call this only for a peer that may learn about that file.
    #[must_use]
    pub fn placed(&mut self, end: &EntryHeader) -> Option<OwnedFd> {
        let found = open_regular(&*self.directory, &self.leaf);
        let (file, _) = found.filter(|(_, stat)| is_unchanged(stat, &self.directory.as_stored(end, stat)))?;
        // That attempt may have ended before the rename was durable.
        self.directories.volumes.mark(&self.directory);
        self.directories.volumes.flush().ok()?;
        Some(file)
    }

    /// Leaves the file for the next attempt after an interruption.
    pub fn leave(mut self) {
        unlock(&self.file);
        // An empty file is not worth keeping.
        self.stays = fstat(&self.file).is_ok_and(|stat| stat.st_size > 0);
    }

    /// The file that will be replaced, if it is readable and not empty.
    #[must_use]
    pub fn previous_version(&self) -> Option<OwnedFd> {
        regular_file(&*self.directory, &self.leaf)
    }

    /// Gives the file the owner of the file that it replaces, if any, and returns the mode that it inherits. A stream has no
    /// owner of its own. If this process could have overwritten the old file in place, the new file keeps the
    /// old owner and mode. The same applies in a privileged export. Otherwise the peer must not be able to supply
    /// content in the old owner's name, even if the process has `CAP_CHOWN` for other exports.
    fn inherit_ownership(&self, file: &OwnedFd) -> Option<u32> {
        let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let old = openat(&*self.directory, self.leaf.as_slice(), flags, Mode::empty()).ok()?;
        let stat = fstat(&old).ok().filter(is_regular)?;
        let (owner, group) = (Uid::from_raw(stat.st_uid), Some(Gid::from_raw(stat.st_gid)));
        let flags = AtFlags::AT_EACCESS | AtFlags::AT_EMPTY_PATH;
        let may_keep = self.is_privileged
            || owner == geteuid()
            || faccessat(&old, c"", AccessFlags::W_OK, flags).is_ok();
        let kept = if may_keep && fchown(file, Some(owner), group).is_ok() {
            Preserved::All
        } else if may_keep && fchown(file, None, group).is_ok() {
            Preserved::Group
        } else {
            Preserved::Nothing
        };
        Some(kept.mode(stat.st_mode))
    }

    /// Makes the complete file durable and gives it its final name. `end` has its size, mode and time. Returns the note
    /// about metadata that could not be set, if there is one.
    ///
    /// # Errors
    /// [`TreeError::Destination`]. The temporary file is removed, unless the error is a lack of space.
    pub fn finish(mut self, end: &EntryHeader) -> Result<Notes, TreeError> {
        if let Err(failure) = self.put_in_place(end) {
            self.stays |= matches!(failure, ReplaceError::Failed(Errno::ENOSPC | Errno::EDQUOT));
            let entry_error = failure.of(&self.directory, &self.destination);
            return Err(error(stop(entry_error), &self.destination, None));
        }
        let mut notes = Notes::default();
        // The mode is that of the replaced file, of which a write-only peer must learn nothing.
        self.directories.volumes.refused.report_without_details(&mut notes);
        Ok(notes)
    }

    fn put_in_place(&mut self, end: &EntryHeader) -> Result<(), ReplaceError> {
        ftruncate(&self.file, i64::try_from(end.size).map_err(|_| Errno::EFBIG)?)?;
        let mut space = NameBuffer::new();
        let (directory, temporary) = (&*self.directory, self.names.object(0, &mut space));
        let policy = Policy::new(false, false, false);
        let times = times_of(policy, end, &[]);
        let set_metadata = |file: &OwnedFd| {
            let inherited = self.inherit_ownership(file).unwrap_or(end.mode);
            let header = EntryHeader { mode: limit_to_readers(inherited, end.mode), ..*end };
            policy.finish_private(file, &header)
        };
        let rename = || {
            if self.keeps_replaced {
                replace_keeping(directory, temporary, &self.leaf, end)
            } else {
                replace(directory, temporary, &self.leaf)
            }
        };
        let unset = if let Some(spool) = &self.spool {
            let upload = Upload { directory, name: temporary, mode: mode(0o600), size: end.size, times };
            let unset = upload.run(&self.file, set_metadata)?;
            rename().inspect_err(|_| remove(directory, temporary))?;
            remove(spool, temporary);
            unset
        } else {
            let unset = set_metadata(&self.file)?;
            if self.directories.volumes.is_persistent(directory.volume) {
                sync_shared(&self.file, times)?;
            }
            unlock(&self.file);
            rename()?;
            unset
        };
        self.stays = true;
        self.directories.volumes.refused.add(unset, &self.destination);
        self.directories.volumes.mark_directory(directory);
        Ok(self.directories.volumes.flush()?)
    }
}

/// Opens the file that an earlier attempt left, unless it belongs to another user or has a second name.
fn find(directory: &Directory, name: &[u8]) -> Option<OwnedFd> {
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let file = openat(directory, name, flags, Mode::empty()).ok()?;
    fstat(&file).ok().filter(|stat| is_regular(stat) && stat.st_nlink == 1 && directory.is_own(stat))?;
    // The file is verified by reading it, and the page cache may still hold data that failed to be written.
    if let Err(errno) = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED) {
        tracing::debug!(%errno, "cannot drop the cached pages of a partial stream");
    }
    Some(file)
}

/// How much of the replaced file's ownership was preserved.
#[derive(Debug, Clone, Copy)]
enum Preserved {
    All,
    Group,
    Nothing,
}

impl Preserved {
    /// The mode for the new file. It gives no user more access than before, except this process's user. This takes into
    /// account that the old owner may now fall under group or others.
    fn mode(self, before: u32) -> u32 {
        let [owner, group, others] = [before >> 6 & 7, before >> 3 & 7, before & 7];
        match self {
            Self::All => before & 0o777,
            Self::Group => (owner | 6) << 6 | (owner & group) << 3 | owner & others,
            Self::Nothing => 0o600 | ((owner & group & others) * 0o111),
        }
    }
}

impl Drop for StreamFile {
    fn drop(&mut self) {
        if !self.stays {
            let holder = self.spool.as_ref().unwrap_or(&self.directory);
            remove(holder, self.names.object(0, &mut NameBuffer::new()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File, Permissions};
    use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown};

    use dwcp_testkit::{Need, require};

    use super::*;

    fn options(attempt: u32) -> StreamOptions<'static> {
        let (tag, state) = ([1; 8], Path::new("/nonexistent"));
        StreamOptions { tag, attempt, is_privileged: false, write_only: false, abandoned_before: None, state }
    }

    #[test]
    fn stream_idle_for_hours_keeps_its_file() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("stream");
        let destination = path.clone().into_os_string().into_encoded_bytes();
        let root = Root::Local { destination: destination.clone() };
        let joined = StreamFile::open(root, &destination, options(1)).unwrap();
        let file = Arc::clone(joined.file());
        Orphans::half_a_day_later().visit(&joined.directory, &TemporaryNames::new([2; 8]));
        joined.finish(&EntryHeader { mode: 0o644, ..EntryHeader::bare(EntryKind::StreamEnd) }).unwrap();
        File::open(&path).unwrap().try_lock().expect("the lock is released although the file is still open");
        drop(file);
    }

    #[test]
    fn next_attempt_finds_the_file_under_temporary_or_final_name() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("stream");
        let destination = path.clone().into_os_string().into_encoded_bytes();
        let open = |attempt| {
            let root = Root::Local { destination: destination.clone() };
            StreamFile::open(root, &destination, options(attempt)).unwrap()
        };
        open(1).leave();
        assert!(!open(2).is_resumed(), "an empty file is not kept");
        let first = open(1);
        File::from(first.file().try_clone().unwrap()).write_all_at(b"abc", 0).unwrap();
        first.leave();
        let next = open(2);
        assert!(next.is_resumed());
        let end = EntryHeader { mode: 0o644, size: 3, mtime_s: 5, ..EntryHeader::bare(EntryKind::StreamEnd) };
        next.finish(&end).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"abc");
        let mut late = open(3);
        assert!(!late.is_resumed() && late.placed(&end).is_some());
        assert!(late.placed(&EntryHeader { mtime_s: 6, ..end }).is_none(), "the mtime differs");
        File::from(late.file().try_clone().unwrap()).write_all_at(b"abc", 0).unwrap();
        late.leave();
        assert!(!open(1).is_resumed(), "a first attempt never resumes");
        assert_eq!(fs::read_dir(space.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_that_a_stream_replaces_keeps_its_mode_and_owner() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("secret");
        let destination = path.clone().into_os_string().into_encoded_bytes();
        let send = || {
            let root = Root::Local { destination: destination.clone() };
            let joined = StreamFile::open(root, &destination, options(1)).unwrap();
            joined.finish(&EntryHeader { mode: 0o644, ..EntryHeader::bare(EntryKind::StreamEnd) }).unwrap();
            let found = fs::metadata(&path).unwrap();
            (found.mode() & 0o7777, found.uid())
        };
        let (mode, ours) = send();
        assert_eq!(mode, 0o644);
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        // Only root can change the owner, and preserve it afterwards.
        let owner = if chown(&path, Some(12_345), None).is_ok() { 12_345 } else { ours };
        assert_eq!(send(), (0o600, owner));
    }

    #[test]
    fn one_replaced_version_is_kept_unless_it_is_empty_or_the_same_stream() {
        for leaf in ["dump".to_owned(), "é".repeat(127)] {
            let space = tempfile::tempdir().unwrap();
            let path = space.path().join(&leaf);
            let destination = path.clone().into_os_string().into_encoded_bytes();
            let send = |content: &str, mtime_s| {
                let root = Root::Local { destination: destination.clone() };
                let joined = StreamFile::open(root, &destination, options(1)).unwrap();
                File::from(joined.file().try_clone().unwrap()).write_all_at(content.as_bytes(), 0).unwrap();
                let (size, bare) = (content.len() as u64, EntryHeader::bare(EntryKind::StreamEnd));
                joined
                    .keeping_replaced()
                    .finish(&EntryHeader { mode: 0o644, size, mtime_s, ..bare })
                    .unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), content);
                let others = fs::read_dir(space.path()).unwrap().map(|entry| entry.unwrap().path());
                Vec::from_iter(
                    others.filter(|other| *other != path).map(|kept| fs::read_to_string(kept).unwrap()),
                )
            };
            assert!(send("first", 10).is_empty());
            assert_eq!(send("second", 20), ["first"]);
            assert_eq!(send("second", 20), ["first"], "another attempt of the same stream");
            assert_eq!(send("", 30), ["second"]);
            assert_eq!(send("", 40), ["second"]);
        }
    }

    #[test]
    fn replacement_mode_grants_no_new_access() {
        for (before, group, nothing) in
            [(0o644, 0o644, 0o644), (0o4755, 0o755, 0o755), (0o640, 0o640, 0o600), (0o604, 0o604, 0o600)]
        {
            assert_eq!(Preserved::All.mode(before), before & 0o777);
            assert_eq!(Preserved::Group.mode(before), group, "{before:o}");
            assert_eq!(Preserved::Nothing.mode(before), nothing, "{before:o}");
        }
        assert_eq!(Preserved::Group.mode(0o066), 0o600, "the old owner had no access");
    }

    #[test]
    fn owner_of_an_unwritable_file_is_not_preserved() {
        if !require(&[Need::OtherUsers]) {
            return;
        }
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("tool");
        fs::write(&path, "trusted").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o750)).unwrap();
        chown(&path, Some(2), Some(2)).unwrap();
        chown(space.path(), Some(1), Some(1)).unwrap();
        let directory = File::open(space.path()).unwrap().into();
        let root = Root::Export { directory, destination: b"tool".to_vec() };
        // `setfsuid` drops root's file privileges for this thread only.
        let receiving = std::thread::spawn(move || {
            crate::window::Window::isolate_current_thread();
            nix::unistd::setfsuid(Uid::from_raw(1));
            let joined = StreamFile::open(root, b"tool", options(1)).unwrap();
            joined.finish(&EntryHeader { mode: 0o755, ..EntryHeader::bare(EntryKind::StreamEnd) }).unwrap();
        });
        receiving.join().unwrap();
        let found = fs::metadata(&path).unwrap();
        assert_eq!((found.uid(), found.mode() & 0o7777), (1, 0o600));
    }
}
