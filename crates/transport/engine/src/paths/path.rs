//! One path: its lanes and dials for each usage, and its standing among the peer's other paths.
use alloc::collections::BTreeMap;
use alloc::string::String;
use core::net::IpAddr;

use dwcp_abi::ipc::{PathFault, PathState};
use dwcp_abi::wire::PathLabel;

use super::backoff::Backoff;
use super::health::{Fault, Health};
use super::io::{Ending, PathSummary, Route, Ticket, Uplink, Usage};
use super::liveness::Liveness;
use super::{MS, SECOND};
use crate::io::{LaneEnd, PathId, Time};

#[derive(Debug)]
pub(super) struct Path {
    pub(super) id: PathId,
    pub(super) route: Route,
    pub(super) uplink: Option<Uplink>,
    /// The remote address of the latest lane.
    pub(super) remote: Option<IpAddr>,
    /// The number by which the peer calls the path when it dials.
    pub(super) label: Option<u32>,
    pub(super) is_standby_at_peer: bool,
    /// The limit of the peer's uplink; 0 means none.
    pub(super) limit_at_peer_bytes_per_s: u64,
    /// A standby uplink takes over if this path fails. That may cost money, so a failure needs more evidence.
    pub(super) precedes_standby: bool,
    /// Why this host cannot use the path at present.
    pub(super) route_fault: Option<Fault>,
    /// It rises whenever the path's lanes are given up.
    pub(super) epoch: u32,
    pub(super) lanes: BTreeMap<Usage, Lanes>,
    /// The lanes that this node has dialled.
    pub(super) dialled: u16,
    pub(super) health: Health,
    pub(super) liveness: Liveness,
    /// Since when dials have been pending without a result or a packet from the peer.
    pub(super) dialling_since: Time,
    /// One of those dials has a TCP connection, but no handshake.
    pub(super) is_connected: bool,
    /// The RTT of those dials; 0 until one has connected.
    dial_rtt_ns: Time,
    pub(super) is_check_requested: bool,
    /// When the path last failed, lost a lane or closed its last one.
    pub(super) ended_at: Time,
    /// The number of lanes that its rate controller wants.
    pub(super) target_lanes: Option<u16>,
    pub(super) keepalive_worker: Option<u16>,
}

/// The lanes of one usage.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Lanes {
    pub(super) open: u16,
    pub(super) dialling: u16,
    /// All that were dialled successfully, including closed ones.
    pub(super) established: u16,
    pub(super) dialled_at: Time,
    /// A closed lane is not replaced before this time, so that a persistent error cannot cause a busy loop.
    pub(super) replace_at: Time,
    /// While this is active, one side accepts no more such lanes.
    pub(super) full: Backoff,
}

/// Lanes of a later class carry data only if there are none of an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Active,
    Standby,
    Attached,
}

/// The order in which paths are dialled. Paths of equal rank are used together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Active {
        position: usize,
    },
    Reversed,
    Standby {
        position: usize,
    },
    /// A relay that drops or alters data still completes handshakes, so only rotation gets past it.
    Relay {
        ended_at: Time,
        position: usize,
    },
}

impl Path {
    pub(super) fn new(id: PathId, route: Route) -> Self {
        Self {
            id,
            uplink: if let Route::Direct { uplink, .. } = &route { uplink.clone() } else { None },
            route,
            remote: None,
            label: None,
            is_standby_at_peer: false,
            limit_at_peer_bytes_per_s: 0,
            precedes_standby: false,
            route_fault: None,
            epoch: 0,
            lanes: BTreeMap::new(),
            dialled: 0,
            health: Health::default(),
            liveness: Liveness::default(),
            dialling_since: 0,
            is_connected: false,
            dial_rtt_ns: 0,
            is_check_requested: false,
            ended_at: 0,
            target_lanes: None,
            keepalive_worker: None,
        }
    }

    /// Records what the peer's handshake has said about its end of the path.
    pub(super) fn apply_label(&mut self, label: Option<PathLabel>) {
        let label = label.unwrap_or_default();
        self.is_standby_at_peer = label.is_standby;
        self.limit_at_peer_bytes_per_s = label.limit_bytes_per_s;
    }

