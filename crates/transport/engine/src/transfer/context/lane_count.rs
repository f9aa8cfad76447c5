//! Requests lanes from the driver (`Output::WantLanes`), and puts those that are not needed on standby.
use alloc::vec::Vec;

use super::Context;
use crate::invariant::Invariant as _;
use crate::io::{JobKey, LaneId, Output, PathId, PathRole, PeerId};
use crate::transfer::peers::Peer;

impl Context {
    /// The lane count for a job that requests `requested` lanes; 0 means as many as the path can use.
    pub(crate) fn streams(&self, peer: PeerId, requested: u16) -> u16 {
        let paths = self.peers.get(peer).into_iter().flat_map(Peer::current_paths);
        let target_lanes = paths.map(|path| path.target_lanes.unwrap_or(self.config.initial_streams)).max();
        let streams =
            if requested == 0 { target_lanes.unwrap_or(self.config.initial_streams) } else { requested };
        streams.clamp(1, self.config.max_streams)
    }

    pub(crate) fn want_lanes(&mut self, job: JobKey, lanes: u16) {
        let peer = self.peers.get_or_insert(job.peer);
        if lanes > peer.wanted {
            peer.wanted = lanes;
            self.outputs.push(Output::WantLanes { peer: job.peer, lanes: peer.wanted });
        }
    }

    /// Stops requesting lanes to a peer that has no more jobs. Idle lanes close after a timeout.
    pub(crate) fn release_lanes(&mut self, peer: PeerId) {
        if !self.jobs.has_peer(peer)
            && let Some(state) = self.peers.get_mut(peer)
        {
            state.wanted = 0;
            self.outputs.push(Output::WantLanes { peer, lanes: 0 });
        }
    }

    /// The number of established lanes that carry a job with this request. Each worker uses at least one.
    pub(crate) fn lanes_for(&self, peer: PeerId, requested: u16) -> u16 {
        let workers = self.peers.get(peer).map_or(0, Peer::workers);
        let most = if requested == 0 { u16::MAX } else { requested.max(workers) };
        let held = self.lanes.iter().filter(|lane| lane.peer == peer && lane.held).count() as u16;
        (self.peers.lanes_of(peer) - held).min(most).min(self.config.max_streams)
    }

    /// Limits a path's active lanes to this worker's share of `most`, at least one, in the order in which they were
    /// established. The other lanes are on standby and carry only small frames.
    pub(crate) fn limit_active_lanes(&mut self, path: PathId, most: usize) {
        let Some(state) = self.peers.get(path.peer) else { return };
        let (here, everywhere) = (state.lanes.len(), usize::from(state.total_lanes()).max(1));
        let used = (most * here).div_ceil(everywhere).max(1);
        let is_on_path = |id: &LaneId| self.lanes.get(*id).is_some_and(|lane| lane.path == path);
        let mut lanes: Vec<LaneId> = state.lanes.iter().copied().filter(is_on_path).collect();
        // An accepted lane cannot send before the peer's first frame, which never arrives if the lane has stalled.
        lanes.sort_by_key(|&id| self.lanes.get(id).is_some_and(|lane| lane.silent));
        // A worker takes half of a file at a time, so with only a minor path it would hold up the end of the job.
        let has_main_path =
            state.paths.iter().any(|path| path.lanes > 0 && path.usage.role == PathRole::Main);
        let is_held = !has_main_path || state.path(path).is_some_and(|path| !path.is_in_use());
        // If no active lane can replace a late one, use the standby lanes too. They start with a small congestion
        // window, but at least they can send.
        let has_late_lane =
            lanes.iter().take(used).filter_map(|&id| self.lanes.get(id)).any(|lane| lane.late);
        let is_working =
            |id: &LaneId| self.lanes.get(*id).is_some_and(|lane| !lane.late && !lane.unresponsive);
        let is_unpaced = state.path(path).is_some_and(|path| path.unpaced_lanes.is_some());
        let used = match lanes.iter().position(is_working) {
            _ if !has_late_lane => used,
            Some(rank) if rank < used => used,
            // A lane is also late if the link has slowed down, and many unpaced lanes would then flood its buffer.
            Some(rank) if is_unpaced => rank + 1,
            _ => here,
        };
        for (rank, id) in lanes.into_iter().enumerate() {
            let Some(lane) = self.lanes.get_mut(id).asserted() else { continue };
            lane.held = is_held;
            lane.standby = is_held || rank >= used;
            self.mark_idle(id);
        }
    }

    /// Whether the paths to a peer support fewer lanes than there are workers. Each job is then sent by its home
    /// worker alone. If the job requests several lanes, only a rate limit counts.
    pub(crate) fn sends_at_home(&self, peer: PeerId, requests_lanes: bool) -> bool {
        let paths = self.peers.get(peer).into_iter().flat_map(Peer::current_paths);
        let mut paths = paths.peekable();
        paths.peek().is_some() && paths.all(|path| path.needs_one_worker(self.config.workers, requests_lanes))
    }
}
