//! The sender's side of a tree transfer: it turns sources into packs of entries, on demand. The walk yields entries,
//! the threads of a window examine them, and the scanner's thread packs them in walk order.
//!
//! Memory use:
//! - one open directory and two batches of its names per level, up to [`Limits::depth_max`];
//! - the directories that are listed ahead, and two batches of examined entries in each [`ReadAhead`];
//! - the final metadata of every directory, about 100 bytes each, up to [`Limits::dir_metadata_memory_max`]; the rest
//!   spills to a file;
//! - with hard links, files whose names have not all been seen: up to 16 MiB, and as much for their names; the
//!   rest spills to a file;
//! - the paths of the files offered in the last 8 packs (16 while files are offered again), and up to 16 KiB per reply;
//! - the paths of up to 16384 hard-linked files that are offered again after the walk.
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dwcp_abi::wire::{
    Attribute, COMPONENTS_MAX, EXTENSIONS_BYTES_MAX, EntryHeader, ErrorCode, FILE_LIST_HEAD_BYTES,
    FLAG_MOUNTED, NAME_BYTES_MAX, WARNING_NAME, check_name,
};
use dwcp_engine::Offers;
use dwcp_outcome::{Cause, CauseKind};

use super::duplicates::Duplicates;
use super::entry::{Entry, Subject};
use super::examine::Examiner;
use super::file_list::SentList;
use super::offers::OfferState;
use super::pack_entry::Visited;
use super::read_ahead::ReadAhead;
use super::roots::{Base, Source};
use super::scattered_pack::ScatteredPack;
use super::seen_files::SeenFiles;
use super::sent_files::SentFiles;
use super::sent_files::proof::ProvableFiles;
use super::similar::SimilarityIndex;
use super::source_file::FoundObject;
use super::walk::Walk;
use crate::error::{EntryError, Failure, shortened};
use crate::metadata::dir_metadata::DirMetadata;
use crate::metadata::xattr::AttributeReader;
use crate::paths::temp_name::split;
use crate::plan::ScanPlan;
use crate::run_cache::RunCache;

/// The limits of a scan.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Largest file that travels inside a pack, in bytes.
    pub inline_bytes_max: u64,
    /// Objects after which a pack ends, so that their content can start to flow.
    pub objects_per_pack_max: usize,
    /// A pack ends once it offers or announces this many bytes.
    pub offered_bytes_max: u64,
    /// The maximum nesting of directories.
    pub depth_max: usize,
    /// Bytes of memory for directories' final metadata. The rest spills to a file.
    pub dir_metadata_memory_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            inline_bytes_max: 128 << 10,
            objects_per_pack_max: 64,
            offered_bytes_max: u64::MAX,
            depth_max: COMPONENTS_MAX,
            dir_metadata_memory_max: 16 << 20,
        }
    }
}

/// The result of filling one pack.
#[derive(Debug, Default)]
pub struct Filled {
    /// Bytes of the pack.
    pub length: usize,
    /// Entries in it.
    pub entries: u32,
    /// Bytes of content inside it.
    pub bytes: u64,
    /// Large files that it announces. Their content is sent separately.
    pub objects: Vec<FoundObject>,
    /// Entries that could not be read. Each is also in the pack, for the receiver.
    pub failures: Vec<Failure>,
    /// This is the last pack.
    pub end: bool,
    /// The counts of offered files.
    pub offers: Offers,
}

/// Fills packs with the entries of a job's sources.
#[derive(Debug)]
pub struct Scanner {
    pub(super) walk: Walk,
    limits: Limits,
    pub(super) examiner: Examiner,
    /// The entries of the walk.
    pub(super) walked: ReadAhead,
    /// The files that the receiver has requested.
    wanted: ReadAhead,
    /// The files that are offered again.
    repeated: ReadAhead,
    /// The entry that precedes all queues, for example because it did not fit into the last pack.
    pub(super) held: Option<Entry>,
    pub(crate) objects: u64,
    /// Sent files that have further names.
    pub(crate) seen: SeenFiles,
    pub(super) offering: OfferState,
    /// Set if the receiver keeps the job's file list.
    file_list: Option<SentList>,
    /// The receiver accepts offers of large files.
    may_offer_large: bool,
    pub(super) duplicates: Duplicates,
    /// The header of the source directory whose contents are sent, once it has been packed.
    pub(crate) root_header: Option<EntryHeader>,
    /// Set if the sent files are removed.
    pub(crate) sent_files: Option<SentFiles>,
    /// The wrapping sum of the regular files' ctimes, in nanoseconds.
    pub(crate) ctime_sum: i64,
    /// The walk is complete.
    is_walked: bool,
    /// The first of the node's own files that was left out.
    pub(super) first_own_file: Option<Vec<u8>>,

