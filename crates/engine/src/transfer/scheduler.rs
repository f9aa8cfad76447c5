//! The scheduler, which assigns work to lanes. A lane that can send pulls the next piece of the next job, so a slow
//! lane delays nothing else. The tasks of a failed lane go first.
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound;

use dwcp_abi::wire::CHUNK_BYTES;

use super::Engine;
use super::lanes::LaneRef;
use super::peers::Peer;
use super::send_queue::{FullPack, Next, SendQueue};
use crate::io::{JobKey, PeerId};

impl Engine {
    /// Adds a job to the run queue, and hands its work to other workers if there is no lane here.
    pub(super) fn has_work(&mut self, job: JobKey) {
        if !self.has_lanes(job.peer) {
            self.pass_on(job);
        }
        let peer = self.peers.entry(job.peer).or_default();
        if !peer.run_queue.contains(&job) {
            peer.run_queue.push_back(job);
        }
        self.pump(job.peer);
    }

    /// Assigns a peer's work to its lanes until work, lanes or buffers run out.
    pub(super) fn pump(&mut self, peer: PeerId) {
        while self.pump_one(peer) {}
    }

    /// Assigns work to all peers round-robin, one task each, so that no peer takes all buffers.
    pub(super) fn pump_all(&mut self) {
        let (mut last, mut refused) = (self.served, 0);
        while refused < self.peers.len() {
            let after = last.map_or(Bound::Unbounded, Bound::Excluded);
            let next =
                self.peers.range((after, Bound::Unbounded)).next().or_else(|| self.peers.iter().next());
            let Some((&peer, _)) = next else { return };
            last = Some(peer);
            refused = if self.pump_one(peer) { 0 } else { refused + 1 };
        }
    }

    fn pump_one(&mut self, peer: PeerId) -> bool {
        if self.peers.get(&peer).is_none_or(|state| state.run_queue.is_empty()) {
            // Fast path: a receiver gets here for every frame, and need not scan its lanes.
            return false;
        }
        let Some(lane) = self.next_idle_lane(peer) else { return false };
        let Some(job) = self.next_job_with_work(peer) else { return false };
        let no_buffer = !self.has_send_buffer(peer);
        let inflight_limit = self.peers.get(&peer).and_then(|state| state.inflight_limit);
        let (lanes, is_busy) =
            (self.lanes_that_share(peer), self.lane_at(lane).is_some_and(|lane| lane.load() > 0));
        let Some((attempt, work)) = self.work_of(job) else { return false };
        if no_buffer && work.needs_buffer() {
            return false;
        }
        let share = work.share(lanes);
        if share < u64::from(CHUNK_BYTES) && is_busy {
            // Near the end, a busy lane does not take work that another lane could start sooner.
            return false;
        }
        let piece = inflight_limit.map_or(share, |inflight_limit| share.min(inflight_limit.piece));
        let Some(next) = work.next(piece) else { return false };
        work.is_begun = true;
        self.take_lane(job, lane, next.bytes());
        self.served = Some(peer);
        match next {
            Next::Piece { piece, hedged } => self.read_for((job, attempt), piece, hedged, lane),
            Next::Pack(pack) => self.pack_for(job, attempt, pack, lane),
        }
        self.offer(lane.id);
        true
    }

    /// Whether a peer without a send buffer has work and an idle lane.
    pub(super) fn waits_for_send_buffer(&mut self) -> bool {
        let has_none = |(&peer, state): (&PeerId, &Peer)| (state.send_buffers == 0).then_some(peer);
        let peers: Vec<PeerId> = self.peers.iter().filter_map(has_none).collect();
        let waits = |peer| self.next_idle_lane(peer).is_some() && self.next_job_with_work(peer).is_some();
        peers.into_iter().any(waits)
    }

