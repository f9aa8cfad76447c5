//! The recent data of each connection's compressed frames on a lane, used as context for the next frames. Protocol
//! messages resemble earlier ones, but are too short to compress well alone. Used by [`super::compression`].
//!
//! Nothing is exchanged: a lane is ordered, so both sides record and evict the same data. Connections never share
//! history, so that frame lengths cannot leak the contents of another connection.
use std::collections::HashMap;

/// The histories of one lane.
#[derive(Debug, Default)]
pub(super) struct LaneContext {
    pub(super) sent: Histories,
    pub(super) received: Histories,
}

impl LaneContext {
    /// Memory usage in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.sent.memory_bytes() + self.received.memory_bytes()
    }
}

/// The histories of one direction of a lane.
#[derive(Debug, Default)]
pub(super) struct Histories {
    of: HashMap<Key, History>,
    /// The number of frames recorded.
    frames: u64,
}

/// The opener flag and the connection number.
pub(super) type Key = (u8, u32);

#[derive(Debug)]
struct History {
    bytes: Vec<u8>,
    /// The number of its latest frame, for LRU eviction.
    used: u64,
}

/// Bytes of history used as context.
const HISTORY_BYTES: usize = 64 * 1024;
/// Connections with history, at up to 4 MiB in total. The least recently used is evicted.
const HISTORIES_MAX: usize = 32;

impl Histories {
    /// A connection's history; empty if there is none.
    pub(super) fn of(&self, key: Key) -> &[u8] {
        let bytes = self.of.get(&key).map_or(&[][..], |history| &history.bytes);
        &bytes[bytes.len().saturating_sub(HISTORY_BYTES)..]
    }

    /// Appends the payload of a compressed frame.
    pub(super) fn append(&mut self, key: Key, plain: &[u8]) {
        self.frames += 1;
        if self.of.len() >= HISTORIES_MAX && !self.of.contains_key(&key) {
            let oldest = self.of.iter().min_by_key(|(_, history)| history.used).map(|(key, _)| *key);
            // Reuse the evicted buffer.
            let evicted = oldest.and_then(|oldest| self.of.remove(&oldest));
            let mut bytes = evicted.map_or_else(Vec::new, |history| history.bytes);
            bytes.clear();
            self.of.insert(key, History { bytes, used: 0 });
        }
        let history = self.of.entry(key).or_insert_with(|| History { bytes: Vec::new(), used: 0 });
        history.used = self.frames;
        if history.bytes.len() + plain.len() > 2 * HISTORY_BYTES {
            let old = history.bytes.len().saturating_sub(HISTORY_BYTES);
            history.bytes.drain(..old);
        }
        history.bytes.extend_from_slice(plain);
    }

    /// Memory usage in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.of.values().map(|history| history.bytes.capacity()).sum()
    }
}