    /// The mount points whose file systems have gone during the job.
    unmounted: Vec<Vec<u8>>,
    /// Those that must still be reported as failures.
    unreported_mounts: Vec<Vec<u8>>,
    /// The argument of [`Scanner::protect_bare`]. A message is removed once it is in a pack.
    bare: Vec<(Vec<u8>, Option<String>)>,
    pub(super) dir_metadata_list: DirMetadata,
}

/// The smallest buffer for a pack: twice the longest name and text, plus the largest optional records.
pub const PACK_BYTES_MIN: usize = (16 << 10) + EXTENSIONS_BYTES_MAX;

/// This many large files, and those that have been examined with them, are announced without an offer, which saves an RTT.
/// The others are offered, because only a few announced files can be open at a time.
const ANNOUNCED_FIRST: u64 = 16;
/// The number of hard-linked files that are tracked in memory. Further ones spill to a file.
const SEEN_FILES_MAX: usize = 1 << 18;
/// Memory for the names of these files. Further names spill to a file.
const SEEN_MEMORY_MAX: usize = 16 << 20;

impl Scanner {
    /// Creates a scanner that walks `sources` as planned.
    #[must_use]
    pub fn new(sources: Vec<Source>, mut plan: ScanPlan, mut limits: Limits) -> Self {
        let policies = plan.policies;
        if policies.content.attaches_digests {
            // Each file is hashed before it is announced, so packs are kept small, or the first file would wait until
            // the others are hashed. The receiver then hashes its files while the sender hashes the next ones.
            limits.offered_bytes_max = 16 << 20;
        }
        let mut attributes =
            AttributeReader::new(sources.iter().all(Source::is_privileged), plan.filters.attributes());
        attributes.select(policies.records);
        let is_recorded = policies.content.removes_sources || policies.content.expects_proof;
        let sent_files = is_recorded.then(|| SentFiles::new(&sources, &mut plan));
        let mut examiner = Examiner::new(&plan, attributes, limits.inline_bytes_max);
        examiner.may_read_volumes = sources
            .iter()
            .all(|source| matches!(source.base, Base::Local | Base::Restricted(_) | Base::Provided(_)));
        let walk = Walk::new(sources, plan, limits.depth_max);
        examiner.own_files = walk.own_files.clone();
        Self {
            walk,
            limits,
            examiner,
            walked: ReadAhead::default(),
            wanted: ReadAhead::default(),
            repeated: ReadAhead::default(),
            held: None,
            objects: 0,
            seen: SeenFiles::new(SEEN_FILES_MAX, SEEN_MEMORY_MAX),
            offering: OfferState::new(&policies),
            file_list: None,
            may_offer_large: false,
            duplicates: Duplicates::default(),
            root_header: None,
            sent_files,
            ctime_sum: 0,
            is_walked: false,
            first_own_file: None,

            unmounted: Vec::new(),
            unreported_mounts: Vec::new(),
            bare: Vec::new(),
            dir_metadata_list: DirMetadata::new(limits.dir_metadata_memory_max),
        }
    }

    /// A value that differs between two scans if a file was written in between, even if its mtime was restored.
    #[must_use]
    pub fn ctime_sum(&self) -> i64 {
        self.ctime_sum
    }

    /// Sends these names as empty directories with these modes, before the sources.
    #[must_use]
    pub fn inventing(mut self, directories: Vec<(Vec<u8>, u32)>) -> Self {
        self.walk.invented = directories.into_iter();
        self
    }

    /// Lets this attempt of a move continue the earlier ones, which have recorded their removals in `journal`.
    ///
    /// # Errors
    /// The journal is unreadable, or the sources have lost files without which the job would do something else.
    pub fn resume_move(&mut self, journal: PathBuf, attempt: u32) -> Result<(), Cause> {
        self.sent_files.as_mut().map_or(Ok(()), |sent| sent.resume(journal, attempt))
    }

