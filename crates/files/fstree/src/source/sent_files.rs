//! `--remove-source-files`: remembers the files that a scan has sent, and removes each once the receiver's report shows
//! that it is durable there, as [another file](crate::same_file). A file that the receiver has kept instead of receiving it is
//! first [compared](content) with its source.
//!
//! The scan may still be running then, and a later attempt or a repeated command scans the sources again. A removal must
//! not change what those scans yield for the other files, so some files wait:
//!
//! | Until | File |
//! |---|---|
//! | the end of the attempt | One that may be reached under another name, or that keeps its directory in the scan. |
//! | the job's success | A *deciding* file, which has rules or hides a file of another source. |
pub(crate) mod content;
pub(crate) mod proof;
mod receipt;
mod records;
mod removal;
mod sent_file;

use std::cell::LazyCell;
use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_abi::wire::{ErrorCode, REPORT_RECORD_BYTES_MAX};
use dwcp_outcome::Cause;
use nix::sys::stat::FileStat;

use super::entry::Name;
use super::roots::Source;
use crate::filters::RuleFileNames;
use crate::journal::Journal;
use crate::paths::temp_name::Escaped;
use crate::plan::ScanPlan;
use crate::policies::{ContentPolicy, Freeing};
use receipt::Receipt;
use records::{BATCH_MAX, Record, Records};
use removal::DirectoryTime;
use sent_file::{Fate, SentFile};

/// The sent files, links and special files of one attempt. Clones share them.
#[derive(Debug, Clone)]
pub struct SentFiles {
    sources: Arc<[Source]>,
    policy: ContentPolicy,
    rule_files: RuleFileNames,
    /// The scan may reach a file with a single link under several names.
    has_aliases: bool,
    /// The scan sends a directory only for the sake of its files.
    omits_empty_directories: bool,
    attempt: u32,
    /// The journal has the named and listed paths that were removed before the job's success, and [`CONCLUDED`].
    journal_path: Option<PathBuf>,
    earlier: Option<Arc<Journal>>,
    records: Arc<Mutex<Records>>,
    /// Whoever removes files holds this lock.
    progress: Arc<Mutex<Progress>>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The findings in the receipts so far.
    receipt: Receipt,
    /// The start of a record whose rest has not arrived.
    unread: Vec<u8>,
    journal: Option<Journal>,
    has_ended: bool,
}

/// How a name has reached the receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SentAs {
    /// As a complete entry.
    Itself,
    /// As a reference to an earlier name of the same file.
    HardLink,
}

/// The groups in which files are removed at the end of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// A followed link is checked through its target, which may be removed too.
    FollowedLinks,
    Plain,
    /// A command that is killed before this turn can be repeated with the same result.
    Deciding,
}

/// What the end of an attempt has done.
#[derive(Default)]
struct Tally {
    removed: u64,
    kept: u64,
    /// Names the first file that stays, and the reason.
    first: Option<String>,
}

impl SentFiles {
    pub(super) fn new(sources: &[Source], plan: &mut ScanPlan) -> Self {
        let walk = plan.policies.walk;
        let follows_links =
            walk.follows_all_links || walk.follows_directory_links || walk.follows_unsafe_links;
        Self {
            sources: sources.into(),
            policy: plan.policies.content,
            rule_files: plan.filters.collect_file_names(),
            has_aliases: follows_links || are_nested(sources),
            omits_empty_directories: walk.prunes_empty_directories
                || plan.selections.iter().any(Option::is_some),
            attempt: 1,
            journal_path: None,
            earlier: None,
            records: Arc::default(),
            progress: Arc::default(),
        }
    }

    pub(super) fn spill_to(&self, state: &Path) {
        lock(&self.records).spill_to(state);
    }

    pub(super) fn resume(&mut self, journal: PathBuf, attempt: u32) -> Result<(), Cause> {
        let earlier = Journal::open_existing(&journal);
        self.earlier = earlier.map_err(|error| Cause::new(ErrorCode::Io, unrecorded(&error)))?.map(Arc::new);
        self.journal_path = Some(journal);
        self.attempt = attempt;
        if self.has_removed(CONCLUDED) { Err(Cause::new(ErrorCode::Io, NOT_REPEATED)) } else { Ok(()) }
    }

