//! Limits the bytes queued on the lanes of a slow path.
//!
//! A lane sends its tasks in order, so a high-priority job must wait for those already queued: at 2 Mbit/s, three
//! chunks on each of sixteen lanes take a minute and a half. The bytes queued on a worker's lanes are therefore limited
//! to one bandwidth-delay product plus a margin. The margin is what the path carries in half a second or in one RTT,
//! whichever is longer. Chunks are split into slices small enough for every lane to get one. Paths that drain whole
//! chunks quickly have no limit. If the rate is not known, the [`AckWindow`] takes its place.
use dwcp_abi::wire::{CHUNK_BYTES, SLICE_BYTES};

use super::ack_window::AckWindow;
use crate::LONG_RTT_NS;
use crate::io::{Time, floor_power_of_two};
use crate::transfer::lanes::LANE_TASKS_MAX;

/// What the driver has last reported about a path, and the lanes that it had then.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PathFacts {
    pub(crate) bytes_per_s: Option<u64>,
    /// 0 if it was not measured yet.
    pub(crate) rtt_ns: Time,
    /// The lanes that would be filled without a limit.
    pub(crate) expected_lanes: u16,
    pub(crate) active_lanes: u16,
    pub(crate) workers: u16,
}

impl PathFacts {
    /// The limit, or `None` if the path is fast or nothing is known about it.
    pub(crate) fn inflight_limit(&self, window: &AckWindow) -> Option<InflightLimit> {
        let Some(rate) = self.bytes_per_s else {
            // The rate at which a known path would get this window as its limit.
            let bytes = window.bytes(self.rtt_ns, self.workers);
            let rate = bytes.saturating_mul(NS_PER_S) / queue_time(self.rtt_ns);
            let lanes = self.expected_lanes.max(LANES_MIN);
            let is_limited = self.rtt_ns > 0 && is_slow(bytes * (NS_PER_S / DRAIN_TIME), lanes);
            return is_limited.then(|| InflightLimit::new(rate, self.rtt_ns, self.expected_lanes));
        };
        // On a short path, a paced lane may pause for seconds after one burst. A small limit would wait for that lane.
        let lanes =
            if self.rtt_ns < LONG_RTT_NS { self.expected_lanes } else { self.expected_lanes.max(LANES_MIN) };
        is_slow(rate, lanes).then(|| InflightLimit::new(rate, self.rtt_ns, self.active_lanes))
    }
}

/// The in-flight limit of a slow path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InflightLimit {
    bytes_per_s: u64,
    /// Maximum bytes queued on this worker's lanes when another task is assigned.
    pub(crate) bytes_max: u64,
    /// Maximum slice size, chosen so that every lane gets one.
    pub(crate) slice: u64,
}

impl InflightLimit {
    pub(crate) fn new(bytes_per_s: u64, rtt_ns: Time, lanes: u16) -> Self {
        let bytes_per_s = bytes_per_s.max(1);
        let bytes_max = (bytes_per_s.saturating_mul(queue_time(rtt_ns)) / NS_PER_S).max(SLICE);
        let slice = floor_power_of_two(bytes_max / u64::from(lanes.max(LANES_MIN))).clamp(SLICE, CHUNK);
        Self { bytes_per_s, bytes_max, slice }
    }

    /// The longest delay that the path's rate can explain. A task that is pending for longer is held up by a slow lane
    /// or by the peer's disk.
    pub(crate) fn overdue_after(self, bytes: u64) -> Time {
        (self.bytes_max + bytes).saturating_mul(OVERDUE_TIMES * NS_PER_S) / self.bytes_per_s
    }
}

/// The time for which the limit keeps a path busy.
fn queue_time(rtt_ns: Time) -> Time {
    rtt_ns.saturating_add(rtt_ns.max(DRAIN_TIME))
}

/// Whether a path needs a limit, because it would drain `lanes` full lanes too slowly.
fn is_slow(bytes_per_s: u64, lanes: u16) -> bool {
    bytes_per_s.saturating_mul(UNLIMITED_DRAIN_S) < u64::from(lanes) * u64::from(LANE_TASKS_MAX) * CHUNK
}

pub(crate) const CHUNK: u64 = CHUNK_BYTES as u64;
pub(crate) const SLICE: u64 = SLICE_BYTES as u64;
const NS_PER_S: Time = 1_000_000_000;
/// A path with fewer lanes is treated as if it had this many. Its slices would otherwise be so large that a job which
/// is capped or outweighed keeps the link for a second or more.
const LANES_MIN: u16 = 8;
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
    fn limit_follows_rate_and_rtt_and_leaves_each_lane_a_slice() {
        let inflight_limit = |bytes_per_s, rtt_ns, lanes| {
            let InflightLimit { bytes_max, slice, .. } = InflightLimit::new(bytes_per_s, rtt_ns, lanes);
            (bytes_max, slice)
        };
        assert_eq!(inflight_limit(250_000, 50 * MS, 16), (137_500, SLICE));
        assert_eq!(inflight_limit(250_000, 600 * MS, 1), (300_000, SLICE));
        assert_eq!(inflight_limit(10_000, 0, 2), (SLICE, SLICE));
        assert_eq!(inflight_limit(4_800_000, 100 * MS, 16), (2_880_000, 2 * SLICE));
        assert_eq!(inflight_limit(4_800_000, 100 * MS, 4), (2_880_000, 4 * SLICE));
    }
}
