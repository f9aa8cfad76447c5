//! The sender's side of a tree: it becomes packs of entries, as many as are asked for and no sooner. `walk` says which
//! name comes next, `visit` takes it into the pack.
//!
//! Memory: one open directory (a descriptor and glibc's 32 KiB) per level of the walk, at most
//! [`Limits::depth_max`]; one path; the final metadata of every directory seen, about 100 bytes each, at most
//! [`Limits::finals_memory_max`], and beyond that in a file; with hard links, files of which not all names have come:
//! 69 MB for 1.8 million of them and 64 MiB of their names, the others in a file; the paths of files that were offered
//! in the last eight packs, or sixteen while some are offered once more, with at most 16 KiB of what each answer tells;
//! and those of 16384 files with other names, which are offered again when the walk is over.
use super::attributes::AttributeReader;
use super::digest::Proof;
use super::extra::ExtraList;
use super::failure::{Failure, Problem};
use super::filters::Filters;
use super::finals::Finals;
use super::found::{FoundObject, Quiet};
use super::links::SeenFiles;
use super::metadata::header;
use super::name::split;
use super::offers::Offering;
use super::owners::OwnerNames;
use super::source::Source;
use super::visit::Visited;
use super::walk::{Item, Walk};
use crate::baselines::SentTo;
use crate::streams::Streams;
use dwcp_abi::wire::{
    Attribute, COMPONENTS_MAX, Code, EXTRA_BYTES_MAX, EntryHeader, EntryKind, FLAG_LEFT_OUT, FLAG_MOUNTED,
    NAME_BYTES_MAX, NOTE_NAME, PackWriter, TEXT_BYTES_MAX, TreeOptions, check_name,
};
use dwcp_engine::Offers;
use nix::sys::stat::FileStat;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Bounds of a scan.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Largest file that travels inside a pack, in bytes.
    pub inline_bytes_max: u64,
    /// Objects after which a pack ends, so that their content can start to flow.
    pub objects_per_pack_max: usize,
    /// Bytes of offered files after which a pack ends.
    pub offered_bytes_max: u64,
    /// Directories inside each other.
    pub depth_max: usize,
    /// Bytes of memory for directories' final metadata. What is beyond waits in a file.
    pub finals_memory_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            inline_bytes_max: 128 << 10,
            objects_per_pack_max: 32,
            offered_bytes_max: u64::MAX,
            depth_max: COMPONENTS_MAX,
            finals_memory_max: 64 << 20,
        }
    }
}

/// One pack.
#[derive(Debug, Default)]
pub struct Filled {
    /// Bytes of the pack.
    pub length: usize,
    /// Entries in it.
    pub entries: u32,
    /// Bytes of content inside it.
    pub bytes: u64,
    /// Files that were announced in it; their content is sent by other means.
    pub objects: Vec<FoundObject>,
    /// Entries that could not be read. Each is also in the pack, for the receiver.
    pub failures: Vec<Failure>,
    /// Nothing is left after this pack.
    pub end: bool,
    /// What it asks the receiver about.
    pub offers: Offers,
}

/// Fills packs with what is in a job's sources.
#[derive(Debug)]
pub struct Scanner {
    pub(super) walk: Walk,
    pub(super) limits: Limits,
    pub(super) tree: TreeOptions,
    /// The current item, when it found no room in the last pack.
    held: Option<Item>,
    pub(super) quiet: Quiet,
    pub(super) objects: u64,
    /// Files with further names that were sent.
    pub(super) seen: SeenFiles,
    pub(super) owners: OwnerNames,
    pub(super) attributes: AttributeReader,
    /// What is to be told of the current item, though it is sent.
    pub(super) complaint: Option<Problem>,
    /// What the current file is now, where links to it say otherwise.
    pub(super) renewed: Option<EntryHeader>,
    pub(super) offering: Offering,
    /// What the destination is at the source, once that was sent.
    pub(super) folder: Option<EntryHeader>,
    /// What the receiver got before, for files that are like it.
    pub(super) sent: Option<SentTo>,
    /// Every name was seen.
    is_walked: bool,
    /// The file system of the source that is being walked.
    device: u64,
    finals: Finals,
    #[cfg(test)]
    settle: Option<Settle>,
}

