//! A job's send queue, on its home worker or a carrier. It holds packs and extents of objects, and splits the extents
//! into pieces. The scheduler assigns them to lanes.
use alloc::collections::VecDeque;

use dwcp_abi::wire::{CHUNK_BYTES, PIECE_BYTES};

use crate::io::{FileId, PackId, Source};

/// A job's queued work.
#[derive(Debug, Default)]
pub(super) struct SendQueue {
    /// Pieces from a failed lane. They go first, because the receiver has waited longest for them.
    pub(super) returned: VecDeque<Piece>,
    /// Second copies of pieces that are in flight on a late lane.
    pub(super) hedged: VecDeque<Piece>,
    pub(super) packs: VecDeque<FullPack>,
    pub(super) extents: VecDeque<Extent>,
    /// A lane has taken some of the work, here or on a carrier.
    pub(super) is_begun: bool,
}

impl SendQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.returned.is_empty() && self.hedged.is_empty() && self.packs.is_empty() && self.extents.is_empty()
    }

    /// Removes all work of a finished object.
    pub(super) fn remove_object(&mut self, object: u64) {
        self.extents.retain(|extent| extent.object != object);
        self.returned.retain(|piece| piece.object != object);
        self.hedged.retain(|piece| piece.object != object);
    }

    /// Dequeues the next task. A newly split piece has at most `bytes_max` bytes.
    pub(super) fn next(&mut self, bytes_max: u64) -> Option<Next> {
        if let Some(piece) = self.returned.pop_front() {
            return Some(Next::Piece { piece, hedged: false });
        }
        if let Some(piece) = self.hedged.pop_front() {
            return Some(Next::Piece { piece, hedged: true });
        }
        if let Some(pack) = self.packs.pop_front() {
            return Some(Next::Pack(pack));
        }
        let extent = self.extents.front_mut()?;
        let piece = extent.cut(bytes_max);
        if extent.start >= extent.end {
            self.extents.pop_front();
        }
        Some(Next::Piece { piece, hedged: false })
    }

    /// The piece size if `lanes` lanes share the work. It shrinks towards the end, so that all lanes finish together:
    /// guided self-scheduling (Polychronopoulos and Kuck 1987, doi:10.1109/TC.1987.5009495).
    pub(super) fn share(&self, lanes: u64) -> u64 {
        let (chunk, rounds) = (u64::from(CHUNK_BYTES), 2 * lanes);
        let is_cut = self.returned.is_empty() && self.hedged.is_empty() && self.packs.is_empty();
        let mut left = 0;
        for extent in self.extents.iter().take_while(|_| is_cut) {
            left += extent.end - extent.start;
            if left >= rounds * chunk {
                break;
            }
        }
        if left == 0 || left >= rounds * chunk {
            return chunk;
        }
        floor_power_of_two(left / rounds).clamp(u64::from(PIECE_BYTES), chunk)
    }

    pub(super) fn needs_buffer(&self) -> bool {
        let piece = self.returned.front().or(self.hedged.front());
        match (piece, self.packs.front(), self.extents.front()) {
            (Some(piece), _, _) => piece.source == Source::File,
            (None, Some(_), _) => true,
            (None, None, Some(extent)) => extent.source == Source::File,
            _ => false,
        }
    }

    /// Dequeues any work to delegate, for a home worker without lanes.
    pub(super) fn take(&mut self) -> Option<DelegatedWork> {
        let piece = self.returned.pop_front().or_else(|| self.hedged.pop_front());
        if let Some(piece) = piece {
            return Some(DelegatedWork::Part(piece.into()));
        }
        if let Some(pack) = self.packs.pop_front() {
            return Some(DelegatedWork::Pack(pack));
        }
        self.split().or_else(|| self.extents.pop_front()).map(DelegatedWork::Part)
    }

    /// Dequeues exactly one task to delegate.
    pub(super) fn take_one(&mut self) -> Option<(DelegatedWork, u64)> {
        let next = self.next(u64::from(CHUNK_BYTES))?;
        let bytes = next.bytes();
        Some((next.into(), bytes))
    }

    /// Splits off the second half of the longest extent at a chunk boundary. A single-chunk extent is taken whole if
    /// there are others.
    pub(super) fn split(&mut self) -> Option<Extent> {
        let longest = self.extents.iter().enumerate().max_by_key(|(_, extent)| extent.end - extent.start)?.0;
        let chunk = u64::from(CHUNK_BYTES);
        let extent = self.extents.get_mut(longest)?;
        let chunks = (extent.end - extent.start).div_ceil(chunk);
        if chunks < 2 {
            return if self.extents.len() > 1 { self.extents.remove(longest) } else { None };
        }
        let middle = (extent.start / chunk + chunks / 2) * chunk;
        let given = Extent { start: middle, ..*extent };
        extent.end = middle;
        Some(given)
    }
}

