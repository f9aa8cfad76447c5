//! A job's send queue, on its home worker or a carrier. It holds packs and extents of objects, and splits the extents
//! into slices. The scheduler assigns them to lanes.
use alloc::collections::VecDeque;

use dwcp_abi::wire::{CHUNK_BYTES, SLICE_BYTES};

use crate::io::{Extent, FullPack, Slice, Source, floor_power_of_two};

/// A job's queued work.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// Slices from a failed lane. They go first, because the receiver has waited longest for them.
    pub(super) returned: VecDeque<Slice>,
    /// Second copies of slices that are in flight on a late lane.
    pub(super) hedged: VecDeque<Slice>,
    pub(super) packs: VecDeque<FullPack>,
    pub(super) extents: VecDeque<Extent>,
    /// A lane has taken some of the work, here or on a carrier.
    pub(super) is_started: bool,
}

impl SendQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.returned.is_empty() && self.hedged.is_empty() && self.packs.is_empty() && self.extents.is_empty()
    }

    /// Removes all work of a finished object.
    pub(super) fn remove_object(&mut self, object: u64) {
        self.extents.retain(|extent| extent.object != object);
        self.returned.retain(|slice| slice.object != object);
        self.hedged.retain(|slice| slice.object != object);
    }

    /// Dequeues the next task. A newly split slice has at most `bytes_max` bytes.
    pub(super) fn next(&mut self, bytes_max: u64) -> Option<Next> {
        if let Some(slice) = self.returned.pop_front() {
            return Some(Next::Slice { slice, hedged: false });
        }
        if let Some(slice) = self.hedged.pop_front() {
            return Some(Next::Slice { slice, hedged: true });
        }
        if let Some(pack) = self.packs.pop_front() {
            return Some(Next::Pack(pack));
        }
        let extent = self.extents.front_mut()?;
        let slice = extent.cut(bytes_max);
        if extent.start >= extent.end {
            self.extents.pop_front();
        }
        Some(Next::Slice { slice, hedged: false })
    }

    /// The slice size if `lanes` lanes share the work. It shrinks towards the end, so that all lanes finish together:
    /// guided self-scheduling (Polychronopoulos and Kuck 1987, doi:10.1109/TC.1987.5009495).
    pub(super) fn share(&self, lanes: u64, is_home: bool) -> u64 {
        let (chunk, rounds) = (u64::from(CHUNK_BYTES), 2 * lanes);
        let is_cut = self.returned.is_empty() && self.hedged.is_empty() && self.packs.is_empty();
        // A changed segment of a compared file is small on the wire, so no lane needs to wait for a share of it.
        let is_segment =
            |extent: &Extent| extent.whole && extent.end - extent.start < chunk && extent.end < extent.size;
        let is_cut = is_cut && !self.extents.front().is_some_and(is_segment);
        let mut left = 0;
        for extent in self.extents.iter().take_while(|_| is_cut) {
            // A carrier assumes that the home worker still has the rest of the object.
            let end = if is_home { extent.end } else { extent.size.max(extent.end) };
            left += end - extent.start;
            if left >= rounds * chunk {
                break;
            }
        }
        if left == 0 || left >= rounds * chunk {
            return chunk;
        }
        floor_power_of_two(left / rounds).clamp(u64::from(SLICE_BYTES), chunk)
    }

    /// Whether a carrier has started half of its only part, and the object continues far beyond that part.
    pub(super) fn needs_next_part(&self) -> bool {
        let part = PART_CHUNKS * u64::from(CHUNK_BYTES);
        let is_ending = |extent: &Extent| {
            extent.end - extent.start <= part / 2 && extent.size.saturating_sub(extent.end) > 2 * part
        };
        self.extents.len() == 1 && self.extents.iter().all(is_ending)
    }

    /// Whether the next task is a pack.
    pub(super) fn is_pack_next(&self) -> bool {
        self.returned.is_empty() && self.hedged.is_empty() && !self.packs.is_empty()
    }

    /// The size of the next task, if it cannot be split.
    pub(super) fn next_whole_bytes(&self) -> Option<u64> {
        let slice = self.returned.front().or(self.hedged.front()).map(Slice::bytes);
        let pack = || self.packs.front().map(|pack| pack.weight);
        let extent = || {
            self.extents
                .front()
                .filter(|extent| extent.whole)
                .map(|extent| (extent.end - extent.start).min(CHUNK_BYTES.into()))
        };
        slice.or_else(pack).or_else(extent)
    }

    /// A lower bound of the queued bytes. It is exact near the end of the work, which is when it matters.
    pub(super) fn bytes(&self) -> u64 {
        let extents =
            self.extents.iter().take(COUNTED_EXTENTS_MAX).filter(|extent| extent.source == Source::File);
        let slices = self.returned.iter().map(Slice::bytes);
        extents
            .map(|extent| extent.end - extent.start)
            .chain(slices)
            .chain(self.packs.iter().map(|pack| pack.weight))
            .fold(0, u64::saturating_add)
    }

    pub(super) fn needs_buffer(&self) -> bool {
        let slice = self.returned.front().or(self.hedged.front());
        match (slice, self.packs.front(), self.extents.front()) {
            (Some(slice), _, _) => slice.source == Source::File,
            (None, Some(_), _) => true,
            (None, None, Some(extent)) => extent.source == Source::File,
            _ => false,
        }
    }

    /// Dequeues any work to delegate, for a home worker without lanes.
    pub(super) fn take(&mut self) -> Option<DelegatedWork> {
        let slice = self.returned.pop_front().or_else(|| self.hedged.pop_front());
        if let Some(slice) = slice {
            return Some(DelegatedWork::Part(slice.into()));
        }
        if let Some(pack) = self.packs.pop_front() {
            return Some(DelegatedWork::Pack(pack));
        }
        self.split().or_else(|| self.extents.pop_front()).map(DelegatedWork::Part)
    }

    /// Dequeues work to delegate, for a home worker that has lanes too.
    pub(super) fn take_share(&mut self) -> Option<DelegatedWork> {
        if self.packs.front().is_some_and(FullPack::is_worth_delegating) {
            return self.packs.pop_front().map(DelegatedWork::Pack);
        }
        self.split().map(DelegatedWork::Part)
    }

    /// Dequeues exactly one task to delegate.
    pub(super) fn take_one(&mut self) -> Option<(DelegatedWork, u64)> {
        let next = self.next(u64::from(CHUNK_BYTES))?;
        let bytes = next.bytes();
        Some((next.into(), bytes))
    }

    /// Splits off a part of the longest extent at a chunk boundary. A single-chunk extent is taken whole if there are
    /// others.
    pub(super) fn split(&mut self) -> Option<Extent> {
        let longest = self.extents.iter().enumerate().max_by_key(|(_, extent)| extent.end - extent.start)?.0;
        let chunk = u64::from(CHUNK_BYTES);
        let extent = self.extents.get_mut(longest)?;
        let chunks = (extent.end - extent.start).div_ceil(chunk);
        if chunks < 2 {
            return if self.extents.len() > 1 { self.extents.remove(longest) } else { None };
        }
        // A carrier shares its part with nobody, so a large part would limit the job to a few cores. Parts from the front
        // also keep both disks working on one region. Holes cost too little for that to matter.
        if chunks > 2 * PART_CHUNKS && extent.source == Source::File {
            let given = Extent { end: (extent.start / chunk + PART_CHUNKS) * chunk, ..*extent };
            extent.start = given.end;
            return Some(given);
        }
        let middle = (extent.start / chunk + chunks / 2) * chunk;
        let given = Extent { start: middle, ..*extent };
        extent.end = middle;
        Some(given)
    }
}

