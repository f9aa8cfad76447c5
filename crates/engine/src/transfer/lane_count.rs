//! Decides how many lanes a peer should have and how many of them carry tasks, from the size of its jobs, the path and
//! the configured limits. The driver dials them (`Output::WantLanes`).
use alloc::vec::Vec;

use dwcp_abi::wire::CHUNK_BYTES;

use super::Engine;
use super::peers::Peer;
use crate::io::{JobKey, LaneId, Output, PeerId};

impl Engine {
    /// Applies the rate controller's lane count and bandwidth-delay product.
    pub(super) fn path_lanes(&mut self, peer: PeerId, lanes: u16, window_bytes: u64) {
        let state = self.peers.entry(peer).or_default();
        state.window = window_bytes;
        let previous = state.target_lanes.replace(lanes);
        if previous == Some(lanes) {
            return;
        }
        if previous.is_none() {
            self.speculate_for_peer(peer);
        }
        self.update_standby_lanes(peer);
        self.want_lanes_to(peer);
        self.pump(peer);
    }

    pub(super) fn streams_of(&self, job: JobKey) -> u16 {
        let requested = self.sends.get(&job).map_or(0, |send| send.streams);
        self.streams(job.peer, requested)
    }

    /// The lane count for a job that requests `requested` lanes; 0 means as many as the path can use.
    pub(super) fn streams(&self, peer: PeerId, requested: u16) -> u16 {
        let target_lanes = self.peers.get(&peer).and_then(|peer| peer.target_lanes);
        let streams =
            if requested == 0 { target_lanes.unwrap_or(self.config.initial_streams) } else { requested };
        streams.clamp(1, self.config.max_streams)
    }

    /// Requests as many lanes as the job's scanned size justifies.
    pub(super) fn want_lanes_for(&mut self, job: JobKey) {
        let Some(send) = self.sends.get(&job) else { return };
        let useful_lanes =
            send.counts.bytes_total.div_ceil(BYTES_PER_LANE).clamp(1, u64::from(u16::MAX)) as u16;
        let has_multiple_lanes = self.peers.get(&job.peer).is_some_and(Peer::has_multiple_lanes);
        let most = if has_multiple_lanes { u16::MAX } else { LANES_BEFORE_RTT_MAX };
        let want = self.streams_of(job).min(useful_lanes).min(most);
        self.want_lanes(job, want);
    }

    /// Re-evaluates the lane count of all jobs to a peer, once its path is known.
    pub(super) fn want_lanes_to(&mut self, peer: PeerId) {
        let jobs: Vec<JobKey> = self.sends.keys().filter(|job| job.peer == peer).copied().collect();
        for job in jobs {
            self.want_lanes_for(job);
        }
    }

    pub(super) fn want_lanes(&mut self, job: JobKey, lanes: u16) {
        let peer = self.peers.entry(job.peer).or_default();
        if lanes > peer.wanted || peer.lanes_everywhere() < lanes.min(peer.wanted) {
            peer.wanted = peer.wanted.max(lanes);
            self.outputs.push_back(Output::WantLanes { peer: job.peer, lanes: peer.wanted });
        }
    }

    pub(super) fn want_lanes_again(&mut self, peer: PeerId, lanes: u16) {
        let wanted = self.peers.get(&peer).map_or(0, |peer| peer.wanted);
        if lanes < wanted {
            self.outputs.push_back(Output::WantLanes { peer, lanes: wanted });
        }
    }

    /// Stops requesting lanes to a peer that has no more jobs. Idle lanes close after a timeout.
    pub(super) fn release_lanes(&mut self, job: JobKey) {
        self.update_standby_lanes(job.peer);
        let busy = self.sends.keys().chain(self.receives.keys()).any(|other| other.peer == job.peer);
        if let Some(peer) = self.peers.get_mut(&job.peer)
            && !busy
        {
            peer.wanted = 0;
            self.outputs.push_back(Output::WantLanes { peer: job.peer, lanes: 0 });
        }
    }

    /// Applies new lane limits, also to established lanes.
    pub(super) fn allow_streams(&mut self, initial: u16, max: u16) {
        self.config.initial_streams = initial.max(1);
        self.config.max_streams = max.max(1);
        let peers: Vec<PeerId> = self.peers.keys().copied().collect();
        for peer in peers {
            self.update_standby_lanes(peer);
        }
        self.pump_all();
    }

    /// The number of established lanes that carry a job with this request. Each worker uses at least one.
    pub(super) fn lanes_for(&self, peer: PeerId, requested: u16) -> u16 {
        let workers = self.peers.get(&peer).map_or(0, Peer::workers);
        let most = if requested == 0 { u16::MAX } else { requested.max(workers) };
        self.lanes_of(peer).min(most).min(self.config.max_streams)
    }

