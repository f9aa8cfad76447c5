//! Writes files at the end of a job from other files of the destination: small files that the sender has offered as copies
//! of other entries, and moved files whose old names stay.
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{
    Entry, EntryExtension, EntryHeader, EntryKind, ErrorCode, check_name, extension_records,
};

use super::index::Version;
use super::lookup::{read_verified, with_content};
use super::pending::PendingFile;
use crate::destination::target::IsOnlyEntry;
use crate::digest::DigestKind;
use crate::error::{EntryError, Failures, TreeError};
use crate::options::Options;
use crate::paths::beneath::open_inside;
use crate::paths::regular::open_regular;
use crate::paths::temp_name::{has_temporary, split};
use crate::receive::compare::quick_check::digest;
use crate::receive::deletion::seen_names::SeenAs;
use crate::receive::receiver::{Receiver, error, stop};
use crate::receive::write::large_files::{OpenedObject, Opening};
use crate::receive::write::write_entry::{EntryOutcome, Store};
use crate::storage::copy::copy_data;
use crate::window::Operation;

impl Store<'_> {
    /// Returns whether an offered file will be written at the end. Packs are reordered, so its original may not be here yet.
    pub(super) fn defer_copy(&mut self, entry: &Entry<'_>) -> bool {
        if self.reuse.copies.contains(entry.name) || self.reuse.moves.pending.contains(entry.name) {
            return true;
        }
        let from = extension_records(entry.extra).find_map(|record| match record {
            Ok(EntryExtension::CopyOf(path)) => Some(path),
            _ => None,
        });
        let Some((from, digest)) = from.zip(digest(entry)) else { return false };
        let is_deferred = self.may_defer
            && !Version::of_header(&entry.header).is_large()
            && check_name(from).is_ok()
            && !has_temporary(from)
            && self.reuse.search.bounds.is_readable(from)
            && self.reuse.copies.push(&PendingFile {
                entry: *entry,
                from,
                digest_kind: DigestKind::Blake3,
                digest,
                ctime_ns: 0,
            });
        if is_deferred {
            self.savings.copied += entry.header.size;
        }
        is_deferred
    }
}

impl Receiver {
    /// Whether a file may count as received although it is written only at the end. These options need each file sooner, or
    /// put the file that it comes from under another path.
    pub(crate) fn may_defer_files(&self) -> bool {
        use dwcp_abi::wire::SyncFlag::{Atimes, RemoveSourceFiles};
        let options = &self.options;
        options.baselines
            && !options.write_only
            && !options.overwrites
            && options.renames_plainly()
            && self.fake_super.is_none()
            && self.directories.kept_links.is_none()
            && !self.sync.spec.flags.has_any(&[RemoveSourceFiles, Atimes])
    }

    /// Writes the deferred copies, and gives the moved files their new names. All other files must be in place.
    pub(crate) fn place_reused(&mut self, failures: &mut Failures) -> Result<(), TreeError> {
        self.reuse.end_search();
        let copies = std::mem::take(&mut self.reuse.copies);
        let Some(root) = self.destination.opened().cloned() else { return Ok(()) };
        let mut result = Ok(());
        let listed = copies.for_each_batch(|files| {
            if result.is_err() {
                return;
            }
            // Only what this job has sent may be copied, because the rules of the search were not applied.
            let admitted = files
                .iter()
                .map(|file| self.sent.may_have(file.from, SeenAs::Other).then_some(file))
                .collect();
            let contents = root.window.map(Operation::Read, admitted, |file: Option<&PendingFile<'_>>| {
                let PendingFile { entry, from, digest, .. } = file?;
                let (parent, leaf) = split(from);
                read_verified(&open_regular(open_inside(&*root, parent).ok()?, leaf)?.0, entry, *digest)
            });
            result = files
                .iter()
                .zip(contents)
                .try_for_each(|(file, content)| self.write_small(file, content, failures));
        });
        result.and(listed.map_err(|entry_error| error(stop(entry_error), b"", None)))?;
        self.place_moves(failures)?;
        self.publish_into(failures)
    }

    pub(super) fn publish_into(&mut self, failures: &mut Failures) -> Result<(), TreeError> {
        self.publish()?.into_iter().for_each(|failure| failures.push(failure));
        Ok(())
    }

    /// Writes a verified copy of `from`. A small file is only staged.
    pub(super) fn write_copy(
        &mut self,
        file: &PendingFile<'_>,
        from: &OwnedFd,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        let PendingFile { entry, digest_kind, digest, .. } = *file;
        if entry.header.kind == EntryKind::Offered {
            return self.write_small(file, read_verified(from, &entry, digest), failures);
        }
        let EntryHeader { object, size, .. } = entry.header;
        self.objects.forget_settled();
        let Some(EntryOutcome::Opened(OpenedObject { opening: Opening::Write(partial), .. })) =
            self.write_again(&entry, failures)?
        else {
            return Ok(());
        };
        let copied =
            copy_data(from, &partial.file, size).and_then(|()| digest_kind.of_file(&partial.file, size));
        drop(partial);
        if copied != Ok(Some(digest)) {
            self.remove_object(object);
            let Err(errno) = copied else { return Err(source_changed(entry.name)) };
            return self.fail_late(
                EntryError::system(errno, "copy it from its old name", entry.name),
                entry.name,
                failures,
            );
        }
        match self.commit(object) {
            Err(TreeError::Entry(failure)) => failures.push(failure),
            committed => committed?,
        }
        Ok(())
    }

    fn write_small(
        &mut self,
        file: &PendingFile<'_>,
        content: Option<Vec<u8>>,
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        let content = content.ok_or_else(|| source_changed(file.entry.name))?;
        self.write_again(&with_content(&file.entry, &content), failures)?;
        if self.staged.is_full() { self.publish_into(failures) } else { Ok(()) }
    }

    /// Stores an entry that was checked and counted on arrival, whatever has its name. Returns `None` if it fails.
    fn write_again(
        &mut self,
        entry: &Entry<'_>,
        failures: &mut Failures,
    ) -> Result<Option<EntryOutcome>, TreeError> {
        let options = self.options;
        self.options = Options {
            skip_unchanged: false,
            checksum: false,
            placed_since: None,
            baselines: false,
            ..options
        };
        let applied = self.apply(entry, IsOnlyEntry::No);
        self.options = options;
        applied?
            .map(Some)
            .or_else(|entry_error| self.fail_late(entry_error, entry.name, failures).map(|()| None))
    }

    /// Records the failure of a file that the sender takes for received.
    pub(super) fn fail_late(
        &mut self,
        entry_error: EntryError,
        path: &[u8],
        failures: &mut Failures,
    ) -> Result<(), TreeError> {
        if entry_error.stops_job {
            return Err(error(entry_error, path, None));
        }
        failures.push(entry_error.of(path, None));
        self.errors += 1;
        self.totals.failed += 1;
        Ok(())
    }
}

/// The sender no longer has the file open, so only another attempt can deliver it.
pub(super) fn source_changed(path: &[u8]) -> TreeError {
    let text = "the file that it is copied from has changed at the destination: the job is retried";
    error(stop(EntryError::new(ErrorCode::Again, path, text)), path, None)
}
