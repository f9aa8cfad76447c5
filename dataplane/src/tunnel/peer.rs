//! Everything tunnelled between this node and one peer: the core, its lanes, its programs. Used by [`super::turn`],
//! which owns what belongs to no peer and lends it ([`Around`]).
mod lanes;
mod programs;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use dwcp_abi::wire::Code;
use dwcp_engine::{ConnectionKey, LaneEnd, Mux, Opener, TunnelEvent, TunnelLane, TunnelLimits};

use super::figures::PeerReport;
use super::lane::{Amount, Lane};
use super::memory::Memory;
use super::program::{Program, Role};
use super::reading::Found;
use super::sources::{Ready, Source};
use super::target::{Refusal, judge};
use super::turn::Around;
use crate::door::{Direction, LaneReady, PeerName, no_address};
use crate::keeper::GrowingPause;

/// One peer.
pub(super) struct Peer {
    name: PeerName,
    mux: Mux,
    lanes: BTreeMap<TunnelLane, Lane>,
    /// Of lanes whose other end remembers as much.
    memories: BTreeMap<TunnelLane, Memory>,
    dialled: BTreeSet<TunnelLane>,
    programs: HashMap<ConnectionKey, Program>,
    /// Programs to look at.
    stirred: BTreeSet<ConnectionKey>,
    dialling: u16,
    /// After a failed dial, and after a lane that the peer closed before it had said anything on it.
    pause: GrowingPause,
    last_dial_error: Option<String>,
    /// The last lane has gone, and this node had not closed it.
    is_missed: bool,
    last_used: Instant,
    /// Pings that wait for their answers: token and when nobody waits any more.
    pings: BTreeMap<u64, Instant>,
    figures: PeerReport,
}

impl Peer {
    /// `number` is one of [`Sources`](super::sources::Sources), which counts every connection too: so those of a peer
    /// that was removed and put back do not begin anew, while the other end still knows the former ones.
    pub(super) fn new(name: PeerName, number: u64, now: Instant) -> Self {
        Self {
            name,
            mux: Mux::new(TunnelLimits::default(), number as u32),
            lanes: BTreeMap::new(),
            memories: BTreeMap::new(),
            dialled: BTreeSet::new(),
            programs: HashMap::new(),
            stirred: BTreeSet::new(),
            dialling: 0,
            pause: GrowingPause::default(),
            last_dial_error: None,
            is_missed: false,
            last_used: now,
            pings: BTreeMap::new(),
            figures: PeerReport::default(),
        }
    }

    /// A lane from the door.
    pub(super) fn lane_up(&mut self, ready: LaneReady, around: &mut Around<'_>) {
        let (direction, life, remote) = (ready.direction, ready.life.number(), ready.remote);
        if direction == Direction::Dialled {
            self.dialling = self.dialling.saturating_sub(1);
            self.pause.end(around.now);
            self.last_dial_error = None;
        }
        if self.lanes.len() >= LANES_MAX {
            return tracing::debug!(peer = %self.name, "a tunnel's lane too many was closed");
        }
        let (encrypted, memory) = (ready.secrets.is_some(), Memory::of(ready.features));
        let lane = Lane::new(ready).and_then(|mut lane| {
            let id = TunnelLane(around.sources.number());
            let source = Source::Lane(self.name.clone(), id);
            lane.number = around.sources.add(lane.stream(), source)?;
            Ok((id, lane))
        });
        let (id, lane) = match lane {
            Ok(made) => made,
            Err(error) => return tracing::error!(peer = %self.name, %error, "a tunnel's lane is unusable"),
        };
        let end = match direction {
            Direction::Dialled => LaneEnd::Dialled,
            Direction::Accepted => LaneEnd::Accepted,
        };
        if direction == Direction::Dialled {
            self.dialled.insert(id);
        }
        self.lanes.insert(id, lane);
        self.is_missed = false;
        self.memories.extend(memory.map(|memory| (id, memory)));
        self.mux.handle_lane_up(id, end, life, around.time);
        tracing::debug!(peer = %self.name, lane = id.0, %remote, encrypted, "tunnel lane up");
    }

