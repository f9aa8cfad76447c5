//! Comparisons of segments on the simulated disk. The receiver's baseline is the entry's first version, in which some
//! segments have one other page and some are unrelated. Called by the fake driver's operations.
use dwcp_abi::wire::{CHUNK_BYTES, ErrorCode, PAGE_BYTES, SEGMENT_BYTES, SEGMENT_PAGES};
use dwcp_engine::{
    ComparedSegment, Digest, Hash, JobKey, SegmentHashes, SegmentRange, SegmentTag, SubtreeDigests,
};

use super::World;
use crate::node::File;
use crate::op::Completion;

impl World {
    pub(super) fn hash_segments(
        &self,
        node: usize,
        job: JobKey,
        serial: u64,
        range: SegmentRange,
    ) -> Option<Completion> {
        let scanner = self.nodes[node].scanners.get(&job).filter(|scanner| scanner.serial == serial)?;
        let entry = &self.jobs[scanner.job?].entries[scanner.objects.get(&range.object)?.0];
        let hash = |(offset, length): (u64, u32)| {
            let bytes = &entry.current()[offset as usize..][..length as usize];
            SegmentHashes {
                leaf: leaf(bytes, offset, range.digest),
                pages: page_sums(bytes),
                anchor: Default::default(),
            }
        };
        let fails = entry.read_fails && range.end == entry.size();
        let result = if fails { Err(ErrorCode::Io) } else { Ok(range.segments().map(hash).collect()) };
        Some(Completion::SegmentsHashed { job, serial, range, result })
    }

    pub(super) fn compare_segments(
        &mut self,
        node: usize,
        job: JobKey,
        serial: u64,
        range: SegmentRange,
        tags: &[Option<SegmentTag>],
    ) -> Option<Completion> {
        let is_full = self.is_full(node);
        let node = &mut self.nodes[node];
        let tree = node.trees.get(&job).filter(|tree| tree.serial == serial)?;
        let object = tree.objects.get(&range.object)?;
        let entry = &self.jobs[tree.job?].entries[object.entry];
        let Some(File::Partial { partial, committing, .. }) = node.files.get_mut(&object.file?) else {
            return None;
        };
        assert!(!*committing, "a segment is written into a file that is being committed");
        if entry.write_fails || is_full {
            let code = if is_full { ErrorCode::NoSpace } else { ErrorCode::Io };
            return Some(Completion::SegmentsCompared { job, serial, range, result: Err(code) });
        }
        let compare = |((offset, length), tag): ((u64, u32), &Option<SegmentTag>)| {
            let part = offset as usize..offset as usize + length as usize;
            let (Some(tag), Some(bytes)) = (tag, entry.versions[0].get(part.clone())) else {
                return ComparedSegment::Skipped;
            };
            let mut sums = page_sums(bytes);
            match (offset / u64::from(SEGMENT_BYTES) + object.entry as u64) % 7 {
                0 | 1 => sums[1] ^= 1,
                2 | 3 if object.entry.is_multiple_of(2) => sums.fill(u32::MAX),
                _ if object.entry % 3 == 1 && offset > 0 => sums.fill(u32::MAX),
                _ => {
                    let leaf = leaf(bytes, offset, range.digest);
                    if tag.matches(&leaf, range.seed) {
                        partial.bytes[part].copy_from_slice(bytes);
                        partial.record_write(offset, u64::from(length), false);
                        self.copied += 1;
                        return ComparedSegment::Copied(leaf);
                    }
                }
            }
            ComparedSegment::Differs(sums)
        };
        let result = Ok(range.segments().zip(tags).map(compare).collect());
        Some(Completion::SegmentsCompared { job, serial, range, result })
    }
}

/// The node of a slice in its object's digest tree.
pub(super) fn leaf(bytes: &[u8], offset: u64, digest: Digest) -> Hash {
    let leaf = if digest.is_sparse { SubtreeDigests::sparse_leaf } else { SubtreeDigests::leaf };
    leaf(bytes, offset, digest.object_size)
}

/// The sparse digest of a file, computed without knowing its holes.
pub(super) fn sparse_digest(bytes: &[u8]) -> Option<Hash> {
    let (size, mut digests) = (bytes.len() as u64, SubtreeDigests::new(bytes.len() as u64));
    for (offset, chunk) in (0..).step_by(CHUNK_BYTES as usize).zip(bytes.chunks(CHUNK_BYTES as usize)) {
        digests.insert(offset, chunk.len() as u64, SubtreeDigests::sparse_leaf(chunk, offset, size));
    }
    digests.root()
}

/// Stands for the page sums. Simulated deltas carry all their bytes, so only the engine's decisions depend on them.
fn page_sums(segment: &[u8]) -> [u32; SEGMENT_PAGES] {
    std::array::from_fn(|page| segment.get(page * PAGE_BYTES + 8).map_or(0, |&byte| u32::from(byte)))
}
