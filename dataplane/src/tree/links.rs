//! Hard links. The sender remembers files that have other names, and sends the second name as a link to the first; the
//! receiver makes the links at the end, when whatever they lead to is in place. Where it has only a later name, and the
//! file under that is unchanged, the first name becomes a link to it, and no content is sent.
//!
//! Whoever writes to such a file meanwhile changes nothing of that: all names get what was sent of it. Where it was told
//! of first, and is sent with another time than links to it say, a link of the first name to itself tells the new one.
use super::directories::{Directory, Making};
use super::existing::is_there;
use super::failure::{Failures, Problem};
use super::name::{NameSpace, TemporaryNames, split};
use super::place::Sole;
use super::receiver::Receiver;
use super::replacing::Replacing;
use super::spill::Spill;
use super::staged::remove;
use super::store::Done;
use super::tally::Pending;
use dwcp_abi::wire::{Code, Entry, PATCHED_BYTES_MAX};
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, SFlag, fstatat};
use nix::unistd::linkat;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

/// Files of a source that have further names.
#[derive(Debug)]
pub(super) struct SeenFiles {
    /// By device and inode: where the first name lies, and how many have not come.
    known: HashMap<(u64, u64), (u64, nix::libc::nlink_t)>,
    files_max: usize,
    memory_max: usize,
    pub(super) names: Spill,
    /// So many names lie there that nobody needs any more.
    past: usize,
}

/// A file with further names as it was when the receiver was told of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Linked {
    file: (u64, u64),
    mtime_s: i64,
}

impl Linked {
    pub(super) const fn of(stat: &FileStat) -> Self {
        Self { file: number(stat), mtime_s: stat.st_mtime }
    }

    /// Whether it has another time now. Another file that has its name by now is none of which links were told.
    pub(super) fn is_renewed(self, stat: &FileStat) -> bool {
        self.file == number(stat) && self.mtime_s != stat.st_mtime
    }
}

impl SeenFiles {
    /// Remembers at most so many files, and so many bytes of names in memory. What finds no room is sent as a file of
    /// its own.
    pub(super) fn new(files_max: usize, memory_max: usize) -> Self {
        let (known, names) = (HashMap::new(), Spill::new(memory_max));
        Self { known, files_max, memory_max, names, past: 0 }
    }

    /// The first name of this file, if it was sent before, and the time of its last change by then, in seconds.
    pub(super) fn first_name(&self, stat: &FileStat) -> Option<(i64, Vec<u8>)> {
        let (start, _) = *self.known.get(&number(stat))?;
        let mut record = Vec::new();
        self.names.read(start, &mut record).ok()?;
        let (modified, name) = record.split_first_chunk()?;
        Some((i64::from_le_bytes(*modified), name.to_vec()))
    }

    /// A further name of a file was sent. With the last one it is forgotten.
    pub(super) fn pass(&mut self, stat: &FileStat) {
        let Some((_, left)) = self.known.get_mut(&number(stat)) else { return };
        *left -= 1;
        if *left == 0 {
            self.known.remove(&number(stat));
            self.past += 1;
            self.make_room();
        }
    }

    /// Lets go of names that nobody needs any more, once most are such and half of the memory is taken: a file that has
    /// a name outside of the sources needs its own to the end.
    fn make_room(&mut self) {
        if self.known.is_empty() {
            self.past = 0;
            return self.names.clear();
        }
        if self.past <= self.known.len() || self.names.length() <= self.memory_max as u64 / 2 {
            return;
        }
        let (mut names, mut record) = (self.names.another(), Vec::new());
        self.known.retain(|_, (start, _)| {
            let read = self.names.read(*start, &mut record);
            let moved = read.ok().and_then(|_| names.push(&[&record[..]]));
            *start = moved.unwrap_or_default();
            moved.is_some()
        });
        (self.names, self.past) = (names, 0);
    }

    /// Remembers a file that was just sent.
    pub(super) fn insert(&mut self, stat: &FileStat, path: &[u8]) {
        if stat.st_nlink > 1
            && self.known.len() < self.files_max
            && let Some(start) = self.names.push(&[&stat.st_mtime.to_le_bytes()[..], path])
        {
            let former = self.known.insert(number(stat), (start, stat.st_nlink - 1));
            self.past += usize::from(former.is_some());
        }
    }
}