    /// The files to remove once the receiver has them. The scan continues to add to them.
    #[must_use]
    pub fn sent_files(&self) -> Option<SentFiles> {
        self.sent_files.clone().filter(|_| self.examiner.plan.content.removes_sources)
    }

    /// The files that a proof of delivery must list. The scan continues to add to them.
    #[must_use]
    pub fn provable_files(&self) -> Option<ProvableFiles> {
        self.sent_files.clone().filter(|_| self.examiner.plan.content.expects_proof).map(ProvableFiles)
    }

    /// Whether the scan enters the directory that arrives under `path`, if the source with this index has it.
    #[must_use]
    pub fn enters(&self, source: usize, path: &[u8]) -> bool {
        self.walk.sources.selects(source, path) && !self.walk.filters.exclude_directory(path)
    }

    /// Whether the list of a source has this path, or a path below it.
    #[must_use]
    pub fn lists(&self, source: usize, path: &[u8]) -> bool {
        self.walk.sources.lists(source, path)
    }

    /// Fails if a long list could not be read. The latest pack is then incomplete, and must not be sent.
    ///
    /// # Errors
    /// The cause with which the job must end.
    pub fn check_list(&self) -> Result<(), Cause> {
        // All sources share one long list.
        self.walk.sources.selections.first().and_then(Option::as_ref).map_or(Ok(()), |listed| listed.check())
    }

    /// Keeps the receiver from deleting anything below these mount points, whose file systems have gone. Each is also a
    /// failure, unless the job would not have read it. Call this before [`Scanner::fill_dir_metadata`].
    pub fn protect_unmounted(&mut self, points: Vec<Vec<u8>>) {
        if !self.examiner.plan.walk.stays_on_file_systems {
            self.unreported_mounts.clone_from(&points);
        }
        self.unmounted = points;
    }

    /// Keeps the receiver from deleting anything below these mount points, which were bare before the job. If a point has a
    /// message, the job fails with it, but only if the receiver has a copy of that directory.
    pub fn protect_bare(&mut self, points: Vec<(Vec<u8>, Option<String>)>) {
        self.bare = points;
    }

    /// Lets a followed symlink fail if it leads to a bare mount point.
    pub fn check_links(&mut self, check: dwcp_sys::roots::memory::LinkCheck) {
        self.walk.link_check = Some(check);
    }

    /// Whether the scan reads the directories that it finds, beside those that a list names.
    #[must_use]
    pub fn recurses(&self) -> bool {
        self.examiner.plan.walk.depth == crate::policies::Depth::Recursive
    }

    /// Lets records that exceed their memory limit spill to a file in the state directory.
    #[must_use]
    pub fn spilling_to(mut self, state: &Path) -> Self {
        self.dir_metadata_list.records.spill_to(state);
        self.seen.spill_to(state);
        self.sent_files.iter().for_each(|sent| sent.spill_to(state));
        self
    }

    /// Prepares the packs for the receiver of a transfer, which replies to offers. They also get the records that a manifest
    /// lacks: sparse digests, the further names of symbolic links and special files, and an implied source directory.
    #[must_use]
    pub fn for_transfer(mut self) -> Self {
        self.examiner.is_for_transfer = true;
        self
    }

    /// Uses what a receiver with [`dwcp_abi::wire::hello::FEATURE_FILE_LISTS`] accepts. `cache` has what the job's previous
    /// run has sent. Call this before the first pack, and [`Scanner::save_file_list`] after the last.
    pub fn use_file_lists(&mut self, cache: Option<RunCache>, attempt: u32) {
        let content = self.examiner.plan.content;
        self.may_offer_large = content.offers_large_files;
        if content.keeps_file_list {
            self.file_list = cache.map(|cache| SentList::open(cache, attempt, content.offers));
        }
    }

    /// Stores the file list for the next run.
    pub fn save_file_list(&mut self) {
        if let Some(list) = self.file_list.take() {
            list.save(self.offering.has_requests);
        }
    }

