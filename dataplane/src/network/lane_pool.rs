//! Tracks how many lanes each peer has and needs, and when to redial. Workers report their demand and get back the
//! number of lanes to dial. The caller supplies the time.
use std::collections::HashMap;
use std::time::Instant;

use crate::network::backoff::{Backoff, DIAL_DELAYS};
use crate::network::peer::PeerName;

/// Lanes of all peers.
#[derive(Debug, Default)]
pub struct LanePool {
    peers: HashMap<PeerName, PeerLanes>,
}

#[derive(Debug, Default)]
struct PeerLanes {
    wanted: HashMap<u16, u16>,
    /// The latest request of any worker, also if the peer had no address.
    requested: u16,
    up: u16,
    dialling: u16,
    failures: u32,
    not_before: Option<Instant>,
    /// Delays redialling the persistent lane.
    redial: Backoff,
    /// The worker that sends keepalives to the peer.
    keepalive_worker: Option<u16>,
    /// While this is active, the peer accepts no more lanes.
    full: Backoff,
}

impl LanePool {
    /// Records the total number of lanes that a worker wants to a peer. Returns how many to dial now.
    pub fn want(&mut self, peer: &PeerName, worker: u16, lanes: u16, now: Instant) -> u16 {
        let state = self.peers.entry(peer.clone()).or_default();
        state.wanted.insert(worker, lanes);
        let wanted = state.wanted.values().copied().max().unwrap_or(0);
        state.dial(wanted, now)
    }

    /// Records a worker's request for [`Self::dial_requested`].
    pub fn record_request(&mut self, peer: &PeerName, lanes: u16) {
        self.peers.entry(peer.clone()).or_default().requested = lanes;
    }

    /// Returns how many lanes to dial so that the latest request, or one lane, is pending. Established lanes do not
    /// count, because the new ones replace them.
    pub fn dial_requested(&mut self, peer: &PeerName) -> u16 {
        let state = self.peers.entry(peer.clone()).or_default();
        let missing = state.requested.max(1).saturating_sub(state.dialling);
        state.dialling += missing;
        missing
    }

    /// Forgets the failures at a peer's previous address. Pending dials still count, because the connector starts them
    /// again at the new address.
    pub fn reset_backoff(&mut self, peer: &PeerName) {
        let Some(state) = self.peers.get_mut(peer) else { return };
        state.failures = 0;
        state.not_before = None;
        state.redial = Backoff::default();
        state.full = Backoff::default();
    }

    /// Maintains one lane to a peer, or doubles the current number up to `most`. Returns how many to dial now.
    pub fn maintain(&mut self, peer: &PeerName, most: u16, now: Instant) -> u16 {
        let state = self.peers.entry(peer.clone()).or_default();
        if state.up == 0 {
            return state.dial_persistent(now);
        }
        let wanted = state.up.saturating_mul(2).min(most.max(1));
        state.dial(wanted, now)
    }

    /// Whether this worker sends keepalives to the peer. The first worker with a lane does, until it has none.
    pub fn sends_keepalives(&mut self, peer: &PeerName, worker: u16, has_lane: bool) -> bool {
        let state = self.peers.entry(peer.clone()).or_default();
        if !has_lane && state.keepalive_worker == Some(worker) {
            state.keepalive_worker = None;
        }
        has_lane && *state.keepalive_worker.get_or_insert(worker) == worker
    }

    /// Records that a dialled lane was established.
    pub fn dialled(&mut self, peer: &PeerName) {
        let state = self.peers.entry(peer.clone()).or_default();
        state.dialling = state.dialling.saturating_sub(1);
        state.failures = 0;
        state.not_before = None;
        state.up += 1;
    }

    /// Records that a lane from the peer was accepted.
    pub fn accepted(&mut self, peer: &PeerName) {
        self.peers.entry(peer.clone()).or_default().up += 1;
    }

    /// Records a failed dial.
    pub fn failed(&mut self, peer: &PeerName, now: Instant) {
        let state = self.peers.entry(peer.clone()).or_default();
        state.dialling = state.dialling.saturating_sub(1);
        // Lanes that are dialled together fail together, and must double the delay only once.
        if state.is_delayed(now) {
            return;
        }
        let pause = DIAL_DELAYS.nth(state.failures);
        state.failures = state.failures.saturating_add(1);
        state.not_before = Some(now + pause);
        state.redial = Backoff::default();
    }

    /// Records that a lane closed.
    pub fn down(&mut self, peer: &PeerName) {
        let state = self.peers.entry(peer.clone()).or_default();
        state.up = state.up.saturating_sub(1);
    }

    /// Records that a long-lived lane closed, which frees a slot for another one.
    pub fn slot_freed(&mut self, peer: &PeerName, now: Instant) {
        self.peers.entry(peer.clone()).or_default().full.end(now);
    }