    /// Lanes that will not come.
    pub(super) fn dial_failed(&mut self, lanes: u16, reason: String, around: &mut Around<'_>) {
        self.dialling = self.dialling.saturating_sub(lanes);
        self.rest(reason, around);
    }

    /// Dials nothing for a while. Where no lane stands, either, nobody waits for an answer until then.
    fn rest(&mut self, reason: String, around: &mut Around<'_>) {
        self.pause.begin(around.now);
        if self.lanes.is_empty() {
            let tokens = std::mem::take(&mut self.pings).into_keys();
            around.pongs.extend(tokens.map(|token| (token, 0, reason.clone())));
        }
        self.last_dial_error = Some(reason);
    }

    /// Measures a round trip, once there is a lane.
    pub(super) fn ping(&mut self, token: u64, around: &mut Around<'_>) {
        self.last_used = around.now;
        let failed = self.last_dial_error.as_ref().filter(|_| self.lanes.is_empty());
        if let (Some(reason), true) = (failed, self.pause.lasts(around.now)) {
            // Why there was none a moment ago is an answer, too.
            return around.pongs.push((token, 0, reason.clone()));
        }
        if self.pings.len() < PINGS_MAX {
            self.pings.insert(token, around.now + PING_PATIENCE);
            self.mux.probe(token);
        }
    }

    /// How many lanes to dial now. `is_wanted` = a listener leads here, or lanes are kept for the peer's.
    pub(super) fn lanes_to_dial(&mut self, is_wanted: bool, now: Instant) -> u16 {
        let is_needed = is_wanted || self.mux.count(Opener::Local) > 0 || !self.pings.is_empty();
        // As long as a lane would still stand without any use, control is to know whether the peer is there.
        let is_missed = self.is_missed && now.saturating_duration_since(self.last_used) < IDLE_MAX;
        if !is_needed && !is_missed {
            return 0;
        }
        if self.pause.lasts(now) {
            return 0;
        }
        let missing = LANES_WANTED.saturating_sub(self.lanes.len() as u16 + self.dialling);
        // After a failure one lane tries whether the peer is back.
        let is_trial = self.last_dial_error.is_some() || !is_needed;
        let missing = if is_trial { missing.min(1) } else { missing };
        self.dialling += missing;
        missing
    }

    /// A program connected to a listener.
    ///
    /// # Errors
    /// Why it is turned away; the socket is closed.
    pub(super) fn begin(
        &mut self,
        stream: TcpStream,
        listener: u64,
        target: &str,
        around: &mut Around<'_>,
    ) -> Result<(), String> {
        let key = self.mux.open(target.as_bytes(), around.time).map_err(|code| {
            if code == Code::Busy {
                let limit = TunnelLimits::default().connections_max;
                format!("the limit of {limit} tunnelled connections to {} is reached", self.name)
            } else {
                format!("{target}: too long for a target")
            }
        })?;
        self.attach(key, stream, Role::Opener(listener), None, around);
        Ok(())
    }

    /// A target that the peer asked for is connected. `number` is what its socket is known by.
    pub(super) fn connected(
        &mut self,
        key: ConnectionKey,
        target: String,
        stream: TcpStream,
        number: u64,
        around: &mut Around<'_>,
    ) {
        if !self.mux.connections().contains(&key) {
            // It was withdrawn a moment ago.
            return around.sources.forget(number);
        }
        // The plan may be another one than when it was asked for.
        if let Err((code, text)) = judge(around.plan, &self.name, target.as_bytes()) {
            around.sources.forget(number);
            return self.refuse(key, code, &text);
        }
        self.mux.accept(key);
        self.attach(key, stream, Role::Target(target), Some(number), around);
    }

