//! Adapts the use of lanes to a configured rate limit.
//!
//! On a short path, Linux sends bursts of up to 128 KiB regardless of the pacing rate, and then pauses to meet that
//! rate. A higher rate does not shorten a pause that has begun, and applies only after the next burst
//! (`tcp_tso_autosize`, `tcp_update_skb_after_send`). Many lanes that share a low limit would pause for seconds and
//! appear stalled. Only as many lanes carry tasks as can each send one burst per 100 ms, and a delay that the lane's
//! rate explains does not count as late.
use dwcp_abi::wire::CHUNK_BYTES;

use super::Engine;
use crate::io::{JobKey, PeerId, Time};

/// The rate at which one kernel burst takes 100 ms.
pub const BURST_BYTES_PER_S: u64 = 10 * 128 * 1024;

/// The longest time for which a lane's rate limit can delay a task.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PacingDelay {
    pub(super) longest: Time,
    since: Time,
}

impl PacingDelay {
    /// Applies a new lane rate. A shorter delay applies only once the tasks queued at the old rate have had their time.
    fn set_rate(&mut self, bytes_per_s: Option<u64>, now: Time) {
        let longest = bytes_per_s.map_or(0, |rate| TASKS_BYTES * NS_PER_S / rate.max(1));
        if longest >= self.longest || now.saturating_sub(self.since) > self.longest {
            *self = Self { longest, since: now };
        }
    }
}

impl Engine {
    /// Sets the rate limit of each lane to a peer; `None` means unlimited.
    pub(super) fn lane_rate(&mut self, peer: PeerId, bytes_per_s: Option<u64>) {
        let now = self.now;
        self.peers.entry(peer).or_default().pacing_delay.set_rate(bytes_per_s, now);
    }

    /// Computes how many lanes a rate limit can keep busy. Long paths have no such bursts, and rate control sets their
    /// lane count.
    pub(super) fn fit_lanes(&mut self, peer: PeerId, bytes_per_s: Option<u64>, round_trip: Time) {
        let state = self.peers.entry(peer).or_default();
        let is_short = state.target_lanes.is_none() && (1..LONG_RTT_NS).contains(&round_trip);
        let useful_lanes = bytes_per_s.filter(|_| is_short).map(lanes_for_rate);
        if core::mem::replace(&mut state.useful_lanes, useful_lanes) != useful_lanes {
            self.update_standby_lanes(peer);
            // SendQueue that stayed on its home worker may now go to other workers' lanes.
            self.announce_all_work(peer);
        }
    }

    /// Whether the rate limit to a peer supports fewer lanes than there are workers. Each job is then sent by its home
    /// worker alone.
    #[must_use]
    pub fn sends_at_home(&self, peer: PeerId) -> bool {
        let useful_lanes = self.peers.get(&peer).and_then(|peer| peer.useful_lanes);
        useful_lanes.is_some_and(|lanes| lanes < self.config.workers)
    }

    /// Whether a job is sent only on its home worker's lanes, because of a low peer limit or because its own limit is
    /// enforced there.
    pub(super) fn stays_home(&self, job: JobKey) -> bool {
        (self.sends_at_home(job.peer) || self.is_limited(job)) && self.has_lanes(job.peer)
    }
}

fn lanes_for_rate(bytes_per_s: u64) -> u16 {
    u16::try_from(bytes_per_s / BURST_BYTES_PER_S).unwrap_or(u16::MAX).max(1)
}

/// The RTT in nanoseconds from which a path counts as long. A local network has a fifth of it.
pub const LONG_RTT_NS: Time = 1_000_000;
/// One task, the task ahead of it in the socket, and one more as a margin.
const TASKS_BYTES: u64 = 3 * CHUNK_BYTES as u64;
const NS_PER_S: Time = 1_000_000_000;

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::TreeOptions;

    use super::super::Config;
    use super::super::send_queue::FullPack;
    use super::*;
    use crate::io::{Input, LaneEnd, LaneId, Output, Owner, PackId, WorkerMessage};

    const MS: Time = 1_000_000;
    const PEER: PeerId = PeerId(1);

    /// The first of `workers` workers, with twenty lanes to a peer.
    fn engine(workers: u16) -> Engine {
        let mut engine = Engine::new(Config { workers, ..Config::for_lanes(20) });
        for lane in (0..20).map(LaneId) {
            engine.handle(MS, Input::LaneUp { lane, peer: PEER, instance: 7, end: LaneEnd::Dialled });
        }
        engine
    }

    #[test]
    fn low_rate_limit_on_a_short_path_uses_few_lanes() {
        let cases = [
            (Some(1_000_000), MS / 20, 1),
            (Some(8_000_000), MS / 20, 6),
            (Some(1_000_000), 50 * MS, 20),
            (Some(100_000_000), MS / 20, 20),
            (Some(1), MS / 20, 1),
            (None, MS / 20, 20),
        ];
        let mut engine = engine(1);
        for (bytes_per_s, round_trip, expected) in cases {
            engine.handle(MS, Input::PathRate { peer: PEER, bytes_per_s, round_trip });
            let used = engine.lanes.iter().flatten().filter(|lane| !lane.standby).count();
            assert_eq!(used, expected, "{bytes_per_s:?} bytes a second, {round_trip} ns");
        }
    }

    #[test]
    fn rate_limit_below_one_lane_per_worker_keeps_jobs_on_their_home() {
        let mut engine = engine(2);
        let job = JobKey { peer: PEER, owner: Owner::Local, id: 4 };
        let (attempt, destination, filters, options) = (1, &b"there"[..], &b""[..], TreeOptions::NONE);
        engine.handle(MS, Input::Send { job, attempt, destination, filters, streams: 0, options });
        let pack = FullPack { pack: PackId(1), number: 0, entries: 1, bytes: 1, weight: 1 };
        engine.sends.get_mut(&job).unwrap().work.packs.push_back(pack);
        for (bytes_per_s, expected) in [(Some(1_000_000), 0), (None, 1), (Some(4_000_000), 1)] {
            engine.handle(MS, Input::PathRate { peer: PEER, bytes_per_s, round_trip: MS / 20 });
            let is_work =
                |output: &Output| matches!(output, Output::ToWorker { tell: WorkerMessage::Work { .. }, .. });
            let announcements = core::iter::from_fn(|| engine.poll_output()).filter(is_work).count();
            assert_eq!(announcements, expected, "{bytes_per_s:?} bytes a second");
        }
    }

    /// The lane rate rises from a twentieth of 8 Mbit/s to all of it.
    #[test]
    fn delay_allowance_of_a_low_rate_outlasts_a_rate_increase() {
        let (mut held, inflight_limit, fast) = (PacingDelay::default(), Some(48_437), Some(968_750));
        held.set_rate(inflight_limit, MS);
        let long = held.longest;
        assert!((30_000 * MS..35_000 * MS).contains(&long), "{long}");
        held.set_rate(fast, 2 * MS);
        assert_eq!(held.longest, long);
        held.set_rate(fast, 2 * MS + long);
        assert!((1_500 * MS..1_700 * MS).contains(&held.longest), "{}", held.longest);
        held.set_rate(None, 3 * MS + 2 * long);
        assert_eq!(held.longest, 0);
    }
}