    /// The maximum number of lanes that carry tasks to a peer, across all workers. It is the jobs' request, or else
    /// what the path or the rate limit can use.
    pub(super) fn most_lanes(&self, peer: PeerId) -> u16 {
        let target_lanes = self
            .peers
            .get(&peer)
            .and_then(|peer| peer.target_lanes.or(peer.useful_lanes))
            .unwrap_or(u16::MAX);
        let sent = self.sends.iter().map(|(job, send)| (job.peer, send.streams));
        let delegated = self.delegated.iter().map(|(job, delegated)| (job.peer, delegated.streams));
        let of_peer = sent.chain(delegated).filter(|&(of, _)| of == peer);
        let requested = of_peer.map(|(_, streams)| if streams == 0 { target_lanes } else { streams }).max();
        requested.unwrap_or(target_lanes).min(self.config.max_streams)
    }

    /// Limits the active lanes to this worker's share, at least one, in the order in which they were established. The
    /// other lanes are on standby and carry only small frames.
    pub(super) fn update_standby_lanes(&mut self, peer: PeerId) {
        let most = usize::from(self.most_lanes(peer));
        let Some(state) = self.peers.get(&peer) else { return };
        let (here, everywhere) = (state.lanes.len(), usize::from(state.lanes_everywhere()).max(1));
        let used = (most * here).div_ceil(everywhere).max(1);
        let lanes = state.lanes.clone();
        let is_late = |&id: &LaneId| self.lane(id).is_some_and(|lane| lane.late);
        // If all active lanes are late, use the standby lanes too. They start with a small window, but are better than
        // none.
        let used = if lanes.iter().take(used).all(is_late) { here } else { used };
        for (rank, id) in lanes.into_iter().enumerate() {
            let Some(lane) = self.lane_mut(id) else { continue };
            lane.standby = rank >= used;
            self.offer(id);
        }
    }

    /// Whether a lane carries tasks.
    pub(super) fn is_used(&self, id: LaneId) -> bool {
        self.lane(id).is_some_and(|lane| !lane.standby)
    }
}

/// Bytes that justify the handshake of one more lane.
const BYTES_PER_LANE: u64 = 2 * CHUNK_BYTES as u64;
/// Maximum number of lanes to open before the path's RTT is known.
const LANES_BEFORE_RTT_MAX: u16 = 16;

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::TreeOptions;

    use super::super::Config;
    use super::*;
    use crate::io::{Input, LaneEnd, Owner, WorkerMessage};

    const PEER: PeerId = PeerId(1);

    /// One of two workers, with four lanes to a peer.
    fn engine() -> Engine {
        let mut engine = Engine::new(Config { workers: 2, initial_streams: 1, ..Config::for_lanes(8) });
        for lane in (0..4).map(LaneId) {
            engine.handle(1, Input::LaneUp { lane, peer: PEER, instance: 7, end: LaneEnd::Dialled });
        }
        engine
    }

    fn used(engine: &Engine) -> usize {
        engine.lanes.iter().flatten().filter(|lane| !lane.standby).count()
    }

    #[test]
    fn active_lanes_follow_job_requests_and_configured_limits() {
        let cases = [
            (None, 0, 8, 4),
            (None, 2, 8, 2),
            (None, 9, 8, 4),
            (None, 0, 3, 3),
            (Some(3), 0, 8, 3),
            (Some(3), 2, 8, 2),
            (Some(3), 4, 8, 4),
            (Some(3), 4, 1, 1),
        ];
        for (target_lanes, streams, max_streams, expected) in cases {
            let mut engine = engine();
            if let Some(lanes) = target_lanes {
                engine.handle(1, Input::PathLanes { peer: PEER, lanes, window_bytes: 0 });
            }
            let job = JobKey { peer: PEER, owner: Owner::Local, id: 4 };
            let (destination, filters, options) = (&b"there"[..], &b""[..], TreeOptions::NONE);
            engine.handle(1, Input::Send { job, attempt: 1, destination, filters, streams, options });
            engine.handle(1, Input::Settings { initial_streams: 1, max_streams, timeout: 1 });
            assert_eq!(used(&engine), expected, "{target_lanes:?}, {streams} asked, {max_streams} allowed");
            assert_eq!(engine.lanes_for(PEER, 2), max_streams.min(2));
        }
    }

    #[test]
    fn a_job_of_another_worker_uses_no_more_lanes_here_than_it_asks_for() {
        let mut engine = engine();
        let job = JobKey { peer: PEER, owner: Owner::Local, id: 5 };
        engine.handle(
            1,
            Input::FromWorker { worker: 1, tell: WorkerMessage::Work { job, attempt: 1, streams: 2 } },
        );
        assert_eq!(used(&engine), 2);
        engine.handle(1, Input::FromWorker { worker: 1, tell: WorkerMessage::JobGone { job } });
        assert_eq!(used(&engine), 4);
    }
}
