//! Derives the RTT from the bytes in flight: the oldest of them was sent one RTT ago. Unlike the kernel's smoothed RTT,
//! which needs seconds to follow on a slow lane, this one belongs to a known moment of sending.
use super::PathSample;
use crate::io::Time;

/// The bytes sent up to the end of each recent interval.
#[derive(Debug)]
pub(super) struct SendHistory {
    /// Pairs of a time and a total, newest first.
    totals: [(Time, u64); INTERVALS],
    /// The bytes that were delivered or lost.
    ended_bytes: u64,
}

impl Default for SendHistory {
    fn default() -> Self {
        Self { totals: [(0, 0); INTERVALS], ended_bytes: 0 }
    }
}

impl SendHistory {
    /// Records an interval, and returns the bytes whose loss was detected in it. Their retransmission may come much later.
    pub(super) fn record(&mut self, now: Time, sample: &PathSample) -> u64 {
        let total = self.totals[0].1.saturating_add(sample.sent_bytes);
        self.totals.rotate_right(1);
        self.totals[0] = (now, total);
        self.ended_bytes = self.ended_bytes.saturating_add(sample.delivered_bytes);
        let lost_bytes = total.saturating_sub(sample.in_flight_bytes).saturating_sub(self.ended_bytes);
        self.ended_bytes += lost_bytes;
        lost_bytes
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.totals[0].0 == 0
    }

    /// When the oldest of the bytes in flight was sent, or the start of the history if that is later.
    pub(super) fn sent_at(&self, in_flight_bytes: u64) -> Time {
        let oldest = self.totals[0].1.saturating_sub(in_flight_bytes);
        let Some(&[(end, total), (start, before)]) = self.totals.windows(2).find(|pair| pair[1].1 <= oldest)
        else {
            return self.totals[INTERVALS - 1].0;
        };
        let part = (oldest - before) as f64 / (total - before).max(1) as f64;
        start + ((end - start) as f64 * part) as Time
    }
}

const INTERVALS: usize = 64;

#[cfg(test)]
mod tests {
    use super::super::Demand;
    use super::*;

    #[test]
    fn the_bytes_in_flight_show_the_rtt_and_the_loss() {
        let mut history = SendHistory::default();
        let mut record = |now, sent_bytes, delivered_bytes, in_flight_bytes| {
            let sample = PathSample {
                interval_ns: 100,
                delivered_bytes,
                sent_bytes,
                resent_bytes: 0,
                in_flight_bytes,
                segment_bytes: 0,
                busy_lanes: 1,
                rtt_ns: 1,
                rtt_min_ns: 1,
                demand: Demand::Backlogged,
            };
            (history.record(now, &sample), now - history.sent_at(in_flight_bytes))
        };
        assert_eq!(record(100, 1_000, 0, 1_000), (0, 100));
        assert_eq!(record(200, 2_000, 500, 2_500), (0, 150));
        assert_eq!(record(300, 1_000, 1_200, 2_000), (300, 150));
        // A loss that proves wrong is subtracted from the next.
        assert_eq!([record(400, 0, 300, 2_000).0, record(500, 0, 0, 1_500).0], [0, 200]);
    }
}
