//! Hard links. The sender tracks files with several names and sends each later name as a link to the first. The
//! receiver creates the links at the end, when their targets are in place. If the receiver has only a later name and
//! that file is unchanged, the first name becomes a link to it, and no content is sent.
//!
//! All names get the content that was sent, even if the source is modified meanwhile. If a file is offered and then
//! sent with a different mtime than its links carry, a link from the first name to itself announces the new mtime.
use super::dir_cache::{Directory, MkdirPolicy};
use super::error::{EntryError, Failures};
use super::quick_check::find_unchanged;
use super::receiver::Receiver;
use super::rename_into_place::Replacing;
use super::spill::Spill;
use super::staged::remove;
use super::tally::Pending;
use super::target::IsOnlyEntry;
use super::temp_name::{NameBuffer, TemporaryNames, split};
use super::write_entry::Done;
use dwcp_abi::wire::{Code, Entry, PATCHED_BYTES_MAX};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, SFlag, fstatat};
use nix::unistd::linkat;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

/// Source files with several names.
#[derive(Debug)]
pub(super) struct SeenFiles {
    /// By device and inode: the offset of the first name in `names`, and the number of names not yet seen.
    known: HashMap<(u64, u64), (u64, nix::libc::nlink_t)>,
    files_max: usize,
    memory_max: usize,
    pub(super) names: Spill,
    /// The number of records in `names` that are no longer needed.
    obsolete: usize,
}

/// The identity and mtime of a multiply linked file at the time it was offered.
#[derive(Debug, Clone, Copy)]
pub(super) struct Linked {
    file: (u64, u64),
    mtime_s: i64,
}

impl Linked {
    pub(super) const fn of(stat: &FileStat) -> Self {
        Self { file: number(stat), mtime_s: stat.st_mtime }
    }

    /// Whether the same file now has a different mtime. False for another file that has taken the name, because no
    /// links to that one were sent.
    pub(super) fn is_renewed(self, stat: &FileStat) -> bool {
        self.file == number(stat) && self.mtime_s != stat.st_mtime
    }
}

impl SeenFiles {
    /// Tracks at most `files_max` files and keeps `memory_max` bytes of names in memory. Beyond the limits, names are
    /// sent as separate files.
    pub(super) fn new(files_max: usize, memory_max: usize) -> Self {
        let (known, names) = (HashMap::new(), Spill::new(memory_max));
        Self { known, files_max, memory_max, names, obsolete: 0 }
    }

    /// If this file was sent before: its mtime at that point, in seconds, and its first name.
    pub(super) fn first_name(&self, stat: &FileStat) -> Option<(i64, Vec<u8>)> {
        let (start, _) = *self.known.get(&number(stat))?;
        let mut record = Vec::new();
        self.names.read(start, &mut record).ok()?;
        let (modified, name) = record.split_first_chunk()?;
        Some((i64::from_le_bytes(*modified), name.to_vec()))
    }

    /// Records that another name of a file was sent. The file is forgotten after its last name.
    pub(super) fn pass(&mut self, stat: &FileStat) {
        let Some((_, left)) = self.known.get_mut(&number(stat)) else { return };
        *left -= 1;
        if *left == 0 {
            self.known.remove(&number(stat));
            self.obsolete += 1;
            self.compact();
        }
    }

    /// Compacts the names once most are obsolete and half of the memory is used. Waiting until none is needed would not
    /// do: a file with a name outside the sources is tracked to the end.
    fn compact(&mut self) {
        if self.known.is_empty() {
            self.obsolete = 0;
            return self.names.clear();
        }
        if self.obsolete <= self.known.len() || self.names.length() <= self.memory_max as u64 / 2 {
            return;
        }
        let (mut names, mut record) = (self.names.another(), Vec::new());
        self.known.retain(|_, (start, _)| {
            let read = self.names.read(*start, &mut record);
            let moved = read.ok().and_then(|_| names.push(&[&record[..]]));
            *start = moved.unwrap_or_default();
            moved.is_some()
        });
        (self.names, self.obsolete) = (names, 0);
    }

    /// Remembers a file that was just sent.
    pub(super) fn insert(&mut self, stat: &FileStat, path: &[u8]) {
        if stat.st_nlink > 1
            && self.known.len() < self.files_max
            && let Some(start) = self.names.push(&[&stat.st_mtime.to_le_bytes()[..], path])
        {
            let previous = self.known.insert(number(stat), (start, stat.st_nlink - 1));
            self.obsolete += usize::from(previous.is_some());
        }
    }
}

