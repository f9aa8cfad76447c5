//! Writes files from other files of the destination: small files that the sender offers as copies of other entries, and
//! moved files whose old names stay.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::{
    Entry, EntryExtension, EntryHeader, EntryKind, ErrorCode, check_name, extension_records,
};
use dwcp_sys::payload_counters::COPIED;

use super::Reuse;
use super::index::Version;
use super::lookup::{read_verified, with_content};
use super::pending::PendingFile;
use crate::destination::dir_cache::Directory;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failures, TreeError};
use crate::paths::beneath::open_inside;
use crate::paths::regular::open_regular;
use crate::paths::temp_name::{has_temporary, split};
use crate::receive::compare::quick_check::digest;
use crate::receive::context::Context;
use crate::receive::deletion::deleting::Deletion;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::receiver::{error, stop};
use crate::receive::write::large_files::{OpenedObject, Opening};
use crate::receive::write::write_entry::{EntryOutcome, Store};
use crate::receive::write::writer::Writer;
use crate::source::COPIED_BYTES_MIN;
use crate::storage::copy::copy_data;

impl Reuse {
    /// Returns whether this is the job's first entry that is offered as a copy.
    pub(crate) fn note_first_copy(&mut self, entry: &Entry<'_>) -> bool {
        let is_first =
            !self.has_copies && entry.header.kind == EntryKind::Offered && original_path(entry).is_some();
        self.has_copies |= is_first;
        is_first
    }
}

impl Store<'_> {
    /// Keeps the content of a small file for its copies. Many jobs have none, so that starts with the first copy, unless
    /// reading an original back would wait for a server.
    pub(crate) fn remember_content(&mut self, entry: &Entry<'_>) {
        let is_worthwhile = self.reuse.has_copies || !self.root.capabilities.is_local();
        if is_worthwhile && self.may_defer && entry.content.len() >= COPIED_BYTES_MIN {
            COPIED.add(entry.content.len());
            self.reuse.received.insert(entry.name, entry.content.to_vec());
        }
    }

    /// Handles a file that is offered as a copy of another entry. If that is gone or differs, the file is requested.
    pub(super) fn copy_original(
        &mut self,
        parent: &Arc<Directory>,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Option<Result<EntryOutcome, EntryError>> {
        let from = original_path(entry)?;
        let digest = digest(entry)?;
        let is_allowed = self.may_defer
            && !Version::of_header(&entry.header).is_large()
            && check_name(from).is_ok()
            && !has_temporary(from)
            && self.reuse.search.bounds.is_readable(from);
        is_allowed.then(|| match self.read_original(from, entry, digest) {
            Some(content) => {
                self.savings.copied += entry.header.size;
                self.inline(Arc::clone(parent), leaf, &with_content(entry, &content))
                    .map(|_| EntryOutcome::Copied)
            }
            // Packs are reordered, so the original may still be in transit.
            None if self.is_early && self.postponed.takes_offers() => Ok(EntryOutcome::Postponed),
            None => Ok(EntryOutcome::Wanted(None)),
        })
    }

    fn read_original(&self, path: &[u8], entry: &Entry<'_>, digest: [u8; 32]) -> Option<Vec<u8>> {
        if let Some(content) = self.reuse.received.get(path) {
            let is_equal = content.len() as u64 == entry.header.size && blake3::hash(content) == digest;
            return is_equal.then(|| content.to_vec());
        }
        // Only what this job has sent may be copied, because the rules of the search were not applied.
        if !self.sent.may_have(path, SeenAs::Other) {
            return None;
        }
        let (parent, leaf) = split(path);
        let waiting = self.waiting.name_of(path).ok()?;
        let (file, _) =
            open_regular(open_inside(self.root, parent).ok()?, waiting.as_deref().unwrap_or(leaf))?;
        read_verified(&file, entry, digest)
    }
}

impl Writer {
    /// Gives the moved files their new names.
    pub(crate) fn place_reused(
        &mut self,
        cx: &mut Context,
        deletion: &mut Deletion,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        self.reuse.end_search();
        self.place_moves(cx, deletion, failures)?;
        self.publish_into(cx, failures)
    }

    /// Writes a verified copy of `from`. A small file is only staged.
    pub(super) fn write_copy(
        &mut self,
        cx: &mut Context,
        file: &PendingFile<'_>,
        from: &OwnedFd,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        let PendingFile { entry, digest_kind, digest, .. } = *file;
        if entry.header.kind == EntryKind::Offered {
            return self.write_small(cx, file, read_verified(from, &entry, digest), failures);
        }
        let EntryHeader { object, size, .. } = entry.header;
        self.objects.forget_settled();
        let Some(EntryOutcome::Opened(OpenedObject { opening: Opening::Write(partial), .. })) =
            self.write_again(cx, &entry, failures)?
        else {
            return Ok(());
        };
        let copied =
            copy_data(from, &partial.file, size).and_then(|()| digest_kind.of_file(&partial.file, size));
        drop(partial);
        if copied != Ok(Some(digest)) {
            self.remove_object(cx, object);
            let Err(errno) = copied else { return Err(source_changed(entry.name)) };
            return cx.ledger.fail_late(
                EntryError::system(errno, "copy it from its old name", entry.name),
                entry.name,
                failures,
            );
        }
        match self.commit(cx, object) {
            Err(TreeError::Entry(failure)) => failures.push(failure),
            committed => committed?,
        }
        Ok(())
    }

    fn write_small(
        &mut self,
        cx: &mut Context,
        file: &PendingFile<'_>,
        content: Option<Vec<u8>>,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        let content = content.ok_or_else(|| source_changed(file.entry.name))?;
        self.write_again(cx, &with_content(&file.entry, &content), failures)?;
        if self.staged.is_full() { self.publish_into(cx, failures) } else { Ok(()) }
    }

    /// Stores an entry that was checked and counted on arrival, whatever has its name. Returns `None` if it fails.
    fn write_again(
        &mut self,
        cx: &mut Context,
        entry: &Entry<'_>,
        failures: &mut Failures,
    ) -> Result<Option<EntryOutcome>, TreeError> {
        let plan = cx.plan;
        cx.plan = plan.without_comparison();
        cx.plan.reuse.baselines = false;
        cx.plan.space.postpones_objects = false;
        let applied = self.write(cx, entry, IsOnlyEntry::No);
        cx.plan = plan;
        applied?
            .map(Some)
            .or_else(|entry_error| cx.ledger.fail_late(entry_error, entry.name, failures).map(|()| None))
    }
}

fn original_path<'a>(entry: &Entry<'a>) -> Option<&'a [u8]> {
    extension_records(entry.extra).find_map(|record| match record {
        Ok(EntryExtension::CopyOf(path)) => Some(path),
        _ => None,
    })
}

/// The sender no longer has the file open, so only another attempt can deliver it.
pub(super) fn source_changed(path: &[u8]) -> TreeError {
    let text = "the file that it is copied from has changed at the destination: the job is retried";
    error(stop(EntryError::new(ErrorCode::Again, path, text)), path, None)
}
