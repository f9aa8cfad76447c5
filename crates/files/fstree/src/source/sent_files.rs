//! `--remove-source-files`: remembers the files that a scan has sent, and removes them once the receiver's report shows
//! that they are durable there, as [other files](crate::same_file). A file that the receiver has kept instead of receiving it is
//! first [compared](content) with its source.
//!
//! That happens at the end of the job, or earlier if the receiver's disk is full. The job scans the sources again after an
//! early removal, and so does a repeated command. An early removal must therefore not change what the rest of the scan
//! yields. It spares the *deciding* files, which are rule files and those that hide a file of another source. It also
//! spares a file that is reached under a name that has not arrived, and it restores the times of directories.
pub(crate) mod content;
mod receipt;
mod sent_file;

use std::collections::HashSet;
use std::io;
use std::path::PathBuf;

use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::Cause;
use nix::sys::stat::FileStat;

use super::entry::Name;
use super::roots::Source;
use crate::filters::RuleFileNames;
use crate::journal::Journal;
use crate::policies::{ContentPolicy, Freeing};
use crate::spill::Spill;
use receipt::Receipt;
use sent_file::{DirectoryTime, SentFile};

/// The sent files, links and special files.
#[derive(Debug)]
pub struct SentFiles {
    sources: Vec<Source>,
    policy: ContentPolicy,
    rule_files: RuleFileNames,
    /// Each is a [`SentFile`].
    pub(super) records: Spill,
    /// The number of files that could not be recorded.
    dropped: u64,
    attempt: u32,
    /// The journal has the named and listed paths that were removed early, and [`CONCLUDED`].
    journal_path: Option<PathBuf>,
    earlier: Option<Journal>,
}

/// How a name has reached the receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SentAs {
    /// As a complete entry.
    Itself,
    /// As a reference to an earlier name of the same file.
    HardLink,
}

/// The groups in which files are removed at the end of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    /// A followed link is checked through its target, which may be removed too.
    FollowedLinks,
    Plain,
    /// A command that is killed before this turn can be repeated with the same result.
    Deciding,
}

impl SentFiles {
    pub(super) fn new(sources: Vec<Source>, policy: ContentPolicy, rule_files: RuleFileNames) -> Self {
        let records = Spill::new(MEMORY_MAX);
        Self {
            sources,
            policy,
            rule_files,
            records,
            dropped: 0,
            attempt: 1,
            journal_path: None,
            earlier: None,
        }
    }

    pub(super) fn resume(&mut self, journal: PathBuf, attempt: u32) -> Result<(), Cause> {
        self.earlier = Journal::open_existing(&journal)
            .map_err(|error| Cause::new(ErrorCode::Io, unrecorded(&error)))?;
        self.journal_path = Some(journal);
        self.attempt = attempt;
        if self.has_removed(CONCLUDED) { Err(Cause::new(ErrorCode::Io, NOT_REPEATED)) } else { Ok(()) }
    }

    /// Whether a path that the user has named or listed is missing because this job has moved it.
    pub(super) fn has_removed(&self, path: &[u8]) -> bool {
        self.earlier.as_ref().is_some_and(|journal| journal.contains(path))
    }

    /// Records an entry with the status that it had before it was read.
    pub(super) fn push(&mut self, name: &Name, path: &[u8], stat: &FileStat, sent_as: SentAs) {
        self.dropped += u64::from(!SentFile::of(name, path, stat, sent_as).store(&mut self.records));
    }

    /// Removes the files that the receiver has stored and that have not changed since they were read. If one is missing,
    /// `verify_sources` must confirm that no file system of the sources has changed.
    ///
    /// # Errors
    /// At the end of a job, a message that names the first file that stays, or the reason why all stay. After a pass that
    /// frees space, the reason why it has freed none.
    pub fn remove(
        self,
        report: &[u8],
        verify_sources: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let verified = std::cell::LazyCell::new(verify_sources);
        let verify_sources = &|| (*verified).clone();
        let mut receipt = Receipt::parse(report, self.attempt);
        if receipt.is_complete {
            self.compare_unsent(&mut receipt, |_, _| true)?;
            self.remove_all(&mut receipt, verify_sources)
        } else if self.policy.freeing == Some(Freeing::RemoveSources) && !receipt.has_summary {
            self.compare_unsent(&mut receipt, Receipt::has_arrived)?;
            self.remove_arrived(&mut receipt, verify_sources)
        } else {
            Err(NONE_REMOVED.to_owned())
        }
    }

