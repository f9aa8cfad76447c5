//! Examines a regular file, and reads or hashes its content if the entry needs that.
use std::borrow::Cow;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::wire::{ContentDigest, EntryExtension, ErrorCode, SkipReason};
use dwcp_compression::id_of_digest;
use dwcp_sys::arena::Arena;
use nix::dir::Type;
use nix::sys::stat::FileStat;

use super::{Examination, without_records};
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::{atime, kind_of};
use crate::policies::OnChange;
use crate::source::directory::CountedDescriptor;
use crate::source::entry::{Body, Demand, Examined, Object, Payload};
use crate::source::offers::Proof;
use crate::storage::clock_tick::await_next_tick;
use crate::storage::cold_pages::ColdPages;
use crate::storage::consistency::{Timestamps, compare_with_status};
use crate::storage::content::Content;
use crate::storage::digest::DigestKind;
use crate::storage::extents::{allocated, has_large_holes};
use crate::storage::file_system::FileSystem;
use crate::storage::stamp::FileStamp;

impl Examination<'_> {
    /// Examines a file by its status alone, because most files of a repeated transfer are never read. As in
    /// rsync, an unreadable file is then an error only if its content is needed. Returns `None` if it must be opened.
    pub(super) fn by_status(&self) -> Option<Examined> {
        let examiner = self.examiner;
        if !examiner.needs_only_status(self.name) {
            return None;
        }
        // The caller's attempt to open the file reports an error.
        let stat = self.stat().ok()?;
        let size = stat.st_size.unsigned_abs();
        // Some file systems store a tiny file in its inode, so it has no blocks although it has no hole.
        let is_dense = stat.st_blocks.unsigned_abs() * 512 >= size || size < HOLE_BYTES_MIN;
        if kind_of(&stat) != Some(Type::File) || !examiner.sizes.contains(&size) || !is_dense {
            return None;
        }
        let payload = if examiner.plan.content.only_announces {
            (size <= examiner.inline_bytes_max && !examiner.is_linked(&stat)).then_some(Payload::Unopened)
        } else {
            examiner.offers(self.name, &stat).then_some(Payload::Offered)
        };
        let mut examined = without_records(stat, Body::File(payload?));
        examiner.push_owners(&stat, &mut examined.records.list);
        Some(examined)
    }

    pub(super) fn file(
        &self,
        file: OwnedFd,
        mut stat: FileStat,
        arena: &mut Arena,
    ) -> Result<Examined, EntryError> {
        let examiner = self.examiner;
        // An offered file has been selected, and recorded as the first of its names.
        let is_new = self.name.offer().is_none();
        if is_new && !examiner.sizes.contains(&stat.st_size.unsigned_abs()) {
            return Ok(without_records(stat, Body::Skipped(SkipReason::Unselected)));
        }
        if is_new && examiner.is_linked(&stat) && self.name.demand < Demand::FirstName {
            return Ok(without_records(stat, Body::File(Payload::Unread(Demand::FirstName))));
        }
        let mut records = examiner.records(&file, self.path, &stat);
        if !is_new {
            records.error = None;
        }
        if examiner.plan.records.access_times {
            records.list.push(&atime::record(&stat));
        }
        let is_announced = examiner.plan.content.only_announces || self.name.demand == Demand::Object;
        let small = if is_announced { None } else { self.small(&file, &mut stat, &mut records.list, arena)? };
        let payload = small.map_or_else(|| self.announce(file, &stat, &mut records.list), Ok)?;
        Ok(Examined { stat, records, body: Body::File(payload) })
    }

    /// Offers or reads a file. Returns `None` if it is too large for a pack.
    fn small(
        &self,
        file: &OwnedFd,
        stat: &mut FileStat,
        list: &mut ExtraList,
        arena: &mut Arena,
    ) -> Result<Option<Payload>, EntryError> {
        let examiner = self.examiner;
        if examiner.offers(self.name, stat) && self.offer(file, stat, list) {
            return Ok(Some(Payload::Offered));
        }
        Ok(self.read_inline(file, stat, list, arena)?.map(Payload::Inline))
    }

    /// Adds the records of an offer. Returns false if the offer needs a digest and the file changes or cannot be read;
    /// the caller then tries to send the file.
    fn offer(&self, file: &OwnedFd, stat: &FileStat, list: &mut ExtraList) -> bool {
        let requested = self.name.offer().map_or(Proof::None, |offer| offer.proof);
        let proof = if self.examiner.plan.content.attaches_digests { Proof::Digest } else { requested };
        if proof != Proof::None {
            let Ok(digest) = self.digest(file, stat, DigestKind::Blake3) else { return false };
            // If the record does not fit next to the others, the receiver requests the file.
            list.push(&if proof == Proof::Digest {
                EntryExtension::Digest(ContentDigest { digest })
            } else {
                EntryExtension::Content(id_of_digest(&digest))
            });
        }
        self.push_allocated(file, stat, list);
        true
    }

    /// Examines a file whose content is sent separately, or not at all in a dry run.
    pub(super) fn announce(
        &self,
        file: OwnedFd,
        stat: &FileStat,
        list: &mut ExtraList,
    ) -> Result<Payload, EntryError> {
        let examiner = self.examiner;
        let size = stat.st_size.unsigned_abs();
        let is_hashed = examiner.plan.content.attaches_digests;
        if is_hashed && size > HASHED_AHEAD_BYTES_MAX && self.name.demand < Demand::Complete {
            return Ok(Payload::Unread(Demand::Complete));
        }
        // Equal files must get the same kind of digest, even if only one of them has holes.
        if examiner.plan.content.verified_bytes.is_some() {
            list.push(&EntryExtension::Sparse(&self.digest(&file, stat, DigestKind::SparseBlake3)?));
            return Ok(Payload::Readable);
        }
        let file = Arc::new(file);
        let content = Content::with_stamp(Arc::clone(&file), FileStamp::of(stat));
        let is_sent = !examiner.plan.content.only_announces;
        if is_sent {
            await_next_tick(&FileStamp::of(stat));
            // This precedes the hashing, so that a cold file is read from its storage only once.
            content.keep_pages();
        }
        let is_sparse =
            examiner.is_for_transfer && allocated(&file, stat).is_some() && has_large_holes(&file, size);
        let mut sparse_digest = None;
        if is_hashed && is_sparse {
            sparse_digest = self.announced_digest(&file, stat, DigestKind::SparseBlake3)?;
        } else if is_hashed && let Some(digest) = self.announced_digest(&file, stat, DigestKind::Blake3)? {
            // If the digest does not fit next to the other records, the file is sent.
            list.push(&EntryExtension::Digest(ContentDigest { digest }));
        }
        self.push_allocated(&file, stat, list);
        if is_sparse {
            list.push(&EntryExtension::Sparse(sparse_digest.as_ref().map_or(&[], |digest| digest)));
        }
        if !is_sent {
            return Ok(Payload::Readable);
        }
        Ok(Payload::Object(Box::new(Object {
            similar: examiner.sent.as_ref().map(|sent| sent.similar_files(self.path, &content)),
            content: Arc::new(content),
            file,
            is_sparse,
            examined_at: Instant::now(),
            _counted: CountedDescriptor::new(),
        })))
    }

    /// As [`Examination::digest`]. A changing file has no digest, so the receiver requests it, and the final check
    /// decides about it. Only a strict dry run fails here, because it reads nothing later.
    fn announced_digest(
        &self,
        file: &OwnedFd,
        stat: &FileStat,
        kind: DigestKind,
    ) -> Result<Option<[u8; 32]>, EntryError> {
        let policy = self.examiner.plan.content;
        let may_change = !policy.only_announces || policy.on_change != OnChange::Fail;
        match self.digest(file, stat, kind) {
            Err(error) if error.cause.code() == ErrorCode::Changed && may_change => Ok(None),
            result => result.map(Some),
        }
    }

    /// The digest of a file's content, for a receiver that compares content before it requests the file.
    fn digest(&self, file: &OwnedFd, stat: &FileStat, kind: DigestKind) -> Result<[u8; 32], EntryError> {
        self.examiner.settle();
        let read = || {
            if let Some(bytes) = self.examiner.plan.content.verified_bytes {
                return kind.of_stored_file(file, bytes.min(stat.st_size.unsigned_abs()));
            }
            let cold = self.cold_pages(file, stat);
            let digest = kind.of_file(file, stat.st_size.unsigned_abs());
            cold.evict(file);
            digest
        };
        let digest = read().map_err(|errno| self.error(errno))?;
        let is_consistent = match compare_with_status(file, stat) {
            Timestamps::Same => true,
            Timestamps::Inconclusive => read() == Ok(digest),
            Timestamps::Modified => false,
        };
        match digest {
            Some(digest) if is_consistent => Ok(digest),
            _ => Err(self.changed()),
        }
    }

    /// The cold pages of a small file. The readers of a large one use [`crate::DropBehind`].
    pub(super) fn cold_pages(&self, file: &OwnedFd, stat: &FileStat) -> ColdPages {
        let size = stat.st_size.unsigned_abs();
        if size > self.examiner.inline_bytes_max {
            ColdPages::default()
        } else {
            ColdPages::find(file, &self.file_system(file, stat), 0..size)
        }
    }

    /// A file is on another file system than its directory if it is a bind mount, or in a layer of an overlay.
    pub(super) fn file_system(&self, file: &OwnedFd, stat: &FileStat) -> Cow<'_, Arc<FileSystem>> {
        if stat.st_dev == self.parent.device {
            Cow::Borrowed(&self.parent.system)
        } else {
            Cow::Owned(FileSystem::with_device(file, stat.st_dev))
        }
    }

    /// Records the allocated size of a file with holes, so that it stays as sparse at the destination. With `--sparse`,
    /// every file claims to have a hole, which makes the receiver skip its pages of zeros.
    pub(super) fn push_allocated(&self, file: &OwnedFd, stat: &FileStat, list: &mut ExtraList) {
        let mut bytes = allocated(file, stat);
        if self.examiner.plan.content.makes_holes {
            bytes = stat.st_size.unsigned_abs().checked_sub(1).map(|most| bytes.unwrap_or(most).min(most));
        }
        if let Some(bytes) = bytes {
            list.push(&EntryExtension::Allocated(bytes));
        }
    }
}

/// The receiver makes holes of whole pages only.
const HOLE_BYTES_MIN: u64 = 4096;
/// A larger file is hashed when it is next in the pack. Its hashing alone fills the window.
const HASHED_AHEAD_BYTES_MAX: u64 = 16 << 20;
