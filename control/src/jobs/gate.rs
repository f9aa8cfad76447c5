//! Which attempts may start: circuit breakers of the node and of each peer, fed with what became of attempts. Part of
//! jobs; says every change of a breaker in the log, once.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_policy::{Breaker, BreakerLimits, BreakerState, Breakers, Permit, Unproven};

use super::durable::Then;
use super::live::{Live, Phase};
use super::{Jobs, Now};

/// The breakers, and which state of each was said last.
pub(crate) struct Gate {
    breakers: Breakers,
    said: BTreeMap<String, BreakerState>,
}

/// One breaker for people.
#[derive(Debug, Clone)]
pub(crate) struct BreakerFigures {
    pub(crate) state: BreakerState,
    pub(crate) failures_total: u64,
    /// Until a probe may pass.
    pub(crate) left: Option<Duration>,
}

impl Gate {
    pub(super) fn new(limits: BreakerLimits) -> Self {
        Self { breakers: Breakers::new(limits), said: BTreeMap::new() }
    }

    /// Takes limits and peers of a configuration.
    pub(crate) fn handle_config(&mut self, config: &dwcp_config::Config) {
        self.breakers.set_limits(limits(config));
        self.breakers.set_peers(config.peers.iter().map(|peer| peer.name.as_str()));
        self.said.retain(|name, _| name == NODE || config.peers.iter().any(|peer| peer.name == *name));
    }

    /// The node's breaker: what health found of the dataplane goes in here.
    pub(crate) fn node(&mut self) -> &mut Breaker {
        self.breakers.overall()
    }

    /// The node's breaker for people.
    pub(crate) fn node_figures(&mut self, now: Now) -> BreakerFigures {
        figures(self.breakers.overall(), now)
    }

    /// Every peer's breaker for people, by name.
    pub(crate) fn peer_figures(&mut self, now: Now) -> BTreeMap<String, BreakerFigures> {
        self.breakers.peers().map(|(name, breaker)| (name.to_owned(), figures(breaker, now))).collect()
    }

    /// An operator closes all of them, or that of one peer; false where there is none.
    pub(crate) fn reset(&mut self, peer: Option<&str>, now: Now) -> bool {
        match peer {
            None => self.breakers.reset(),
            Some(name) => match self.breakers.peer(name) {
                Some(breaker) => breaker.reset(),
                None => return false,
            },
        }
        self.say_changes(now);
        true
    }

    /// Whether the configuration names a peer.
    pub(super) fn knows(&self, peer: &str) -> bool {
        self.breakers.has_peer(peer)
    }

    fn permit(&mut self, peer: &str, unproven: &Flying, now: Now) -> Permit {
        self.breakers.permit(peer, unproven.to(peer), now.uptime)
    }

    /// Logs what changed since it was looked at last.
    pub(super) fn say_changes(&mut self, now: Now) {
        let overall = (NODE.to_owned(), self.breakers.overall().state(now.uptime));
        let peers = self.breakers.peers().map(|(name, breaker)| (name.to_owned(), breaker.state(now.uptime)));
        let all: Vec<(String, BreakerState)> = std::iter::once(overall).chain(peers).collect();
        for (name, state) in all {
            let before = self.said.insert(name.clone(), state).unwrap_or(BreakerState::Closed);
            if before == state {
                continue;
            }
            let peer = (name != NODE).then_some(name.as_str());
            let (from, to) = (before.name(), state.name());
            match state {
                BreakerState::Open => {
                    tracing::warn!(component = "breaker", peer, from, to, "circuit breaker changed");
                }
                BreakerState::HalfOpen | BreakerState::Closed => {
                    tracing::info!(component = "breaker", peer, from, to, "circuit breaker changed");
                }
            }
        }
    }
}

fn figures(breaker: &mut Breaker, now: Now) -> BreakerFigures {
    let state = breaker.state(now.uptime);
    let left = breaker.open_until().map(|until| until.saturating_sub(now.uptime));
    BreakerFigures { state, failures_total: breaker.failures_total(), left }
}