    /// Replaces the entries that the previous run has sent by references. Call this for each pack, in order. If no offer
    /// differs from that run's, this ends the scan without waiting for the replies, and the receiver checks that decision.
    pub fn refer_to_file_list(&mut self, pack: &mut ScatteredPack, filled: &mut Filled) {
        // A pack without new entries is not sent.
        let (Some(list), 1..) = (&mut self.file_list, filled.entries) else { return };
        let references = list.shorten(pack, filled.offers.offer_id);
        let ends_early = self.is_walked
            && self.held.is_none()
            && self.offering.is_open()
            && !self.offering.has_requests
            && list.expects_no_requests();
        if ends_early {
            self.offering.presume_held(&mut filled.offers);
            filled.end = true;
        }
        references.prepend_to(pack, ends_early);
        filled.length = pack.length();
        if filled.offers != Offers::default() {
            filled.offers.pack_bytes = filled.length as u64;
        }
    }

    /// Sets whether a small file is offered as a copy if the job has sent its content.
    pub fn may_offer_copies(&mut self, is_enabled: bool) {
        self.examiner.finds_duplicates =
            is_enabled && self.examiner.plan.content.offers_copies && !self.offering.refuses_copies();
    }

    /// Lets a dry run list small files without opening them, for a caller that opens them later.
    #[must_use]
    pub fn deferring_opens(mut self) -> Self {
        self.examiner.defers_opening = true;
        self
    }

    /// On a fast network path, small files are sent whole and signatures are ignored, because computing a delta would
    /// take longer than sending the file.
    pub fn set_fast_path(&mut self, is_fast: bool) {
        self.offering.is_fast = is_fast;
    }

    /// Compares later large files with the files sent to this receiver before, under any name.
    pub fn compare_with(&mut self, sent: Option<Arc<dyn SimilarityIndex>>) {
        self.examiner.sent = sent;
    }

    /// Handles the receiver's reply to an offer, in the format of [`dwcp_abi::wire::OfferReply`].
    pub fn on_offer_reply(&mut self, offer_id: u64, missing: &[u8]) {
        self.offering.on_reply(offer_id, missing);
    }

    /// Whether [`Scanner::fill`] has nothing to do until the next reply arrives.
    #[must_use]
    pub fn must_wait(&self) -> bool {
        self.held.is_none() && self.offering.must_wait(self.is_walked)
    }

    /// As [`Scanner::next_pack`], for a caller that needs the pack in one buffer.
    pub fn fill(&mut self, out: &mut [u8]) -> Filled {
        let (pack, filled) = self.next_pack(out.len());
        pack.gather(out);
        filled
    }

    /// As [`Scanner::next_dir_metadata`], for a caller that needs the pack in one buffer.
    pub fn fill_dir_metadata(&mut self, out: &mut [u8]) -> Filled {
        let (pack, filled) = self.next_dir_metadata(out.len());
        pack.gather(out);
        filled
    }

    /// Continues the walk until the pack is full, enough objects were found, or the walk ends.
    ///
    /// # Panics
    /// If `bytes_max` is less than [`PACK_BYTES_MIN`].
    pub fn next_pack(&mut self, bytes_max: usize) -> (ScatteredPack, Filled) {
        let mut filled = Filled::default();
        let mut pack = self.begin(bytes_max);
        let repeated = pack.entries();
        let mut bytes_left = self.limits.offered_bytes_max;
        while filled.objects.len() < self.limits.objects_per_pack_max && !self.offering.is_full(bytes_left) {
            let Some(mut entry) = self.held.take().or_else(|| self.next_entry()) else {
                filled.end = !self.offering.is_open();
                break;
            };
            let visited = self.visit(&mut entry, &mut pack).unwrap_or_else(|entry_error| {
                let is_missing = entry_error.cause.code() == ErrorCode::NotFound;
                if is_missing && self.sent_files.as_ref().is_some_and(|sent| sent.has_removed(&entry.path)) {
                    return Visited::Packed(0);
                }
                let visited = fail(&entry.path, &entry_error, &mut pack, &mut filled);
                entry.subject = Subject::Broken(entry_error);
                visited
            });
            match visited {
                Visited::Packed(bytes) => filled.bytes += bytes,
                Visited::Object(object) => {
                    bytes_left = bytes_left.saturating_sub(object.size);
                    filled.objects.push(object);
                    self.examiner.offers_large = self.may_offer_large && self.objects >= ANNOUNCED_FIRST;
                }
                Visited::Again(demand) => {
                    self.examine_again(&mut entry, demand);
                    self.held = Some(entry);
                }
                Visited::PackFull => {
                    self.held = Some(entry);
                    break;
                }
            }
        }
        filled.entries = pack.entries() - repeated;
        filled.length = pack.length();
        filled.offers = self.offering.close();
        if filled.offers != Offers::default() {
            filled.offers.pack_bytes = filled.length as u64;
        }
        (pack, filled)
    }