    /// Finds the files whose content the receiver lacks although it has reported no failure. It reads only those whose path
    /// `is_due` for removal.
    fn compare_unsent<'a>(
        &self,
        receipt: &mut Receipt<'a>,
        is_due: impl Fn(&Receipt<'a>, &[u8]) -> bool,
    ) -> Result<(), String> {
        let mut next = 0;
        while next < self.records.length() && !(receipt.copies.is_empty() && receipt.not_stored.is_empty()) {
            let mut records = Vec::new();
            while next < self.records.length() && records.len() < COMPARED_TOGETHER_MAX {
                let mut record = Vec::new();
                next = self
                    .records
                    .read(next, &mut record)
                    .map_err(|error| format!("source files remain: {error}"))?;
                records.push(record);
            }
            let files: Result<Vec<_>, _> = records.iter().map(|record| SentFile::parse(record)).collect();
            let (declined, mut unsent): (Vec<_>, Vec<_>) = files
                .map_err(|_| DAMAGED)?
                .into_iter()
                .partition(|file| receipt.not_stored.contains(file.path));
            unsent.retain(|file| receipt.copies.contains_key(file.path) && is_due(receipt, file.path));
            let mut unstored = Vec::from_iter(&declined);
            for (file, why) in unsent.iter().zip(content::compare(&unsent, &self.sources, &receipt.copies)) {
                if let Some(why) = why {
                    receipt.unconfirmed.insert(file.path.to_vec(), why);
                    unstored.push(file);
                }
            }
            let first_names = unstored.into_iter().filter(|file| file.has_other_names() && !file.is_link);
            receipt.unstored_inodes.extend(first_names.map(SentFile::inode));
        }
        Ok(())
    }

    fn remove_all(
        &self,
        receipt: &mut Receipt<'_>,
        verify_sources: &dyn Fn() -> Result<(), String>,
    ) -> Result<(), String> {
        // If the job's last message is lost, its owner starts another attempt. That one would send the files that were
        // hidden or excluded, or delete the moved ones.
        let mut is_repeatable = !self.policy.is_mirrored;
        self.for_each(|file| is_repeatable &= !self.is_deciding(file))?;
        if !is_repeatable {
            self.record(&[CONCLUDED.to_vec()])?;
        }
        let mut kept = self.dropped;
        let mut first = None;
        for turn in [Turn::FollowedLinks, Turn::Plain, Turn::Deciding] {
            self.for_each(|file| {
                if self.turn_of(file) == turn
                    && let Err(why) =
                        file.remove(&self.sources, receipt, DirectoryTime::Updated, verify_sources)
                {
                    kept += 1;
                    first.get_or_insert(why);
                }
            })?;
        }
        match (kept, first.as_deref().unwrap_or(STATE_FULL)) {
            (0, _) => Ok(()),
            (kept, why) => Err(format!("source files that were not removed: {kept}; {why}")),
        }
    }

    fn remove_arrived(
        &self,
        receipt: &mut Receipt<'_>,
        verify_sources: &dyn Fn() -> Result<(), String>,
    ) -> Result<(), String> {
        // A file without a record may be another name of one that has arrived.
        if self.dropped > 0 {
            return Err(STATE_FULL.to_owned());
        }
        let is_free =
            |file: &SentFile<'_>| self.turn_of(file) == Turn::Plain && receipt.has_arrived(file.path);
        let mut inodes = HashSet::new();
        self.for_each(|file| inodes.extend(is_free(file).then_some(file.inode())))?;
        self.for_each(|file| {
            if !is_free(file) {
                inodes.remove(&file.inode());
            }
        })?;
        let mut named = Vec::new();
        self.for_each(|file| {
            named.extend((file.is_named && inodes.contains(&file.inode())).then(|| file.path.to_vec()))
        })?;
        self.record(&named)?;

        let time =
            if self.policy.keeps_directory_times { DirectoryTime::Kept } else { DirectoryTime::Updated };
        let mut result = Err(NONE_FREE.to_owned());
        self.for_each(|file| {
            if inodes.contains(&file.inode()) {
                let removed = file.remove(&self.sources, receipt, time, verify_sources);
                // One removal is enough for another round. The end of the job reports the files that stay.
                if result.is_err() {
                    result = removed;
                }
            }
        })?;
        result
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

    fn for_each(&self, mut visit: impl FnMut(&SentFile<'_>)) -> Result<(), String> {
        let mut is_damaged = false;
        let read = self.records.for_each(|record| match SentFile::parse(record) {
            Ok(file) => visit(&file),
            Err(_) => is_damaged = true,
        });
        read.map_err(|error| format!("source files remain: {error}"))?;
        if is_damaged { Err(DAMAGED.to_owned()) } else { Ok(()) }
    }

    /// Adds paths to the journal durably.
    fn record(&self, paths: &[Vec<u8>]) -> Result<(), String> {
        let Some(file) = self.journal_path.as_ref().filter(|_| !paths.is_empty()) else { return Ok(()) };
        let recorded = Journal::open(file).and_then(|mut journal| {
            paths.iter().for_each(|path| journal.insert(path));
            journal.write()?;
            journal.sync()
        });
        recorded.map_err(|error| unrecorded(&error))
    }
}

fn unrecorded(error: &io::Error) -> String {
    format!("the journal of the move in the sender's state directory cannot be used: {error}")
}

/// Further records spill to a file.
const MEMORY_MAX: usize = 16 << 20;
/// The journal's record of a job that must have no further attempt. No path has a NUL.
const CONCLUDED: &[u8] = b"\0concluded";
const COMPARED_TOGETHER_MAX: usize = 1024;
const DAMAGED: &str = "the list of sent files is damaged";
const STATE_FULL: &str = "the sender's state directory is full";
const NONE_FREE: &str = "no further source can be removed before the others have arrived";
const NONE_REMOVED: &str =
    "no source file is removed, because the transfer has failures or its report is incomplete";
const NOT_REPEATED: &str = "all files have arrived, but the transfer was interrupted while it removed their sources; \
    another attempt could replace or delete them, so check what remains in the sources yourself";