/// What a file is known by, whatever its names are.
const fn number(stat: &FileStat) -> (u64, u64) {
    (stat.st_dev, stat.st_ino)
}

/// Links that wait for the end of a job: times, names and targets, one after the other.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) records: Spill,
    hasher: RandomState,
    /// A hash of each target, and where its link begins.
    by_target: BTreeSet<(u64, u64)>,
    /// Targets that were written to since links to them were told, by their hashes, and their new times.
    renewed: BTreeSet<(u64, i64)>,
}

/// What links are made with.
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

    /// Remembers that `name` is to be another name of `target`, which was last changed at `mtime_s`; false where there
    /// is no room. Both are paths below the destination that were checked.
    pub(super) fn push(&mut self, name: &[u8], target: &[u8], mtime_s: i64) -> bool {
        let (modified, length) = (mtime_s.to_le_bytes(), (name.len() as u16).to_le_bytes());
        let record = [&modified[..], &length[..], name, target];
        let Some(start) = self.records.push(&record) else { return false };
        if name == target && self.renewed.len() < RENEWED_MAX {
            self.renewed.insert((self.hasher.hash_one(target), mtime_s));
        }
        if self.by_target.len() < FOUND_MAX {
            self.by_target.insert((self.hasher.hash_one(target), start));
        }
        true
    }

    /// The first names that are to lead to `target`, as far as they have come and are in memory.
    fn names_of(&self, target: &[u8]) -> impl Iterator<Item = &[u8]> {
        let hash = self.hasher.hash_one(target);
        let links = self.by_target.range((hash, 0)..=(hash, u64::MAX)).take(NAMES_MAX);
        let link_at = move |(_, start): &(u64, u64)| read(self.records.in_memory(*start)?);
        links.filter_map(link_at).filter(move |(_, to, _)| *to == target).map(|(name, ..)| name)
    }

    /// Whether a file that was last changed at `found_s` is what a link means that was told when `target` was at
    /// `told_s`.
    fn is_meant(&self, target: &[u8], told_s: i64, found_s: i64) -> bool {
        // Times beyond these are not kept by every file system.
        let is_kept = (0..=i64::from(i32::MAX)).contains(&told_s);
        found_s == told_s || !is_kept || self.renewed.contains(&(self.hasher.hash_one(target), found_s))
    }
}

/// Reads a link: its name, its target, and when that was last changed.
fn read(record: &[u8]) -> Option<(&[u8], &[u8], i64)> {
    let (modified, rest) = record.split_first_chunk()?;
    let (length, names) = rest.split_first_chunk()?;
    let (name, target) = names.split_at_checked(u16::from_le_bytes(*length).into())?;
    Some((name, target, i64::from_le_bytes(*modified)))
}

/// Links that are found by their targets, in some 30 MB.
const FOUND_MAX: usize = 1 << 20;
/// Files that are written to between being offered and sent. Links to any more are failures.
const RENEWED_MAX: usize = 1 << 16;
/// Names of one file that are tried before it is sent.
const NAMES_MAX: usize = 64;