    /// Records that the peer or a local worker closed a new lane immediately, because it is at its lane limit. Further
    /// lanes are tried with exponential backoff, which resets after `DIAL_DELAYS.max` without a refusal. Returns
    /// whether this starts a new delay.
    pub fn refused(&mut self, peer: &PeerName, now: Instant) -> bool {
        let full = &mut self.peers.entry(peer.clone()).or_default().full;
        let is_new = !full.is_active(now);
        full.begin(now);
        is_new
    }

    /// Whether the last dial failed.
    #[must_use]
    pub fn is_failing(&self, peer: &PeerName) -> bool {
        self.peers.get(peer).is_some_and(|state| state.failures > 0)
    }

    /// Returns the numbers of established and wanted lanes.
    #[must_use]
    pub fn lanes(&self, peer: &PeerName) -> (u16, u16) {
        self.peers
            .get(peer)
            .map_or((0, 0), |state| (state.up, state.wanted.values().copied().max().unwrap_or(0)))
    }
}

impl PeerLanes {
    /// Whether the delay after a failed dial is still running.
    fn is_delayed(&self, now: Instant) -> bool {
        self.not_before.is_some_and(|instant| now < instant)
    }

    /// Returns how many lanes to dial now to reach `wanted`.
    fn dial(&mut self, wanted: u16, now: Instant) -> u16 {
        if self.is_delayed(now) {
            return 0;
        }
        // The first lane is always dialled, because nothing can progress without it.
        let wanted = if self.full.is_active(now) { wanted.min(1) } else { wanted };
        let missing = wanted.saturating_sub(self.up + self.dialling);
        // After a failure, a single lane probes whether the peer is back.
        let missing = if self.failures > 0 { missing.min(1) } else { missing };
        self.dialling += missing;
        missing
    }