/// The device and inode of a file.
const fn number(stat: &FileStat) -> (u64, u64) {
    (stat.st_dev, stat.st_ino)
}

/// Links that are created at the end of the job, as consecutive records of mtime, name and target.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) records: Spill,
    hasher: RandomState,
    /// The hash of each link's target, and the offset of its record.
    by_target: BTreeSet<(u64, u64)>,
    /// Targets that were modified after links to them were sent: the hash and the new mtime.
    renewed: BTreeSet<(u64, i64)>,
}

/// The state needed to create links.
struct Linking<'a> {
    root: &'a Arc<Directory>,
    names: &'a mut TemporaryNames,
    replacing: Replacing<'a>,
}

impl Links {
    /// Holds at most so many bytes in memory.
    pub(super) fn new(memory_max: usize) -> Self {
        let (hasher, by_target, renewed) = (RandomState::new(), BTreeSet::new(), BTreeSet::new());
        Self { records: Spill::new(memory_max), hasher, by_target, renewed }
    }

    /// Records that `name` is to be a link to `target`, whose mtime is `mtime_s`. Returns false if there is no space.
    /// Both are validated paths below the destination.
    pub(super) fn push(&mut self, name: &[u8], target: &[u8], mtime_s: i64) -> bool {
        let (modified, length) = (mtime_s.to_le_bytes(), (name.len() as u16).to_le_bytes());
        let record = [&modified[..], &length[..], name, target];
        let Some(start) = self.records.push(&record) else { return false };
        if name == target && self.renewed.len() < RENEWED_MAX {
            self.renewed.insert((self.hasher.hash_one(target), mtime_s));
        }
        if self.by_target.len() < INDEXED_MAX {
            self.by_target.insert((self.hasher.hash_one(target), start));
        }
        true
    }

    /// The first links to `target` that have arrived and are in memory.
    fn names_of(&self, target: &[u8]) -> impl Iterator<Item = &[u8]> {
        let hash = self.hasher.hash_one(target);
        let links = self.by_target.range((hash, 0)..=(hash, u64::MAX)).take(NAMES_MAX);
        let link_at = move |(_, start): &(u64, u64)| read(self.records.in_memory(*start)?);
        links.filter_map(link_at).filter(move |(_, to, _)| *to == target).map(|(name, ..)| name)
    }

    /// Whether a file with mtime `found_s` is the intended target of a link that was sent with mtime `sent_s`.
    fn is_meant(&self, target: &[u8], sent_s: i64, found_s: i64) -> bool {
        // Not every file system can store times outside this range.
        let is_storable = (0..=i64::from(i32::MAX)).contains(&sent_s);
        found_s == sent_s || !is_storable || self.renewed.contains(&(self.hasher.hash_one(target), found_s))
    }
}

/// Parses a record: name, target and the target's mtime.
fn read(record: &[u8]) -> Option<(&[u8], &[u8], i64)> {
    let (modified, rest) = record.split_first_chunk()?;
    let (length, names) = rest.split_first_chunk()?;
    let (name, target) = names.split_at_checked(u16::from_le_bytes(*length).into())?;
    Some((name, target, i64::from_le_bytes(*modified)))
}

/// The number of links that are indexed by target, in about 30 MB.
const INDEXED_MAX: usize = 1 << 20;
/// The number of files that may be modified between offer and send. Links to further ones fail.
const RENEWED_MAX: usize = 1 << 16;
/// The number of a file's other names that are tried before its content is sent.
const NAMES_MAX: usize = 64;

impl Receiver {
    /// Stores a hard link entry until the job ends.
    pub(super) fn defer_link(&mut self, entry: &Entry<'_>, sole: IsOnlyEntry) -> Result<Done, EntryError> {
        if !self.options.hard_links || sole == IsOnlyEntry::Yes {
            return Err(EntryError::new(Code::Protocol, entry.name, "unexpected hard link entry"));
        }
        if !self.links.push(entry.name, entry.content, entry.header.mtime_s) {
            return Err(EntryError::new(Code::Busy, entry.name, TOO_MANY_LINKS));
        }
        Ok(Done::Stored(0))
    }

