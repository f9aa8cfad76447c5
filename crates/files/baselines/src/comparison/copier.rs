//! The receiver's part of a comparison: it reads each segment of the baseline once, and puts the unchanged ones into
//! the new file.
//!
//! If the file system supports it, the new file shares their blocks (a reflink). Otherwise they are written from the
//! buffer that was hashed. A reflink takes the baseline's current blocks, not the hashed bytes, so it is used only
//! while the baseline is known to be unmodified.
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::SEGMENT_BYTES;
use dwcp_compression::{Baseline as _, PageHasher};
use dwcp_engine::{ComparedSegment, Hash, SegmentRange, SegmentTag, ZERO_CHUNK};
use dwcp_fstree::{ChunkPosition, Content, DigestKind, Target, WriteError};
use nix::errno::Errno;

use super::shift::{Shift, WantedSegment};
use crate::FileBaseline;

/// Copies the unchanged segments of one object's baseline.
#[derive(Debug)]
pub struct SegmentCopier {
    baseline: Arc<FileBaseline>,
    /// The baseline's version before the first read. `None` once a reflink has failed, or if it would not be safe.
    reflink_source: Option<Content>,
    /// Set while unchanged segments are only recorded, because the baseline itself may become the new file.
    postponed: Option<Postponed>,
    shift: Shift,
}

/// The unchanged segments that have not been written.
#[derive(Debug, Default)]
struct Postponed {
    /// The bytes of each run of adjacent segments.
    ranges: Vec<Range<u64>>,
    /// Another segment has differed.
    has_changes: bool,
}

/// Why the segments of a request were not stored.
enum Failure {
    Write(Errno),
    /// They must be written instead. This range may have received blocks of the baseline.
    Reflink {
        start: u64,
        end: u64,
    },
}

impl SegmentCopier {
    /// Must be called before the baseline is read.
    #[must_use]
    pub fn new(baseline: Arc<FileBaseline>) -> Self {
        let reflink_source = reflink_source(&baseline);
        Self { baseline, reflink_source, postponed: None, shift: Shift::new() }
    }

    /// Writes nothing until [`Self::write_postponed`].
    #[must_use]
    pub fn postponing(self) -> Self {
        Self { postponed: Some(Postponed::default()), ..self }
    }

    /// Whether the baseline is the complete object of `size` bytes with this digest, and its segments were postponed. This
    /// may read the baseline again.
    #[must_use]
    pub fn is_equal(&self, size: u64, kind: DigestKind, digest: Hash) -> bool {
        let Some(postponed) = self.postponed.as_ref().filter(|postponed| !postponed.has_changes) else {
            return false;
        };
        let matched_bytes: u64 = postponed.ranges.iter().map(|range| range.end - range.start).sum();
        let has_matched_everything = matched_bytes == size;
        if has_matched_everything && self.reflink_source.as_ref().is_some_and(Content::is_untouched) {
            return true;
        }
        // The comparison has skipped holes or chunks that were sent early, or the baseline may have changed since. Only
        // the digest of its present content can decide.
        let Ok(file) = self.baseline.first_file().try_clone() else { return false };
        kind.of_file(&file.into(), size) == Ok(Some(digest))
    }

    /// Writes the postponed segments, and returns whether there were any. The baseline may have changed since they were
    /// compared, so the caller must then verify the target.
    ///
    /// # Errors
    /// The target cannot be written.
    pub fn write_postponed(&self, target: &Target) -> Result<bool, Errno> {
        let Some(Postponed { ranges, .. }) = &self.postponed else { return Ok(false) };
        let segment = u64::from(SEGMENT_BYTES);
        let mut buffer = vec![0; SEGMENT_BYTES as usize];
        for &Range { start, end } in ranges {
            // Full segments are reflinked if possible, and the rest is copied.
            let aligned = (end - start) / segment * segment;
            let reflinked =
                target.reflink_from(self.baseline.first_file(), start, aligned).map_or(0, |()| aligned);
            for offset in (start + reflinked..end).step_by(buffer.len()) {
                let bytes = &mut buffer[..segment.min(end - offset) as usize];
                if self.baseline.read(offset, bytes).is_ok() {
                    write_segment(target, offset, bytes.len() as u32, Some(bytes))?;
                }
            }
        }
        Ok(!ranges.is_empty())
    }