    /// Dials the persistent lane. It backs off even if dials succeed, because a peer may accept lanes and close them
    /// immediately.
    fn dial_persistent(&mut self, now: Instant) -> u16 {
        if self.redial.is_active(now) {
            return 0;
        }
        let missing = self.dial(1, now);
        if missing > 0 {
            self.redial.begin(now);
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn dials_missing_lanes_once_and_backs_off_after_failures() {
        let (mut pool, start) = (LanePool::default(), Instant::now());
        let peer = PeerName(Arc::from(&b"b"[..]));
        assert_eq!(pool.want(&peer, 0, 4, start), 4);
        assert_eq!(pool.want(&peer, 1, 6, start), 2);
        assert_eq!(pool.want(&peer, 0, 4, start), 0);
        pool.dialled(&peer);
        pool.failed(&peer, start);
        assert_eq!(pool.want(&peer, 0, 6, start), 0, "the backoff is still active");
        assert_eq!(pool.want(&peer, 0, 6, start + DIAL_DELAYS.min), 1, "one lane probes");
        pool.dialled(&peer);
        assert_eq!(pool.want(&peer, 0, 6, start + DIAL_DELAYS.min), 0, "four are still being dialled");
        pool.down(&peer);
        assert_eq!(pool.want(&peer, 0, 6, start + DIAL_DELAYS.min), 1);
        assert_eq!(pool.lanes(&peer), (1, 6));
    }

    #[test]
    fn dials_that_fail_together_count_as_one_failure() {
        let mut pool = LanePool::default();
        let now = Instant::now();
        let peer = PeerName::from("b");
        assert_eq!(pool.want(&peer, 0, 16, now), 16);
        (0..16).for_each(|_| pool.failed(&peer, now));
        assert_eq!(pool.want(&peer, 0, 16, now + DIAL_DELAYS.min), 1);
    }

    #[test]
    fn a_new_address_ends_the_backoff_and_keeps_pending_dials() {
        let mut pool = LanePool::default();
        let now = Instant::now();
        let peer = PeerName::from("b");
        assert_eq!(pool.want(&peer, 0, 4, now), 4);
        (0..3).for_each(|_| pool.failed(&peer, now));
        pool.refused(&peer, now);
        pool.reset_backoff(&peer);
        assert_eq!(pool.want(&peer, 0, 4, now), 3);
        pool.record_request(&peer, 6);
        assert_eq!(pool.dial_requested(&peer), 2);
    }

    #[test]
    fn one_lane_is_kept_and_more_while_they_are_used() {
        let (mut pool, start) = (LanePool::default(), Instant::now());
        let peer = PeerName(Arc::from(&b"b"[..]));
        assert_eq!(pool.maintain(&peer, 1, start), 1);
        assert_eq!(pool.maintain(&peer, 1, start), 0, "it is being dialled");
        pool.failed(&peer, start);
        assert!(pool.is_failing(&peer));
        assert_eq!(pool.maintain(&peer, 1, start), 0, "the backoff is still active");
        assert_eq!(pool.maintain(&peer, 1, start + DIAL_DELAYS.min), 1);
        pool.dialled(&peer);
        assert!(!pool.is_failing(&peer));
        assert_eq!(pool.maintain(&peer, 1, start), 0);
        for more in [1, 2, 1, 0] {
            assert_eq!(pool.maintain(&peer, 5, start), more);
            (0..more).for_each(|_| pool.dialled(&peer));
        }
        (0..5).for_each(|_| pool.down(&peer));
        assert_eq!(pool.maintain(&peer, 1, start + DIAL_DELAYS.max), 1);
    }

    #[test]
    fn a_lane_that_closes_immediately_is_redialled_with_backoff() {
        let (mut pool, mut now) = (LanePool::default(), Instant::now());
        let peer = PeerName(Arc::from(&b"b"[..]));
        for times in [1, 2, 4, 8, 16, 32, 32] {
            assert_eq!(pool.maintain(&peer, 1, now), 1);
            pool.dialled(&peer);
            pool.down(&peer);
            assert_eq!(pool.maintain(&peer, 1, now + DIAL_DELAYS.min * times / 2), 0, "{times}");
            now += DIAL_DELAYS.min * times;
        }
        now += DIAL_DELAYS.max;
        assert_eq!(pool.maintain(&peer, 1, now), 1);
        pool.dialled(&peer);
        pool.down(&peer);
        assert_eq!(pool.maintain(&peer, 1, now + DIAL_DELAYS.min), 1, "the previous lane was long-lived");
    }

    #[test]
    fn a_peer_at_its_lane_limit_is_retried_with_backoff() {
        let (mut pool, mut now) = (LanePool::default(), Instant::now());
        let peer = PeerName(Arc::from(&b"b"[..]));
        assert_eq!(pool.want(&peer, 0, 1, now), 1);
        pool.dialled(&peer);
        let refuse = |pool: &mut LanePool, lanes: u16, now| {
            for _ in 0..lanes {
                pool.dialled(&peer);
                pool.down(&peer);
                pool.refused(&peer, now);
            }
        };
        for times in [1, 2, 4, 8, 16, 32, 32] {
            assert_eq!(pool.want(&peer, 0, 4, now), 3);
            refuse(&mut pool, 3, now);
            assert_eq!(pool.want(&peer, 0, 4, now + DIAL_DELAYS.min * times / 2), 0, "{times}");
            now += DIAL_DELAYS.min * times;
        }
        // The first lane is exempt from the backoff.
        assert_eq!(pool.want(&peer, 0, 4, now), 3);
        refuse(&mut pool, 3, now);
        pool.down(&peer);
        assert_eq!(pool.want(&peer, 0, 4, now), 1);
        pool.dialled(&peer);
        // The peer accepts lanes again, and is full again much later.
        now += DIAL_DELAYS.max;
        assert_eq!(pool.want(&peer, 0, 4, now), 3);
        now += DIAL_DELAYS.max;
        refuse(&mut pool, 3, now);
        assert_eq!(pool.want(&peer, 0, 4, now + DIAL_DELAYS.min), 3);
    }

    #[test]
    fn a_lost_lane_is_replaced_even_if_the_peer_was_full() {
        let (mut pool, now) = (LanePool::default(), Instant::now());
        let peer = PeerName(Arc::from(&b"b"[..]));
        let refuse = |pool: &mut LanePool| {
            pool.dialled(&peer);
            pool.down(&peer);
            pool.refused(&peer, now);
        };
        assert_eq!(pool.want(&peer, 0, 4, now), 4);
        (0..3).for_each(|_| pool.dialled(&peer));
        refuse(&mut pool);
        assert_eq!(pool.want(&peer, 0, 4, now), 0);
        pool.down(&peer);
        pool.slot_freed(&peer, now);
        assert_eq!(pool.want(&peer, 0, 4, now), 2);
        pool.dialled(&peer);
        refuse(&mut pool);
        assert_eq!(pool.want(&peer, 0, 4, now + DIAL_DELAYS.min), 0, "it was full before");
        assert_eq!(pool.want(&peer, 0, 4, now + DIAL_DELAYS.min * 2), 1);
    }

    #[test]
    fn one_worker_keeps_a_lane_until_it_has_none() {
        let mut pool = LanePool::default();
        let peer = PeerName(Arc::from(&b"b"[..]));
        assert!(!pool.sends_keepalives(&peer, 0, false));
        assert!(pool.sends_keepalives(&peer, 1, true));
        assert!(!pool.sends_keepalives(&peer, 0, true), "one lane is enough");
        assert!(!pool.sends_keepalives(&peer, 2, false) && pool.sends_keepalives(&peer, 1, true));
        assert!(!pool.sends_keepalives(&peer, 1, false));
        assert!(pool.sends_keepalives(&peer, 0, true) && !pool.sends_keepalives(&peer, 1, true));
    }
}
