//! Tracks the current incarnation (process instance) of each peer. A new incarnation normally means that the previous
//! one has exited. If the previous one connects again, two nodes share an identity, because a state directory or a
//! machine was cloned. The latest incarnation keeps its lanes and the other is refused with the reason
//! ([`super::handshake`]).
//!
//! If the latest incarnation has had no lane for a while, an older one is accepted again. This happens if a clone was
//! stopped, a machine was restored from a snapshot, or a dead process's handshake arrived late. Used by
//! [`super::event_loop`].
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::identity::Fingerprint;
use crate::network::peer::PeerName;

/// The latest process of each peer.
#[derive(Debug, Default)]
pub(super) struct Incarnations {
    peers: BTreeMap<PeerName, Latest>,
    numbers: u64,
}

/// One process of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) identity: Fingerprint,
    pub(super) instance: u64,
}

/// A process that was superseded by another one with the same identity.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("another process uses that identity, from {other}")]
pub(super) struct StaleIncarnation {
    pub(super) peer: PeerName,
    /// The address of the newer process.
    pub(super) other: IpAddr,
    /// How often it has reconnected since it was superseded. Concurrent dials count once.
    times: u32,
}

/// Identifies the peer process that a lane leads to. The lane holds it while it is open.
#[derive(Debug)]
pub struct Incarnation {
    number: u64,
    last_lane_closed: Arc<Mutex<Instant>>,
}

#[derive(Debug)]
struct Latest {
    process: Process,
    number: u64,
    since: Instant,
    address: IpAddr,
    /// When a lane to this process last closed. Each open lane holds a reference.
    last_lane_closed: Arc<Mutex<Instant>>,
    superseded: VecDeque<u64>,
    /// How often a superseded process has reconnected, and when it was last refused.
    refusals: u32,
    refused: Instant,
}

impl Incarnations {
    /// Checks whether a process may open a lane whose connection began at `began`.
    pub(super) fn check(
        &self,
        peer: &PeerName,
        process: Process,
        began: Instant,
        now: Instant,
    ) -> Result<(), StaleIncarnation> {
        let Some(latest) = self.peers.get(peer) else { return Ok(()) };
        let is_stale =
            latest.process.identity == process.identity && latest.superseded.contains(&process.instance);
        if !is_stale || latest.is_gone(now) {
            return Ok(());
        }
        let times = latest.refusals.saturating_add(u32::from(began > latest.refused));
        Err(StaleIncarnation { peer: peer.clone(), other: latest.address, times })
    }

    /// Records a new lane to a process, which becomes the latest incarnation.
    pub(super) fn register(
        &mut self,
        peer: &PeerName,
        process: Process,
        address: IpAddr,
        now: Instant,
    ) -> Incarnation {
        self.numbers += 1;
        let new = |superseded| Latest {
            process,
            number: self.numbers,
            since: now,
            address,
            last_lane_closed: Arc::new(Mutex::new(now)),
            superseded,
            refusals: 0,
            refused: now,
        };
        let latest = match self.peers.entry(peer.clone()) {
            Entry::Vacant(entry) => entry.insert(new(VecDeque::new())),
            Entry::Occupied(entry) => {
                let latest = entry.into_mut();
                if latest.process != process {
                    *latest = new(latest.superseded_after(process));
                }
                latest
            }
        };
        latest.address = address;
        Incarnation { number: latest.number, last_lane_closed: Arc::clone(&latest.last_lane_closed) }
    }

    /// Records the refusal of a stale incarnation. Returns true if this refusal first proves that the peer was cloned.
    pub(super) fn record_refusal(&mut self, superseded: &StaleIncarnation, now: Instant) -> bool {
        let latest = self.peers.get_mut(&superseded.peer).filter(|latest| superseded.times > latest.refusals);
        let Some(latest) = latest else { return false };
        (latest.refusals, latest.refused) = (superseded.times, now);
        superseded.times == CLONE_REFUSALS
    }
}

impl StaleIncarnation {
    /// Whether both processes are known to be running. Before that, this may be a late handshake of a dead process.
    pub(super) fn is_clone(&self) -> bool {
        self.times >= CLONE_REFUSALS
    }
}

impl Latest {
    /// The list of superseded instances once `process` replaces this one.
    fn superseded_after(&mut self, process: Process) -> VecDeque<u64> {
        let mut superseded = std::mem::take(&mut self.superseded);
        if process.identity != self.process.identity {
            return VecDeque::new();
        }
        superseded.retain(|&instance| instance != process.instance);
        superseded.truncate(SUPERSEDED_MAX - 1);
        superseded.push_front(self.process.instance);
        superseded
    }