    /// Fills a pack with the final metadata of directories, deepest first. Call this after the last pack of
    /// [`Scanner::next_pack`].
    ///
    /// # Panics
    /// If `bytes_max` is less than [`PACK_BYTES_MIN`].
    pub fn next_dir_metadata(&mut self, bytes_max: usize) -> (ScatteredPack, Filled) {
        let mut filled = Filled::default();
        let mut pack = self.begin(bytes_max);
        let repeated = pack.entries();
        filled.end = loop {
            let Some((mut header, path, extra)) = self.dir_metadata_list.last() else {
                break self.report_unmounted(&mut pack, &mut filled)
                    && self.report_bare(&mut pack)
                    && self.report_dropped(&mut pack, &mut filled)
                    && self.append_notes(&mut pack);
            };
            let is_below = |point: &Vec<u8>| matches!(path.strip_prefix(&point[..]), Some([] | [b'/', ..]));
            if self.unmounted.iter().chain(self.bare.iter().map(|(point, _)| point)).any(is_below) {
                header.flags |= FLAG_MOUNTED;
            }
            if pack.append_with(header, path, extra, &[]).is_err() {
                break false;
            }
            self.dir_metadata_list.pop();
        };
        filled.entries = pack.entries() - repeated;
        filled.length = pack.length();
        (pack, filled)
    }

    /// Returns false if the pack is full.
    fn report_unmounted(&mut self, pack: &mut ScatteredPack, filled: &mut Filled) -> bool {
        while let Some(point) = self.unreported_mounts.last() {
            let text = "its file system was unmounted during the transfer, so its copy may be incomplete";
            let error = EntryError::new(ErrorCode::Io, point, text);
            if matches!(fail(point, &error, pack, filled), Visited::PackFull) {
                return false;
            }
            self.unreported_mounts.pop();
        }
        true
    }

    /// The receiver decides whether these entries are failures, so the sender does not count them. Returns false if the pack
    /// is full.
    fn report_bare(&mut self, pack: &mut ScatteredPack) -> bool {
        for (point, message) in self.bare.iter_mut().filter(|(point, _)| check_name(point).is_ok()) {
            let Some(text) = message else { continue };
            let cause = dwcp_outcome::Cause::new(dwcp_outcome::CauseKind::Unconfirmed, text.as_str());
            let (mut header, text) = dwcp_outcome::entry::write(&cause);
            // Unless the receiver finds a copy, this is only a name that the job leaves alone.
            header.mode = dwcp_abi::wire::SkipReason::Unselected as u32;
            if pack.append(header, point, text.as_bytes()).is_err() {
                return false;
            }
            *message = None;
        }
        true
    }

    /// Reports directory metadata and hard links that could not be stored. Returns false if the pack is full.
    fn report_dropped(&mut self, pack: &mut ScatteredPack, filled: &mut Filled) -> bool {
        let dropped = self.dir_metadata_list.dropped;
        if dropped == 0 && !self.seen.has_lost_files {
            return true;
        }
        let text = match (dropped, self.seen.has_lost_files) {
            (0, _) => "some hard links".to_owned(),
            (_, false) => format!("mode and time of {dropped} directories"),
            (_, true) => format!("some hard links, and mode and time of {dropped} directories,"),
        } + " are not kept: the state directory is full";
        let visited = fail(b"", &EntryError::new(ErrorCode::Busy, b"tree", &text), pack, filled);
        let is_reported = !matches!(visited, Visited::PackFull);
        if is_reported {
            self.dir_metadata_list.dropped = 0;
            self.seen.has_lost_files = false;
        }
        is_reported
    }

