//! Adapts the use of lanes to a configured rate limit.
//!
//! On a short path, Linux sends bursts of up to 128 KiB regardless of the pacing rate, and then pauses to meet that
//! rate. A higher rate does not shorten a pause that has begun, and applies only after the next burst
//! (`tcp_tso_autosize`, `tcp_update_skb_after_send`). Many lanes that share a low limit would pause for seconds and
//! appear stalled. The number of active lanes is therefore limited so that each can send one burst per 100 ms. A task
//! does not count as late if the lane's rate explains its delay.
use alloc::vec::Vec;

use dwcp_abi::wire::JobShare;

use super::SendSide;
use crate::io::{JobKey, PathId, PeerId, Time, WorkerMessage};
use crate::transfer::context::Context;
use crate::transfer::peers::Peer;
use crate::transfer::peers::inflight_limit::PathFacts;

impl SendSide {
    /// Sets the weight and rate limit that the owner of a job requests.
    pub(crate) fn set_share(&mut self, cx: &mut Context, job: JobKey, share: JobShare) {
        if self.jobs.contains_key(&job) {
            let share = self.fair_queue.request_share(job, share);
            self.apply_share(cx, job, share);
        }
    }

    /// Restricts a fetch that a peer started.
    pub(crate) fn set_lease(&mut self, cx: &mut Context, job: JobKey, lease: JobShare) {
        if self.jobs.contains_key(&job) {
            let share = self.fair_queue.lease_share(job, lease);
            self.apply_share(cx, job, share);
        }
    }

    fn apply_share(&mut self, cx: &mut Context, job: JobKey, share: JobShare) {
        self.fair_queue.set_share(job, share, cx.now);
        cx.outputs.broadcast(&WorkerMessage::Share { job, share });
        self.schedule(cx, job);
        self.announce_work(cx, job);
    }

    /// Wakes the rate-limited jobs. If a job's home has no lanes, the other workers may request work again.
    pub(crate) fn wake_limited(&mut self, cx: &mut Context) {
        if !self.fair_queue.take_due(cx.now) {
            return;
        }
        self.pump_all(cx);
        let limited: Vec<JobKey> = (self.jobs.iter())
            .filter(|(job, send)| {
                !send.work.is_empty() && self.fair_queue.is_limited(**job) && !cx.has_lanes(job.peer)
            })
            .map(|(&job, _)| job)
            .collect();
        for job in limited {
            self.announce_work(cx, job);
        }
    }

    /// Applies a share from the job's home worker. The work of a rate-limited job returns to the home, which enforces
    /// the limit.
    pub(crate) fn apply_home_share(&mut self, cx: &mut Context, job: JobKey, share: JobShare) {
        self.fair_queue.set_share(job, share, cx.now);
        if share.bytes_per_s > 0 {
            self.return_to_home(cx, job);
        }
    }

    /// Whether all work for a peer is waiting for the jobs' own rate limits.
    pub(crate) fn waits_for_rates(&self, peer: PeerId) -> bool {
        let all = self.jobs.keys().chain(self.delegated.keys());
        let mut jobs = all.filter(|job| job.peer == peer).peekable();
        self.fair_queue.due().is_some()
            && jobs.peek().is_some()
            && jobs.all(|&job| self.fair_queue.is_limited(job))
    }

    /// Sets the total rate of a path's lanes, as capped by the path or the operator; `None` means unknown.
    pub(crate) fn path_rate(
        &mut self,
        cx: &mut Context,
        path: PathId,
        bytes_per_s: Option<u64>,
        rtt_ns: Time,
    ) {
        let peer = path.peer;
        self.fit_lanes(cx, path, bytes_per_s, rtt_ns);
        let most = self.active_lanes_max(cx, path);
        let lanes = cx.peers.lanes_of(peer);
        // Each worker uses at least one lane, however few the path needs.
        let workers = cx.peers.get(peer).map_or(0, Peer::workers);
        // The rate may be known before all lanes are up.
        let expected_lanes = lanes.max(cx.config.initial_streams).min(most).max(workers);
        let state = cx.peers.path_mut(path);
        state.facts =
            PathFacts { bytes_per_s, rtt_ns, expected_lanes, active_lanes: lanes.min(most), workers };
        state.inflight_limit = state.facts.inflight_limit(&state.ack_window);
        self.pump(cx, peer);
    }