    /// Creates and counts all stored links; a dry run only counts them.
    pub(super) fn make_links(&mut self, failures: &mut Failures) {
        let (links, before) = (std::mem::replace(&mut self.links, Links::new(0)), failures.count);
        // Only links take temporary names from here on.
        let (mut names, mut next, mut record) = (self.names.clone(), 0, Vec::new());
        while next < links.records.length() {
            match links.records.read(next, &mut record) {
                Ok(end) => next = end,
                Err(error) => {
                    let text = format!("hard links are missing: their names cannot be read back: {error}");
                    failures.push(EntryError::new(Code::Io, b"tree", &text).of(b"", None));
                    break;
                }
            }
            let Some((name, target, sent_s)) = read(&record) else { continue };
            let is_counted = self.counts_changes() && name != target;
            let forecast = if is_counted { self.link_change(name, target) } else { Default::default() };
            let made = match self.options.dry_run {
                true => self.dry_run_link(name, target, &forecast),
                false => {
                    self.link(&mut names, name, target, |found_s| links.is_meant(target, sent_s, found_s))
                }
            };
            match (made, forecast.if_written) {
                (Ok(()), Some(change)) => {
                    self.count(Pending { change, name: name.to_vec(), file_bytes: None })
                }
                (Ok(()), None) => {}
                (Err(problem), _) => failures.push(problem.of(name, None)),
            }
        }
        self.totals.failed += failures.count - before;
        self.errors += failures.count - before;
    }

    /// Links an offered file that is missing to one of its other names, if the destination has that name with the same
    /// content. Returns whether it did.
    pub(super) fn take_other_name(&mut self, entry: &Entry<'_>) -> bool {
        if entry.header.size > PATCHED_BYTES_MAX as u64 {
            // Only small files are offered, and this one may have to be read under many names.
            return false;
        }
        let Self { destination: place, directories, options, shared_inodes, .. } = self;
        let (links, policy, attributes) = (&self.links, self.policy, &self.attributes);
        let Some(to) = place.opened() else { return false };
        let is_it = |name: &&[u8]| {
            let (parent, leaf) = split(name);
            let Ok(parent) = directories.open(to, parent, MkdirPolicy::Refuse) else { return false };
            find_unchanged(options, shared_inodes, &parent, leaf, entry).is_some_and(|same| {
                shared_inodes.claim(&same.stat, entry, policy, attributes)
                    && same.finish((policy, attributes), (&*parent, leaf), entry).is_some()
            })
        };
        let Some(found) = links.names_of(entry.name).find(is_it).map(<[u8]>::to_vec) else { return false };
        // The file was compared and given the entry's mtime a moment ago.
        self.link(&mut self.names.clone(), entry.name, &found, |_| true).is_ok()
    }

    fn link(
        &mut self,
        names: &mut TemporaryNames,
        name: &[u8],
        target: &[u8],
        is_meant: impl Fn(i64) -> bool,
    ) -> Result<(), EntryError> {
        let Some(root) = self.destination.opened().cloned() else {
            return Err(EntryError::new(Code::Changed, name, TARGET_CHANGED));
        };
        Linking { root: &root, names, replacing: self.replacing() }.make(name, target, is_meant)
    }
}

impl Linking<'_> {
    /// Creates a link if `is_meant` accepts the mtime of the file at `target`.
    fn make(&mut self, name: &[u8], target: &[u8], is_meant: impl Fn(i64) -> bool) -> Result<(), EntryError> {
        let failed = |errno| link_problem(errno, name);
        let ((to, to_leaf), (at, leaf)) = (split(target), split(name));
        let to = self.replacing.directories.open(self.root, to, MkdirPolicy::Refuse)?;
        let at = self.replacing.directories.open(self.root, at, MkdirPolicy::Refuse)?;
        let to_leaf = self.replacing.waiting.name_of(target).unwrap_or(to_leaf);
        let found = stat_entry(&to, to_leaf).map_err(failed)?;
        if found.st_mode & SFlag::S_IFMT.bits() != SFlag::S_IFREG.bits() {
            return Err(failed(Errno::EINVAL));
        }
        if name == target {
            return Ok(());
        }
        // The target may be an old version, or another file that took its name at the sender.
        if !is_meant(found.st_mtime) {
            return Err(EntryError::new(Code::Changed, name, TARGET_CHANGED));
        }
        if stat_entry(&at, leaf).is_ok_and(|there| is_same(&there, &found)) {
            return Ok(());
        }
        let mut space = NameBuffer::new();
        let number = self.names.take_number();
        let temporary = self.names.inline(number, &mut space);
        let link = || linkat(&*to, to_leaf, &*at, temporary, AtFlags::empty());
        match link() {
            Err(Errno::EEXIST) => {
                remove(&at, temporary);
                link()
            }
            Err(Errno::EACCES) => super::metadata::open_up(&*at).and_then(|()| link()),
            other => other,
        }
        .map_err(failed)?;
        self.replacing.rename(&at, (temporary, leaf), name).inspect_err(|_| remove(&at, temporary))?;
        self.replacing.directories.volumes.mark(&at);
        Ok(())
    }
}

