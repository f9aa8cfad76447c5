//! The state and lifecycle of lanes, and the order in which each sends.
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dwcp_abi::wire::{Ack, Code};

use super::Engine;
use super::retirement::Retirement;
use super::stall::TAIL_PINGS;
use crate::io::{BufferId, JobKey, LaneEnd, LaneId, Output, PeerId, TaskId, Time};

#[derive(Debug)]
pub(super) struct Lane {
    pub(super) peer: PeerId,
    /// Distinguishes this lane from previous ones with the same ID, whose reads and writes may still be in flight.
    generation: u64,
    pub(super) instance: u64,
    pub(super) closing: bool,
    pub(super) retirement: Option<Retirement>,
    /// The peer takes back tasks that this side defers.
    pub(super) takes_deferrals: bool,
    /// Nothing may be sent before something is received.
    pub(super) silent: bool,
    pub(super) outbox: Vec<u8>,
    pub(super) sending: Sending,
    /// Tasks that have been read and wait to be sent.
    pub(super) ready: VecDeque<TaskId>,
    /// Tasks being read, ready, or being sent.
    pub(super) assigned: u8,
    /// When the lane last started sending a task, or was assigned one while idle.
    pub(super) last_progress: Time,
    /// In the peer's list of lanes that can take a task.
    pub(super) listed: bool,
    /// The lane is on standby: the path has enough active lanes, so it takes no tasks.
    pub(super) standby: bool,
    pub(super) next_sequence: u64,
    pub(super) credit: u64,
    pub(super) unacknowledged: VecDeque<UnackedTask>,
    /// The oldest unacknowledged task is overdue, so the lane takes no more.
    pub(super) late: bool,
    /// Something was sent since the last ping.
    pub(super) used: bool,
    /// Remaining tail-loss pings to send after the last frame.
    pub(super) tail_pings: u8,
    /// When the outstanding liveness ping was sent.
    pub(super) ping_sent: Option<Time>,
    /// When the last pong arrived.
    pub(super) last_pong: Time,
    /// Everything sent before this time has arrived, because the peer answered a ping sent then.
    pub(super) arrived: Time,
    /// When the lane last received anything, or got a receive buffer.
    pub(super) last_seen: Time,
    /// A ping timed out, so frames sent on this lane may be lost.
    pub(super) unresponsive: bool,
    /// The peer closed it.
    pub(super) left: bool,
    /// The task being sent was acknowledged before its send completed.
    pub(super) acknowledged_early: bool,
    pub(super) incoming: Incoming,
    pub(super) expected_sequence: u64,
    pub(super) granted: u64,
    pub(super) ack: Option<Ack>,
}

impl Lane {
    fn new(peer: PeerId, generation: u64, instance: u64, end: LaneEnd) -> Self {
        Self {
            peer,
            generation,
            instance,
            closing: false,
            retirement: None,
            takes_deferrals: false,
            silent: end == LaneEnd::Accepted,
            outbox: Vec::new(),
            sending: Sending::Nothing,
            ready: VecDeque::new(),
            assigned: 0,
            last_progress: 0,
            listed: false,
            standby: false,
            next_sequence: 0,
            credit: CREDIT_INITIAL,
            unacknowledged: VecDeque::new(),
            late: false,
            used: false,
            tail_pings: 0,
            ping_sent: None,
            last_pong: 0,
            arrived: 0,
            last_seen: 0,
            unresponsive: false,
            left: false,
            acknowledged_early: false,
            incoming: Incoming::Nothing,
            expected_sequence: 0,
            granted: CREDIT_INITIAL,
            ack: None,
        }
    }

    /// The number of tasks that the lane has yet to send.
    pub(super) fn load(&self) -> u8 {
        self.assigned + u8::from(matches!(self.sending, Sending::Task(_)))
    }

    /// Whether `Close` was sent: the peer reads nothing that follows it.
    pub(super) fn is_retired(&self) -> bool {
        matches!(self.retirement, Some(Retirement::CloseSent(_)))
    }

