//! The receiver's copy of a job's file list ([`FileListHead`]). It restores the entries that a pack refers to, and keeps
//! this run's list for the next one. The restored entries pass all checks and comparisons, as if they had been sent.
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::codec::{CodecError, Encoded as _};
use dwcp_abi::wire::{
    CHUNK_BYTES, Entry, EntryKind, FILE_LIST_BYTES_MAX, FileListHead, FileListStep, Pack, PackBody,
};
use dwcp_compression::content_id;
use dwcp_outcome::{Cause, CauseKind};

use crate::error::{Failure, TreeError};
use crate::listed_entry::append_listed;
use crate::run_cache::RunCache;

#[derive(Debug, Default)]
pub(crate) struct ReceivedList {
    /// The cache from which the lists of this peer get their names. The first pack with a head takes it.
    of_peer: Option<RunCache>,
    old: Option<File>,
    new: Option<(RunCache, File)>,
    expects_no_requests: bool,
    /// A reply of this attempt has requested a file.
    pub(super) has_requests: bool,
}

impl ReceivedList {
    pub(super) fn new(of_peer: Option<RunCache>) -> Self {
        Self { of_peer, ..Self::default() }
    }

    /// Returns all entries of a pack, in order. `copied` gets the bytes of those that come from the previous list.
    pub(super) fn expand<'a>(
        &mut self,
        head: FileListHead,
        body: PackBody<'a>,
        copied: &'a mut Vec<u8>,
    ) -> Result<Vec<Entry<'a>>, TreeError> {
        if let Some(of_peer) = self.of_peer.take() {
            let cache = of_peer.with(&head.key);
            self.old = cache.open().ok();
            self.new = cache.create().inspect_err(|error| cache.report(error)).ok().map(|file| (cache, file));
        }
        self.expects_no_requests |= head.expects_no_requests;
        let steps: Vec<_> =
            body.steps.iter().map(|step| FileListStep::decode(step)).collect::<Result<_, _>>()?;
        self.read_copies(&steps, copied)?;
        if content_id(copied) != head.copied {
            return Err(stale(LOST));
        }
        let (mut literal, mut copied, mut entries) = (Pack::new(body.entries), &copied[..], Vec::new());
        for step in steps {
            for _ in 0..step.literal {
                entries.push(literal.next().ok_or(CodecError::Truncated)??);
            }
            let (copy, rest) = copied.split_at(step.length as usize);
            copied = rest;
            for entry in Pack::new(copy) {
                let mut entry = entry?;
                if entry.header.kind == EntryKind::Offered {
                    // Zero is not the number of an offer.
                    entry.header.object = head.offer_id.max(1);
                }
                entries.push(entry);
            }
        }
        for entry in literal {
            entries.push(entry?);
        }
        self.keep(head, &entries);
        Ok(entries)
    }

    fn read_copies(&self, steps: &[FileListStep], copied: &mut Vec<u8>) -> Result<(), TreeError> {
        let (value, max) = (steps.iter().map(|step| u64::from(step.length)).sum(), u64::from(CHUNK_BYTES));
        if value > max {
            return Err(CodecError::TooLarge { field: "copied entries of a pack", value, max }.into());
        }
        for step in steps {
            let start = copied.len();
            copied.resize(start + step.length as usize, 0);
            let read = |old: &File| old.read_exact_at(&mut copied[start..], step.start.into()).ok();
            self.old.as_ref().and_then(read).ok_or_else(|| stale(LOST))?;
        }
        Ok(())
    }

    /// Writes a pack's part of the new list. Packs arrive in any order, and some of them twice.
    fn keep(&mut self, head: FileListHead, entries: &[Entry<'_>]) {
        let Some((cache, file)) = &self.new else { return };
        let mut listed = Vec::new();
        for entry in entries {
            append_listed(entry, head.lists_all_files, &mut listed);
        }
        if u64::from(head.offset) + listed.len() as u64 <= FILE_LIST_BYTES_MAX.into()
            && let Err(error) = RunCache::write_at(file, &listed, head.offset.into())
        {
            cache.report(&error);
            self.new = None;
        }
    }

    /// Keeps the new list once all packs have arrived. Fails if the sender has ended its scan although files are missing.
    pub(super) fn finish(&mut self, has_open_offers: bool) -> Result<(), TreeError> {
        if self.expects_no_requests && (self.has_requests || has_open_offers) {
            return Err(stale("the destination has changed since the previous run"));
        }
        if let Some((cache, file)) = self.new.take() {
            cache.replace(&file);
        }
        Ok(())
    }
}

fn stale(why: &str) -> TreeError {
    let cause = Cause::new(CauseKind::StaleFileList, format!("{why}; the job compares all files again"));
    TreeError::Destination(Failure::new(cause, b"", None))
}

const LOST: &str = "the receiver does not have the file list of the previous run";
