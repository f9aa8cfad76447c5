//! Counts the changes of a job that reports them: a dry run, or a job that deletes. [`super::forecast`] classifies each
//! entry; this module counts the change once it has taken effect, and carries the counts from one attempt to the next.
//! Deletions are counted by [`crate::receive::deletion::delete`].
use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;

use dwcp_abi::wire::{Change, Entry, EntryKind};
use dwcp_outcome::CauseKind;
use dwcp_sys::state_files;
use nix::dir::Type;

use super::forecast::{Forecast, directory_differs};
use crate::changes::Changes;
use crate::error::Failure;
use crate::metadata::kind_of;
use crate::receive::context::Context;
use crate::receive::deletion::limit::DELETIONS_EXTENSION;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::placer::Placer;
use crate::receive::write::large_files::Opening;
use crate::receive::write::write_entry::EntryOutcome;
use crate::spill::Spill;

/// Changes that have not taken effect yet.
#[derive(Debug, Default)]
pub(crate) struct Tally {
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

    /// Passes the change of a large file on to the successor of its object, which has this size.
    pub(crate) fn renumber_object(&mut self, previous: u64, object: u64, size: u64) {
        if let Some(pending) = self.objects.remove(&previous) {
            self.objects.insert(object, Pending { file_bytes: Some(size), ..pending });
        }
    }

    /// Removes the change of a large file that is committed or discarded.
    pub(crate) fn take_object(&mut self, object: u64) -> Option<Pending> {
        self.objects.remove(&object)
    }
}

impl Placer {
    /// Starts a real run from the counts that the previous attempt has saved in `file`.
    pub(crate) fn resume_counts(&mut self, cx: &mut Context, file: Option<PathBuf>) {
        let Some(file) = file.filter(|_| cx.plan.report.counts && !cx.plan.is_dry_run()) else { return };
        self.planned.file = cx.plan.deletion.limit.map(|_| file.with_extension(DELETIONS_EXTENSION));
        if cx.plan.hides_destination {
            // Every attempt counts all entries, so there is nothing to carry over.
            return;
        }
        if cx.plan.quick_check.placed_since.is_some() || cx.ledger.history.has_earlier_pass {
            let saved = state_files::read(&file).ok().and_then(|bytes| Changes::from_bytes(&bytes));
            // If this attempt is killed, the next one must not treat the old counts as complete.
            let is_removed = state_files::remove(&file).is_ok();
            if !is_removed || saved.as_ref().is_none_or(|saved| saved.notes.has(CauseKind::CountsIncomplete))
            {
                cx.ledger.note(CauseKind::CountsIncomplete, INCOMPLETE);
            }
            cx.ledger.totals.changes.add(&saved.unwrap_or_default());
        }
        self.tally.saved_at = Some(file);
    }

    /// Saves the counts for the next attempt.
    pub(crate) fn save_changes(&mut self, cx: &Context) {
        if let Some(file) = self.tally.saved_at.take()
            && let Err(error) = state_files::write(&file, &cx.ledger.totals.changes.to_bytes())
        {
            tracing::debug!(%error, "cannot save the change counts for the next attempt");
        }
    }

    /// Counts an entry that was processed without an error, or remembers it until it has its final name.
    pub(crate) fn count_entry(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        forecast: &Forecast,
        done: &EntryOutcome,
    ) {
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
            _ if cx.plan.is_dry_run() || kind == EntryKind::Directory => self.count(cx, pending),
            EntryOutcome::Opened(opened) if matches!(opened.opening, Opening::Write(_)) => {
                self.tally.objects.insert(opened.object, pending);
            }
            EntryOutcome::Stored(_) | EntryOutcome::Copied => self.tally.staged.push(pending),
            _ => self.count(cx, pending),
        }
    }

    /// Counts the staged entries after a flush, except those that failed.
    pub(crate) fn count_published(&mut self, cx: &mut Context, failures: &[Failure]) {
        let failed: HashSet<&[u8]> = failures.iter().map(|failure| failure.path.as_slice()).collect();
        self.tally.publishing = 0;
        for pending in std::mem::take(&mut self.tally.staged) {
            if !failed.contains(pending.name.as_slice()) {
                self.count(cx, pending);
            }
        }
    }

    /// Counts a change, unless the entry still waits for a directory to be deleted.
    pub(crate) fn count(&mut self, cx: &mut Context, pending: Pending) {
        if !self.tally.is_new(&pending.name) {
            return;
        }
        if pending.file_bytes.is_some() && cx.plan.metadata.hard_links {
            cx.sent.insert(&pending.name, SeenAs::Replacement);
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
            cx.ledger.totals.changes.note(pending.change, &pending.name, bytes);
        }
    }

    /// Counts the changes of the last steps of the job. Called before directories get their metadata.
    pub(crate) fn count_last_changes(&mut self, cx: &mut Context) {
        if cx.shared_inodes.has_overflowed && cx.plan.metadata.hard_links {
            cx.ledger.note(CauseKind::HardLinks, UNTRACKED_LINKS);
        }
        if !cx.plan.report.counts {
            return;
        }
        cx.ledger.totals.changes.add(&std::mem::take(&mut self.tally.directory_metadata));
        if cx.tree.applies_root_metadata()
            && !cx.plan.hides_destination
            && cx.tree.may_change_root()
            && let Some((header, extra)) = cx.tree.root_entry.clone()
            && directory_differs(cx, b"", &header, &extra)
        {
            cx.ledger.totals.changes.note(Change::Metadata, b".", 0);
        }
    }

    /// Counts each file that waited to replace a directory, if it has replaced it.
    pub(crate) fn count_deferred(&mut self, cx: &mut Context) {
        let deferred = std::mem::take(&mut self.tally.deferred);
        let mut record = Vec::new();
        let mut start = 0;
        // The read after the last record fails.
        while let Ok(next) = deferred.read(start, &mut record) {
            start = next;
            if let Some(([code, bytes @ ..], name)) = record.split_first_chunk::<9>()
                && let Some(change) = Change::ALL.iter().find(|change| **change as u8 == *code)
                && cx.tree.stat_of(name).is_some_and(|stat| kind_of(&stat) != Some(Type::Directory))
            {
                cx.ledger.totals.changes.note(*change, name, u64::from_le_bytes(*bytes));
            }
        }
    }
}

/// The capacity of a hash table with 2²⁰ buckets, which takes 9 MB.
const RECENT_MAX: usize = 7 << 17;
const UNTRACKED_LINKS: &str = "hard links that were split at the source may remain, because the receiver's state \
    directory has no space to track them; free some there";
const INCOMPLETE: &str =
    "the change counts omit an earlier attempt, because the receiver was killed during it";