    /// Compares the segments that have a tag, and stores the unchanged ones in `target`.
    ///
    /// # Errors
    /// The target cannot be written. A segment of the baseline that cannot be read is only skipped.
    pub fn compare(
        &mut self,
        range: SegmentRange,
        tags: &[Option<SegmentTag>],
        target: &Target,
    ) -> Result<Vec<ComparedSegment>, Errno> {
        if self.is_baseline(target) {
            self.reflink_source = None;
        }
        loop {
            match self.try_compare(range, tags, target) {
                Ok(segments) => {
                    if let Some(postponed) = &mut self.postponed {
                        postponed.record(range, &segments);
                    } else if !self.is_baseline(target) {
                        target.write_behind(range.start..range.end);
                    }
                    return Ok(segments);
                }
                Err(Failure::Write(errno)) => return Err(errno),
                Err(Failure::Reflink { start, end }) => {
                    // Without a source, the next round cannot fail in this way.
                    self.reflink_source = None;
                    for ((offset, length), tag) in range.segments().zip(tags) {
                        let may_be_reflinked = tag.is_some() && (start..end).contains(&offset);
                        if may_be_reflinked {
                            // Pages of zeros are not written into a sparse file, so they must be holes again.
                            target.punch_hole(offset, length)?;
                        }
                    }
                }
            }
        }
    }

    /// Whether the target is written in place, so that it has the unchanged segments already.
    fn is_baseline(&self, target: &Target) -> bool {
        target.is_file(self.baseline.first_file())
    }

    fn try_compare(
        &mut self,
        range: SegmentRange,
        tags: &[Option<SegmentTag>],
        target: &Target,
    ) -> Result<Vec<ComparedSegment>, Failure> {
        let hasher = PageHasher::new(range.seed);
        let mut buffer = vec![0; SEGMENT_BYTES as usize];
        let mut segments = Vec::with_capacity(tags.len());
        let mut reflink_offsets = Vec::new();
        let writes = self.postponed.is_none() && !self.is_baseline(target);
        let reflink_end =
            if writes && self.reflink_source.is_some() { self.baseline.first_file_bytes() } else { 0 };
        for ((offset, length), tag) in range.segments().zip(tags) {
            let bytes = &mut buffer[..length as usize];
            let Some(tag) = *tag else {
                segments.push(ComparedSegment::Skipped);
                continue;
            };
            let wanted = WantedSegment { baseline: &self.baseline, hasher: &hasher, range, offset, tag };
            // The file has grown, and the segment starts as the baseline's last one. A search would find nothing.
            let has_grown = offset + u64::from(length) > self.baseline.length()
                && self.read_padded(offset, bytes)
                && tag.anchor.is_some_and(|(start, _)| bytes.starts_with(&start));
            let found = if has_grown {
                None
            } else if writes {
                self.shift.find(&wanted, bytes)
            } else {
                // A segment that is not written must already be at its offset.
                wanted.read(0, bytes).map(|leaf| (leaf, 0))
            };
            let Some((leaf, distance)) = found else {
                // The sender copies unchanged pages only from equal offsets.
                let is_read = has_grown || self.read_padded(offset, bytes);
                segments.push(if is_read {
                    ComparedSegment::Differs(hasher.sums(bytes))
                } else {
                    ComparedSegment::Skipped
                });
                continue;
            };
            let is_at_same_offset = distance == 0;
            let is_in_reflink_source = offset + u64::from(length) <= reflink_end;
            // A short segment does not end at a block boundary.
            let is_full_segment = length == SEGMENT_BYTES;
            let can_reflink = is_at_same_offset && is_in_reflink_source && is_full_segment;
            // Zeros are written, so that the source and not the baseline decides whether they are a hole.
            if can_reflink && !ZERO_CHUNK.starts_with(bytes) {
                reflink_offsets.push(offset);
            } else if writes {
                write_segment(target, offset, length, Some(bytes)).map_err(Failure::Write)?;
            }
            segments.push(ComparedSegment::Copied(leaf));
        }
        self.reflink(&reflink_offsets, target)?;
        for ((_, length), segment) in range.segments().zip(&segments) {
            if matches!(segment, ComparedSegment::Copied(_)) {
                self.baseline.count_matched(length);
            }
        }
        Ok(segments)
    }

