//! Limits the bytes queued on the lanes of a slow path.
//!
//! Nothing can overtake a task that a lane has taken, so a high-priority job would wait behind it: at 2 Mbit/s, three
//! chunks on each of sixteen lanes take a minute and a half. A worker's lanes therefore get one bandwidth-delay
//! product, plus what the path carries in half a second or in one RTT, whichever is longer. Pieces are small enough for
//! every lane to get one. Paths that drain whole chunks quickly have no limit.
use dwcp_abi::wire::{CHUNK_BYTES, PIECE_BYTES};

use super::Engine;
use super::lanes::LANE_TASKS_MAX;
use super::peers::Peer;
use super::send_queue::floor_power_of_two;
use crate::io::{JobKey, LaneId, PeerId, Time};

/// The in-flight limit of a slow path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InflightLimit {
    bytes_per_s: u64,
    /// Maximum bytes queued on this worker's lanes when another task is assigned.
    bytes_max: u64,
    /// Maximum piece size, chosen so that every lane gets one.
    pub(super) piece: u64,
}

impl InflightLimit {
    fn new(bytes_per_s: u64, round_trip: Time, lanes: u16) -> Self {
        let bytes_per_s = bytes_per_s.max(1);
        let duration = round_trip.saturating_add(round_trip.max(DRAIN_TIME));
        let bytes_max = (bytes_per_s.saturating_mul(duration) / NS_PER_S).max(PIECE);
        let piece = floor_power_of_two(bytes_max / u64::from(lanes.max(2))).clamp(PIECE, CHUNK);
        Self { bytes_per_s, bytes_max, piece }
    }

    /// The time after which a pending task must be held up by a slow lane or by the peer's disk, not by the path.
    fn overdue_after(self, bytes: u64) -> Time {
        (self.bytes_max + bytes).saturating_mul(OVERDUE_TIMES * NS_PER_S) / self.bytes_per_s
    }
}

impl Engine {
    /// Sets the total rate of the lanes to a peer, as capped by the path or the operator; `None` means unknown.
    pub(super) fn path_rate(&mut self, peer: PeerId, bytes_per_s: Option<u64>, round_trip: Time) {
        self.fit_lanes(peer, bytes_per_s, round_trip);
        let (most, lanes) = (self.most_lanes(peer), self.lanes_of(peer));
        // Each worker uses at least one lane, however few the path needs.
        let workers = self.peers.get(&peer).map_or(0, Peer::workers);
        // The rate may be known before all lanes are up.
        let expected = lanes.max(self.config.initial_streams).min(most).max(workers);
        self.peers.entry(peer).or_default().inflight_limit = bytes_per_s
            .filter(|&rate| rate.saturating_mul(UNLIMITED_DRAIN_S) < full(expected))
            .map(|rate| InflightLimit::new(rate, round_trip, lanes.min(most)));
        self.pump(peer);
    }

    /// Whether the in-flight limit admits a job's next task. Bytes of lower-weight jobs do not count, so that they
    /// cannot block it.
    pub(super) fn may_commit(&self, job: JobKey) -> bool {
        let Some(state) = self.peers.get(&job.peer) else { return true };
        let Some(inflight_limit) = state.inflight_limit else { return true };
        self.competing_queued_bytes(job) <= inflight_limit.bytes_max
            || state.lanes.iter().any(|&id| self.is_overdue(id, inflight_limit))
    }

    fn is_overdue(&self, id: LaneId, inflight_limit: InflightLimit) -> bool {
        self.lane(id).and_then(|lane| lane.unacknowledged.front()).is_some_and(|unacked| {
            let bytes = self.tasks.get(unacked.task.0).map_or(0, |task| task.bytes().1);
            self.now.saturating_sub(unacked.since) > inflight_limit.overdue_after(bytes)
        })
    }
}

/// The bytes queued on `lanes` lanes without a limit.
fn full(lanes: u16) -> u64 {
    u64::from(lanes) * u64::from(LANE_TASKS_MAX) * CHUNK
}

