//! Decides how many lanes a peer should have and how many of them carry tasks, from the size of its jobs, the path and
//! the configured limits. The driver dials them (`Output::WantLanes`).
use alloc::vec::Vec;

use dwcp_abi::wire::{CHUNK_BYTES, FrameKind};

use super::SendSide;
use super::job::SendJob;
use crate::invariant::Invariant as _;
use crate::io::{JobKey, LaneId, PathId, PeerId};
use crate::transfer::context::Context;
use crate::transfer::peers::{Path, Peer};

impl SendSide {
    /// Applies the rate controller's lane count and bandwidth-delay product.
    pub(crate) fn path_lanes(&mut self, cx: &mut Context, path: PathId, lanes: u16, window_bytes: u64) {
        let peer = path.peer;
        let state = cx.peers.path_mut(path);
        state.window = window_bytes;
        let was_unpaced = state.unpaced_lanes.take().is_some();
        let previous = state.target_lanes.replace(lanes);
        if previous == Some(lanes) {
            return;
        }
        if previous.is_none() {
            self.speculate_for_peer(cx, peer);
        }
        self.update_standby_lanes(cx, peer);
        self.want_lanes_to(cx, peer);
        if was_unpaced {
            self.announce_all_work(cx, peer);
        }
        self.pump(cx, peer);
    }

    /// Applies the lane count of a path that is not paced, or is no longer paced.
    pub(crate) fn unpaced_lanes(&mut self, cx: &mut Context, path: PathId, lanes: Option<u16>) {
        let peer = path.peer;
        let state = cx.peers.path_mut(path);
        state.window = 0;
        let was_paced = state.target_lanes.take().is_some();
        if core::mem::replace(&mut state.unpaced_lanes, lanes) == lanes && !was_paced {
            return;
        }
        self.update_standby_lanes(cx, peer);
        // Work that stayed on its home worker may now go to other workers' lanes.
        self.announce_all_work(cx, peer);
        self.pump(cx, peer);
    }

    pub(super) fn streams_of(&self, cx: &Context, job: JobKey) -> u16 {
        let requested = self.jobs.get(&job).map_or(0, |send| send.streams);
        cx.streams(job.peer, requested)
    }

    /// Requests as many lanes as the job's scanned size justifies.
    pub(super) fn want_lanes_for(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let useful_lanes =
            send.counts.bytes_total.div_ceil(BYTES_PER_LANE).clamp(1, u64::from(u16::MAX)) as u16;
        let has_multiple_lanes = cx.peers.get(job.peer).is_some_and(Peer::has_multiple_lanes);
        let most = if has_multiple_lanes { u16::MAX } else { LANES_BEFORE_RTT_MAX };
        let want = self.streams_of(cx, job).min(useful_lanes).min(most);
        cx.want_lanes(job, want);
    }

    /// Re-evaluates the lane count of all jobs to a peer, once its path is known.
    pub(crate) fn want_lanes_to(&mut self, cx: &mut Context, peer: PeerId) {
        let jobs: Vec<JobKey> = self.jobs.keys().filter(|job| job.peer == peer).copied().collect();
        for job in jobs {
            self.want_lanes_for(cx, job);
        }
    }

    /// Applies new lane limits, also to established lanes.
    pub(crate) fn set_lane_limits(&mut self, cx: &mut Context, initial: u16, max: u16) {
        let has_risen = initial > cx.config.initial_streams;
        cx.config.initial_streams = initial.max(1);
        cx.config.max_streams = max.max(1);
        let peers: Vec<PeerId> = cx.peers.ids().collect();
        for peer in peers {
            self.update_standby_lanes(cx, peer);
            if has_risen {
                self.want_lanes_to(cx, peer);
            }
        }
        self.pump_all(cx);
    }

    /// The maximum number of lanes that carry tasks on a path, across all workers. It is the jobs' request, or else
    /// what the path or the rate limit can use.
    pub(super) fn active_lanes_max(&self, cx: &Context, path: PathId) -> u16 {
        let peer = path.peer;
        // Unpaced lanes compete as single TCP flows, so short paths, which may share a bottleneck, divide the usual number.
        let paths = cx.peers.get(peer).map_or(&[][..], |peer| &peer.paths);
        let short =
            paths.iter().filter(|path| path.is_in_use() && path.target_lanes.is_none()).count() as u16;
        let unpaced = if short > 1 { cx.config.initial_streams.div_ceil(short) } else { u16::MAX };
        let target_lanes = cx.peers.path(path).and_then(Path::active_lanes).unwrap_or(unpaced);
        let sent = self.jobs.iter().map(|(job, send)| (job.peer, send.streams));
        let delegated = self.delegated.iter().map(|(job, delegated)| (job.peer, delegated.streams));
        let of_peer = sent.chain(delegated).filter(|&(of, _)| of == peer);
        let requested = of_peer.map(|(_, streams)| if streams == 0 { target_lanes } else { streams }).max();
        requested.unwrap_or(target_lanes).min(cx.config.max_streams)
    }