/// The failure of a system call that creates the link `name`.
pub(super) fn link_problem(errno: Errno, name: &[u8]) -> EntryError {
    EntryError::system(errno, "create the hard link", name)
}

const TOO_MANY_LINKS: &str = "cannot record the hard link: free some space in the receiver's state directory";
const TARGET_CHANGED: &str = "the target of this hard link is missing or has changed; send it again";

/// Whether two names are those of one file.
pub(super) fn is_same(one: &FileStat, other: &FileStat) -> bool {
    number(one) == number(other)
}

fn stat_entry(directory: &Directory, leaf: &[u8]) -> Result<FileStat, Errno> {
    fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
}

#[cfg(test)]
mod tests {
    use super::super::options::Options;
    use super::super::target::Root;
    use super::*;
    use crate::pipes::Streams;

    fn stat(inode: u64, links: nix::libc::nlink_t) -> FileStat {
        let mut stat = nix::sys::stat::stat(".").unwrap();
        (stat.st_ino, stat.st_nlink, stat.st_mtime) = (inode, links, 7);
        stat
    }

    #[test]
    fn file_is_tracked_until_its_last_name_within_the_limit() {
        let mut seen = SeenFiles::new(3, 100);
        for inode in 1..=5 {
            seen.insert(&stat(inode, 3), b"a");
        }
        seen.insert(&stat(6, 1), b"b");
        assert_eq!(seen.known.len(), 3);
        // The file is modified meanwhile; links still refer to the version that was sent.
        let mut written = stat(1, 3);
        written.st_mtime = 8;
        for _ in 0..2 {
            assert_eq!(seen.first_name(&written), Some((7, b"a".to_vec())));
            seen.pass(&written);
        }
        assert_eq!(seen.first_name(&stat(1, 3)), None);
        assert_eq!(seen.first_name(&stat(4, 3)), None);
        assert_eq!(seen.known.len(), 2);
        for inode in [2, 2, 3, 3] {
            assert!(seen.names.length() > 0 && seen.first_name(&stat(inode, 3)).is_some());
            seen.pass(&stat(inode, 3));
        }
        assert_eq!(seen.names.length(), 0, "the names are released");
    }

    #[test]
    fn file_with_an_outside_name_does_not_block_compaction() {
        let mut seen = SeenFiles::new(3, 1000);
        seen.insert(&stat(1, 2), b"first");
        for inode in 2..1000 {
            let name = format!("name {inode}").into_bytes();
            seen.insert(&stat(inode, 2), &name);
            assert_eq!(seen.first_name(&stat(inode, 2)), Some((7, name)));
            seen.pass(&stat(inode, 2));
        }
        assert_eq!(seen.first_name(&stat(1, 2)), Some((7, b"first".to_vec())));
    }

    #[test]
    fn links_beyond_the_memory_limit_are_created() {
        let space = tempfile::tempdir().unwrap();
        let to = space.path().join("to");
        std::fs::create_dir(&to).unwrap();
        std::fs::write(to.join("first"), "x").unwrap();
        let destination = to.clone().into_os_string().into_encoded_bytes();
        let options = Options { hard_links: true, ..Options::default() };
        let mut receiver = Receiver::open(Root::Local { destination }, [1; 8], options).unwrap();
        receiver.links = Links::new(30);
        let modified = nix::sys::stat::stat(&to.join("first")).unwrap().st_mtime;
        assert!(receiver.links.push(b"second", b"first", modified));
        assert!(!receiver.links.push(b"third", b"first", modified));
        let mut receiver = receiver.spilling_to(&Arc::new(Streams::new(space.path())));
        assert!(receiver.links.push(b"third", b"first", modified));
        // No file system can store this time.
        assert!(receiver.links.push(b"fourth", b"first", i64::MAX));
        assert_eq!(receiver.links.names_of(b"first").collect::<Vec<_>>(), [b"second"]);
        assert_eq!(receiver.finish().unwrap().failures, []);
        assert_eq!(nix::sys::stat::stat(&to.join("first")).unwrap().st_nlink, 4);
    }
}