pub(super) fn limits(config: &dwcp_config::Config) -> BreakerLimits {
    BreakerLimits {
        failure_threshold: config.circuit_breaker.failure_threshold,
        timeout: config.circuit_breaker.timeout,
        success_threshold: config.circuit_breaker.success_threshold,
    }
}

/// Attempts under way that have not shown yet that they work.
struct Flying {
    all: usize,
    peers: BTreeMap<String, usize>,
}

impl Flying {
    fn count<'a>(live: impl Iterator<Item = &'a Live>) -> Self {
        let mut flying = Self { all: 0, peers: BTreeMap::new() };
        let under_way = |live: &&Live| matches!(live.phase, Phase::Storing | Phase::Submitted);
        let starting = |live: &&Live| live.phase == Phase::Creating && live.record.attempt > 0;
        for live in live.filter(|live| !live.is_proven && (under_way(live) || starting(live))) {
            flying.add(&live.record.request.peer);
        }
        flying
    }

    fn add(&mut self, peer: &str) {
        self.all += 1;
        *self.peers.entry(peer.to_owned()).or_default() += 1;
    }

    fn to(&self, peer: &str) -> Unproven {
        Unproven { all: self.all, of_peer: self.peers.get(peer).copied().unwrap_or(0) }
    }
}

/// What an attempt says about its peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sign {
    /// Bytes move.
    Works,
    /// It ended well.
    Arrived,
    /// It was interrupted.
    Fails,
}

impl Jobs {
    /// Goes by another configuration. What runs with a peer that it does not name is to wait for it.
    pub(crate) fn handle_config(&mut self, config: &dwcp_config::Config, now: Now) {
        self.gate.handle_config(config);
        let ids: Vec<u64> = self.live.keys().copied().collect();
        ids.into_iter().for_each(|id| self.halt(id));
        self.submit_waiting(now);
    }

    /// Whether a job to that peer would start at once.
    pub(super) fn would_start(&mut self, peer: &str, now: Now) -> bool {
        let flying = Flying::count(self.live.values());
        !self.is_draining && self.gate.permit(peer, &flying, now) == Permit::Start
    }

    /// The waiting jobs that may start now, by priority and then by age. The others record why they wait.
    pub(super) fn take_permitted(&mut self, now: Now) -> Vec<u64> {
        if self.is_draining {
            return Vec::new();
        }
        let mut flying = Flying::count(self.live.values());
        let mut permitted = Vec::new();
        let queue = self.queue(now);
        let mut waiting: Vec<_> =
            self.live.iter_mut().filter(|(_, live)| live.phase == Phase::Waiting).collect();
        waiting.sort_by_key(|(_, live)| live.queue_position());
        for (id, live) in waiting {
            let peer = live.record.request.peer.as_str();
            let reason = match self.gate.permit(peer, &flying, now) {
                Permit::NoPeer => {
                    format!("waits: the peer {peer} is not in the configuration: `dwcp peers add` lists it")
                }
                Permit::Start if queue.outranks(&live.record) => {
                    if live.held_by != OUTRANKED {
                        OUTRANKED.clone_into(&mut live.held_by);
                        live.changed.send_replace(());
                    }
                    continue;
                }
                Permit::Start => {
                    flying.add(peer);
                    permitted.push(*id);
                    continue;
                }
                Permit::WaitForNode => {
                    "waits: the circuit breaker of the node is open, because its dataplane keeps failing"
                        .to_owned()
                }
                Permit::WaitForPeer => {
                    format!(
                        "waits: the circuit breaker of peer {peer} is open, because attempts keep failing"
                    )
                }
            };
            if live.held_by != reason {
                live.held_since.get_or_insert(now.uptime);
                live.held_by = reason;
                live.changed.send_replace(());
            }
        }
        permitted
    }