/// Smallest buffer that a pack may be written to: a longest name with a longest text, twice over, and the most that an
/// entry may tell beside.
pub const PACK_BYTES_MIN: usize = (16 << 10) + EXTRA_BYTES_MAX;

/// Files that are remembered because they have further names: what a hash table of 2²¹ places takes before it grows.
const SEEN_FILES_MAX: usize = 7 << 18;
/// Memory for the names of these files. Others wait in a file.
const SEEN_MEMORY_MAX: usize = 64 << 20;

#[cfg(test)]
struct Settle(Box<dyn Fn() + Send>);

#[cfg(test)]
impl std::fmt::Debug for Settle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Settle")
    }
}

impl Scanner {
    /// Will walk `sources` one after the other, without what `filters` leave out. Opens nothing yet.
    #[must_use]
    pub fn new(sources: Vec<Source>, filters: Filters, limits: Limits) -> Self {
        Self {
            attributes: AttributeReader::new(sources.iter().all(Source::is_privileged)),
            walk: Walk::new(sources, filters),
            limits,
            tree: TreeOptions::NONE,
            held: None,
            quiet: Quiet::Allowed,
            objects: 0,
            seen: SeenFiles::new(SEEN_FILES_MAX, SEEN_MEMORY_MAX),
            owners: OwnerNames::default(),
            complaint: None,
            renewed: None,
            offering: Offering::default(),
            folder: None,
            sent: None,
            is_walked: false,
            device: 0,
            finals: Finals::new(limits.finals_memory_max),
            #[cfg(test)]
            settle: None,
        }
    }

    /// Reads the trees as a job with these options wants them.
    #[must_use]
    pub fn treating(mut self, tree: TreeOptions) -> Self {
        self.tree = tree;
        self.attributes.select(tree);
        self.walk.stays_on_file_systems(tree.has(TreeOptions::ONE_FILE_SYSTEM));
        if tree.has(TreeOptions::CHECKSUM) {
            // Each was read whole before: the first need not wait for the others. The receiver reads its small files
            // while the next ones are read here.
            self.limits.objects_per_pack_max = 1;
            self.limits.offered_bytes_max = 16 << 20;
        }
        self
    }

    /// What the receiver may have, because it keeps what is unchanged or got a part at a former attempt, is offered
    /// before it is sent. A rehearsal sends nothing anyway.
    #[must_use]
    pub fn at_attempt(mut self, attempt: u32) -> Self {
        let may_be_there =
            attempt > 1 || self.tree.has(TreeOptions::SKIP_UNCHANGED) || self.tree.has(TreeOptions::CHECKSUM);
        self.offering.is_wanted = may_be_there && !self.tree.has(TreeOptions::DRY_RUN);
        self
    }

    /// What waits for the end of the walk, and finds no room in memory, goes to a file in the state directory.
    #[must_use]
    pub fn spilling_to(mut self, streams: &Arc<Streams>) -> Self {
        self.finals.records.go_on_in(streams);
        self.seen.names.go_on_in(streams);
        self
    }

    /// The rules that exclude names.
    pub(crate) fn filters(&self) -> &Filters {
        &self.walk.filters
    }

    /// Whether the receiver answers offers. Until that is said, everything is sent at once.
    pub fn may_offer(&mut self, answers: bool) {
        self.offering.is_answered = answers;
    }

    /// On a fast path small files are sent whole, whatever the receiver tells of their former versions: one thread
    /// would look for the differences.
    pub fn hurry(&mut self, is_fast: bool) {
        self.offering.is_fast = is_fast;
    }

    /// From now on large files are compared with what the receiver got before, whatever that was called.
    pub fn compare_with(&mut self, sent: Option<SentTo>) {
        self.sent = sent;
    }

    /// The receiver has said which files it wants: a bit for each of a question, and what it has of them, as in
    /// [`dwcp_abi::wire::Wanted`].
    pub fn hear(&mut self, question: u64, missing: &[u8]) {
        self.offering.hear(question, missing);
    }