/// A part of an object that has not been split into pieces yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) whole: bool,
    pub(super) ahead: bool,
    pub(super) object: u64,
    pub(super) file: FileId,
    pub(super) size: u64,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) source: Source,
}

impl Extent {
    /// Splits off the first piece: a complete subtree of the object's digest, of at most `bytes_max` bytes (a power of
    /// two).
    pub(super) fn cut(&mut self, bytes_max: u64) -> Piece {
        let aligned = if self.start == 0 { u64::MAX } else { 1 << self.start.trailing_zeros() };
        let most = aligned.min(if self.whole { u64::from(CHUNK_BYTES) } else { bytes_max });
        let left = self.end - self.start;
        let is_last = self.end == self.size;
        let length = if left >= most {
            most
        } else if is_last {
            left
        } else {
            floor_power_of_two(left)
        };
        let end = self.start + length;
        let piece = Piece {
            whole: self.whole,
            ahead: self.ahead,
            object: self.object,
            file: self.file,
            size: self.size,
            offset: self.start,
            length: end - self.start,
            source: self.source,
        };
        self.start = end;
        piece
    }
}

/// The part of an object that one task carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Piece {
    /// The object is not split into pieces smaller than a chunk.
    pub(super) whole: bool,
    /// The piece is speculative: the receiver may not have opened its target yet.
    pub(super) ahead: bool,
    pub(super) object: u64,
    pub(super) file: FileId,
    pub(super) size: u64,
    pub(super) offset: u64,
    pub(super) length: u64,
    pub(super) source: Source,
}

impl Piece {
    /// The estimated size on the wire.
    pub(super) fn bytes(&self) -> u64 {
        match self.source {
            Source::File => self.length,
            Source::Hole => 0,
        }
    }
}

impl From<Piece> for Extent {
    fn from(piece: Piece) -> Self {
        let Piece { whole, ahead, object, file, size, offset: start, length, source } = piece;
        Self { whole, ahead, object, file, size, start, end: start + length, source }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FullPack {
    pub(super) pack: PackId,
    pub(super) number: u64,
    /// Entries that are complete once the pack is unpacked: all but announced objects.
    pub(super) entries: u64,
    /// The total size of the pack's files.
    pub(super) bytes: u64,
    /// The pack's own size as far as it is known: an upper bound of its size on the wire.
    pub(super) weight: u64,
}

/// The next task for a lane.
pub(super) enum Next {
    Piece { piece: Piece, hedged: bool },
    Pack(FullPack),
}

impl Next {
    /// The estimated size on the wire.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Piece { piece, .. } => piece.bytes(),
            Self::Pack(pack) => pack.weight,
        }
    }
}

/// SendQueue that a home worker delegates to a carrier.
pub(super) enum DelegatedWork {
    Part(Extent),
    Pack(FullPack),
}

impl From<Next> for DelegatedWork {
    fn from(next: Next) -> Self {
        match next {
            Next::Piece { piece, .. } => Self::Part(piece.into()),
            Next::Pack(pack) => Self::Pack(pack),
        }
    }
}

pub(super) fn floor_power_of_two(value: u64) -> u64 {
    value.checked_ilog2().map_or(0, |exponent| 1 << exponent)
}
