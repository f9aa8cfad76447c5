//! A baseline backed by one or more files.
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};

use dwcp_abi::wire::{BaselineHint, BaselineRef, ContentId};
use dwcp_compression::{Baseline, BaselineError, compound, id_of_digest};

use dwcp_fstree::{Content, FileStamp, ReadAt};

/// A file with its content ID, or a concatenation of such files. Other processes may write to them at any time, so
/// callers must verify whatever they decode.
#[derive(Debug)]
pub struct FileBaseline {
    parts: Vec<BackingFile>,
    held: BaselineRef,
    /// The bytes that a received file has taken from it. This is only a statistic, so it orders nothing.
    matched_bytes: AtomicU64,
}

#[derive(Debug)]
struct BackingFile {
    file: File,
    held: BaselineRef,
    /// If set, the file is usable only while it has this stamp.
    seen: Option<FileStamp>,
}

impl FileBaseline {
    /// Wraps a file whose content ID is known.
    #[must_use]
    pub fn new(file: OwnedFd, id: ContentId, length: u64) -> Self {
        let held = BaselineRef { content: id, length };
        Self {
            parts: vec![BackingFile { file: File::from(file), held, seen: None }],
            held,
            matched_bytes: AtomicU64::new(0),
        }
    }

    /// Wraps a file that is only used for a signature, without hashing it.
    ///
    /// # Errors
    /// Fails if `fstat` fails.
    pub fn unhashed(file: OwnedFd) -> io::Result<Self> {
        let length = FileStamp::of_file(&file)?.size.unsigned_abs();
        Ok(Self::new(file, ContentId([0; 16]), length))
    }

    /// Replaces the content ID with a hint.
    #[must_use]
    pub fn with_hint(self, hint: BaselineHint) -> Self {
        Self { held: hint.with_length(self.held.length), ..self }
    }

    /// Concatenates baselines. Returns `None` if the list is empty.
    #[must_use]
    pub fn compound(baselines: Vec<Self>) -> Option<Self> {
        let held: Vec<BaselineRef> = baselines.iter().map(Self::held).collect();
        let parts: Vec<BackingFile> = baselines.into_iter().flat_map(|baseline| baseline.parts).collect();
        (!parts.is_empty()).then(|| Self { parts, held: compound(&held), matched_bytes: AtomicU64::new(0) })
    }

    /// Counts bytes that a received file has taken from this baseline.
    pub fn count_matched(&self, bytes: u32) {
        self.matched_bytes.fetch_add(bytes.into(), Ordering::Relaxed);
    }

    /// The sum of [`Self::count_matched`].
    #[must_use]
    pub fn matched_bytes(&self) -> u64 {
        self.matched_bytes.load(Ordering::Relaxed)
    }

    /// Makes reads fail once the file is modified. A write-only peer knows only the old content. If reads continued, it
    /// could confirm guesses about the new content by checking whether its deltas decode.
    #[must_use]
    pub fn while_unmodified(mut self, seen: FileStamp) -> Self {
        self.parts.iter_mut().for_each(|part| part.seen = Some(seen));
        self
    }

    /// Whether the data read so far may be used.
    pub(crate) fn is_usable(&self) -> bool {
        self.parts.iter().all(BackingFile::is_usable)
    }

    /// The file in which the baseline starts.
    pub(crate) fn first_file(&self) -> &File {
        &self.parts[0].file
    }

    /// The length of [`Self::first_file`].
    pub(crate) fn first_file_bytes(&self) -> u64 {
        self.parts[0].held.length
    }

    /// The content ID and length that are reported to the sender.
    #[must_use]
    pub const fn held(&self) -> BaselineRef {
        self.held
    }

    /// Whether the content matches the content ID.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn verify(&self) -> io::Result<bool> {
        for BackingFile { file, held, .. } in &self.parts {
            if hash_content(file, held.length)? != Some(held.content) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The current stamps of the files.
    pub(crate) fn fingerprints(&self) -> io::Result<Vec<FileStamp>> {
        self.parts.iter().map(|part| FileStamp::of_file(&part.file)).collect()
    }

    /// Reads bytes at `offset` without verifying them. Returns 0 at the end.
    pub(crate) fn read_some(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
        let Some((part, at, count)) = self.locate(offset, out.len()) else { return Ok(0) };
        part.file.read_at(&mut out[..count], at)
    }

    /// Returns the part that contains `offset`, the offset within it, and how many of the wanted bytes it has.
    fn locate(&self, mut offset: u64, wanted: usize) -> Option<(&BackingFile, u64, usize)> {
        for part in &self.parts {
            if offset < part.held.length {
                let count = (part.held.length - offset).min(wanted as u64) as usize;
                return Some((part, offset, count));
            }
            offset -= part.held.length;
        }
        None
    }

    /// Reads the whole baseline into memory without verifying it.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn load(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.held.length as usize];
        let mut rest = &mut bytes[..];
        for BackingFile { file, held, .. } in &self.parts {
            let (own, behind) = std::mem::take(&mut rest).split_at_mut(held.length as usize);
            file.read_exact_at(own, 0)?;
            rest = behind;
        }
        Ok(bytes)
    }