    /// Ends connections to targets that the plan does not allow any more.
    pub(super) fn review_targets(&mut self, around: &mut Around<'_>) {
        let refusal = |program: &Program| match &program.role {
            Role::Target(target) => judge(around.plan, &self.name, target.as_bytes()).err(),
            Role::Opener(_) => None,
        };
        let refused: Vec<(ConnectionKey, Refusal)> =
            self.programs.iter().filter_map(|(key, program)| Some((*key, refusal(program)?))).collect();
        for (key, (code, text)) in refused {
            tracing::info!(peer = %self.name, text, "a tunnelled connection is not allowed any more");
            self.mux.reset(key, code, &text);
            drop(self.detach(key, around));
        }
    }

    /// A target that the peer asked for is not.
    pub(super) fn refuse(&mut self, key: ConnectionKey, code: Code, text: &str) {
        tracing::info!(peer = %self.name, text, "a tunnelled connection was refused");
        self.figures.refused += 1;
        self.mux.reset(key, code, text);
    }

    pub(super) fn lane_is_ready(&mut self, lane: TunnelLane, ready: Ready) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.readable |= ready.readable;
            lane.writable |= ready.writable;
        }
    }

    pub(super) fn program_is_ready(&mut self, key: ConnectionKey, ready: Ready) {
        if let Some(program) = self.programs.get_mut(&key) {
            program.handle_ready(ready);
            self.stirred.insert(key);
        }
    }

    /// Moves what can be moved, up to a bound; [`Amount::Part`] = there is more.
    pub(super) fn work(&mut self, around: &mut Around<'_>) -> Amount {
        let mut amount = self.receive(around);
        self.take_events(around);
        for key in std::mem::take(&mut self.stirred) {
            if self.pump(key, around) == Amount::Part {
                self.stirred.insert(key);
                amount = Amount::Part;
            }
        }
        self.take_events(around);
        if self.transmit(around) == Amount::Part || !self.stirred.is_empty() {
            amount = Amount::Part;
        }
        for (lane, memory) in &mut self.memories {
            while let Some(order) = memory.poll_order() {
                around.reader.order(&self.name, *lane, memory.life(), order);
            }
        }
        amount
    }

    fn take_events(&mut self, around: &mut Around<'_>) {
        while let Some(event) = self.mux.poll_event() {
            match event {
                TunnelEvent::Asked { key, target } => {
                    self.last_used = around.now;
                    self.figures.accepted += 1;
                    around.asked.push((self.name.clone(), key, target));
                }
                TunnelEvent::Opened { key } => self.handle_opened(key, around),
                TunnelEvent::Readable { key } | TunnelEvent::Writable { key } => {
                    self.stirred.insert(key);
                }
                TunnelEvent::Closed { key } => {
                    self.last_used = around.now;
                    if let Some(program) = self.detach(key, around) {
                        program.close();
                    }
                }
                TunnelEvent::Refused { key, text, .. } => self.handle_refused(key, &text, around),
                TunnelEvent::Reset { key, text, .. } => {
                    tracing::debug!(peer = %self.name, ?key, text, "a tunnelled connection broke off");
                    match self.detach(key, around) {
                        Some(program) => drop(program),
                        None => {
                            // Asked for in this very turn, it is not even begun.
                            around.asked.retain(|(peer, asked, _)| *asked != key || *peer != self.name);
                            around.withdrawn.push((self.name.clone(), key));
                        }
                    }
                }
                TunnelEvent::Probed { number, rtt_ns } => {
                    if self.pings.remove(&number).is_some() {
                        around.pongs.push((number, rtt_ns, String::new()));
                    }
                }
                TunnelEvent::Silent { lane } => {
                    if self.programs.is_empty() {
                        tracing::debug!(peer = %self.name, lane = lane.0, "tunnel lane silent");
                    } else {
                        self.figures.lanes_lost += 1;
                        tracing::warn!(peer = %self.name, lane = lane.0, "tunnel lane silent; its connections go on");
                    }
                    self.forget_lane(lane, around);
                    self.is_missed = self.lanes.is_empty();
                }
                TunnelEvent::Stale { lane } => self.forget_lane(lane, around),
            }
        }
    }

    fn handle_refused(&mut self, key: ConnectionKey, text: &str, around: &mut Around<'_>) {
        // Why there is no lane says more than that there is none.
        let is_out_of_reach = around.plan.peer(&self.name).is_some_and(|peer| peer.address.is_empty());
        let why = if is_out_of_reach { Some(no_address(&self.name)) } else { self.last_dial_error.clone() };
        let why = why.filter(|_| self.lanes.is_empty());
        let text = why.map_or_else(|| text.to_owned(), |why| format!("{text}: {why}"));
        tracing::warn!(peer = %self.name, text, "a tunnelled connection was refused");
        let Some(program) = self.detach(key, around) else { return };
        if let Role::Opener(id) = program.role
            && let Some(listener) = around.listeners.get_mut(&id)
        {
            listener.note_refusal(&text);
        }
    }

    /// A file was looked for. Where the lane is gone nobody needs it.
    pub(super) fn handle_found(&mut self, lane: TunnelLane, found: Found) {
        if let Some(memory) = self.memories.get_mut(&lane) {
            memory.handle_found(found);
        }
    }

    /// Time has passed. `is_wanted` as in [`Self::lanes_to_dial`].
    pub(super) fn handle_time(&mut self, is_wanted: bool, around: &mut Around<'_>) {
        self.drop_overdue_lanes(around);
        self.mux.handle_time(around.time);
        self.memories.values_mut().for_each(|memory| memory.handle_time(around.now));
        self.pings.retain(|_, patience| *patience > around.now);
        let idle = around.now.saturating_duration_since(self.last_used);
        if is_wanted || !self.mux.connections().is_empty() || idle < IDLE_MAX {
            return;
        }
        // Whoever dialled a lane keeps it for its own reasons: the other end cannot know them.
        for id in std::mem::take(&mut self.dialled) {
            self.mux.handle_lane_down(id, around.time);
            self.forget_lane(id, around);
        }
    }

    /// Whether acknowledgements wait for the next moment.
    pub(super) fn is_hasty(&self) -> bool {
        self.mux.is_hasty()
    }

    pub(super) fn lanes(&mut self) -> impl Iterator<Item = &mut Lane> {
        self.lanes.values_mut()
    }

    /// Whether a lane stands.
    pub(super) fn has_lane(&self) -> bool {
        !self.lanes.is_empty()
    }

    /// Keeps to itself that targets are not connected yet: the peer asks this node's next life for them.
    pub(super) fn leave_unanswered(&mut self) {
        self.mux.leave_unanswered();
    }

    /// Ends everything, so that programs see it.
    pub(super) fn end(&mut self, text: &str, around: &mut Around<'_>) {
        for key in self.mux.connections() {
            self.mux.reset(key, Code::Draining, text);
            match self.detach(key, around) {
                Some(program) => drop(program),
                None => around.withdrawn.push((self.name.clone(), key)),
            }
        }
        // The last words, as far as the sockets take them at once.
        self.transmit(around);
        for id in self.lanes.keys().copied().collect::<Vec<_>>() {
            self.mux.handle_lane_down(id, around.time);
            self.forget_lane(id, around);
        }
    }

    /// Bytes that lanes remember.
    pub(super) fn past_bytes(&self) -> usize {
        self.memories.values().map(Memory::memory_bytes).sum()
    }

    pub(super) fn report(&self) -> PeerReport {
        let rtt_us = u32::try_from(self.mux.rtt_ns() / 1000).unwrap_or(u32::MAX);
        PeerReport { lanes: self.lanes.len() as u16, rtt_us, ..self.figures }
    }
}

/// Pings that may be under way.
const PINGS_MAX: usize = 64;
/// Nobody waits longer for an answer.
const PING_PATIENCE: Duration = Duration::from_secs(10);
/// One to use and one to fall back to at once.
const LANES_WANTED: u16 = 2;
/// Both ends may have dialled, and lanes that died may not be known to be dead.
const LANES_MAX: usize = 8;
/// Lanes that nobody uses any more are closed after this.
const IDLE_MAX: Duration = Duration::from_secs(60);
