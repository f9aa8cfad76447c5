//! Reads a small file into an arena and encodes its entry around the content, so that it can be sent from there.
use std::os::fd::OwnedFd;

use dwcp_abi::wire::{EntryHeader, EntryKind, ErrorCode, PackWriter};
use dwcp_sys::arena::Arena;
use nix::sys::stat::FileStat;

use super::Examination;
use crate::error::EntryError;
use crate::metadata::entry_extensions::ExtraList;
use crate::metadata::header;
use crate::source::duplicates::content_key;
use crate::source::entry::Inline;
use crate::source::source_file::{Read, ReadOptions, ReadTarget, SIZELESS, read_whole};

impl Examination<'_> {
    /// Returns `None` if the file is too large for a pack.
    pub(super) fn read_inline(
        &self,
        file: &OwnedFd,
        stat: &mut FileStat,
        list: &mut ExtraList,
        arena: &mut Arena,
    ) -> Result<Option<Inline>, EntryError> {
        let examiner = self.examiner;
        let options = ReadOptions {
            system: &self.file_system(file, stat),
            bytes_max: examiner.inline_bytes_max,
            has_fake_status: examiner.plan.records.reads_fake_status,
            on_change: examiner.plan.content.on_change,
        };
        let records_bytes = list.len();
        let mut draft = Draft { examination: self, file, list, records_bytes, arena };
        let cold = self.cold_pages(file, stat);
        let read = read_whole(file, stat, options, &mut draft, &|| examiner.settle());
        cold.evict(file);
        match read.map_err(|errno| self.error(errno))? {
            Read::Whole { length, flags } => draft.finish(stat, length, flags).map(Some),
            Read::Large => {
                list.truncate(records_bytes);
                Ok(None)
            }
            Read::Changed => Err(self.changed()),
            Read::Unsized => Err(EntryError::new(ErrorCode::Io, self.path, SIZELESS)),
        }
    }
}

/// An entry in the spare bytes of an arena.
struct Draft<'a> {
    examination: &'a Examination<'a>,
    file: &'a OwnedFd,
    list: &'a mut ExtraList,
    /// The length of the records that are the same for every attempt.
    records_bytes: usize,
    arena: &'a mut Arena,
}

impl ReadTarget for Draft<'_> {
    fn buffer(&mut self, stat: &FileStat, length: usize) -> &mut [u8] {
        // The records precede the content, so they must be complete before the read.
        self.list.truncate(self.records_bytes);
        self.examination.push_allocated(self.file, stat, self.list);
        self.content(length)
    }
}

impl Draft<'_> {
    fn content_offset(&self) -> usize {
        PackWriter::content_offset(self.examination.path, self.list.as_bytes())
    }

    fn content(&mut self, length: usize) -> &mut [u8] {
        let start = self.content_offset();
        &mut self.arena.spare(start + length)[start..]
    }

    fn finish(mut self, stat: &FileStat, length: usize, flags: u8) -> Result<Inline, EntryError> {
        let Examination { examiner, name, path, .. } = *self.examination;
        let content = &*self.content(length);
        let old_version = name.offer().and_then(|offer| offer.old_version.as_deref());
        let patch = old_version.and_then(|old| old.patch(content));
        let is_edited = old_version.and_then(|old| old.is_edited(length, patch.as_deref()));
        let is_plain = patch.is_none() && flags == 0;
        // The content is in this core's cache now.
        let key = if is_plain && examiner.finds_duplicates { content_key(content) } else { None };
        if let Some(patch) = &patch {
            // An arena without a pool would keep the memory of the whole file for the delta.
            self.arena.shrink();
            self.content(patch.len()).copy_from_slice(patch);
        }
        let kind = if patch.is_some() { EntryKind::Patched } else { EntryKind::InlineFile };
        let header = EntryHeader { flags: flags | name.sole_flag(), ..header(kind, stat) };
        let entry_bytes = self.content_offset() + patch.map_or(length, |patch| patch.len());
        PackWriter::encode_in_place(header, path, self.list.as_bytes(), self.arena.spare(entry_bytes))
            .map_err(|error| EntryError::new(ErrorCode::Io, path, &format!("cannot be sent: {error}")))?;
        Ok(Inline { encoded: self.arena.freeze(entry_bytes), length, is_plain, is_edited, key })
    }
}
