//! Counts the changes of a job that reports them: a dry run, or a job that deletes. [`super::forecast`] classifies each
//! entry; this module counts the change once it has taken effect, and carries the counts from one attempt to the next.
//! Deletions are counted by [`crate::receive::deletion::delete`].
use super::forecast::Forecast;
use crate::changes::Changes;
use crate::error::Failure;
use crate::metadata::capabilities::Capability;
use crate::metadata::kind_of;
use crate::receive::deletion::limit::DELETIONS_EXTENSION;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::receiver::Receiver;
use crate::receive::write::large_files::Opening;
use crate::receive::write::write_entry::EntryOutcome;
use crate::spill::Spill;
use dwcp_abi::wire::{Change, Entry, EntryKind};
use dwcp_outcome::CauseKind;
use dwcp_sys::state_files;
use nix::dir::Type;
use nix::sys::stat::fstat;
use nix::unistd::geteuid;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;

/// Changes that have not taken effect yet.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// A real run counts its changes.
    is_enabled: bool,
    /// Entries that wait for the next flush.
    pub(crate) staged: Vec<Pending>,
    /// The number of those that belong to the batch that is being published in the background.
    pub(crate) publishing: usize,
    /// Large files that are being written, by object number.
    objects: HashMap<u64, Pending>,
    /// Entries that get their names when the job ends. Each record has the change, the size and the name.
    pub(crate) deferred: Spill,
    /// Directories get their metadata when the job ends.
    directory_metadata: Changes,
    /// Hashes of recently counted names, because a pack can arrive twice.
    recent: HashSet<u64>,
    hasher: RandomState,
    /// The file that carries the counts to the next attempt.
    saved_at: Option<PathBuf>,
}

/// One change.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) change: Change,
    pub(crate) name: Vec<u8>,
    /// The size, if the change writes a regular file.
    pub(crate) file_bytes: Option<u64>,
}

impl Tally {
    fn is_new(&mut self, name: &[u8]) -> bool {
        if self.recent.len() >= RECENT_MAX {
            self.recent.clear();
        }
        self.recent.insert(self.hasher.hash_one(name))
    }

    /// Forgets the entries that wait for a flush, because they were discarded.
    pub(crate) fn discard_staged(&mut self) {
        self.staged.clear();
        self.publishing = 0;
    }

    /// Removes the change of a large file that is committed or discarded.
    pub(crate) fn take_object(&mut self, object: u64) -> Option<Pending> {
        self.objects.remove(&object)
    }
}

impl Receiver {
    /// Whether the job reports its changes. Other jobs do not pay for the comparison.
    pub(crate) fn counts_changes(&self) -> bool {
        self.options.dry_run || self.tally.is_enabled
    }

    /// Makes a real run count created, replaced and updated entries, as a dry run always does. It starts from the
    /// counts that the previous attempt saved in `file`, and saves the new counts there when it is dropped. With
    /// `--max-delete`, it also uses the file of the same name with [`DELETIONS_EXTENSION`].
    pub fn count_changes(&mut self, file: Option<PathBuf>) {
        if self.options.dry_run {
            return;
        }
        self.tally.is_enabled = true;
        if self.options.max_delete.is_some() {
            self.planned.file = file.as_ref().map(|file| file.with_extension(DELETIONS_EXTENSION));
        }
        if self.options.write_only {
            // Every attempt counts all entries, so there is nothing to carry over.
            return self.note(CauseKind::WriteOnly, ALL_NEW);
        }
        let Some(file) = file else { return };
        if self.options.placed_since.is_some() {
            let saved = state_files::read(&file).ok().and_then(|bytes| Changes::from_bytes(&bytes));
            // If this attempt is killed, the next one must not treat the old counts as complete.
            let is_removed = state_files::remove(&file).is_ok();
            if !is_removed || saved.as_ref().is_none_or(|saved| saved.notes.has(CauseKind::CountsIncomplete))
            {
                self.note(CauseKind::CountsIncomplete, INCOMPLETE);
            }
            self.totals.changes.add(&saved.unwrap_or_default());
        }
        self.tally.saved_at = Some(file);
    }

    /// Saves the counts for the next attempt.
    pub(crate) fn save_changes(&mut self) {
        if let Some(file) = self.tally.saved_at.take()
            && let Err(error) = state_files::write(&file, &self.totals.changes.to_bytes())
        {
            tracing::debug!(%error, "cannot save the change counts for the next attempt");
        }
    }

