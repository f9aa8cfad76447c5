//! The tunnel state for one peer: the core, its lanes and its local sockets. Used by [`super::event_loop`], which lends
//! it the state that peers share ([`LoopContext`]).
mod lanes;
mod local_sockets;
mod paths;
mod stripes;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use dwcp_abi::wire::ErrorCode;
use dwcp_engine::paths::{Ending, Usage};
use dwcp_engine::{ConnectionKey, LaneEnd, Mux, Opener, TunnelEvent, TunnelLane, TunnelLimits};

use super::event_loop::LoopContext;
use super::history::LaneContext;
use super::lane::{Lane, Progress};
use super::local_socket::{LocalSocket, Role};
use super::poller::{Ready, Source};
use super::stream::Stream;
use super::target::{Refusal, check_target};
use crate::connector::{Direction, LaneReady, Purpose, no_address};
use crate::network::paths::{LaneRequest, PathLease};
use crate::network::peer::PeerName;
use crate::shared::{PeerReport, SharedState};
use stripes::{STRIPES_MAX, Stripes};

/// One peer.
pub(super) struct Peer {
    name: PeerName,
    mux: Mux,
    lanes: BTreeMap<TunnelLane, Lane>,
    /// The compression context of each lane.
    contexts: BTreeMap<TunnelLane, LaneContext>,
    dialled: BTreeSet<TunnelLane>,
    sockets: HashMap<ConnectionKey, LocalSocket>,
    /// Local sockets that may have work to do.
    active: BTreeSet<ConnectionKey>,
    /// The request for home lanes.
    request: LaneRequest,
    /// When the lanes were last reported to the path table.
    observed_at: Instant,
    stripes: Stripes,

    last_dial_error: Option<String>,
    /// The last lane was lost, or was closed because the peer has a new address.
    lost_last_lane: bool,
    last_used: Instant,
    /// Pending pings: token and deadline.
    pings: BTreeMap<u64, Instant>,
    stats: PeerReport,
}

impl Peer {
    /// `number` comes from [`Poller`](super::poller::Poller), whose counter also advances with each connection. If a
    /// peer is removed and added again, this node therefore does not reuse connection numbers that the peer still
    /// knows.
    pub(super) fn new(name: PeerName, node: &SharedState, number: u64, now: Instant) -> Self {
        let id = node.peer_id(&name);
        Self {
            name,
            mux: Mux::new(TunnelLimits::default(), number as u32),
            lanes: BTreeMap::new(),
            contexts: BTreeMap::new(),
            dialled: BTreeSet::new(),
            sockets: HashMap::new(),
            active: BTreeSet::new(),
            request: node.paths.request(id, Usage::Tunnels),
            observed_at: now,
            stripes: Stripes::new(node.paths.request(id, Usage::Stripes)),
            last_dial_error: None,
            lost_last_lane: false,
            last_used: now,
            pings: BTreeMap::new(),
            stats: PeerReport::default(),
        }
    }

    /// Adds a lane from the connector. The node has `free_stripe_slots` for further stripe lanes.
    pub(super) fn lane_up(
        &mut self,
        ready: LaneReady,
        mut lease: PathLease,
        free_stripe_slots: u16,
        cx: &mut LoopContext<'_>,
    ) {
        let (direction, incarnation, remote) = (ready.direction, ready.incarnation.number(), ready.remote);
        let is_stripe = ready.purpose == Purpose::Stripes;
        if direction == Direction::Dialled && !is_stripe {
            self.last_dial_error = None;
        }
        let is_over_limit = if is_stripe {
            free_stripe_slots == 0 || self.stripe_lanes() >= STRIPES_MAX
        } else {
            self.home_lanes() >= LANES_MAX
        };
        if is_over_limit {
            lease.ending = Ending::Refused;
            return tracing::debug!(peer = %self.name, "closed a tunnel lane over the limit");
        }
        let encrypted = ready.secrets.is_some();
        let lane = Lane::new(ready, lease).and_then(|mut lane| {
            let id = TunnelLane(cx.poller.number());
            let source = Source::Lane(self.name.clone(), id);
            lane.number = cx.poller.add(lane.stream(), source)?;
            Ok((id, lane))
        });
        let (id, lane) = match lane {
            Ok(made) => made,
            Err(error) => return tracing::error!(peer = %self.name, %error, "cannot set up a tunnel lane"),
        };
        let end = match direction {
            Direction::Dialled => LaneEnd::Dialled,
            Direction::Accepted => LaneEnd::Accepted,
        };
        if direction == Direction::Dialled {
            self.dialled.insert(id);
        }
        self.lanes.insert(id, lane);
        if is_stripe {
            self.mux.handle_stripe_up(id, end, incarnation, cx.time);
        } else {
            self.lost_last_lane = false;
            self.mux.handle_lane_up(id, end, incarnation, cx.time);
        }
        tracing::debug!(peer = %self.name, lane = id.0, %remote, encrypted, is_stripe, "tunnel lane up");
    }