    /// Whether `bytes` matches the content ID.
    #[must_use]
    pub fn is(&self, bytes: &[u8]) -> bool {
        let mut rest = bytes;
        let are_same = self.parts.iter().all(|part| {
            let Some((own, behind)) = rest.split_at_checked(part.held.length as usize) else { return false };
            rest = behind;
            dwcp_compression::content_id(own) == part.held.content
        });
        are_same && rest.is_empty()
    }
}

impl BackingFile {
    fn is_usable(&self) -> bool {
        self.seen.is_none_or(|seen| FileStamp::of_file(&self.file).is_ok_and(|now| now == seen))
    }
}

impl Baseline for FileBaseline {
    fn id(&self) -> ContentId {
        self.held.content
    }

    fn length(&self) -> u64 {
        self.held.length
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BaselineError> {
        let failed = BaselineError { offset, length: out.len() };
        let (mut offset, mut rest) = (offset, out);
        while !rest.is_empty() {
            let (part, at, count) = self.locate(offset, rest.len()).ok_or(failed)?;
            let (own, behind) = std::mem::take(&mut rest).split_at_mut(count);
            if part.file.read_exact_at(own, at).is_err() || !part.is_usable() {
                return Err(failed);
            }
            (offset, rest) = (offset + count as u64, behind);
        }
        Ok(())
    }
}

/// The part of a file that precedes a chunk. It has no content ID.
pub struct FilePrefix<'a> {
    /// The file.
    pub file: &'a dyn ReadAt,
    /// The offset of the chunk.
    pub length: u64,
}

impl Baseline for FilePrefix<'_> {
    fn id(&self) -> ContentId {
        BaselineRef::NOTHING.content
    }

    fn length(&self) -> u64 {
        self.length
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BaselineError> {
        let failed = BaselineError { offset, length: out.len() };
        if self.file.read_at(out, offset) == Ok(out.len()) { Ok(()) } else { Err(failed) }
    }
}

/// Hashes a file. Returns `None` if it is not `length` bytes long.
fn hash_content(file: &File, length: u64) -> io::Result<Option<ContentId>> {
    let mut hasher = blake3::Hasher::new();
    let file = Content::of_file(OwnedFd::from(file.try_clone()?))?;
    let read = each_part(&file, length, |bytes| {
        hasher.update(bytes);
    })?;
    Ok((read == length).then(|| id_of_digest(hasher.finalize().as_bytes())))
}

/// Reads a file to its end, or slightly past `length` if it is longer. Returns the number of bytes read.
pub(crate) fn each_part(file: &Content, length: u64, take: impl FnMut(&[u8])) -> io::Result<u64> {
    let mut walk = ReadCursor { at: 0, length };
    walk.advance(|out, at| Ok(file.read_buffered(out, at)?), u64::MAX, take)?;
    Ok(walk.at)
}

/// The progress of an incremental [`each_part`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadCursor {
    pub(crate) at: u64,
    pub(crate) length: u64,
}

impl ReadCursor {
    /// Bytes read per step between other work, which takes a few milliseconds.
    pub(crate) const PART_BYTES: u64 = 4 << 20;

    /// Reads about `bytes` more. Returns whether data may remain.
    pub(crate) fn advance(
        &mut self,
        read_at: impl Fn(&mut [u8], u64) -> io::Result<usize>,
        bytes: u64,
        mut take: impl FnMut(&[u8]),
    ) -> io::Result<bool> {
        let mut buffer = vec![0; READ_BYTES];
        let pause = self.at.saturating_add(bytes);
        while self.at <= self.length && self.at < pause {
            let count = read_at(&mut buffer, self.at)?;
            if count == 0 {
                return Ok(false);
            }
            take(&buffer[..count]);
            self.at += count as u64;
        }
        Ok(self.at <= self.length)
    }
}

/// Size of one read: small enough to stay in the CPU cache until it is hashed.
const READ_BYTES: usize = 256 * 1024;
