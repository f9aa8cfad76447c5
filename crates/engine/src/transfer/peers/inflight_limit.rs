//! Limits the bytes queued on the lanes of a slow path.
//!
//! A lane sends its tasks in order, so a high-priority job must wait for those already queued: at 2 Mbit/s, three
//! chunks on each of sixteen lanes take a minute and a half. The bytes queued on a worker's lanes are therefore limited
//! to one bandwidth-delay product plus a margin. The margin is what the path carries in half a second or in one RTT,
//! whichever is longer. Chunks are split into pieces small enough for every lane to get one. Paths that drain whole
//! chunks quickly have no limit.
use dwcp_abi::wire::{CHUNK_BYTES, PIECE_BYTES};

use crate::io::Time;
use crate::transfer::lanes::LANE_TASKS_MAX;
use crate::transfer::task::floor_power_of_two;

/// The in-flight limit of a slow path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InflightLimit {
    bytes_per_s: u64,
    /// Maximum bytes queued on this worker's lanes when another task is assigned.
    pub(crate) bytes_max: u64,
    /// Maximum piece size, chosen so that every lane gets one.
    pub(crate) piece: u64,
}

impl InflightLimit {
    pub(crate) fn new(bytes_per_s: u64, rtt_ns: Time, lanes: u16) -> Self {
        let bytes_per_s = bytes_per_s.max(1);
        let duration = rtt_ns.saturating_add(rtt_ns.max(DRAIN_TIME));
        let bytes_max = (bytes_per_s.saturating_mul(duration) / NS_PER_S).max(PIECE);
        let piece = floor_power_of_two(bytes_max / u64::from(lanes.max(2))).clamp(PIECE, CHUNK);
        Self { bytes_per_s, bytes_max, piece }
    }

    /// The longest delay that the path's rate can explain. A task that is pending for longer is held up by a slow lane
    /// or by the peer's disk.
    pub(crate) fn overdue_after(self, bytes: u64) -> Time {
        (self.bytes_max + bytes).saturating_mul(OVERDUE_TIMES * NS_PER_S) / self.bytes_per_s
    }
}

/// Whether a path needs a limit, because it would drain `lanes` full lanes too slowly.
pub(crate) fn is_slow(bytes_per_s: u64, lanes: u16) -> bool {
    bytes_per_s.saturating_mul(UNLIMITED_DRAIN_S) < u64::from(lanes) * u64::from(LANE_TASKS_MAX) * CHUNK
}

pub(crate) const CHUNK: u64 = CHUNK_BYTES as u64;
pub(crate) const PIECE: u64 = PIECE_BYTES as u64;
const NS_PER_S: Time = 1_000_000_000;
/// The target time to drain a worker's lanes.
const DRAIN_TIME: Time = NS_PER_S / 2;
/// The multiple of the drain time after which a task is overdue. It exceeds three, because each of the three priorities
/// may fill the limit.
const OVERDUE_TIMES: u64 = 4;
/// A path that drains full lanes within this many seconds has no limit. At 100 Mbit/s, sixteen lanes take 1.3 s.
const UNLIMITED_DRAIN_S: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Time = 1_000_000;

    #[test]
    fn limit_follows_rate_and_rtt_and_leaves_each_lane_a_piece() {
        let inflight_limit = |bytes_per_s, rtt_ns, lanes| {
            let InflightLimit { bytes_max, piece, .. } = InflightLimit::new(bytes_per_s, rtt_ns, lanes);
            (bytes_max, piece)
        };
        assert_eq!(inflight_limit(250_000, 50 * MS, 16), (137_500, PIECE));
        assert_eq!(inflight_limit(250_000, 600 * MS, 1), (300_000, 2 * PIECE));
        assert_eq!(inflight_limit(10_000, 0, 2), (PIECE, PIECE));
        assert_eq!(inflight_limit(4_800_000, 100 * MS, 16), (2_880_000, 2 * PIECE));
        assert_eq!(inflight_limit(4_800_000, 100 * MS, 4), (2_880_000, CHUNK));
    }
}