    /// Whether a path that the user has named or listed is missing because this job has moved it.
    pub(super) fn has_removed(&self, path: &[u8]) -> bool {
        self.earlier.as_ref().is_some_and(|journal| journal.contains(path))
    }

    /// Records an entry with the status that it had before it was read.
    pub(super) fn push(&self, name: &Name, path: &[u8], stat: &FileStat, sent_as: SentAs) {
        lock(&self.records).push(SentFile::of(name, path, stat, sent_as));
    }

    /// Keeps a file that was sent without some of its attributes. The receiver may confirm it before it learns of that.
    pub(super) fn withhold(&self, path: &[u8]) {
        lock(&self.records).withhold(path);
    }

    /// Removes the files that the next bytes of this attempt's receipts confirm. The end of the attempt tries again if one
    /// stays, and reports it.
    ///
    /// # Errors
    /// Further receipts are of no use, for this reason.
    pub fn remove_confirmed(&self, receipts: &[u8]) -> Result<(), String> {
        let progress = &mut *lock(&self.progress);
        if progress.has_ended || self.has_aliases || self.policy.is_mirrored || self.policy.freeing.is_some()
        {
            return Err("the sources wait for the end of the attempt".to_owned());
        }
        let bytes = [&progress.unread, receipts].concat();
        let (length, arrived) = progress.receipt.read(&bytes, self.attempt);
        progress.unread = bytes[length..].to_vec();
        if progress.unread.len() > REPORT_RECORD_BYTES_MAX {
            return Err("the receipts are damaged".to_owned());
        }
        for paths in arrived.chunks(BATCH_MAX) {
            let records = Vec::from_iter(paths.iter().filter_map(|path| lock(&self.records).find(path)));
            let mut files = parse(&records)?;
            files.retain(|(_, file)| {
                let holds_directory = self.omits_empty_directories && file.is_first_in_directory;
                self.turn_of(file) == Turn::Plain && !file.has_other_names() && !holds_directory
            });
            let due = Vec::from_iter(files.iter().map(|(_, file)| file));
            self.compare_unsent(&due, &mut progress.receipt);
            self.record(
                &mut progress.journal,
                due.iter().filter(|file| file.is_named).map(|file| file.path),
            )?;
            let fates =
                removal::remove(&due, &self.sources, &progress.receipt, self.time(DirectoryTime::Kept));
            let mut records = lock(&self.records);
            for ((offset, _), _) in files.iter().zip(fates).filter(|(_, fate)| *fate == Fate::Removed) {
                records.note_removed(*offset);
            }
            paths.iter().for_each(|path| _ = progress.receipt.copies.remove(*path));
        }
        Ok(())
    }

    /// Ends the attempt: removes the remaining files that the receiver has stored and that have not changed since they
    /// were read. If one is missing, `verify_sources` must confirm that no file system of the sources has changed.
    ///
    /// # Errors
    /// At the end of a job, a message that names the first file that stays, or the reason why all stay. After a pass that
    /// frees space, the reason why it has freed none.
    pub fn remove(
        self,
        report: &[u8],
        verify_sources: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let verified = LazyCell::new(verify_sources);
        let verify_sources = &|| (*verified).clone();
        let progress = &mut *lock(&self.progress);
        progress.has_ended = true;
        progress.receipt = Receipt::default();
        let (length, arrived) = progress.receipt.read(report, self.attempt);
        let Receipt { has_summary, is_complete, lists_arrivals, .. } = progress.receipt;
        if length < report.len() {
            // A damaged report confirms nothing.
            Err(NONE_REMOVED.to_owned())
        } else if is_complete {
            self.remove_all(progress, verify_sources)?.at_end()
        } else if self.policy.freeing == Some(Freeing::RemoveSources) && !has_summary {
            let tally = self.remove_arrived(progress, &arrived, DirectoryTime::Kept, verify_sources)?;
            // One removal is enough for another round. The end of the job reports the files that stay.
            if tally.removed > 0 { Ok(()) } else { Err(tally.first.unwrap_or_else(|| NONE_FREE.to_owned())) }
        } else if lists_arrivals && has_summary && !self.policy.is_mirrored {
            let tally =
                self.remove_arrived(progress, &arrived, DirectoryTime::KeptIfPossible, verify_sources)?;
            self.with_waiting(tally)?.at_end()
        } else {
            Err(NONE_REMOVED.to_owned())
        }
    }