    pub(super) fn can_take(&self) -> bool {
        !self.closing
            && self.retirement.is_none()
            && !self.silent
            && !self.standby
            && !self.late
            && self.assigned < LANE_TASKS_MAX
            && self.next_sequence + u64::from(self.assigned) < self.credit
            && self.unacknowledged.len() < UNACKNOWLEDGED_MAX
    }
}

/// A task that the peer has not acknowledged.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnackedTask {
    pub(super) sequence: u64,
    pub(super) task: TaskId,
    /// When its sending began.
    pub(super) since: Time,
}

/// A reference to a lane that may have been closed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LaneRef {
    pub(super) id: LaneId,
    generation: u64,
}

impl LaneRef {
    /// Refers to no lane: generations start at 1.
    pub(super) const NONE: Self = Self { id: LaneId(u32::MAX), generation: 0 };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sending {
    Nothing,
    Outbox,
    Task(TaskId),
}

/// What a lane is receiving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Incoming {
    Nothing,
    /// A chunk of a job that is still starting. Its payload has not been read yet.
    Early {
        job: JobKey,
        since: Time,
    },
    /// A task whose header arrived, and that has no buffer yet.
    Starving,
    Into(BufferId),
}

impl Engine {
    pub(super) fn lane_up(&mut self, lane: LaneId, peer: PeerId, instance: u64, end: LaneEnd) {
        let current = self.peer_instance(peer, instance);
        let index = lane.0 as usize;
        if self.lanes.len() <= index {
            self.lanes.resize_with(index + 1, || None);
        }
        self.next_generation += 1;
        let state = Lane::new(peer, self.next_generation, instance, end);
        self.lanes[index] = Some(Lane { last_seen: self.now, ..state });
        let state = self.peers.entry(peer).or_default();
        state.dial_error.clear();
        state.has_left = false;
        let had_multiple_lanes = state.has_multiple_lanes();
        state.resync |= state.lanes_everywhere() == 0;
        state.lanes.push(lane);
        let is_new = !had_multiple_lanes && state.has_multiple_lanes();
        self.update_standby_lanes(peer);
        self.broadcast_lanes(peer, false);
        if !current {
            return self.close_lane(lane, Code::Ok, "the peer has restarted since the lane was opened");
        }
        // The accepting side sends nothing until it has received a frame.
        self.send_first_ping(lane);
        if is_new {
            self.want_lanes_to(peer);
        }
        self.requeue_delegated(peer);
        self.offer(lane);
        self.pump(peer);
    }

    pub(super) fn allow_deferrals(&mut self, lane: LaneId) {
        if let Some(lane) = self.lane_mut(lane) {
            lane.takes_deferrals = true;
        }
    }

    /// Something was received on a lane.
    pub(super) fn on_lane_activity(&mut self, id: LaneId) {
        let now = self.now;
        let Some(lane) = self.lane_mut(id) else { return };
        lane.last_seen = now;
        if core::mem::replace(&mut lane.silent, false) {
            let peer = lane.peer;
            self.send_next(id);
            self.offer(id);
            self.pump(peer);
        }
    }

    /// The peer closed a lane. This is not recorded if we closed the lane first.
    pub(super) fn peer_left(&mut self, lane: LaneId) {
        if let Some(lane) = self.lane_mut(lane) {
            lane.left |= !lane.closing;
        }
    }

    pub(super) fn lane_closing(&mut self, lane: LaneId) {
        if let Some(lane) = self.lane_mut(lane) {
            lane.closing = true;
        }
    }