    /// Counts the hours of jobs that are held back, and gives up those that were for too long.
    pub(super) fn give_up_held(&mut self, now: Now) {
        if self.is_draining || self.home.is_none() {
            // This node holds them back itself: such time does not count.
            let held = self.live.values_mut().filter_map(|live| live.held_since.as_mut());
            return held.for_each(|since| *since = now.uptime);
        }
        let has_waited = |(id, live): (&u64, &mut Live)| live.count_held(now.uptime).then_some(*id);
        let counted: Vec<u64> = self.live.iter_mut().filter_map(has_waited).collect();
        for id in counted {
            let Some(live) = self.live.get(&id) else { continue };
            if live.record.held_hours < HELD_HOURS_MAX {
                self.store(id, Then::Change(None));
                continue;
            }
            let reason = live.show().0.error.unwrap_or_default();
            let text = format!("given up after {HELD_HOURS_MAX} hours: {reason}");
            self.end(id, dwcp_api::TransferState::Failed, Some(text), now);
        }
    }

    /// A peer is there again: no open breaker has to wait for its timeout.
    pub(crate) fn handle_peer_back(&mut self, peer: &[u8], now: Now) {
        let Ok(peer) = std::str::from_utf8(peer) else { return };
        let Some(breaker) = self.gate.breakers.peer(peer) else { return };
        breaker.handle_replacement();
        self.gate.say_changes(now);
        self.retry_refused(peer);
        self.submit_waiting(now);
    }

    /// An attempt of the job showed how its peer is.
    pub(super) fn handle_sign(&mut self, id: u64, sign: Sign, now: Now) {
        let Some(live) = self.live.get_mut(&id) else { return };
        let was_proven = live.is_proven;
        live.is_proven |= sign != Sign::Fails;
        let Some(breaker) = self.gate.breakers.peer(&live.record.request.peer) else { return };
        if sign == Sign::Works && was_proven && breaker.state(now.uptime) != BreakerState::Open {
            // One success for each attempt: a long one proves no more than a short one. But while the breaker is open,
            // no other can prove anything.
            return;
        }
        match sign {
            Sign::Works => breaker.handle_success(now.uptime),
            // A whole transfer is proof enough: until the next one, days later, the node would be degraded.
            Sign::Arrived => breaker.reset(),
            Sign::Fails => breaker.handle_failure_of(live.begun, now.uptime),
        }
        self.gate.say_changes(now);
        if sign != Sign::Fails {
            self.submit_waiting(now);
        }
    }

    /// Whether anything but its own attempts holds the job's peer back.
    pub(super) fn is_held_back(&mut self, id: u64, now: Now) -> bool {
        let Some(live) = self.live.get(&id) else { return false };
        let peer = self.gate.breakers.peer(&live.record.request.peer);
        peer.is_some_and(|breaker| breaker.state(now.uptime) != BreakerState::Closed)
    }
}

impl Live {
    /// Adds the whole hours for which it was held back to its record; false where there are none. An attempt in between
    /// that moves nothing changes nothing: the job that is the probe each time would wait for ever.
    fn count_held(&mut self, now: Duration) -> bool {
        let waits = match self.phase {
            Phase::Pausing(_) => self.lacks_place.is_some(),
            phase => phase == Phase::Waiting,
        };
        let Some(since) = self.held_since.filter(|_| waits) else { return false };
        let hours = now.saturating_sub(since).as_secs() / HOUR_S;
        self.held_since = Some(since + Duration::from_secs(hours * HOUR_S));
        self.record.held_hours += hours;
        hours > 0
    }

    /// It is not held back, or something of it has moved since.
    pub(super) fn forget_held(&mut self) {
        (self.held_since, self.record.held_hours) = (None, 0);
        self.held_by.clear();
    }
}

const OUTRANKED: &str = "waits for a place: transfers of higher priority to this peer go first";
/// Name of the node's breaker among those that were said; no peer can be called so.
const NODE: &str = "";
/// A job that waits for its peer, or for a breaker, for so long is given up.
const HELD_HOURS_MAX: u64 = 24;
const HOUR_S: u64 = 3600;