impl FullPack {
    /// Whether hashing, compressing and encrypting it costs much more than waking another worker.
    pub(super) const fn is_worth_delegating(&self) -> bool {
        self.bytes >= CHUNK_BYTES as u64 / 4
    }
}

/// The next task for a lane.
pub(super) enum Next {
    Slice { slice: Slice, hedged: bool },
    Pack(FullPack),
}

impl Next {
    /// The estimated size on the wire.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Slice { slice, .. } => slice.bytes(),
            Self::Pack(pack) => pack.weight,
        }
    }
}

/// Work that a home worker delegates to a carrier.
pub(super) enum DelegatedWork {
    Part(Extent),
    Pack(FullPack),
}

impl From<Next> for DelegatedWork {
    fn from(next: Next) -> Self {
        match next {
            Next::Slice { slice, .. } => Self::Part(slice.into()),
            Next::Pack(pack) => Self::Pack(pack),
        }
    }
}

/// Bounds the time of [`SendQueue::bytes`] for a fragmented file.
const COUNTED_EXTENTS_MAX: usize = 256;

/// The size of a delegated part of a long extent.
const PART_CHUNKS: u64 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::FileId;

    #[test]
    fn carriers_get_consecutive_small_parts_of_a_large_file_and_send_whole_chunks() {
        let size = 1 << 30;
        let file = Extent {
            whole: false,
            speculative: false,
            sparse: false,
            object: 1,
            file: FileId(1),
            size,
            start: 0,
            end: size,
            source: Source::File,
        };
        let queue_of = |extent| SendQueue { extents: [extent].into(), ..SendQueue::default() };
        let mut home = queue_of(file);
        for number in 0..100 {
            let part = home.split().unwrap();
            assert_eq!(part.start..part.end, number << 23..(number + 1) << 23);
            assert_eq!(queue_of(part).share(32, false), u64::from(CHUNK_BYTES));
        }
        assert_eq!(home.bytes(), size - (100 << 23));
    }
}