    fn remove_all(
        &self,
        progress: &mut Progress,
        verify_sources: &dyn Fn() -> Result<(), String>,
    ) -> Result<Tally, String> {
        let mut is_repeatable = !self.policy.is_mirrored;
        self.for_each_batch(|files| {
            is_repeatable &= !files.iter().any(|file| self.is_deciding(file));
            self.compare_unsent(&files, &mut progress.receipt);
        })?;
        // If the job's last message is lost, its owner starts another attempt. That one would send the files that were
        // hidden or excluded, or delete the moved ones.
        if !is_repeatable {
            self.record(&mut progress.journal, [CONCLUDED])?;
        }
        let mut tally = Tally { kept: lock(&self.records).dropped, ..Tally::default() };
        for turn in [Turn::FollowedLinks, Turn::Plain, Turn::Deciding] {
            self.for_each_batch(|mut files| {
                files.retain(|file| self.turn_of(file) == turn);
                let fates = removal::remove(&files, &self.sources, &progress.receipt, DirectoryTime::Updated);
                tally.add(&files, fates, verify_sources);
            })?;
        }
        Ok(tally)
    }

    /// Removes the files that have arrived under all their names, after an attempt that has not stored everything.
    fn remove_arrived(
        &self,
        progress: &mut Progress,
        arrived: &[&[u8]],
        time: DirectoryTime,
        verify_sources: &dyn Fn() -> Result<(), String>,
    ) -> Result<Tally, String> {
        // A file without a record may be another name of one that has arrived.
        if lock(&self.records).dropped > 0 {
            return Err(STATE_FULL.to_owned());
        }
        let mut arrived = HashSet::<&[u8]>::from_iter(arrived.iter().copied());
        arrived.retain(|path| !progress.receipt.not_stored.contains(*path));
        // The scan after a freeing pass would miss a followed link, and so could not tell that its target has arrived.
        let takes_links = time != DirectoryTime::Kept;
        let is_free = |file: &SentFile<'_>| {
            arrived.contains(file.path) && !self.is_deciding(file) && (takes_links || !file.is_followed)
        };
        let mut needed = HashSet::new();
        self.for_each_batch(|files| {
            needed.extend(files.iter().filter(|file| !is_free(file)).map(|file| file.inode()))
        })?;
        let mut named = Vec::new();
        self.for_each_batch(|mut files| {
            files.retain(|file| !needed.contains(&file.inode()));
            named.extend(files.iter().filter(|file| file.is_named).map(|file| file.path.to_vec()));
            self.compare_unsent(&files, &mut progress.receipt);
        })?;
        self.record(&mut progress.journal, named.iter().map(Vec::as_slice))?;