impl Receiver {
    /// Stores a hard link entry until the job ends.
    pub(super) fn defer_link(&mut self, entry: &Entry<'_>, sole: Sole) -> Result<Done, Problem> {
        if !self.options.hard_links || sole == Sole::Yes {
            return Err(Problem::new(Code::Protocol, entry.name, "a hard link that nobody asked for"));
        }
        if !self.links.push(entry.name, entry.content, entry.header.mtime_s) {
            return Err(Problem::new(Code::Busy, entry.name, TOO_MANY_LINKS));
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
                Ok(behind) => next = behind,
                Err(error) => {
                    let text = format!("hard links are missing: their names cannot be read back: {error}");
                    failures.push(Problem::new(Code::Io, b"tree", &text).of(b"", None));
                    break;
                }
            }
            let Some((name, target, told_s)) = read(&record) else { continue };
            let is_counted = self.counts_changes() && name != target;
            let forecast = if is_counted { self.link_change(name, target) } else { Default::default() };
            let made = match self.options.dry_run {
                true => self.rehearse_link(name, target, &forecast),
                false => {
                    self.link(&mut names, name, target, |found_s| links.is_meant(target, told_s, found_s))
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
        let Self { place, directories, options, shared_inodes, .. } = self;
        let (links, policy, attributes) = (&self.links, self.policy, &self.attributes);
        let Some(to) = place.opened() else { return false };
        let is_it = |name: &&[u8]| {
            let (parent, leaf) = split(name);
            let Ok(parent) = directories.open(to, parent, Making::Refuse) else { return false };
            is_there(options, shared_inodes, &parent, leaf, entry).is_some_and(|same| {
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
    ) -> Result<(), Problem> {
        let Some(root) = self.place.opened().cloned() else {
            return Err(Problem::new(Code::Changed, name, NOT_AS_IT_WAS));
        };
        Linking { root: &root, names, replacing: self.replacing() }.make(name, target, is_meant)
    }
}

impl Linking<'_> {
    /// Makes a link, if the time of what stands under `target` is that of what is meant.
    fn make(&mut self, name: &[u8], target: &[u8], is_meant: impl Fn(i64) -> bool) -> Result<(), Problem> {
        let failed = |errno| link_problem(errno, name);
        let ((to, to_leaf), (at, leaf)) = (split(target), split(name));
        let to = self.replacing.directories.open(self.root, to, Making::Refuse)?;
        let at = self.replacing.directories.open(self.root, at, Making::Refuse)?;
        let to_leaf = self.replacing.waiting.name_of(target).unwrap_or(to_leaf);
        let found = look(&to, to_leaf).map_err(failed)?;
        if found.st_mode & SFlag::S_IFMT.bits() != SFlag::S_IFREG.bits() {
            return Err(failed(Errno::EINVAL));
        }
        if name == target {
            return Ok(());
        }
        // It may be a former version, or another file that got its name at the sender.
        if !is_meant(found.st_mtime) {
            return Err(Problem::new(Code::Changed, name, NOT_AS_IT_WAS));
        }
        if look(&at, leaf).is_ok_and(|there| is_same(&there, &found)) {
            return Ok(());
        }
        let mut space = NameSpace::new();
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
pub(super) fn link_problem(errno: Errno, name: &[u8]) -> Problem {
    Problem::system(errno, "make it a hard link of what it is at the sender", name)
}

const TOO_MANY_LINKS: &str = "no room to remember the hard link: make some in the receiver's state directory";
const NOT_AS_IT_WAS: &str = "what it is a link to did not arrive as it was; send it again";

/// Whether two names are those of one file.
pub(super) fn is_same(one: &FileStat, other: &FileStat) -> bool {
    number(one) == number(other)
}

fn look(directory: &Directory, leaf: &[u8]) -> Result<FileStat, Errno> {
    fstatat(directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW)
}

#[cfg(test)]
mod tests {
    use super::super::options::Options;
    use super::super::place::Root;
    use super::*;
    use crate::streams::Streams;

    fn stat(inode: u64, links: nix::libc::nlink_t) -> FileStat {
        let mut stat = nix::sys::stat::stat(".").unwrap();
        (stat.st_ino, stat.st_nlink, stat.st_mtime) = (inode, links, 7);
        stat
    }

    #[test]
    fn a_file_is_remembered_until_its_last_name_has_come_and_within_the_bound() {
        let mut seen = SeenFiles::new(3, 100);
        for inode in 1..=5 {
            seen.insert(&stat(inode, 3), b"a");
        }
        seen.insert(&stat(6, 1), b"b");
        assert_eq!(seen.known.len(), 3);
        // It is written to meanwhile: the links are to what was sent.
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
        assert_eq!(seen.names.length(), 0, "there is room for others");
    }

    #[test]
    fn a_file_with_a_name_elsewhere_keeps_no_room_from_others() {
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
    fn links_beyond_the_bound_of_memory_are_made() {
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
        // No file system keeps that time.
        assert!(receiver.links.push(b"fourth", b"first", i64::MAX));
        assert_eq!(receiver.links.names_of(b"first").collect::<Vec<_>>(), [b"second"]);
        assert_eq!(receiver.finish().unwrap().failures, []);
        assert_eq!(nix::sys::stat::stat(&to.join("first")).unwrap().st_nlink, 4);
    }
}