    /// Records why there is no new lane. If there is no other either, pending pings fail immediately.
    pub(super) fn dial_failed(&mut self, reason: String, cx: &mut LoopContext<'_>) {
        if !self.has_lane() {
            let tokens = std::mem::take(&mut self.pings).into_keys();
            cx.pongs.extend(tokens.map(|token| (token, 0, reason.clone())));
        }
        self.last_dial_error = Some(reason);
    }

    /// Measures the RTT, once there is a lane.
    pub(super) fn ping(&mut self, token: u64, cx: &mut LoopContext<'_>) {
        self.last_used = cx.now;
        if self.pings.len() < PINGS_MAX {
            self.pings.insert(token, cx.now + PING_TIMEOUT);
            self.mux.probe(token);
        }
    }

    /// The number of home lanes to have. `is_wanted` is true if a listener points to the peer or it has `stay_connected`.
    fn lanes_wanted(&self, is_wanted: bool, now: Instant) -> u16 {
        // The peer's connections must fail over too, and it may be unable to dial.
        let serves_peer = !self.dialled.is_empty() && !self.sockets.is_empty();
        let is_needed =
            is_wanted || self.mux.count(Opener::Local) > 0 || serves_peer || !self.pings.is_empty();
        // Redial a lost lane until the idle timeout, so that control knows whether the peer is reachable.
        let lost_last_lane = self.lost_last_lane && now.saturating_duration_since(self.last_used) < IDLE_MAX;
        if is_needed { LANES_WANTED } else { u16::from(lost_last_lane) }
    }

    /// Opens a tunnelled connection for a client of a listener.
    ///
    /// # Errors
    /// The reason for refusing it; the socket is closed.
    pub(super) fn open_connection(
        &mut self,
        stream: Stream,
        listener: u64,
        target: &str,
        cx: &mut LoopContext<'_>,
    ) -> Result<(), String> {
        let key = self.mux.open(target.as_bytes(), cx.time).map_err(|code| {
            if code == ErrorCode::Busy {
                let limit = TunnelLimits::default().connections_max;
                format!("the limit of {limit} tunnelled connections to {} is reached", self.name)
            } else {
                format!("{target}: the target is too long")
            }
        })?;
        self.attach(key, stream, Role::Opener(listener), None, cx);
        Ok(())
    }

    /// Handles a connected target that the peer requested. `number` is the socket's number in the poller.
    pub(super) fn connected(
        &mut self,
        key: ConnectionKey,
        target: String,
        stream: Stream,
        number: u64,
        cx: &mut LoopContext<'_>,
    ) {
        if !self.mux.connections().contains(&key) {
            // The request was just withdrawn.
            return cx.poller.remove(number);
        }
        // The configuration may have changed since the request.
        if let Err((code, text)) = check_target(cx.config, &self.name, target.as_bytes()) {
            cx.poller.remove(number);
            return self.refuse(key, code, &text);
        }
        self.mux.accept(key);
        self.attach(key, stream, Role::Target(target), Some(number), cx);
    }