        let mut tally = Tally::default();
        for turn in [Turn::FollowedLinks, Turn::Plain] {
            self.for_each_batch(|mut files| {
                files.retain(|file| self.turn_of(file) == turn && !needed.contains(&file.inode()));
                let fates = removal::remove(&files, &self.sources, &progress.receipt, self.time(time));
                tally.add(&files, fates, verify_sources);
            })?;
        }
        Ok(tally)
    }

    /// Adds the deciding files. The job's failures explain why the files stay that have not arrived, but not why these do.
    fn with_waiting(&self, mut tally: Tally) -> Result<Tally, String> {
        self.for_each_batch(|mut files| {
            files.retain(|file| self.is_deciding(file));
            tally.add(&files, vec![Fate::Kept(DECIDING); files.len()], &|| Ok(()));
        })?;
        Ok(tally)
    }

    /// Finds those of these files whose content the receiver lacks although it has reported no failure.
    fn compare_unsent(&self, files: &[&SentFile<'_>], receipt: &mut Receipt) {
        let (mut unstored, mut unsent): (Vec<_>, Vec<_>) =
            files.iter().copied().partition(|file| receipt.not_stored.contains(file.path));
        unsent.retain(|file| receipt.copies.contains_key(file.path));
        for (file, why) in unsent.iter().zip(content::compare(&unsent, &self.sources, &receipt.copies)) {
            if let Some(why) = why {
                receipt.unconfirmed.insert(file.path.to_vec(), why);
                unstored.push(file);
            }
        }
        let first_names = unstored.into_iter().filter(|file| file.has_other_names() && !file.is_link);
        receipt.unstored_inodes.extend(first_names.map(SentFile::inode));
    }

    const fn time(&self, if_sent: DirectoryTime) -> DirectoryTime {
        if self.policy.keeps_directory_times { if_sent } else { DirectoryTime::Updated }
    }

    fn is_deciding(&self, file: &SentFile<'_>) -> bool {
        file.has_rival || self.rule_files.may_contain(file.path)
    }

    fn turn_of(&self, file: &SentFile<'_>) -> Turn {
        if file.is_followed {
            Turn::FollowedLinks
        } else if self.is_deciding(file) {
            Turn::Deciding
        } else {
            Turn::Plain
        }
    }

    /// Visits the files that no receipt has removed.
    fn for_each_batch(&self, mut visit: impl FnMut(Vec<&SentFile<'_>>)) -> Result<(), String> {
        let mut next = 0;
        loop {
            let records = lock(&self.records).next_batch(&mut next)?;
            if records.is_empty() {
                return Ok(());
            }
            visit(parse(&records)?.iter().map(|(_, file)| file).collect());
        }
    }

    /// Adds paths to the journal durably.
    fn record<'a>(
        &self,
        journal: &mut Option<Journal>,
        paths: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), String> {
        let mut paths = paths.into_iter().peekable();
        if paths.peek().is_none() {
            return Ok(());
        }
        let Some(file) = self.journal_path.as_ref() else { return Ok(()) };
        let recorded = journal.take().map_or_else(|| Journal::open(file), Ok).and_then(|opened| {
            let journal = journal.insert(opened);
            paths.for_each(|path| journal.insert(path));
            journal.write()?;
            journal.sync()
        });
        recorded.map_err(|error| unrecorded(&error))
    }
}

impl Tally {
    fn add(
        &mut self,
        files: &[&SentFile<'_>],
        fates: Vec<Fate>,
        verify_sources: &dyn Fn() -> Result<(), String>,
    ) {
        for (file, fate) in files.iter().zip(fates) {
            let result = match fate {
                Fate::Declined => continue,
                Fate::Removed => Ok(()),
                Fate::Missing => verify_sources(),
                Fate::Kept(why) => Err(why.to_owned()),
            };
            match result {
                Ok(()) => self.removed += 1,
                Err(why) => {
                    self.kept += 1;
                    self.first.get_or_insert_with(|| format!("{}: {why}", Escaped(file.path)));
                }
            }
        }
    }

    fn at_end(self) -> Result<(), String> {
        match (self.kept, self.first.as_deref().unwrap_or(STATE_FULL)) {
            (0, _) => Ok(()),
            (kept, why) => Err(format!("source files that were not removed: {kept}; {why}")),
        }
    }
}

fn parse(records: &[Record]) -> Result<Vec<(u64, SentFile<'_>)>, String> {
    let files = records.iter().map(|(offset, record)| SentFile::parse(record).map(|file| (*offset, file)));
    files.collect::<Result<_, _>>().map_err(|_| "the list of sent files is damaged".to_owned())
}

/// Whether the path of one source leads through that of another, or equals it.
fn are_nested(sources: &[Source]) -> bool {
    use std::os::unix::ffi::OsStrExt as _;
    let mut paths =
        Vec::from_iter(sources.iter().map(|source| Path::new(std::ffi::OsStr::from_bytes(&source.path))));
    paths.sort_unstable();
    paths.windows(2).any(|pair| pair[1].starts_with(pair[0]))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unrecorded(error: &io::Error) -> String {
    format!("the journal of the move in the sender's state directory cannot be used: {error}")
}

/// The journal's record of a job that must have no further attempt. No path has a NUL.
const CONCLUDED: &[u8] = b"\0concluded";
const STATE_FULL: &str = "the sender's state directory is full";
const NONE_FREE: &str = "no further source can be removed before the others have arrived";
const DECIDING: &str =
    "it has rules or hides a file of another source, so it stays until the whole move succeeds";
const NONE_REMOVED: &str =
    "the remaining source files stay, because the transfer has failures or its report is incomplete";
const NOT_REPEATED: &str = "all files have arrived, but the transfer was interrupted while it removed their sources; \
    another attempt could replace or delete them, so check what remains in the sources yourself";