    pub(super) const fn is_direct(&self) -> bool {
        matches!(self.route, Route::Direct { .. })
    }

    pub(super) const fn is_relayed(&self) -> bool {
        matches!(self.route, Route::Relay(_))
    }

    pub(super) const fn can_dial(&self) -> bool {
        !matches!(self.route, Route::Inbound | Route::Attached)
    }

    pub(super) fn is_standby_here(&self) -> bool {
        self.is_relayed() || self.uplink.as_ref().is_some_and(|uplink| uplink.is_standby)
    }

    /// Whether the path uses a standby uplink at either end.
    pub(super) fn has_standby_uplink(&self) -> bool {
        self.class() == Class::Standby && !self.is_relayed()
    }

    pub(super) fn class(&self) -> Class {
        if self.route == Route::Attached {
            Class::Attached
        } else if self.is_standby_here() || self.is_standby_at_peer {
            Class::Standby
        } else {
            Class::Active
        }
    }

    pub(super) fn of(&self, usage: Usage) -> Lanes {
        self.lanes.get(&usage).copied().unwrap_or_default()
    }

    pub(super) fn open(&self) -> u16 {
        self.lanes.values().map(|lanes| lanes.open).sum()
    }

    /// Whether it has more than a signalling connection, which stays open while the peer is idle.
    pub(super) fn has_data_lanes(&self) -> bool {
        self.open() > self.of(Usage::Signalling).open
    }

    pub(super) fn dialling(&self) -> u16 {
        self.lanes.values().map(|lanes| lanes.dialling).sum()
    }

    /// The lanes of a usage, unless they seem to be dead.
    pub(super) fn alive(&self, usage: Usage) -> u16 {
        if self.health.suspicion.is_some() { 0 } else { self.of(usage).open }
    }

    pub(super) fn is_alive(&self) -> bool {
        self.health.suspicion.is_none() && self.open() > 0
    }

    /// Whether a new lane should be sought on another path.
    pub(super) fn is_impaired(&self, now: Time) -> bool {
        self.health.fault.is_some()
            || self.health.suspicion.is_some()
            || self.unanswered_for(now) >= self.patience()
    }

    /// Whether the latest dial has succeeded, and nothing has gone wrong since.
    pub(super) fn is_proven(&self, now: Time) -> bool {
        self.can_dial() && self.health.checked_at.is_some() && !self.is_impaired(now)
    }

    /// How long dials have been pending without a sign that the path works. Handshakes are slow on a full link,
    /// and a lost segment is retransmitted only after three RTTs (RFC 6298, section 2.2), which do not count.
    pub(super) fn unanswered_for(&self, now: Time) -> Time {
        let delivered_at = if self.dialled > 0 { self.liveness.delivered_at } else { 0 };
        let expected_at = self.dialling_since.max(delivered_at) + 3 * self.dial_rtt_ns;
        if self.dialling() == 0 { 0 } else { now.saturating_sub(expected_at) }
    }

    /// The time after which the next path is tried as well.
    const fn patience(&self) -> Time {
        match self.route {
            // The network seems to work, so another path would probably lead to the same slow dataplane.
            Route::Direct { .. } if self.is_connected => 4 * SECOND,
            // It covers a retransmitted SYN that waits for seconds in the buffer of a busy modem.
            Route::Direct { .. } if self.precedes_standby => 4 * SECOND,
            // It covers one retransmission of the SYN (RFC 6298, section 2.1).
            Route::Direct { .. } => 2 * SECOND,
            // These take up to six and twelve RTTs. The sum of the first two leaves a swarm link time for a relay.
            Route::Reversed => 3 * SECOND,
            Route::Relay(_) | Route::Inbound | Route::Attached => 4 * SECOND,
        }
    }

    pub(super) fn add_lane(&mut self, now: Time, usage: Usage, end: LaneEnd) -> Ticket {
        self.lanes.entry(usage).or_default().open += 1;
        self.dialled += u16::from(end == LaneEnd::Dialled);
        self.liveness.record_handshake(now);
        Ticket { path: self.id, usage, end, epoch: self.epoch }
    }

