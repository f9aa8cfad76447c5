//! Simulated partial files, and the parts of them that survive a crash or a power failure.
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_engine::RangeSet;

use crate::rng::Rng;

/// An incomplete object at the receiver.
#[derive(Debug)]
pub(super) struct Partial {
    pub(super) job: usize,
    pub(super) entry: usize,
    pub(super) bytes: Vec<u8>,
    /// Stands for the source's modification time.
    stamp: u64,
    /// Whether each chunk is completely written.
    written: Vec<bool>,
    /// The ranges of each chunk that this process has written.
    parts: Vec<RangeSet>,
    synced: Vec<bool>,
    /// Chunks that were present when the file was opened. They must not be sent again.
    held: Vec<bool>,
}

impl Partial {
    /// Resumes an earlier attempt's file if its source is unchanged, or creates a new one.
    pub(super) fn open(previous: Option<Self>, job: usize, entry: usize, size: u64, stamp: u64) -> Self {
        if let Some(previous) =
            previous.filter(|previous| previous.bytes.len() as u64 == size && previous.stamp == stamp)
        {
            let parts = vec![RangeSet::new(); previous.parts.len()];
            return Self { held: previous.written.clone(), parts, ..previous };
        }
        let none = vec![false; size.div_ceil(CHUNK) as usize];
        let parts = vec![RangeSet::new(); none.len()];
        let (written, synced, held) = (none.clone(), none.clone(), none);
        Self { job, entry, bytes: vec![0xaa; size as usize], stamp, written, parts, synced, held }
    }

    /// The byte ranges that were present when the file was opened.
    pub(super) fn held(&self) -> Vec<(u64, u64)> {
        let size = self.bytes.len() as u64;
        let chunks = (0..size.div_ceil(CHUNK)).filter(|&chunk| self.held[chunk as usize]);
        chunks.map(|chunk| (chunk * CHUNK, ((chunk + 1) * CHUNK).min(size))).collect()
    }

    /// Whether the chunk at `offset` was present when the file was opened.
    pub(super) fn has_held(&self, offset: u64) -> bool {
        self.held.get((offset / CHUNK) as usize).copied().unwrap_or(false)
    }

    /// Records a write of part of a chunk or of a long hole, and optionally a flush of the file.
    pub(super) fn record_write(&mut self, offset: u64, length: u64, flushes: bool) {
        let size = self.bytes.len() as u64;
        for chunk in offset / CHUNK..(offset + length).div_ceil(CHUNK) {
            let (start, end) = (chunk * CHUNK, size.min((chunk + 1) * CHUNK));
            self.parts[chunk as usize].insert(offset, offset + length);
            self.written[chunk as usize] |= self.parts[chunk as usize].covers(start, end);
        }
        if flushes {
            self.synced.clone_from(&self.written);
        }
    }

    /// Simulates a power failure, which may zero any chunk that was not flushed.
    pub(super) fn lose_power(&mut self, rng: &mut Rng) {
        for (chunk, bytes) in self.bytes.chunks_mut(CHUNK as usize).enumerate() {
            if !self.synced[chunk] && rng.chance(500) {
                bytes.fill(0);
            }
        }
        self.written.clone_from(&self.synced);
    }
}

const CHUNK: u64 = CHUNK_BYTES as u64;
