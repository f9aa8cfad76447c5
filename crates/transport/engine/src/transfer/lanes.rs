//! The table of this worker's lanes, and the state of each lane.
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dwcp_abi::wire::{Ack, FLAG_OWNER, FrameHeader};

use crate::invariant::Invariant as _;
use crate::io::{BufferId, JobKey, LaneEnd, LaneId, Owner, PathId, PeerId, TaskId, Time};

/// This worker's lanes, indexed by their IDs.
#[derive(Debug, Default)]
pub(super) struct LaneTable {
    slots: Vec<Option<Lane>>,
    next_generation: u64,
}

/// A lane that has just been established.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewLane {
    pub(super) path: PathId,
    pub(super) instance: u64,
    pub(super) end: LaneEnd,
}

impl LaneTable {
    pub(super) fn insert(&mut self, id: LaneId, lane: NewLane, now: Time) {
        let index = id.0 as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        self.next_generation += 1;
        self.slots[index] = Some(Lane::new(lane, self.next_generation, now));
    }

    pub(super) fn remove(&mut self, id: LaneId) -> Option<Lane> {
        self.slots.get_mut(id.0 as usize)?.take()
    }

    /// All IDs that may be in use.
    pub(super) fn ids(&self) -> impl Iterator<Item = LaneId> + use<> {
        (0..self.slots.len() as u32).map(LaneId)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Lane> {
        self.slots.iter().flatten()
    }

    pub(super) fn entries_mut(&mut self) -> impl Iterator<Item = (LaneId, &mut Lane)> {
        self.ids().zip(&mut self.slots).filter_map(|(id, lane)| Some((id, lane.as_mut()?)))
    }

    /// The peer closed a lane. This is not recorded if we closed the lane first.
    pub(super) fn peer_left(&mut self, lane: LaneId) {
        if let Some(lane) = self.get_mut(lane) {
            lane.left |= !lane.closing;
        }
    }

    pub(super) fn mark_closing(&mut self, lane: LaneId) {
        if let Some(lane) = self.get_mut(lane) {
            lane.closing = true;
        }
    }

    pub(super) fn get_mut(&mut self, lane: LaneId) -> Option<&mut Lane> {
        self.slots.get_mut(lane.0 as usize)?.as_mut()
    }

    pub(super) fn get(&self, lane: LaneId) -> Option<&Lane> {
        self.slots.get(lane.0 as usize)?.as_ref()
    }

    pub(super) fn reference(&self, id: LaneId) -> Option<LaneRef> {
        let generation = self.get(id)?.generation;
        Some(LaneRef { id, generation })
    }

    /// The referenced lane, if it still exists.
    pub(super) fn resolve(&mut self, lane: LaneRef) -> Option<&mut Lane> {
        self.get_mut(lane.id).filter(|state| state.generation == lane.generation)
    }

    /// The path of the referenced lane, if the lane still exists.
    pub(super) fn path_of(&self, lane: LaneRef) -> Option<PathId> {
        self.get(lane.id).filter(|state| state.generation == lane.generation).map(|state| state.path)
    }

    /// The job that a frame received on `lane` belongs to.
    pub(super) fn key_of(&self, lane: LaneId, header: &FrameHeader) -> Option<JobKey> {
        let peer = self.get(lane)?.peer;
        let owner = if header.flags & FLAG_OWNER != 0 { Owner::Remote } else { Owner::Local };
        Some(JobKey { peer, owner, id: header.job })
    }

    /// Moves a lane's queued small frames into `bytes` and returns their length.
    pub(super) fn drain_outbox(&mut self, lane: LaneId, bytes: &mut [u8]) -> usize {
        let Some(lane) = self.get_mut(lane).asserted() else { return 0 };
        let length = lane.outbox.len().min(bytes.len());
        bytes[..length].copy_from_slice(&lane.outbox[..length]);
        lane.outbox.drain(..length);
        length
    }

    /// Whether this side has asked the peer to close the lane, so that the end of its connection is expected.
    pub(super) fn is_retired(&self, lane: LaneId) -> bool {
        self.get(lane).is_some_and(Lane::is_retired)
    }

    pub(super) fn retire(&mut self, id: LaneId) {
        if let Some(lane) = self.get_mut(id) {
            lane.retirement.get_or_insert(Retirement::Draining);
        }
    }

    /// Whether a lane carries tasks.
    pub(super) fn is_active(&self, id: LaneId) -> bool {
        self.get(id).is_some_and(|lane| !lane.standby)
    }

    /// Whether any lane waits for a job that is still starting.
    pub(super) fn has_early(&self) -> bool {
        self.iter().any(|lane| matches!(lane.incoming, Incoming::Early { .. }))
    }

    /// Finds the slowest lane of the peer with the most buffers. Returns `None` if any lane that holds a buffer is not
    /// slow, because that buffer will be free soon. `since` returns when a lane took its buffer. A peer's last buffer
    /// is never reclaimed.
    pub(super) fn slowest(
        &self,
        now: Time,
        since: impl Fn(&Lane) -> Option<Time>,
        held: impl Fn(PeerId) -> usize,
    ) -> Option<LaneId> {
        let mut slowest: Option<((Reverse<usize>, Time), LaneId)> = None;
        for (lane, id) in self.slots.iter().zip(0..) {
            let Some((lane, since)) = lane.as_ref().and_then(|lane| Some((lane, since(lane)?))) else {
                continue;
            };
            if lane.closing || now.saturating_sub(since) <= HOLD_TIMEOUT {
                return None;
            }
            let has = held(lane.peer);
            let rank = (Reverse(has), since);
            if has > 1 && slowest.is_none_or(|(first, _)| rank < first) {
                slowest = Some((rank, LaneId(id)));
            }
        }
        slowest.map(|(_, id)| id)
    }
}

#[derive(Debug)]
pub(super) struct Lane {
    pub(super) peer: PeerId,
    pub(super) path: PathId,
    /// Distinguishes this lane from previous ones with the same ID, whose reads and writes may still be in flight.
    generation: u64,
    pub(super) instance: u64,
    pub(super) closing: bool,
    pub(super) retirement: Option<Retirement>,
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
    /// The lane's path carries no tasks of this worker, so the lane is on standby however few others there are.
    pub(super) held: bool,
    pub(super) next_sequence: u64,
    pub(super) credit: u64,
    pub(super) unacknowledged: VecDeque<UnackedTask>,
    /// The oldest unacknowledged task is overdue, so the lane takes no more.
    pub(super) late: bool,
    /// The lane needs a ping: something was sent since the last one, or another lane of its path is unresponsive.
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
    fn new(new: NewLane, generation: u64, now: Time) -> Self {
        let NewLane { path, instance, end } = new;
        Self {
            peer: path.peer,
            path,
            generation,
            instance,
            closing: false,
            retirement: None,
            silent: end == LaneEnd::Accepted,
            outbox: Vec::new(),
            sending: Sending::Nothing,
            ready: VecDeque::new(),
            assigned: 0,
            last_progress: 0,
            listed: false,
            standby: false,
            held: false,
            next_sequence: 0,
            credit: CREDIT_INITIAL,
            unacknowledged: VecDeque::new(),
            late: false,
            used: false,
            tail_pings: 0,
            ping_sent: None,
            last_pong: 0,
            arrived: 0,
            last_seen: now,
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
    AwaitingBuffer,
    Into(BufferId),
}

/// How far the retirement of a lane has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Retirement {
    /// Outgoing tasks are not all acknowledged.
    Draining,
    /// Incoming tasks are not all stored; further ones are discarded.
    Storing,
    /// `Close` was queued at this time.
    CloseSent(Time),
}

/// Maximum tasks assigned to a lane, so that the next one is read while one is being sent.
pub(super) const LANE_TASKS_MAX: u8 = 2;
/// A lane's initial credit, in tasks.
const CREDIT_INITIAL: u64 = 64;
/// Maximum unacknowledged tasks per lane, regardless of the peer's credit.
const UNACKNOWLEDGED_MAX: usize = 1024;
/// A lane that holds a buffer for longer than this is slow.
const HOLD_TIMEOUT: Time = 3_000_000_000;
/// Number of pings that follow the last frame, a tenth of a second apart. The first may share a segment with that
/// frame.
pub(super) const TAIL_PINGS: u8 = 3;