    /// Computes how many lanes a rate limit can keep busy. Long paths have no such bursts, and rate control sets their
    /// lane count.
    fn fit_lanes(&mut self, cx: &mut Context, path: PathId, bytes_per_s: Option<u64>, rtt_ns: Time) {
        let peer = path.peer;
        let state = cx.peers.path_mut(path);
        let is_short = state.target_lanes.is_none() && (1..LONG_RTT_NS).contains(&rtt_ns);
        let useful_lanes = bytes_per_s.filter(|_| is_short).map(lanes_for_rate);
        if core::mem::replace(&mut state.useful_lanes, useful_lanes) != useful_lanes {
            self.update_standby_lanes(cx, peer);
            // Work that stayed on its home worker may now go to other workers' lanes.
            self.announce_all_work(cx, peer);
        }
    }

    /// Whether a job is sent only on its home worker's lanes, because the path is slow or because its own limit is
    /// enforced there.
    pub(super) fn stays_home(&self, cx: &Context, job: JobKey) -> bool {
        let requests_lanes = self.jobs.get(&job).is_some_and(|send| send.streams > 1);
        (cx.sends_at_home(job.peer, requests_lanes) || self.fair_queue.is_limited(job))
            && cx.has_lanes(job.peer)
    }
}

fn lanes_for_rate(bytes_per_s: u64) -> u16 {
    u16::try_from(bytes_per_s / BURST_BYTES_PER_S).unwrap_or(u16::MAX).max(1)
}

/// The rate at which one kernel burst takes 100 ms.
pub const BURST_BYTES_PER_S: u64 = 10 * 128 * 1024;
/// The RTT in nanoseconds from which a path counts as long. The RTT of a local network is about a fifth of this.
pub const LONG_RTT_NS: Time = 1_000_000;

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::TreeOptions;

    use super::*;
    use crate::io::{FullPack, Input, LaneEnd, LaneId, Output, Owner, PackId};
    use crate::transfer::Engine;
    use crate::transfer::config::Config;

    const MS: Time = 1_000_000;
    const PEER: PeerId = PeerId(1);

    /// The first of `workers` workers, with twenty lanes to a peer.
    fn engine(workers: u16) -> Engine {
        let mut engine = Engine::new(Config { workers, ..Config::for_lanes(20) });
        for lane in (0..20).map(LaneId) {
            engine.handle(
                MS,
                Input::LaneUp { lane, path: PathId::first(PEER), instance: 7, end: LaneEnd::Dialled },
            );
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
        for (bytes_per_s, rtt_ns, expected) in cases {
            engine.handle(MS, Input::PathRate { path: PathId::first(PEER), bytes_per_s, rtt_ns });
            let used = engine.cx.lanes.iter().filter(|lane| !lane.standby).count();
            assert_eq!(used, expected, "{bytes_per_s:?} bytes a second, {rtt_ns} ns");
        }
    }

    #[test]
    fn rate_limit_below_one_lane_per_worker_keeps_jobs_on_their_home() {
        let mut engine = engine(2);
        let job = JobKey { peer: PEER, owner: Owner::Local, id: 4 };
        let (attempt, destination, filters, options) = (1, &b"there"[..], &b""[..], TreeOptions::NONE);
        engine.handle(MS, Input::Send { job, attempt, destination, filters, streams: 0, options });
        let pack = FullPack { pack: PackId(1), number: 0, entries: 1, bytes: 1, weight: 1 };
        engine.send.jobs.get_mut(&job).unwrap().work.packs.push_back(pack);
        for (bytes_per_s, expected) in [(Some(1_000_000), 0), (None, 1), (Some(4_000_000), 1)] {
            engine.handle(MS, Input::PathRate { path: PathId::first(PEER), bytes_per_s, rtt_ns: MS / 20 });
            let is_work = |output: &Output| {
                matches!(output, Output::ToWorker { message: WorkerMessage::Work { .. }, .. })
            };
            let announcements = core::iter::from_fn(|| engine.poll_output()).filter(is_work).count();
            assert_eq!(announcements, expected, "{bytes_per_s:?} bytes a second");
        }
    }
}
