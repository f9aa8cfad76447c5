//! Lanes: their state, how they come and go, and what each sends next.
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dwcp_abi::wire::{Ack, Code};

use super::Engine;
use super::retirement::Retirement;
use super::stall::FOLLOWED;
use crate::io::{BufferId, JobKey, LaneEnd, LaneId, Output, PeerId, TaskId, Time};

#[derive(Debug)]
pub(super) struct Lane {
    pub(super) peer: PeerId,
    /// Tells it from former lanes of the same id, whose reads and writes may still be under way.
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
    /// Tasks that are read and wait for their turn on the wire.
    pub(super) ready: VecDeque<TaskId>,
    /// Tasks being read, ready, or being sent.
    pub(super) assigned: u8,
    /// When it last began to send a task, or got one while it had none.
    pub(super) got_on: Time,
    /// In the peer's list of lanes that can take a task.
    pub(super) listed: bool,
    /// The path has lanes enough without it: it takes no task.
    pub(super) resting: bool,
    pub(super) next_sequence: u64,
    pub(super) credit: u64,
    pub(super) unacknowledged: VecDeque<Owed>,
    /// Its oldest task is unacknowledged for longer than is usual: it gets no more.
    pub(super) late: bool,
    /// Something was sent since it was last asked.
    pub(super) used: bool,
    /// Questions that are to follow what was said last.
    pub(super) to_follow: u8,
    /// Since when it is asked whether it carries anything.
    pub(super) asked: Option<Time>,
    /// When it last answered.
    pub(super) answered: Time,
    /// What was sent before that has arrived: the peer has answered what was asked then.
    pub(super) arrived: Time,
    /// When anything came on it last, or there was a buffer for what is to come.
    pub(super) heard: Time,
    /// It did not answer: what is said on it may be lost.
    pub(super) deaf: bool,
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
            got_on: 0,
            listed: false,
            resting: false,
            next_sequence: 0,
            credit: CREDIT_INITIAL,
            unacknowledged: VecDeque::new(),
            late: false,
            used: false,
            to_follow: 0,
            asked: None,
            answered: 0,
            arrived: 0,
            heard: 0,
            deaf: false,
            left: false,
            acknowledged_early: false,
            incoming: Incoming::Nothing,
            expected_sequence: 0,
            granted: CREDIT_INITIAL,
            ack: None,
        }
    }

    /// Tasks that it has yet to send.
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
            && !self.resting
            && !self.late
            && self.assigned < LANE_TASKS_MAX
            && self.next_sequence + u64::from(self.assigned) < self.credit
            && self.unacknowledged.len() < UNACKNOWLEDGED_MAX
    }
}

/// A task that the peer has not acknowledged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Owed {
    pub(super) sequence: u64,
    pub(super) task: TaskId,
    /// When its sending began.
    pub(super) since: Time,
}

/// A lane that may be gone.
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
    /// A chunk of a job that is only beginning here: its payload is not read yet.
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
        self.lanes[index] = Some(Lane { heard: self.now, ..state });
        let state = self.peers.entry(peer).or_default();
        state.trouble.clear();
        state.has_left = false;
        let was_met = state.is_met();
        state.resync |= state.lanes_everywhere() == 0;
        state.lanes.push(lane);
        let is_new = !was_met && state.is_met();
        self.rest_lanes(peer);
        self.tell_lanes(peer, false);
        if !current {
            return self.close_lane(lane, Code::Ok, "it leads to a process that is gone");
        }
        // The other end stays silent until it hears something.
        self.greet(lane);
        if is_new {
            self.want_lanes_to(peer);
        }
        self.turn_to_carried(peer);
        self.offer(lane);
        self.pump(peer);
    }

    pub(super) fn allow_deferrals(&mut self, lane: LaneId) {
        if let Some(lane) = self.lane_mut(lane) {
            lane.takes_deferrals = true;
        }
    }

    /// Something was received on a lane.
    pub(super) fn heard(&mut self, id: LaneId) {
        let now = self.now;
        let Some(lane) = self.lane_mut(id) else { return };
        lane.heard = now;
        if core::mem::replace(&mut lane.silent, false) {
            let peer = lane.peer;
            self.send_next(id);
            self.offer(id);
            self.pump(peer);
        }
    }

    /// The other end of a lane is closed. Where this end was closed first, that says nothing of the peer.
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
        // The driver may use the id again before it comes to what was said about this lane.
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
        // Whoever is alone now may have all buffers.
        self.feed_starving();
        for task in lane.ready {
            self.return_task(task);
        }
        for owed in lane.unacknowledged {
            self.return_task(owed.task);
        }
        self.rest_lanes(lane.peer);
        self.tell_lanes(lane.peer, true);
        if !self.has_lanes(lane.peer) {
            self.give_back_carried(lane.peer);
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

    /// Puts a lane onto its peer's list if it can take a task.
    pub(super) fn offer(&mut self, id: LaneId) {
        let Some(lane) = self.lane_mut(id) else { return };
        if lane.listed || !lane.can_take() {
            return;
        }
        lane.listed = true;
        let peer = lane.peer;
        self.peers.entry(peer).or_default().idle.push_back(id);
    }

    /// Starts the next send of a lane that sends nothing: small frames first, then tasks.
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
        (lane.sending, lane.got_on) = (Sending::Task(task), since);
        (lane.used, lane.to_follow) = (true, FOLLOWED);
        let sequence = lane.next_sequence;
        lane.next_sequence += 1;
        lane.unacknowledged.push_back(Owed { sequence, task, since });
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
        // Its buffer may be what lanes to other peers wait for.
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

    /// The lane, if it is still that one.
    pub(super) fn lane_at(&mut self, lane: LaneRef) -> Option<&mut Lane> {
        self.lane_mut(lane.id).filter(|state| state.generation == lane.generation)
    }
}

/// Tasks that a lane may have beyond the one being sent: the next is read while one is sent.
pub(super) const LANE_TASKS_MAX: u8 = 2;
/// Tasks that a sender may have unacknowledged on a lane before the first acknowledgement.
const CREDIT_INITIAL: u64 = 64;
/// Tasks that a lane may have unacknowledged, whatever credit the peer gives.
const UNACKNOWLEDGED_MAX: usize = 1024;