    /// Appends the notes about what the scan left out. False if the pack is full; the next pack then repeats all of
    /// them, and the receiver drops the duplicates.
    fn append_notes(&self, pack: &mut ScatteredPack) -> bool {
        let count = self.walk.incomplete;
        let incomplete = format!("incomplete files of transfers (.dwcp.*.part) were left out: {count}");
        let overruled = self.walk.first_overruled.as_deref().map(|path| format!("names that the sender's rule files include were left out, because a later rule excludes them \
                 (first: {}); add --trust-sender to transfer them", shortened(path)));
        let own = self
            .first_own_file
            .as_deref()
            .map(|path| format!("the sending node's own files were left out (first: {})", shortened(path)));
        let mut append = |kind: CauseKind, note: Option<&str>, mode| {
            note.is_none_or(|note| {
                let (header, text) = dwcp_outcome::entry::write(&Cause::new(kind, note));
                pack.append(EntryHeader { mode, ..header }, WARNING_NAME, text.as_bytes()).is_ok()
            })
        };
        append(CauseKind::PartialFiles, (count > 0).then_some(&incomplete), 0)
            && append(CauseKind::Note, own.as_deref(), 0)
            && append(CauseKind::FilterRule, overruled.as_deref(), 0)
            && append(CauseKind::XattrsOmitted, self.examiner.attributes.note(), 0)
            // Receivers drop these two notes. They stay because the digests of stored manifests cover them.
            && append(CauseKind::XattrsOmitted, self.examiner.attributes.manifest_note(), Attribute::PRIVILEGED_NOTE_MODE)
            && append(CauseKind::Note, self.examiner.owners().manifest_note(), Attribute::ACL_NOTE_MODE)
    }

    /// Starts a pack. Every pack starts with the source
    /// directory's entry, because packs can be reordered and the first to arrive creates the destination. A dry run
    /// creates nothing and omits the entry.
    fn begin(&self, bytes_max: usize) -> ScatteredPack {
        assert!(bytes_max >= PACK_BYTES_MIN, "a pack needs {PACK_BYTES_MIN} bytes");
        let head_bytes = if self.file_list.is_some() { FILE_LIST_HEAD_BYTES } else { 0 };
        let mut pack = ScatteredPack::new(self.examiner.plan.content.digest_kind, bytes_max - head_bytes);
        if !self.examiner.plan.content.only_announces
            && let Some(root_header) = self.root_header
        {
            // The pack is empty, so this cannot fail.
            let _appended = pack.append(root_header, b"", &[]);
        }
        pack
    }

    /// Requested and repeated offers come first, then the walk, then the offers that were deferred until after the
    /// walk.
    fn next_entry(&mut self) -> Option<Entry> {
        let Self { walk, examiner, offering, .. } = self;
        if !offering.has_wanted() && !offering.has_repeated(self.is_walked) {
            let walked = self
                .walked
                .next(examiner, || Some(offering.admit(walk.next_entry()?, examiner.plan.content)));
            if walked.is_some() {
                return walked;
            }
            self.is_walked = true;
        }
        let entry = if offering.has_wanted() {
            self.wanted.next(examiner, || Some(walk.relocate(offering.next_wanted()?)))
        } else {
            self.repeated.next(examiner, || Some(walk.relocate(offering.next_repeated(self.is_walked)?)))
        };
        entry.inspect(|entry| offering.on_turn(entry))
    }
}