    /// Puts the lanes that the jobs and the path do not need on standby.
    pub(crate) fn update_standby_lanes(&mut self, cx: &mut Context, peer: PeerId) {
        for position in 0..cx.peers.get(peer).map_or(0, |peer| peer.paths.len()) {
            let path = cx.peers.get_or_insert(peer).paths[position].id;
            cx.limit_active_lanes(path, usize::from(self.active_lanes_max(cx, path)));
        }
    }

    /// Sends the first frame on a lane. A new connection may send ten segments, doubling each RTT (RFC 6928, RFC 5681).
    /// While a large job waits for the receiver's first reply, this ping is padded to fill the initial window. The
    /// window has then doubled by the time the job's chunks are sent. The first lane is never padded, because it
    /// carries the frames that the job waits for.
    pub(crate) fn send_first_ping(&mut self, cx: &mut Context, id: LaneId) {
        let Some(path) = cx.lanes.get_mut(id).filter(|lane| !lane.standby).map(|lane| lane.path) else {
            return cx.ping(id);
        };
        let waits = |(job, send): (&JobKey, &SendJob)| {
            job.peer == path.peer && !send.accepted && send.counts.bytes_total >= WARM_FROM_BYTES
        };
        let is_next = cx.peers.path(path).is_some_and(|path| path.target_lanes.is_some() && path.lanes > 1);
        if is_next && self.jobs.iter().any(waits) {
            cx.append_frame(id, FrameKind::Ping, 0, 0, &[0; WARM_BYTES]);
        } else {
            cx.ping(id);
        }
    }
}

/// Bytes that justify the handshake of one more lane.
const BYTES_PER_LANE: u64 = 2 * CHUNK_BYTES as u64;
/// Maximum number of lanes to open before the path's RTT is known.
const LANES_BEFORE_RTT_MAX: u16 = 16;
/// The padding that warms up a lane: nine full segments.
const WARM_BYTES: usize = 9 * 1400;
/// The job size from which warming up is worthwhile. With sixteen lanes it costs 0.2 MB.
const WARM_FROM_BYTES: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::TreeOptions;

    use super::*;
    use crate::io::{Input, LaneEnd, Owner, WorkerMessage};
    use crate::transfer::Engine;
    use crate::transfer::config::Config;

    const PEER: PeerId = PeerId(1);

    /// One of two workers, with four lanes to a peer.
    fn engine() -> Engine {
        let mut engine = Engine::new(Config { workers: 2, initial_streams: 1, ..Config::for_lanes(8) });
        for lane in (0..4).map(LaneId) {
            engine.handle(
                1,
                Input::LaneUp { lane, path: PathId::first(PEER), instance: 7, end: LaneEnd::Dialled },
            );
        }
        engine
    }

    fn used(engine: &Engine) -> usize {
        engine.cx.lanes.iter().filter(|lane| !lane.standby).count()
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
                engine.handle(1, Input::PathLanes { path: PathId::first(PEER), lanes, window_bytes: 0 });
            }
            let job = JobKey { peer: PEER, owner: Owner::Local, id: 4 };
            let (destination, filters, options) = (&b"there"[..], &b""[..], TreeOptions::NONE);
            engine.handle(1, Input::Send { job, attempt: 1, destination, filters, streams, options });
            engine.handle(1, Input::Settings { initial_streams: 1, max_streams, timeout: 1 });
            assert_eq!(used(&engine), expected, "{target_lanes:?}, {streams} asked, {max_streams} allowed");
            assert_eq!(engine.cx.lanes_for(PEER, 2), max_streams.min(2));
        }
    }

    #[test]
    fn an_unpaced_path_replaces_each_late_lane_with_one_other() {
        let mut engine = engine();
        engine.handle(1, Input::UnpacedLanes { path: PathId::first(PEER), lanes: Some(1) });
        for (late, expected) in [(0, 2), (1, 3)] {
            engine.cx.lanes.get_mut(LaneId(late)).unwrap().late = true;
            engine.send.update_standby_lanes(&mut engine.cx, PEER);
            assert_eq!(used(&engine), expected);
        }
    }

    #[test]
    fn a_running_job_follows_a_higher_initial_count() {
        let mut engine = engine();
        let job = JobKey { peer: PEER, owner: Owner::Local, id: 4 };
        let (destination, filters, options) = (&b"there"[..], &b""[..], TreeOptions::NONE);
        engine.handle(1, Input::Send { job, attempt: 1, destination, filters, streams: 0, options });
        engine.send.jobs.get_mut(&job).unwrap().counts.bytes_total = 1 << 30;
        engine.handle(1, Input::Settings { initial_streams: 7, max_streams: 8, timeout: 1 });
        assert_eq!(engine.cx.peers.get(PEER).unwrap().wanted, 7);
    }

    #[test]
    fn a_delegated_job_uses_no_more_lanes_than_it_requests() {
        let mut engine = engine();
        let job = JobKey { peer: PEER, owner: Owner::Local, id: 5 };
        engine.handle(
            1,
            Input::FromWorker { worker: 1, message: WorkerMessage::Work { job, attempt: 1, streams: 2 } },
        );
        assert_eq!(used(&engine), 2);
        engine.handle(1, Input::FromWorker { worker: 1, message: WorkerMessage::JobEnded { job } });
        assert_eq!(used(&engine), 4);
    }
}