    /// Whether [`Scanner::fill`] has nothing to do before [`Scanner::hear`].
    #[must_use]
    pub fn must_wait(&self) -> bool {
        self.held.is_none() && self.offering.must_wait(self.is_walked)
    }

    /// Walks on until `out` is full, enough objects were found, or everything was seen.
    ///
    /// # Panics
    /// Where `out` is smaller than [`PACK_BYTES_MIN`].
    pub fn fill(&mut self, out: &mut [u8]) -> Filled {
        assert!(out.len() >= PACK_BYTES_MIN, "a pack needs {PACK_BYTES_MIN} bytes");
        let mut filled = Filled::default();
        let (mut pack, told) = self.begin(out);
        while filled.objects.len() < self.limits.objects_per_pack_max
            && !self.offering.is_full(self.limits.offered_bytes_max)
        {
            let Some(mut item) = self.held.take().or_else(|| self.next_item()) else {
                self.is_walked = true;
                filled.end = !self.offering.is_open();
                break;
            };
            let mut visited = self.visit(&item, &mut pack);
            if let Err(problem) = visited {
                visited = self.fail(&problem, &mut pack, &mut filled);
                item = Item::Broken(problem);
            }
            match visited {
                Ok(Visited::Packed(bytes)) => filled.bytes += bytes,
                Ok(Visited::Object(object)) => filled.objects.push(object),
                Ok(Visited::Directory(directory, stat, extra)) => self.enter(directory, &stat, &extra),
                Ok(Visited::NoRoom) | Err(_) => {
                    self.held = Some(item);
                    self.complaint = None;
                    break;
                }
            }
            if let Some(problem) = self.complaint.take() {
                self.held.get_or_insert(Item::Broken(problem));
            }
            if let Some(header) = self.renewed.take() {
                self.held.get_or_insert(Item::Renewed(header));
            }
        }
        filled.entries = pack.entries() - told;
        filled.length = pack.seal(|entries| Proof::of(self.tree).of_pack(entries));
        filled.offers = self.offering.close();
        if filled.offers != Offers::default() {
            filled.offers.pack_bytes = filled.length as u64;
        }
        filled
    }

    /// After the last pack of [`Scanner::fill`]: the final metadata of all directories, deepest first.
    ///
    /// # Panics
    /// Where `out` is smaller than [`PACK_BYTES_MIN`].
    pub fn fill_finals(&mut self, out: &mut [u8]) -> Filled {
        assert!(out.len() >= PACK_BYTES_MIN, "a pack needs {PACK_BYTES_MIN} bytes");
        let mut filled = Filled::default();
        let (mut pack, told) = self.begin(out);
        filled.end = loop {
            let Some((header, path, extra)) = self.finals.last() else {
                break self.tell_dropped(&mut pack, &mut filled) && self.tell_notes(&mut pack);
            };
            if pack.append_with(header, (path, extra), &[]).is_err() {
                break false;
            }
            self.finals.pop();
        };
        filled.entries = pack.entries() - told;
        filled.length = pack.seal(|entries| Proof::of(self.tree).of_pack(entries));
        filled
    }

    /// Tells of directories that found no room, now that the walk is over; false where the pack has none, either.
    fn tell_dropped(&mut self, pack: &mut PackWriter<'_>, filled: &mut Filled) -> bool {
        let dropped = self.finals.dropped;
        if dropped == 0 {
            return true;
        }
        let text =
            format!("mode and time of {dropped} directories are not kept: the state directory is full");
        self.walk.path.clear();
        let told = self.fail(&Problem::new(Code::Busy, b"tree", &text), pack, filled);
        let is_told = !matches!(told, Ok(Visited::NoRoom));
        if is_told {
            self.finals.dropped = 0;
        }
        is_told
    }

