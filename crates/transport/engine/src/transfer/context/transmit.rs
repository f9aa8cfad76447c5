//! Chooses a lane for a task, starts each lane's next transmission, and checks lanes with pings.
use dwcp_abi::wire::{ChunkHead, Codec, ErrorCode, FLAG_SPECULATIVE, PackHead};

use super::Context;
use super::outbox::flags_of;
use crate::invariant::Invariant as _;
use crate::io::{BufferId, LaneId, Output, PathId, PeerId, Source, TaskId, Time, WorkerMessage};
use crate::transfer::lanes::{Lane, LaneRef, Sending, TAIL_PINGS, UnackedTask};
use crate::transfer::task::Task;

impl Context {
    pub(crate) fn close_lane(&mut self, lane: LaneId, code: ErrorCode, text: &'static str) {
        if let Some(state) = self.lanes.get_mut(lane)
            && !state.closing
        {
            state.closing = true;
            self.outputs.push(Output::CloseLane { lane, code, text });
        }
    }

    /// Adds a lane to its peer's idle list if it can take a task.
    pub(crate) fn mark_idle(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if lane.listed || !lane.can_take() {
            return;
        }
        lane.listed = true;
        let peer = lane.peer;
        self.peers.get_or_insert(peer).idle.push_back(id);
    }