    pub(super) fn lane_down(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id.0 as usize).and_then(Option::take) else { return };
        self.starving.retain(|&starving| starving != id);
        // The driver may reuse the ID before it executes the queued outputs for this lane.
        self.outputs.retain(|output| output.lane() != Some(id));
        if let Incoming::Into(buffer) = lane.incoming {
            self.release_receive(lane.peer, buffer);
        }
        if let (Sending::Task(task), true) = (lane.sending, lane.acknowledged_early) {
            self.task_sent(task, 0);
            self.task_acknowledged(task);
        }
        let peer = self.peers.entry(lane.peer).or_default();
        peer.lanes.retain(|&other| other != id);
        peer.idle.retain(|&other| other != id);
        peer.resync = true;
        peer.has_left = lane.left;
        // A peer that is now the only one may take all buffers.
        self.feed_starving();
        for task in lane.ready {
            self.return_task(task);
        }
        for unacked in lane.unacknowledged {
            self.return_task(unacked.task);
        }
        self.update_standby_lanes(lane.peer);
        self.broadcast_lanes(lane.peer, true);
        if !self.has_lanes(lane.peer) {
            self.return_delegated(lane.peer);
            self.announce_all_work(lane.peer);
        }
        self.pump_all();
    }

    pub(super) fn close_lane(&mut self, lane: LaneId, code: Code, text: &'static str) {
        if let Some(state) = self.lane_mut(lane)
            && !state.closing
        {
            state.closing = true;
            self.outputs.push_back(Output::CloseLane { lane, code, text });
        }
    }

    /// Adds a lane to its peer's idle list if it can take a task.
    pub(super) fn offer(&mut self, id: LaneId) {
        let Some(lane) = self.lane_mut(id) else { return };
        if lane.listed || !lane.can_take() {
            return;
        }
        lane.listed = true;
        let peer = lane.peer;
        self.peers.entry(peer).or_default().idle.push_back(id);
    }

    /// Starts the next send on an idle lane: small frames first, then tasks.
    pub(super) fn send_next(&mut self, id: LaneId) {
        let since = self.now;
        let Some(lane) = self.lane_mut(id) else { return };
        if lane.closing || lane.silent || lane.sending != Sending::Nothing {
            return;
        }
        if !lane.outbox.is_empty() {
            lane.sending = Sending::Outbox;
            self.outputs.push_back(Output::SendOutbox { lane: id });
            return;
        }
        let Some(task) = lane.ready.pop_front() else { return };
        (lane.sending, lane.last_progress) = (Sending::Task(task), since);
        (lane.used, lane.tail_pings) = (true, TAIL_PINGS);
        let sequence = lane.next_sequence;
        lane.next_sequence += 1;
        lane.unacknowledged.push_back(UnackedTask { sequence, task, since });
        self.send_task(id, task, sequence);
    }

    pub(super) fn sent(&mut self, id: LaneId, bytes: u64) {
        let Some(lane) = self.lane_mut(id) else { return };
        let sending = core::mem::replace(&mut lane.sending, Sending::Nothing);
        if let Sending::Task(task) = sending {
            lane.assigned -= 1;
            let acknowledged = core::mem::replace(&mut lane.acknowledged_early, false);
            self.task_sent(task, bytes);
            if acknowledged {
                self.task_acknowledged(task);
            }
            self.offer(id);
        }
        self.send_next(id);
        // Lanes to other peers may be waiting for the freed buffer.
        self.pump_all();
    }

    pub(super) fn lane_mut(&mut self, lane: LaneId) -> Option<&mut Lane> {
        self.lanes.get_mut(lane.0 as usize)?.as_mut()
    }

    pub(super) fn lane(&self, lane: LaneId) -> Option<&Lane> {
        self.lanes.get(lane.0 as usize)?.as_ref()
    }

    pub(super) fn lane_ref(&self, id: LaneId) -> Option<LaneRef> {
        let generation = self.lane(id)?.generation;
        Some(LaneRef { id, generation })
    }

    /// The referenced lane, if it still exists.
    pub(super) fn lane_at(&mut self, lane: LaneRef) -> Option<&mut Lane> {
        self.lane_mut(lane.id).filter(|state| state.generation == lane.generation)
    }
}

/// Maximum tasks assigned to a lane, so that the next one is read while one is being sent.
pub(super) const LANE_TASKS_MAX: u8 = 2;
/// A lane's initial credit, in tasks.
const CREDIT_INITIAL: u64 = 64;
/// Maximum unacknowledged tasks per lane, regardless of the peer's credit.
const UNACKNOWLEDGED_MAX: usize = 1024;
