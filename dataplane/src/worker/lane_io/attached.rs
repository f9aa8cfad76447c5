//! The path of attached lanes ([`crate::connector::AttachedLane`]). Such a lane has no TCP
//! statistics and cannot be paced, so rate control does not know it. Only a temporary node has attached lanes, and it
//! has one peer.
use std::time::{Duration, Instant};

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::SLICE_BYTES;
use dwcp_compression::PathEstimate;
use dwcp_engine::{Input, PathId, PathRole, PathUse};

use super::lane::LaneTable;
use crate::worker::codec::CodecPolicy;
use crate::worker::context::Context;

/// Estimates the rate of the attached lanes from the bytes that this worker sends.
#[derive(Default)]
pub(super) struct AttachedPath {
    /// The start of the current sample and the bytes sent until then; `None` while no lane is sending.
    sample_start: Option<(Instant, u64)>,
    /// The rate of this worker's lanes.
    bytes_per_s: Option<u64>,
}

impl AttachedPath {
    /// Describes the path to the engine and the codec. Returns the time until the next report.
    pub(super) fn report(
        &mut self,
        cx: &mut Context,
        lanes: &LaneTable,
        policy: &mut CodecPolicy,
        path: PathId,
    ) -> Duration {
        let peer = path.peer;
        let role = if lanes.is_held(path) { PathRole::Held } else { PathRole::Main };
        cx.input(Input::PathUse { path, usage: PathUse { role, ..PathUse::default() } });
        if role == PathRole::Held {
            self.sample_start = None;
            return HELD_INTERVAL;
        }
        let is_sending = lanes.of_path(path).any(|lane| lane.sending.is_some());
        self.sample(cx.now, is_sending.then(|| cx.stats.value(Counter::BytesSent)));
        let all_lanes = u64::from(cx.job_lanes(peer));
        let own_lanes = u64::from(lanes.count_open(peer).max(1));
        let bytes_per_s = self.bytes_per_s.map(|rate| rate * all_lanes.max(own_lanes) / own_lanes);
        // The RTT is unknown. Treating a short path as long wastes a little CPU time until the rate is known, whereas
        // the opposite would cost round trips and send whole files instead of deltas.
        policy.set_path(peer, PathEstimate { is_long: true, bytes_per_s, ..PathEstimate::default() });
        let transport = cx.node.config().transport;
        let worthwhile = transport.deltas && policy.delta_may_be_worthwhile(peer, cx.node.worker_count());
        cx.input(Input::Deltas { peer, worthwhile });

        cx.input(Input::PathLanes {
            path,
            lanes: transport.initial_streams,
            window_bytes: SLICE_BYTES.into(),
        });
        // The lanes' owner detects a lost connection.
        cx.input(Input::Alive { peer });
        REPORT_INTERVAL
    }

    /// `sent_bytes` is the worker's total, or `None` if no lane is sending.
    fn sample(&mut self, now: Instant, sent_bytes: Option<u64>) {
        match (self.sample_start, sent_bytes) {
            // An app-limited sample says nothing about the path.
            (_, None) => self.sample_start = None,
            (None, Some(sent_bytes)) => self.sample_start = Some((now, sent_bytes)),
            (Some((start, before)), Some(sent_bytes)) => {
                let elapsed = now.saturating_duration_since(start);
                // Bytes are counted by whole frames, so a sample on a slow path lasts until a frame is complete.
                if elapsed >= SAMPLE_MIN && sent_bytes > before {
                    self.bytes_per_s = Some(((sent_bytes - before) as f64 / elapsed.as_secs_f64()) as u64);
                    self.sample_start = Some((now, sent_bytes));
                }
            }
        }
    }
}

/// It must not shorten the measurement interval of the direct lanes.
const HELD_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Several RTTs of a long path, because ssh's window opens in steps.
const SAMPLE_MIN: Duration = Duration::from_millis(400);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_excludes_idle_time_and_waits_for_a_whole_frame() {
        let mut path = AttachedPath::default();
        let start = Instant::now();
        let mut rate_at = |seconds, sent_bytes| {
            path.sample(start + Duration::from_secs(seconds), sent_bytes);
            path.bytes_per_s
        };
        assert_eq!(
            [rate_at(0, Some(0)), rate_at(1, Some(0)), rate_at(2, Some(1000))],
            [None, None, Some(500)]
        );
        assert_eq!([rate_at(3, None), rate_at(60, Some(1000))], [Some(500); 2]);
        assert_eq!(rate_at(61, Some(1900)), Some(900));
    }
}