    /// Starts the next send on an idle lane: small frames first, then tasks.
    pub(crate) fn send_next(&mut self, id: LaneId) {
        let since = self.now;
        let Some(lane) = self.lanes.get_mut(id).asserted() else { return };
        if lane.closing || lane.silent || lane.sending != Sending::Nothing {
            return;
        }
        if !lane.outbox.is_empty() {
            lane.sending = Sending::Outbox;
            self.outputs.push(Output::SendOutbox { lane: id });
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

    /// See [`crate::Engine::exchange_buffer`].
    pub(crate) fn exchange_buffer(&mut self, id: LaneId, filled: BufferId) -> Option<BufferId> {
        let Sending::Task(task) = self.lanes.get(id)?.sending else { return None };
        match self.tasks.get_mut(task.0)? {
            Task::Chunk { buffer, .. } | Task::Pack { buffer, .. } => {
                buffer.as_mut().map(|buffer| core::mem::replace(buffer, filled))
            }
            Task::Resumed { .. } | Task::Write { .. } | Task::Unpack { .. } => None,
        }
    }

    /// Moves the least loaded lane to the front of the idle list, because the end of an object waits for the slowest
    /// lane. Unresponsive lanes come last, because a task is hedged only once.
    pub(crate) fn next_idle_lane(&mut self, peer: PeerId) -> Option<LaneRef> {
        self.next_idle_lane_if(peer, |_| true)
    }

    /// As [`Self::next_idle_lane`], on one path.
    pub(crate) fn next_idle_lane_on(&mut self, path: PathId) -> Option<LaneRef> {
        self.next_idle_lane_if(path.peer, |lane| lane.path == path)
    }

    fn next_idle_lane_if(&mut self, peer: PeerId, is_eligible: impl Fn(&Lane) -> bool) -> Option<LaneRef> {
        let idle = &self.peers.get(peer)?.idle;
        let able = idle.iter().enumerate().filter_map(|(position, &id)| {
            let lane = self.lanes.get(id).filter(|lane| is_eligible(lane))?;
            lane.can_take().then(|| (lane.unresponsive, lane.load(), position, id))
        });
        let (.., position, id) = able.min()?;
        self.peers.get_mut(peer)?.idle.swap(0, position);
        self.lanes.reference(id)
    }

    fn send_task(&mut self, lane: LaneId, task: TaskId, sequence: u64) {
        let output = match self.tasks.get(task.0) {
            Some(&Task::Chunk { job, attempt, slice, buffer, .. }) => {
                let codec = match slice.source {
                    Source::File => Codec::Raw,
                    Source::Hole => Codec::Hole,
                };
                let head = ChunkHead {
                    object: slice.object,
                    offset: slice.offset,
                    length: slice.length,
                    codec,
                    reserved: [0; 3],
                    attempt,
                };
                let buffer = buffer.unwrap_or(BufferId(u32::MAX));
                let speculative = if slice.speculative { FLAG_SPECULATIVE } else { 0 };
                let (flags, file) = (flags_of(job) | speculative, slice.file);
                Output::SendChunk { lane, job: job.id, flags, sequence, buffer, file, head }
            }
            Some(&Task::Pack { job, attempt, pack, .. }) => Output::SendPack {
                lane,
                job: job.id,
                flags: flags_of(job),
                sequence,
                pack: pack.pack,
                head: PackHead { number: pack.number, attempt, plain_length: 0 },
            },
            Some(Task::Resumed { .. } | Task::Write { .. } | Task::Unpack { .. }) | None => {
                debug_assert!(false, "only chunks and packs are queued on lanes");
                return;
            }
        };
        self.outputs.push(output);
    }

    pub(crate) fn broadcast_lanes(&mut self, peer: PeerId, lost: bool) {
        let Some(state) = self.peers.get(peer).asserted() else { return };
        let (lanes, instance) = (state.lanes.len() as u16, state.instance.unwrap_or(0));
        let has_left = state.has_left;
        self.outputs.broadcast(&WorkerMessage::Lanes { peer, instance, lanes, lost, has_left });
    }

    /// Whether this worker has a lane to the peer that is neither late nor held.
    pub(crate) fn has_lanes(&self, peer: PeerId) -> bool {
        self.any_lane(peer, |lane| !lane.late && !lane.held)
    }

    pub(crate) fn any_lane(&self, peer: PeerId, is: impl Fn(&Lane) -> bool) -> bool {
        let is = |id: &LaneId| self.lanes.get(*id).is_some_and(&is);
        self.peers.get(peer).is_some_and(|peer| peer.lanes.iter().any(is))
    }

    pub(crate) fn has_outbox_space(&self, peer: PeerId) -> bool {
        let has_outbox_space = |id: &LaneId| {
            self.lanes.get(*id).is_some_and(|lane| {
                !lane.closing && !lane.late && !lane.unresponsive && lane.outbox.len() < OUTBOX_BYTES_FREE
            })
        };
        self.peers.get(peer).is_some_and(|peer| peer.lanes.iter().any(has_outbox_space))
    }

    /// Small frames are not acknowledged, so while a job is active, each lane that has sent something is pinged. If no
    /// pong arrives, the frames that may be lost are retransmitted on other lanes.
    pub(crate) fn ping_lanes(&mut self, peer: PeerId) {
        let Some(state) = self.peers.get(peer).asserted() else { return };
        let (now, mut lost) = (self.now, false);
        for id in state.lanes.clone() {
            let Some(lane) = self.lanes.get_mut(id).filter(|lane| !lane.silent && !lane.closing) else {
                continue;
            };
            let path = self.peers.path_mut(lane.path);
            let timeout =
                path.latency.late_after().unwrap_or(0).max(path.pacing_delay.longest).max(PING_TIMEOUT_MIN);
            match lane.ping_sent {
                Some(sent_at) => {
                    let unresponsive = now.saturating_sub(sent_at) > timeout;
                    lost |= unresponsive && !core::mem::replace(&mut lane.unresponsive, unresponsive);
                    if unresponsive && !lane.unacknowledged.is_empty() {
                        let path = lane.path;
                        self.probe_path(path);
                    }
                }
                None if !lane.used || now.saturating_sub(lane.last_pong) < PING_INTERVAL => {}
                None => {
                    (lane.ping_sent, lane.used) = (Some(now), false);
                    self.ping(id);
                }
            }
        }
        if let Some(state) = self.peers.get_mut(peer) {
            state.resync |= lost;
        }
    }

    /// Has the idle lanes of a path pinged too. Their pongs tell a stall from an outage, and show which lanes work.
    fn probe_path(&mut self, path: PathId) {
        for (_, lane) in self.lanes.entries_mut().filter(|(_, lane)| lane.path == path) {
            lane.used = true;
        }
    }

    /// Handles a pong, which echoes the ping's send time.
    pub(crate) fn handle_pong(&mut self, id: LaneId, sent_at: &[u8]) {
        let now = self.now;
        let sent_at = sent_at.first_chunk().map_or(0, |bytes| Time::from_le_bytes(*bytes));
        if let Some(lane) = self.lanes.get_mut(id) {
            // The pong of an older ping proves nothing about later frames.
            lane.ping_sent = lane.ping_sent.filter(|&latest| latest > sent_at);
            (lane.unresponsive, lane.last_pong) = (false, now);
            lane.arrived = lane.arrived.max(sent_at.min(now));
        }
    }
}

/// A part of a signature is queued only on a lane whose outbox holds less than this.
pub(super) const OUTBOX_BYTES_FREE: usize = 64 << 10;
/// The interval between a pong and the next ping.
const PING_INTERVAL: Time = 1_000_000_000;
/// A lane whose ping is unanswered for this long is avoided for small frames until it answers.
const PING_TIMEOUT_MIN: Time = 2_000_000_000;