    /// Counts an entry that was processed without an error, or remembers it until it has its final name.
    pub(crate) fn count_entry(&mut self, entry: &Entry<'_>, forecast: &Forecast, done: &EntryOutcome) {
        let (mut size, kind) = (entry.header.size, entry.header.kind);
        let change = match done {
            EntryOutcome::Stored(bytes) if kind == EntryKind::Patched => {
                size = *bytes;
                forecast.if_written
            }
            EntryOutcome::Stored(_) | EntryOutcome::Copied => forecast.if_written,
            EntryOutcome::Skipped => forecast.if_kept,
            EntryOutcome::Opened(opened) => match opened.opening {
                Opening::Write(_) => forecast.if_written,
                Opening::Unchanged => forecast.if_kept,
                Opening::Committed => None,
            },
            EntryOutcome::Wanted(_)
            | EntryOutcome::NeedsDigest
            | EntryOutcome::Postponed
            | EntryOutcome::Duplicate
            | EntryOutcome::SenderFailure(_) => None,
        };
        let Some(change) = change else { return };
        let is_file = matches!(
            kind,
            EntryKind::InlineFile | EntryKind::Patched | EntryKind::Object | EntryKind::Offered
        );
        let file_bytes = (is_file && change != Change::Metadata).then_some(size);
        let name = if entry.name.is_empty() { b"." } else { entry.name };
        let pending = Pending { change, name: name.to_vec(), file_bytes };
        match done {
            _ if kind == EntryKind::DirectoryFinal => {
                if self.tally.is_new(name) {
                    self.tally.directory_metadata.note(change, name, 0);
                }
            }
            _ if self.options.dry_run || kind == EntryKind::Directory => self.count(pending),
            EntryOutcome::Opened(opened) if matches!(opened.opening, Opening::Write(_)) => {
                self.tally.objects.insert(opened.object, pending);
            }
            EntryOutcome::Stored(_) | EntryOutcome::Copied => self.tally.staged.push(pending),
            _ => self.count(pending),
        }
    }

    /// Counts the staged entries after a flush, except those that failed.
    pub(crate) fn count_published(&mut self, failures: &[Failure]) {
        let failed: HashSet<&[u8]> = failures.iter().map(|failure| failure.path.as_slice()).collect();
        self.tally.publishing = 0;
        for pending in std::mem::take(&mut self.tally.staged) {
            if !failed.contains(pending.name.as_slice()) {
                self.count(pending);
            }
        }
    }

    /// Counts a change, unless the entry still waits for a directory to be deleted.
    pub(crate) fn count(&mut self, pending: Pending) {
        if !self.tally.is_new(&pending.name) {
            return;
        }
        if pending.file_bytes.is_some() && self.options.hard_links {
            self.sent.insert(&pending.name, SeenAs::Replacement);
        }
        let bytes = pending.file_bytes.unwrap_or(0);
        // Without space for its record, a waiting entry is counted now, although its rename may still fail.
        let is_deferred = matches!(self.waiting.name_of(&pending.name), Ok(Some(_)))
            && self
                .tally
                .deferred
                .push(&[&[pending.change as u8], &bytes.to_le_bytes(), &pending.name])
                .is_some();
        if !is_deferred {
            self.totals.changes.note(pending.change, &pending.name, bytes);
        }
    }

    /// Counts the changes of the last steps of the job. Called before directories get their metadata.
    pub(crate) fn count_last_changes(&mut self) {
        if self.shared_inodes.has_overflowed && self.options.hard_links {
            self.note(CauseKind::HardLinks, UNTRACKED_LINKS);
        }
        if !self.counts_changes() {
            return;
        }
        self.totals.changes.add(&std::mem::take(&mut self.tally.directory_metadata));
        if self.applies_root_metadata()
            && !self.options.write_only
            && self.may_change_root()
            && let Some((header, extra)) = self.root_entry.clone()
            && self.directory_differs(b"", &header, &extra)
        {
            self.totals.changes.note(Change::Metadata, b".", 0);
        }
    }

    /// Counts each file that waited to replace a directory, if it has replaced it.
    pub(crate) fn count_deferred(&mut self) {
        let deferred = std::mem::take(&mut self.tally.deferred);
        let mut record = Vec::new();
        let mut start = 0;
        // The read after the last record fails.
        while let Ok(next) = deferred.read(start, &mut record) {
            start = next;
            if let Some(([code, bytes @ ..], name)) = record.split_first_chunk::<9>()
                && let Some(change) = Change::ALL.iter().find(|change| **change as u8 == *code)
                && self.stat_of(name).is_some_and(|stat| kind_of(&stat) != Some(Type::Directory))
            {
                self.totals.changes.note(*change, name, u64::from_le_bytes(*bytes));
            }
        }
    }

    fn may_change_root(&self) -> bool {
        let root = self.destination.opened().and_then(|root| fstat(&**root).ok());
        root.is_some_and(|root| root.st_uid == geteuid().as_raw()) || Capability::Fowner.is_held()
    }
}

/// The capacity of a hash table with 2²⁰ buckets, which takes 9 MB.
const RECENT_MAX: usize = 7 << 17;
const UNTRACKED_LINKS: &str = "hard links that were split at the source may remain, because the receiver's state \
    directory has no space to track them; free some there";
const ALL_NEW: &str = "the export is write-only, so every entry is counted as new";
const INCOMPLETE: &str =
    "the change counts omit an earlier attempt, because the receiver was killed during it";