const CHUNK: u64 = CHUNK_BYTES as u64;
const PIECE: u64 = PIECE_BYTES as u64;
const NS_PER_S: Time = 1_000_000_000;
/// The target time to drain a worker's lanes.
const DRAIN_TIME: Time = NS_PER_S / 2;
/// Jobs of three priorities may each fill the limit.
const OVERDUE_TIMES: u64 = 4;
/// A path that drains full lanes within this many seconds has no limit. At 100 Mbit/s, sixteen lanes take 1.3 s.
const UNLIMITED_DRAIN_S: u64 = 2;

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::super::delegation::DelegatedJob;
    use super::super::send_queue::{FullPack, SendQueue};
    use super::*;
    use crate::io::{BufferId, Input, LaneEnd, Output, Owner, PackId, WorkerMessage};

    const MS: Time = 1_000_000;
    const PEER: PeerId = PeerId(1);
    const JOB: JobKey = JobKey { peer: PEER, owner: Owner::Local, id: 5 };

    #[test]
    fn limit_follows_rate_and_rtt_and_leaves_each_lane_a_piece() {
        let inflight_limit = |bytes_per_s, round_trip, lanes| {
            let InflightLimit { bytes_max, piece, .. } = InflightLimit::new(bytes_per_s, round_trip, lanes);
            (bytes_max, piece)
        };
        assert_eq!(inflight_limit(250_000, 50 * MS, 16), (137_500, PIECE));
        assert_eq!(inflight_limit(250_000, 600 * MS, 1), (300_000, 2 * PIECE));
        assert_eq!(inflight_limit(10_000, 0, 2), (PIECE, PIECE));
        assert_eq!(inflight_limit(4_800_000, 100 * MS, 16), (2_880_000, 2 * PIECE));
        assert_eq!(inflight_limit(4_800_000, 100 * MS, 4), (2_880_000, CHUNK));
    }

    /// A single worker with `lanes` lanes to the peer.
    fn engine(lanes: u16) -> Engine {
        let send_buffers = (0..8).map(BufferId).collect();
        let mut engine = Engine::new(Config { send_buffers, ..Config::for_lanes(lanes) });
        for lane in (0..u32::from(lanes)).map(LaneId) {
            engine.handle(MS, Input::LaneUp { lane, peer: PEER, instance: 7, end: LaneEnd::Dialled });
            engine.outbox(lane, &mut [0; 4096]);
            engine.handle(MS, Input::Sent { lane, bytes: 1 });
        }
        while engine.poll_output().is_some() {}
        engine
    }

    /// This applies at any rate, because a high-priority job waits for all queued bytes.
    #[test]
    fn path_that_drains_full_lanes_slowly_is_limited() {
        let cases = [(32, 45, true), (32, 100, true), (16, 45, true), (16, 100, false), (32, 1000, false)];
        for (lanes, mbit, is_bounded) in cases {
            let mut engine = engine(lanes);
            let bytes_per_s = Some(mbit * 125_000);
            engine.handle(MS, Input::PathRate { peer: PEER, bytes_per_s, round_trip: 80 * MS });
            assert_eq!(
                engine.peers[&PEER].inflight_limit.is_some(),
                is_bounded,
                "{lanes} lanes, {mbit} Mbit/s"
            );
        }
    }

    /// One lane is enough for the path, but each worker fills its own.
    #[test]
    fn single_lane_path_is_limited_if_several_workers_use_it() {
        for (workers, is_bounded) in [(1, false), (4, true)] {
            let mut engine = engine(1);
            for worker in 1..workers {
                let tell =
                    WorkerMessage::Lanes { peer: PEER, instance: 7, lanes: 1, lost: false, has_left: false };
                engine.handle(MS, Input::FromWorker { worker, tell });
            }
            let bytes_per_s = Some(1_000_000);
            engine.handle(MS, Input::PathRate { peer: PEER, bytes_per_s, round_trip: 80 * MS });
            assert_eq!(engine.peers[&PEER].inflight_limit.is_some(), is_bounded, "{workers} workers");
        }
    }

    /// A peer acknowledges a pack only when its files are on disk.
    #[test]
    fn packs_flow_while_the_peer_stores_earlier_ones() {
        let mut engine = engine(4);
        engine.handle(MS, Input::PathRate { peer: PEER, bytes_per_s: Some(1_000_000), round_trip: 50 * MS });
        let (entries, bytes, weight) = (1, CHUNK, CHUNK);
        let packs = (0..6).map(|number| FullPack { pack: PackId(number), number, entries, bytes, weight });
        let work = SendQueue { packs: packs.collect(), ..SendQueue::default() };
        engine.delegated.insert(JOB, DelegatedJob { attempt: 1, work, ..DelegatedJob::default() });
        engine.has_work(JOB);
        let (mut sent, mut most) = (0, 0);
        while let Some(output) = engine.poll_output() {
            most = most.max(engine.competing_queued_bytes(JOB));
            if let Output::SendPack { lane, .. } = output {
                sent += 1;
                engine.handle(MS, Input::Sent { lane, bytes: CHUNK });
            }
        }
        assert_eq!((sent, engine.competing_queued_bytes(JOB)), (6, 6 * PIECE));
        assert!(most <= 2 * CHUNK, "{most} bytes at once");
        (0..4).map(LaneId).for_each(|lane| engine.handle(MS, Input::LaneDown { lane }));
        assert_eq!(engine.competing_queued_bytes(JOB), 0);
    }
}