    pub(super) fn remove_lane(&mut self, now: Time, ticket: Ticket, ending: Ending) {
        let lanes = self.lanes.entry(ticket.usage).or_default();
        lanes.open -= 1;
        lanes.replace_at = now + REPLACEMENT_DELAY;
        match ending {
            Ending::Refused => _ = lanes.full.begin(now),
            // The lane has freed a slot for another one.
            Ending::Closed | Ending::Lost => lanes.full.end(now),
        }
        self.dialled -= u16::from(ticket.end == LaneEnd::Dialled);
        if ending == Ending::Lost || self.open() == 0 {
            self.ended_at = now;
        }
    }

    pub(super) fn start_dials(&mut self, now: Time, usage: Usage, count: u16) {
        if self.dialling() == 0 {
            self.dialling_since = now;
            self.is_connected = false;
            self.dial_rtt_ns = 0;
        }
        let lanes = self.lanes.entry(usage).or_default();
        lanes.dialling += count;
        lanes.dialled_at = now;
        self.is_check_requested = false;
    }

    pub(super) fn record_dial_progress(&mut self, now: Time, rtt_ns: Time) {
        self.dialling_since = now;
        self.is_connected = true;
        self.dial_rtt_ns = rtt_ns.min(DIAL_RTT_MAX);
    }

    /// Treats a path as untried, because the cause of its fault is probably gone.
    pub(super) fn forget_fault(&mut self) {
        self.health.fault = None;
        self.health.is_dial_fault = false;
        self.health.backoff = Backoff::default();
        // Lanes that have outlasted the fault show whether the path works, and no probe would.
        if self.dialled == 0 {
            self.health.checked_at = None;
        }
    }

    /// A result may cross the cancellation of its dial, so it may not be pending any more.
    pub(super) fn end_dials(&mut self, now: Time, usage: Usage, count: u16) -> &mut Lanes {
        self.dialling_since = now;
        self.health.checked_at = Some(now);
        let lanes = self.lanes.entry(usage).or_default();
        lanes.dialling = lanes.dialling.saturating_sub(count);
        lanes
    }

    pub(super) fn forget_dials(&mut self) {
        self.lanes.values_mut().for_each(|lanes| lanes.dialling = 0);
    }

    /// Invalidates the tickets of all lanes.
    pub(super) fn give_up_lanes(&mut self) {
        self.epoch += 1;
        self.lanes.clear();
        self.dialled = 0;
        self.target_lanes = None;
        self.keepalive_worker = None;
        self.health.suspicion = None;
        self.liveness.forget_lanes();
    }

    /// `class_in_use` is the earliest class that has lanes.
    pub(super) fn summary(&self, now: Time, class_in_use: Option<Class>) -> PathSummary {
        let suspected = self.health.suspicion.map(|(kind, _)| Fault::of_lanes(kind));
        // A path that only the peer can dial works all the same.
        let current = suspected.or_else(|| self.health.fault.clone().filter(|_| self.open() == 0));
        let current = current.map(|symptom| self.route_fault.clone().unwrap_or(symptom));
        let state = match class_in_use {
            _ if current.is_some() => PathState::Down,
            Some(class) if self.open() > 0 && self.class() <= class => PathState::Active,
            _ if self.open() == 0 && self.dialling() > 0 => PathState::Connecting,
            _ if self.class() == Class::Active => PathState::Idle,
            _ => PathState::Standby,
        };
        let lasting = self.health.lasting_fault(now, self.liveness.bulk_at);
        let fault = lasting.filter(|_| self.route_fault.is_none()).or(current);
        let Fault { kind, text } = fault.unwrap_or(Fault { kind: PathFault::None, text: String::new() });
        PathSummary {
            id: self.id,
            route: self.route.clone(),
            uplink: self.uplink.as_ref().map(|uplink| uplink.name.clone()).unwrap_or_default(),
            remote: self.remote,
            state,
            fault: kind,
            text,
            failures: self.health.failures,
            lanes: self.open(),
            rtt_ns: self.liveness.rtt_ns,
            sent_bytes: self.liveness.sent_bytes,
            received_bytes: self.liveness.received_bytes,
        }
    }
}

const REPLACEMENT_DELAY: Time = 100 * MS;
/// This bounds the time for which one slow answer postpones the next path.
const DIAL_RTT_MAX: Time = 3 * SECOND;