    /// Reads the baseline at `offset`, with zeros after its end. Returns false if it has no data there.
    fn read_padded(&self, offset: u64, bytes: &mut [u8]) -> bool {
        let length = self.baseline.length().saturating_sub(offset).min(bytes.len() as u64);
        let (data, padding) = bytes.split_at_mut(length as usize);
        padding.fill(0);
        length > 0 && self.baseline.read(offset, data).is_ok()
    }

    /// Reflinks the full segments at these ascending offsets.
    fn reflink(&self, offsets: &[u64], target: &Target) -> Result<(), Failure> {
        let Some(source) = &self.reflink_source else { return Ok(()) };
        let Some(&start) = offsets.first() else { return Ok(()) };
        let segment = u64::from(SEGMENT_BYTES);
        let mut end = start;
        for run in offsets.chunk_by(|offset, next| offset + segment == *next) {
            let length = run.len() as u64 * segment;
            match target.reflink_from(self.baseline.first_file(), run[0], length) {
                Ok(()) => end = run[0] + length,
                // These errors leave the target unchanged, and its file system may be unable to punch holes.
                Err(
                    Errno::EOPNOTSUPP
                    | Errno::EXDEV
                    | Errno::EINVAL
                    | Errno::ENOTTY
                    | Errno::ENOSYS
                    | Errno::EPERM,
                ) => {
                    return Err(Failure::Reflink { start, end });
                }
                Err(_) => return Err(Failure::Reflink { start, end: run[0] + length }),
            }
        }
        if !source.is_untouched() {
            return Err(Failure::Reflink { start, end });
        }
        offsets
            .iter()
            .try_for_each(|&offset| write_segment(target, offset, SEGMENT_BYTES, None))
            .map_err(Failure::Write)
    }
}

impl Postponed {
    fn record(&mut self, range: SegmentRange, segments: &[ComparedSegment]) {
        for ((offset, length), segment) in range.segments().zip(segments) {
            let end = offset + u64::from(length);
            match (segment, self.ranges.last_mut()) {
                (ComparedSegment::Copied(_), Some(last)) if last.end == offset => last.end = end,
                (ComparedSegment::Copied(_), _) => self.ranges.push(offset..end),
                (ComparedSegment::Differs(_), _) => self.has_changes = true,
                (ComparedSegment::Skipped, _) => {}
            }
        }
    }
}

fn reflink_source(baseline: &FileBaseline) -> Option<Content> {
    let file = OwnedFd::from(baseline.first_file().try_clone().ok()?);
    let source = Content::of_file(file).ok()?;
    source.note_writers();
    Some(source).filter(Content::is_untouched)
}

/// Writes a segment, or only records it as written if it has no `bytes`.
fn write_segment(target: &Target, offset: u64, length: u32, bytes: Option<&[u8]>) -> Result<(), Errno> {
    target.write_chunk(ChunkPosition { object_start: 0, offset, length }, bytes).map_err(
        |error| match error {
            WriteError::Closed => Errno::EBADF,
            WriteError::System(errno) => errno,
        },
    )
}