    /// Appends the notes about what the scan left out. False if the pack is full; the next pack then repeats all of
    /// them, and the receiver drops the duplicates.
    fn tell_notes(&self, pack: &mut PackWriter<'_>) -> bool {
        let count = self.walk.incomplete;
        let incomplete = format!("incomplete files of transfers (.dwcp.*.part) were left out: {count}");
        let mut append = |note: Option<&str>, mode| {
            let header = EntryHeader { flags: FLAG_LEFT_OUT, mode, ..EntryHeader::bare(EntryKind::Failed) };
            note.is_none_or(|note| pack.append(header, NOTE_NAME, note.as_bytes()).is_ok())
        };
        append((count > 0).then_some(&incomplete), 0)
            && append(self.attributes.note(), 0)
            && append(self.attributes.note_for_old_receiver(), Attribute::IGNORED_NOTE_MODE)
    }

    /// A new pack, and how many entries it has that were sent before. It begins with what the destination is at the
    /// source: one pack may overtake another, and the first that arrives makes it. A rehearsal makes nothing.
    fn begin<'a>(&self, out: &'a mut [u8]) -> (PackWriter<'a>, u32) {
        let mut pack = PackWriter::new(out);
        if let Some(folder) = self.folder.filter(|_| !self.tree.has(TreeOptions::DRY_RUN)) {
            // The pack is empty: there is room.
            let _room = pack.append(folder, b"", &[]);
        }
        let told = pack.entries();
        (pack, told)
    }

    /// Files that were offered go first: those that are wanted, and those that are to be offered once more. Some of
    /// these go last.
    fn next_item(&mut self) -> Option<Item> {
        if let Some(offer) = self.offering.next() {
            return Some(self.walk.turn_to(offer));
        }
        let walked = self.walk.next();
        walked.or_else(|| self.offering.next_late().map(|offer| self.walk.turn_to(offer)))
    }

    /// Goes on inside a directory that was announced, unless another file system begins there and the job stays on one.
    fn enter(&mut self, directory: OwnedFd, stat: &FileStat, extra: &ExtraList) {
        let path = &self.walk.path;
        if self.walk.depth() == 0 {
            self.offering.enter(&directory, path.len());
            self.device = stat.st_dev;
        }
        let is_left_out = self.tree.has(TreeOptions::ONE_FILE_SYSTEM) && stat.st_dev != self.device;
        // A directory that several sources have gets the first one's.
        if !path.is_empty() && !self.walk.is_merged {
            let flags = if is_left_out { FLAG_MOUNTED } else { 0 };
            let header = EntryHeader { flags, ..header(EntryKind::DirectoryFinal, stat) };
            self.finals.push(&header, path, extra.as_bytes());
        }
        if is_left_out {
            return;
        }
        self.held = self.walk.enter(directory).err().map(Item::Broken);
    }

    /// Tells the receiver about something that cannot be sent. A path that cannot even be named is reported under
    /// the directory that holds it.
    fn fail(
        &self,
        problem: &Problem,
        pack: &mut PackWriter<'_>,
        filled: &mut Filled,
    ) -> Result<Visited, Problem> {
        let mut name = self.walk.path.as_slice();
        while check_name(name).is_err() {
            name = split(&name[..name.len().min(NAME_BYTES_MAX)]).0;
            if name.is_empty() {
                name = b"source";
            }
        }
        let text = problem.text.as_bytes();
        let text = &text[..text.len().min(TEXT_BYTES_MAX)];
        let flags = if problem.left_out { FLAG_LEFT_OUT } else { 0 };
        if pack.append(EntryHeader { flags, ..EntryHeader::bare(EntryKind::Failed) }, name, text).is_err() {
            return Ok(Visited::NoRoom);
        }
        filled.failures.push(problem.clone().of(name, None));
        Ok(Visited::Packed(0))
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "the test's version needs it")]
    pub(super) fn settle(&self) {}

    #[cfg(test)]
    pub(super) fn settle(&self) {
        if let Some(Settle(settle)) = &self.settle {
            settle();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::Base;
    use super::*;
    use dwcp_abi::wire::{Pack, open_pack};
    use std::fs::{self, File};
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::FileExt;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::{Duration, SystemTime};

    /// Scans one file of 1000 bytes whose writer acts each time between the look at it and its reading.
    fn scan_while(act: impl Fn(u32, &File) + Send + 'static) -> (Filled, Vec<u8>) {
        scan_as(TreeOptions::NONE, act)
    }

    fn scan_as(tree: TreeOptions, act: impl Fn(u32, &File) + Send + 'static) -> (Filled, Vec<u8>) {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("file");
        fs::write(&path, [1; 1000]).unwrap();
        let writer = File::options().write(true).open(&path).unwrap();
        let source = Source { base: Base::Local, path: path.as_os_str().as_bytes().to_vec() };
        let mut scanner = Scanner::new(vec![source], Filters::default(), Limits::default()).treating(tree);
        let turns = AtomicU32::new(0);
        scanner.settle = Some(Settle(Box::new(move || act(turns.fetch_add(1, Ordering::Relaxed), &writer))));
        let mut bytes = vec![0; 256 << 10];
        let filled = scanner.fill(&mut bytes);
        bytes.truncate(filled.length);
        (filled, bytes)
    }

    #[test]
    fn a_file_that_changes_once_is_read_again() {
        for length in [500, 1500] {
            let (filled, bytes) = scan_while(move |turn, file| {
                if turn == 0 {
                    file.set_len(length).unwrap();
                }
            });
            assert_eq!(filled.bytes, length);
            let entry = Pack::new(open_pack(&bytes).unwrap().1).next().unwrap().unwrap();
            assert_eq!(entry.content.len() as u64, length);
        }
    }

    #[test]
    fn a_file_that_keeps_changing_is_reported() {
        let (filled, bytes) = scan_while(|turn, file| file.set_len(u64::from(turn)).unwrap());
        assert_eq!((filled.failures.len(), filled.failures[0].code), (1, Code::Changed));
        assert_eq!(
            Pack::new(open_pack(&bytes).unwrap().1).next().unwrap().unwrap().header.kind,
            EntryKind::Failed
        );
    }

    /// A log that is written to all the time.
    #[test]
    fn a_file_that_becomes_longer_each_time_is_sent_as_it_was() {
        let (filled, bytes) = scan_while(|turn, file| {
            file.write_all_at(&[2; 100], 1000 + 100 * u64::from(turn)).unwrap();
        });
        assert_eq!((filled.failures.len(), filled.bytes), (0, 1100));
        let entry = Pack::new(open_pack(&bytes).unwrap().1).next().unwrap().unwrap();
        assert!(entry.content == [vec![1; 1000], vec![2; 100]].concat());
        let compared = TreeOptions::DRY_RUN.with(TreeOptions::CHECKSUM, true);
        let (filled, _) = scan_as(compared, |_, file| file.set_len(2000).unwrap());
        assert_eq!((filled.failures.len(), filled.entries), (0, 1));
    }

    #[test]
    fn a_file_that_is_read_again_has_its_later_time_in_links_to_it() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("file");
        fs::write(&path, [1; 1000]).unwrap();
        fs::hard_link(&path, space.path().join("other")).unwrap();
        let writer = File::options().write(true).open(&path).unwrap();
        let contents = [space.path().as_os_str().as_bytes(), b"/"].concat();
        let sources = vec![Source { base: Base::Local, path: contents }];
        let scanner = Scanner::new(sources, Filters::default(), Limits::default());
        let mut scanner = scanner.treating(TreeOptions::HARD_LINKS);
        let turns = AtomicU32::new(0);
        scanner.settle = Some(Settle(Box::new(move || {
            if turns.fetch_add(1, Ordering::Relaxed) == 0 {
                writer.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(5)).unwrap();
            }
        })));
        let mut bytes = vec![0; 256 << 10];
        let length = scanner.fill(&mut bytes).length;
        let entries = Pack::new(open_pack(&bytes[..length]).unwrap().1).map(Result::unwrap);
        let told: Vec<_> = entries.map(|entry| (entry.header.kind, entry.header.mtime_s)).collect();
        assert_eq!(told[1..], [(EntryKind::InlineFile, 5), (EntryKind::HardLink, 5)]);
    }

    #[test]
    fn a_file_that_becomes_large_becomes_an_object() {
        let (filled, _) = scan_while(|_, file| {
            file.set_len(1 << 20).unwrap();
            file.write_all_at(b"x", 5).unwrap();
        });
        assert_eq!((filled.objects.len(), filled.objects[0].size), (1, 1 << 20));
    }
}