    /// Whether the process is presumed dead. That requires a grace period without lanes: [`RECONNECT_GRACE`], or the
    /// time for which the process was connected if that is shorter.
    fn is_gone(&self, now: Instant) -> bool {
        let last_lane_closed = *self.last_lane_closed.lock().unwrap_or_else(PoisonError::into_inner);
        let grace = RECONNECT_GRACE.min(last_lane_closed.saturating_duration_since(self.since));
        Arc::strong_count(&self.last_lane_closed) == 1
            && now.saturating_duration_since(last_lane_closed) >= grace
    }
}

impl Incarnation {
    /// Greater than the numbers of all earlier incarnations.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }
}

impl Drop for Incarnation {
    fn drop(&mut self) {
        *self.last_lane_closed.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }
}

/// Superseded instances remembered per peer.
const SUPERSEDED_MAX: usize = 16;
/// A running peer that lost its lanes reconnects within this time. A process that replaces the peer may need this time
/// plus a few seconds to connect. That must be less than the 30 s for which tunnel clients wait.
const RECONNECT_GRACE: Duration = Duration::from_secs(15);
/// A superseded process that reconnects this often is still running.
const CLONE_REFUSALS: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn process(identity: u8, instance: u64) -> Process {
        Process { identity: Fingerprint([identity; 32]), instance }
    }

    #[test]
    fn a_superseded_process_is_refused_as_a_clone_until_the_latest_is_gone() {
        let (mut incarnations, now) = (Incarnations::default(), Instant::now());
        let start = now.checked_sub(Duration::from_secs(100)).unwrap();
        let (peer, one, other) = (PeerName::from("peer"), [10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let at = |seconds| start + Duration::from_secs(seconds);
        let first = incarnations.register(&peer, process(1, 5), one, at(0));
        let second = incarnations.register(&peer, process(1, 3), other, at(1));
        assert!(second.number() > first.number());
        let check = |incarnations: &Incarnations, candidate, began, now| {
            incarnations.check(&peer, candidate, at(began), at(now))
        };
        assert_eq!(check(&incarnations, process(1, 3), 2, 2), Ok(()));
        let late = check(&incarnations, process(1, 5), 1, 2).unwrap_err();
        assert!(!incarnations.record_refusal(&late, at(2)), "it connected before the other one appeared");
        for (began, is_clone) in [(3, false), (4, false), (5, true)] {
            let together = [(); 2].map(|()| check(&incarnations, process(1, 5), began, began).unwrap_err());
            assert_eq!((together[0].other, together[0].is_clone()), (other, is_clone));
            assert_eq!(
                together.map(|superseded| incarnations.record_refusal(&superseded, at(began))),
                [is_clone, false]
            );
        }

        assert!(check(&incarnations, process(1, 5), 9_000, 9_000).is_err(), "a lane to the other is open");
        drop(second);
        assert!(check(&incarnations, process(1, 5), 101, 101).is_err(), "the other may come back");
        assert_eq!(check(&incarnations, process(1, 5), 9_000, 9_000), Ok(()));
        let third = incarnations.register(&peer, process(1, 5), one, at(9_000));
        assert!(third.number() > first.number(), "it counts as a new incarnation");
        assert!(check(&incarnations, process(1, 3), 9_001, 9_001).is_err());
    }

    #[test]
    fn a_late_handshake_of_a_dead_process_does_not_block_the_running_one() {
        let (mut incarnations, start) = (Incarnations::default(), Instant::now());
        let (peer, address) = (PeerName::from("peer"), [10, 0, 0, 1].into());
        let _lane = incarnations.register(&peer, process(1, 5), address, start);
        drop(incarnations.register(&peer, process(1, 3), address, start));
        let later = start + RECONNECT_GRACE / 2;
        assert_eq!(incarnations.check(&peer, process(1, 5), later, later), Ok(()));
    }

    #[test]
    fn a_new_identity_for_a_name_clears_its_superseded_processes() {
        let (mut incarnations, now) = (Incarnations::default(), Instant::now());
        let (peer, address) = (PeerName::from("peer"), [10, 0, 0, 1].into());
        let numbers = [process(1, 5), process(2, 6), process(1, 5)].map(|candidate| {
            assert_eq!(incarnations.check(&peer, candidate, now, now), Ok(()));
            incarnations.register(&peer, candidate, address, now).number()
        });
        assert!(numbers.is_sorted() && numbers[0] < numbers[2]);
    }
}