    /// Removes the first lane from the idle list, and charges the job for a task of `bytes`.
    fn take_lane(&mut self, job: JobKey, lane: LaneRef, bytes: u64) {
        let now = self.now;
        if let Some(state) = self.peers.get_mut(&job.peer) {
            state.idle.pop_front();
        }
        self.charge(job, bytes);
        if let Some(state) = self.lane_mut(lane.id) {
            state.listed = false;
            if state.assigned == 0 {
                state.last_progress = now;
            }
        }
    }

    /// Hedges a pack on another lane of this worker. Returns false if there is none, or if the pack is already hedged.
    pub(super) fn hedge_pack(&mut self, job: JobKey, attempt: u32, pack: FullPack) -> bool {
        let is_hedged = self.hedged_packs.contains_key(&pack.pack);
        if is_hedged || !self.is_wanted(job, attempt) || !self.has_send_buffer(job.peer) {
            return false;
        }
        let Some(lane) = self.next_idle_lane(job.peer) else { return false };
        self.hedged_packs.insert(pack.pack, false);
        self.take_lane(job, lane, pack.weight);
        self.pack_for(job, attempt, pack, lane);
        self.offer(lane.id);
        true
    }

    /// The number of lanes among which the last work is divided. It is 0 on a short path, since an extra round trip is
    /// free there.
    fn lanes_that_share(&self, peer: PeerId) -> u64 {
        let Some(state) = self.peers.get(&peer) else { return 0 };
        state.target_lanes.map_or(0, |target_lanes| u64::from(target_lanes.min(state.lanes_everywhere())))
    }

    /// Moves the least loaded lane to the front of the idle list, because the end of an object waits for the slowest
    /// lane.
    fn next_idle_lane(&mut self, peer: PeerId) -> Option<LaneRef> {
        let idle = &self.peers.get(&peer)?.idle;
        let able = idle.iter().enumerate().filter_map(|(position, &id)| {
            let lane = self.lane(id)?;
            lane.can_take().then(|| (lane.load(), position, id))
        });
        let (_, position, id) = able.min_by_key(|&(load, position, _)| (load, position))?;
        self.peers.get_mut(&peer)?.idle.swap(0, position);
        self.lane_ref(id)
    }

    /// Picks the eligible job with the earliest start tag, if the in-flight limit admits its next task. No other job
    /// may overtake one that waits for that limit, or a low-weight job would starve. Jobs without work leave the run
    /// queue, and carriers request more.
    fn next_job_with_work(&mut self, peer: PeerId) -> Option<JobKey> {
        let (mut position, mut first) = (0, None);
        while let Some(&job) = self.peers.get(&peer)?.run_queue.get(position) {
            if self.work_of(job).is_none_or(|(_, work)| work.is_empty()) {
                self.peers.get_mut(&peer)?.run_queue.remove(position);
                self.request_work(job);
                continue;
            }
            position += 1;
            if self.may_send(job) {
                let rank = (self.start_of(peer, job), Reverse(self.weight(job)));
                if first.is_none_or(|(earliest, _)| rank < earliest) {
                    first = Some((rank, job));
                }
            }
        }
        let (_, job) = first?;
        (self.may_commit(job) || self.is_hedged(job)).then_some(job)
    }

    /// Whether a job's next task is a hedge for a late lane. The in-flight limit does not apply to it.
    fn is_hedged(&mut self, job: JobKey) -> bool {
        self.work_of(job).is_some_and(|(_, work)| !work.hedged.is_empty())
    }

    pub(super) fn work_of(&mut self, job: JobKey) -> Option<(u32, &mut SendQueue)> {
        if let Some(send) = self.sends.get_mut(&job) {
            return Some((send.attempt, &mut send.work));
        }
        let delegated = self.delegated.get_mut(&job)?;
        Some((delegated.attempt, &mut delegated.work))
    }

    /// Whether an attempt is still being sent.
    pub(super) fn is_wanted(&mut self, job: JobKey, attempt: u32) -> bool {
        self.work_of(job).is_some_and(|(current, _)| current == attempt)
    }
}