/// Reports an entry that cannot be sent to the receiver. If its path is not a valid name, the nearest valid
/// ancestor is used.
fn fail(path: &[u8], entry_error: &EntryError, pack: &mut ScatteredPack, filled: &mut Filled) -> Visited {
    let mut name = path;
    while check_name(name).is_err() {
        name = split(&name[..name.len().min(NAME_BYTES_MAX)]).0;
        if name.is_empty() {
            name = b"source";
        }
    }
    let (header, text) = dwcp_outcome::entry::write(&entry_error.cause);
    if pack.append(header, name, text.as_bytes()).is_err() {
        return Visited::PackFull;
    }
    filled.failures.push(entry_error.clone().of(name, None));
    Visited::Packed(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Request;
    use crate::source::examine::Settle;
    use crate::source::roots::Base;
    use dwcp_abi::wire::{EntryKind, Pack, TreeOptions, open_pack};
    use std::fs::{self, File};
    use std::os::unix::ffi::OsStrExt;
    use std::os::unix::fs::FileExt;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::{Duration, SystemTime};

    fn plan(tree: TreeOptions) -> ScanPlan {
        ScanPlan::resolve(&Request { tree, ..Request::default() }, 1, 1).unwrap()
    }

    /// Scans one file of 1000 bytes, and calls `act` each time between the stat and the read.
    fn scan_while(act: impl Fn(u32, &File) + Send + Sync + 'static) -> (Filled, Vec<u8>) {
        scan_as(TreeOptions::NONE, act)
    }

    fn scan_as(tree: TreeOptions, act: impl Fn(u32, &File) + Send + Sync + 'static) -> (Filled, Vec<u8>) {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("file");
        fs::write(&path, [1; 1000]).unwrap();
        let writer = File::options().write(true).open(&path).unwrap();
        let source = Source { base: Base::Local, path: path.as_os_str().as_bytes().to_vec() };
        let mut scanner = Scanner::new(vec![source], plan(tree), Limits::default());
        let calls = AtomicU32::new(0);
        scanner.examiner.settle =
            Some(Settle(Arc::new(move || act(calls.fetch_add(1, Ordering::Relaxed), &writer))));
        let mut bytes = vec![0; 256 << 10];
        let filled = scanner.fill(&mut bytes);
        bytes.truncate(filled.length);
        (filled, bytes)
    }

    #[test]
    fn a_file_that_changes_once_is_read_again() {
        for length in [500, 1500] {
            let (filled, bytes) = scan_while(move |call, file| {
                if call == 0 {
                    file.set_len(length).unwrap();
                }
            });
            assert_eq!(filled.bytes, length);
            let entry = Pack::new(open_pack(&bytes).unwrap().1).next().unwrap().unwrap();
            assert_eq!(entry.content.len() as u64, length);
        }
    }

    #[test]
    fn a_file_arrives_if_its_last_read_is_undisturbed() {
        let disturbed = crate::READS_MAX as u32 - 1;
        let (filled, _) = scan_while(move |call, file| {
            if call < disturbed {
                file.set_len(u64::from(999 - call)).unwrap();
            }
        });
        assert_eq!((filled.failures.len(), filled.bytes), (0, u64::from(1000 - disturbed)));
    }

    #[test]
    fn a_file_that_keeps_changing_is_reported() {
        let (filled, bytes) = scan_while(|call, file| file.set_len(u64::from(999 - call)).unwrap());
        assert_eq!((filled.failures.len(), filled.failures[0].code), (1, ErrorCode::Changed));
        assert_eq!(
            Pack::new(open_pack(&bytes).unwrap().1).next().unwrap().unwrap().header.kind,
            EntryKind::Failed
        );
    }

    /// Like a log that is appended to continuously.
    #[test]
    fn growing_file_is_sent_at_a_consistent_length() {
        let (filled, bytes) = scan_while(|call, file| {
            file.write_all_at(&[2; 100], 1000 + 100 * u64::from(call)).unwrap();
        });
        assert_eq!((filled.failures.len(), filled.bytes), (0, 1100));
        let entry = Pack::new(open_pack(&bytes).unwrap().1).next().unwrap().unwrap();
        assert!(entry.content == [vec![1; 1000], vec![2; 100]].concat());
        let compared = TreeOptions::DRY_RUN.with(TreeOptions::CHECKSUM, true);
        let (filled, _) = scan_as(compared, |_, file| file.set_len(2000).unwrap());
        assert_eq!((filled.failures.len(), filled.entries), (0, 1));
    }

    #[test]
    fn links_to_a_reread_file_carry_its_new_mtime() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("file");
        fs::write(&path, [1; 1000]).unwrap();
        fs::hard_link(&path, space.path().join("other")).unwrap();
        let writer = File::options().write(true).open(&path).unwrap();
        let contents = [space.path().as_os_str().as_bytes(), b"/"].concat();
        let sources = vec![Source { base: Base::Local, path: contents }];
        let mut scanner = Scanner::new(sources, plan(TreeOptions::HARD_LINKS), Limits::default());
        let calls = AtomicU32::new(0);
        scanner.examiner.settle = Some(Settle(Arc::new(move || {
            if calls.fetch_add(1, Ordering::Relaxed) == 0 {
                writer.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(5)).unwrap();
            }
        })));
        let mut bytes = vec![0; 256 << 10];
        let length = scanner.fill(&mut bytes).length;
        let entries = Pack::new(open_pack(&bytes[..length]).unwrap().1).map(Result::unwrap);
        let packed: Vec<_> = entries.map(|entry| (entry.header.kind, entry.header.mtime_s)).collect();
        assert_eq!(packed[1..], [(EntryKind::InlineFile, 5), (EntryKind::HardLink, 5)]);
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
