//! Adds the entry of a [`Provider`](crate::Provider) to a pack. The entry is a regular file, and is an object at any size.
use std::sync::Arc;

use dwcp_abi::wire::{
    CHUNK_BYTES, ContentDigest, EntryExtension, EntryHeader, EntryKind, ErrorCode, FLAG_ONLY_ENTRY,
    SkipReason,
};
use dwcp_engine::Hash;
use nix::unistd::{getegid, geteuid};

use super::entry::changed_error;
use super::pack_entry::{Visited, skip};
use super::scanner::Scanner;
use super::scattered_pack::ScatteredPack;
use super::similar::SimilarFiles;
use super::source_file::FoundObject;
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::storage::content::Content;
use crate::storage::digest::DigestKind;
use crate::storage::extents::are_holes_large;

impl Scanner {
    pub(super) fn visit_provided(
        &mut self,
        path: &[u8],
        content: &Arc<Content>,
        pack: &mut ScatteredPack,
    ) -> Result<Visited, EntryError> {
        let plan = self.examiner.plan;
        if plan.content.removes_sources {
            return Err(EntryError::new(
                ErrorCode::Forbidden,
                path,
                "is not a file, so it cannot be removed",
            ));
        }
        let size = content.size();
        if !self.examiner.sizes.contains(&size) {
            return Ok(skip(SkipReason::Unselected, path, pack));
        }
        let mut list = ExtraList::default();
        let is_sparse = self.push_content_records(path, content, &mut list)?;
        let is_sent =
            !plan.content.only_announces && !plan.walk.only_shows && plan.content.verified_bytes.is_none();
        let catalog = if is_sent { self.examiner.sent.as_ref() } else { None };
        let similar = catalog.map_or(SimilarFiles::NOTHING, |catalog| catalog.similar_files(path, content));
        similar.push_records(&mut list);
        let flags = if self.walk.sources.all.len() == 1 { FLAG_ONLY_ENTRY } else { 0 };
        let object = self.objects + 1;
        let header = EntryHeader { flags, object, ..provided_header(EntryKind::Object, content) };
        if pack.append_with(header, path, list.as_bytes(), &[]).is_err() {
            return Ok(Visited::PackFull);
        }
        self.objects = object;
        let ctime = content.stamp().ctime;
        self.ctime_sum =
            self.ctime_sum.wrapping_add(ctime.0.wrapping_mul(1_000_000_000)).wrapping_add(ctime.1);
        if !is_sent {
            return Ok(Visited::Packed(0));
        }
        Ok(Visited::Object(FoundObject::new(object, content, similar, is_sparse)))
    }

    /// Adds the digest and the records on holes. Returns whether they offer a sparse digest.
    fn push_content_records(
        &self,
        path: &[u8],
        content: &Content,
        list: &mut ExtraList,
    ) -> Result<bool, EntryError> {
        let policy = self.examiner.plan.content;
        let size = content.size();
        // A verification compares only digests, which must be of one kind whether or not a file has holes.
        if let Some(bytes) = policy.verified_bytes {
            list.push(&EntryExtension::Sparse(&digest(
                path,
                content,
                DigestKind::SparseBlake3,
                bytes.min(size),
            )?));
            return Ok(true);
        }
        if policy.attaches_digests {
            let digest = digest(path, content, DigestKind::Blake3, size)?;
            list.push(&EntryExtension::Digest(ContentDigest { digest }));
        }
        let data_bytes: u64 = content.data_extents(CHUNK_BYTES.into()).iter().map(|data| data.length).sum();
        // With `--sparse`, the entry claims to have a hole, which makes the receiver skip its pages of zeros.
        let allocated = if policy.makes_holes { data_bytes.min(size.saturating_sub(1)) } else { data_bytes };
        if allocated < size {
            list.push(&EntryExtension::Allocated(allocated));
        }
        let is_sparse = self.examiner.is_for_transfer && are_holes_large(size, data_bytes);
        if is_sparse {
            list.push(&EntryExtension::Sparse(&[]));
        }
        Ok(is_sparse)
    }
}

/// A provider has neither an owner nor a mode, so its entry is private to the user of this process.
pub(super) fn provided_header(kind: EntryKind, content: &Content) -> EntryHeader {
    let mtime = content.stamp().mtime;
    EntryHeader {
        size: content.size(),
        mode: 0o600,
        uid: geteuid().as_raw(),
        gid: getegid().as_raw(),
        mtime_s: mtime.0,
        mtime_ns: mtime.1.clamp(0, 999_999_999) as u32,
        ..EntryHeader::bare(kind)
    }
}

fn digest(path: &[u8], content: &Content, kind: DigestKind, size: u64) -> Result<Hash, EntryError> {
    let digest = content.digest(kind, size).map_err(|errno| EntryError::system(errno, "read it", path))?;
    match digest {
        Some(digest) if content.has_same_stamp() => Ok(digest),
        _ => Err(changed_error(path)),
    }
}