    /// Resets connections to targets that the configuration no longer allows.
    pub(super) fn review_targets(&mut self, cx: &mut LoopContext<'_>) {
        let refusal = |socket: &LocalSocket| match &socket.role {
            Role::Target(target) => check_target(cx.config, &self.name, target.as_bytes()).err(),
            Role::Opener(_) => None,
        };
        let refused: Vec<(ConnectionKey, Refusal)> =
            self.sockets.iter().filter_map(|(key, socket)| Some((*key, refusal(socket)?))).collect();
        for (key, (code, text)) in refused {
            tracing::info!(peer = %self.name, text, "a tunnelled connection is no longer allowed");
            self.mux.reset(key, code, &text);
            drop(self.detach(key, cx));
        }
    }

    /// Refuses a connection that the peer requested.
    pub(super) fn refuse(&mut self, key: ConnectionKey, code: ErrorCode, text: &str) {
        tracing::info!(peer = %self.name, text, "a tunnelled connection was refused");
        self.stats.refused += 1;
        self.mux.reset(key, code, text);
    }

    pub(super) fn lane_is_ready(&mut self, lane: TunnelLane, ready: Ready) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.readable |= ready.readable;
            lane.writable |= ready.writable;
        }
    }

    pub(super) fn socket_is_ready(&mut self, key: ConnectionKey, ready: Ready) {
        if let Some(socket) = self.sockets.get_mut(&key) {
            socket.handle_ready(ready);
            self.active.insert(key);
        }
    }

    /// Does a bounded amount of work. Returns [`Progress::More`] if work remains.
    pub(super) fn work(&mut self, cx: &mut LoopContext<'_>) -> Progress {
        let mut progress = self.receive(cx);
        self.take_events(cx);
        for key in std::mem::take(&mut self.active) {
            if self.pump(key, cx) == Progress::More {
                self.active.insert(key);
                progress = Progress::More;
            }
        }
        self.take_events(cx);
        if self.transmit(cx) == Progress::More || !self.active.is_empty() || self.mux.has_events() {
            progress = Progress::More;
        }
        progress
    }

    fn take_events(&mut self, cx: &mut LoopContext<'_>) {
        while let Some(event) = self.mux.poll_event() {
            match event {
                TunnelEvent::Requested { key, target } => {
                    self.last_used = cx.now;
                    self.stats.accepted += 1;
                    cx.requested.push((self.name.clone(), key, target));
                }
                TunnelEvent::Opened { key } => self.handle_opened(key, cx),
                TunnelEvent::Readable { key } | TunnelEvent::Writable { key } => {
                    self.active.insert(key);
                }
                TunnelEvent::Closed { key } => {
                    self.last_used = cx.now;
                    if let Some(socket) = self.detach(key, cx) {
                        socket.close();
                    }
                }
                TunnelEvent::Refused { key, text, .. } => self.handle_refused(key, &text, cx),
                TunnelEvent::Reset { key, text, .. } => {
                    tracing::debug!(peer = %self.name, ?key, text, "a tunnelled connection was reset");
                    match self.detach(key, cx) {
                        Some(socket) => drop(socket),
                        None => {
                            // If it was requested in this iteration, connecting has not started yet.
                            cx.requested.retain(|(peer, requested_key, _)| {
                                *requested_key != key || *peer != self.name
                            });
                            cx.withdrawn.push((self.name.clone(), key));
                        }
                    }
                }
                TunnelEvent::Probed { number, rtt_ns } => {
                    if self.pings.remove(&number).is_some() {
                        cx.pongs.push((number, rtt_ns, String::new()));
                    }
                }
                TunnelEvent::LaneTimedOut { lane } => {
                    if self.sockets.is_empty() {
                        tracing::debug!(peer = %self.name, lane = lane.0, "tunnel lane silent");
                    } else {
                        self.stats.lanes_lost += 1;
                        tracing::warn!(peer = %self.name, lane = lane.0, "tunnel lane silent; its connections continue");
                    }
                    self.lanes.entry(lane).and_modify(|lane| lane.lease.ending = Ending::Lost);
                    self.remove_lane(lane, cx);
                    self.lost_last_lane = !self.has_lane();
                }
                TunnelEvent::Stale { lane } => self.remove_lane(lane, cx),
            }
        }
    }

    fn handle_refused(&mut self, key: ConnectionKey, text: &str, cx: &mut LoopContext<'_>) {
        // If there is no lane, add the reason.
        let is_out_of_reach = cx.config.peer(&self.name).is_some_and(|peer| !cx.config.can_dial(peer));
        let why = if is_out_of_reach { Some(no_address(&self.name)) } else { self.last_dial_error.clone() };
        let why = if self.has_lane() { None } else { why };
        let text = why.map_or_else(|| text.to_owned(), |why| format!("{text}: {why}"));
        tracing::warn!(peer = %self.name, text, "a tunnelled connection was refused");
        let Some(socket) = self.detach(key, cx) else { return };
        if let Role::Opener(id) = socket.role
            && let Some(listener) = cx.listeners.get_mut(&id)
        {
            listener.record_refusal(&text);
        }
    }

    /// Runs the timers. `is_wanted` is as in [`Self::lanes_wanted`].
    pub(super) fn handle_time(&mut self, is_wanted: bool, cx: &mut LoopContext<'_>) {
        self.watch_paths(cx);
        self.drop_overdue_lanes(cx);
        self.close_idle_stripes(cx);
        self.mux.handle_time(cx.time);
        self.pings.retain(|_, deadline| *deadline > cx.now);
        let can_dial = cx.config.peer(&self.name).is_some_and(|peer| cx.config.can_dial(peer));
        self.request.set(if can_dial { self.lanes_wanted(is_wanted, cx.now) } else { 0 });
        let idle = cx.now.saturating_duration_since(self.last_used);
        if is_wanted || !self.mux.connections().is_empty() || idle < IDLE_MAX {
            return;
        }
        // Only the dialler closes an idle lane, because the acceptor cannot know why it is kept open.
        self.close_dialled_lanes(cx);
    }

    fn close_dialled_lanes(&mut self, cx: &mut LoopContext<'_>) {
        for id in std::mem::take(&mut self.dialled) {
            self.mux.handle_lane_down(id, cx.time);
            self.remove_lane(id, cx);
        }
    }

    /// Whether delayed acknowledgements are pending.
    pub(super) fn has_delayed_acks(&self) -> bool {
        self.mux.has_delayed_acks()
    }

    pub(super) fn lanes(&mut self) -> impl Iterator<Item = &mut Lane> {
        self.lanes.values_mut()
    }

    /// Whether any home lane is established.
    pub(super) fn has_lane(&self) -> bool {
        self.home_lanes() > 0
    }

    fn home_lanes(&self) -> u16 {
        self.lanes.len() as u16 - self.stripe_lanes()
    }

    /// Leaves pending connection requests unanswered, so that the peer repeats them after this node restarts.
    pub(super) fn leave_unanswered(&mut self) {
        self.mux.drop_unanswered();
    }

    /// Resets all connections and closes all lanes.
    pub(super) fn end(&mut self, text: &str, cx: &mut LoopContext<'_>) {
        for key in self.mux.connections() {
            self.mux.reset(key, ErrorCode::Draining, text);
            match self.detach(key, cx) {
                Some(socket) => drop(socket),
                None => cx.withdrawn.push((self.name.clone(), key)),
            }
        }
        self.request.set(0);
        // Send the resets, as far as that does not block.
        self.transmit(cx);
        for id in self.lanes.keys().copied().collect::<Vec<_>>() {
            self.mux.handle_lane_down(id, cx.time);
            self.remove_lane(id, cx);
        }
    }

    /// Memory used by the lanes' compression contexts, in bytes.
    pub(super) fn context_bytes(&self) -> usize {
        self.contexts.values().map(LaneContext::memory_bytes).sum()
    }

    pub(super) fn report(&self) -> PeerReport {
        let rtt_us = u32::try_from(self.mux.rtt_ns() / 1000).unwrap_or(u32::MAX);
        PeerReport { lanes: self.lanes.len() as u16, rtt_us, ..self.stats }
    }
}

/// Limit on pending pings.
const PINGS_MAX: usize = 64;
/// How long a ping waits for its reply.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// One in use, and one for immediate failover.
const LANES_WANTED: u16 = 2;
/// Both sides may have dialled, and dead lanes may not have been detected yet.
const LANES_MAX: u16 = 8;
/// Unused lanes are closed after this time.
const IDLE_MAX: Duration = Duration::from_secs(60);
