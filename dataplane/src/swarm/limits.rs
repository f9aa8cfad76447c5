//! Token buckets for the node's and the peers' rate limits, which swarm lanes share with jobs and tunnels
//! ([`crate::pacing`]), and the state for weighted sharing among the links to one peer.
use std::collections::HashMap;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use crate::peer::PeerName;
use crate::runtime_config::RuntimeConfig;
use crate::shared::SharedState;

/// A token bucket. A whole batch may be sent while the balance is not negative.
#[derive(Debug, Default)]
pub(super) struct Bucket {
    pub(super) bytes_per_s: Option<u64>,
    balance: f64,
}

impl Bucket {
    pub(super) fn refill(&mut self, elapsed: Duration) {
        self.balance = self.bytes_per_s.map_or(0.0, |rate| {
            (self.balance + rate as f64 * elapsed.as_secs_f64()).min(rate as f64 * BURST.as_secs_f64())
        });
    }

    pub(super) fn is_open(&self) -> bool {
        self.balance >= 0.0
    }

    pub(super) fn charge(&mut self, bytes: usize) {
        if self.bytes_per_s.is_some() {
            self.balance -= bytes as f64;
        }
    }
}

pub(super) struct Limits {
    node: Bucket,
    peers: HashMap<PeerName, PeerLimit>,
    updated_at: Instant,
}

#[derive(Default)]
struct PeerLimit {
    bucket: Bucket,
    /// Bytes since the previous update.
    sent_bytes: u64,
    is_in_use: bool,
    /// The lowest virtual time among the links that have data for the peer, in this iteration and in the last one that
    /// had such a link.
    floor: Option<u64>,
    clock: u64,
}

impl Limits {
    pub(super) fn new(now: Instant) -> Self {
        Self { node: Bucket::default(), peers: HashMap::new(), updated_at: now }
    }

    /// Starts an iteration of the event loop.
    pub(super) fn refill(&mut self, elapsed: Duration) {
        self.node.refill(elapsed);
        for peer in self.peers.values_mut() {
            peer.bucket.refill(elapsed);
            peer.clock = peer.floor.take().unwrap_or(peer.clock);
        }
    }

    /// Whether the event loop must wake up soon to refill a bucket.
    pub(super) fn is_waiting(&self) -> bool {
        !self.node.is_open() || self.peers.values().any(|peer| !peer.bucket.is_open())
    }

    /// Marks a peer as one that this node sends to. [`Self::update`] forgets the others.
    pub(super) fn keep(&mut self, name: &PeerName, node: &SharedState, now: Instant) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.is_in_use = true;
            return;
        }
        let mut peer = PeerLimit { is_in_use: true, ..PeerLimit::default() };
        (self.node.bytes_per_s, peer.bucket.bytes_per_s) = share(name, 0, node, &node.config(), now);
        self.peers.insert(name.clone(), peer);
    }

    /// Registers a link that has data to send. A link that was idle has saved no credit.
    pub(super) fn compete(&mut self, name: &PeerName, virtual_time: &mut u64) {
        if let Some(peer) = self.peers.get_mut(name) {
            *virtual_time = (*virtual_time).max(peer.clock);
            peer.floor = Some(peer.floor.map_or(*virtual_time, |floor| floor.min(*virtual_time)));
        }
    }

    /// Whether a link is not too far ahead of the other links to its peer, which probably share its bottleneck.
    pub(super) fn is_turn_of(&self, name: &PeerName, virtual_time: u64) -> bool {
        self.peers.get(name).and_then(|peer| peer.floor).is_none_or(|floor| virtual_time <= floor + LEAD_MAX)
    }

    pub(super) fn is_open(&self, name: &PeerName) -> bool {
        self.node.is_open() && self.peers.get(name).is_some_and(|peer| peer.bucket.is_open())
    }

    pub(super) fn charge(&mut self, name: &PeerName, bytes: usize) {
        self.node.charge(bytes);
        if let Some(peer) = self.peers.get_mut(name) {
            peer.bucket.charge(bytes);
            peer.sent_bytes += bytes as u64;
        }
    }

    /// Reports the rates to the other users of the limits, and takes over this thread's share.
    pub(super) fn update(&mut self, node: &SharedState, config: &RuntimeConfig, now: Instant) {
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.updated_at, now));
        self.peers.retain(|name, peer| {
            let rate = std::mem::take(&mut peer.sent_bytes) * 1000 / elapsed.as_millis().max(1) as u64;
            (self.node.bytes_per_s, peer.bucket.bytes_per_s) = share(name, rate, node, config, now);
            std::mem::take(&mut peer.is_in_use)
        });
    }
}

/// The rates that all swarm lanes, and those to one peer, may use.
fn share(
    name: &PeerName,
    bytes_per_s: u64,
    node: &SharedState,
    config: &RuntimeConfig,
    now: Instant,
) -> (Option<u64>, Option<u64>) {
    let limits = config.path_limits(name);
    if !limits.has_rate_limit() {
        return (None, None);
    }
    let peer = node.peer_id(name);
    node.paths.lock().unwrap_or_else(PoisonError::into_inner).report_swarm(peer, bytes_per_s, &limits, now)
}

/// The advance of a virtual time for sending `bytes` with a weight.
pub(super) fn cost(bytes: usize, weight: u8) -> u64 {
    bytes as u64 * 16 / u64::from(weight.max(1))
}

const BURST: Duration = Duration::from_millis(50);
/// 64 KiB at weight 1, or 1 MiB at weight 16.
const LEAD_MAX: u64 = 1 << 20;
