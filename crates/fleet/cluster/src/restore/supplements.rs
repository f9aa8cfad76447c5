//! Decides which of the members' supplements a restore uses. This module does no I/O.
use std::collections::BTreeMap;

use crate::escrow::ReplicaKeys;
use crate::excerpt::supplement::Stamp;
use crate::state_machine::State;

/// The supplements that members have, and those that they have sent.
#[derive(Default)]
pub(super) struct Supplements {
    /// By the fingerprint of the holder.
    pub(super) offers: BTreeMap<[u8; 32], Offer>,
    received: Vec<(Offer, State)>,
}

/// A supplement that this node has signed.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Offer {
    pub(super) keys: ReplicaKeys,
    pub(super) stamp: Stamp,
    /// Whether this node has a state that lacks its changes.
    pub(super) is_lost: bool,
}

/// Which supplements fit the chosen copy of the state.
#[derive(Clone, Copy)]
pub(super) struct Choice {
    pub(super) keys: ReplicaKeys,
    /// Whether those that this node's own state lacks come first, or else last.
    pub(super) prefers_lost: bool,
}

impl Supplements {
    /// Most members hold the same supplement, so only one that is newer than the received ones is read.
    pub(super) fn needs(&self, offer: &Offer) -> bool {
        let received = self.received.iter().map(|(received, _)| received);
        received
            .filter(|other| other.keys == offer.keys && other.is_lost == offer.is_lost)
            .all(|other| other.stamp.rank() < offer.stamp.rank())
    }

    pub(super) fn add(&mut self, offer: Offer, state: State) {
        if self.needs(&offer) {
            self.received.retain(|(other, _)| other.keys != offer.keys || other.is_lost != offer.is_lost);
            self.received.push((offer, state));
        }
    }

    /// The best supplement that has arrived.
    pub(super) fn best(&self, choice: Choice) -> Option<&(Offer, State)> {
        let fitting = self.received.iter().filter(|(offer, _)| offer.keys == choice.keys);
        fitting.max_by_key(|(offer, _)| choice.rank(offer))
    }

    /// A member that has a better supplement, but has not sent it.
    pub(super) fn awaited(&self, choice: Choice) -> Option<&[u8; 32]> {
        let best = self.best(choice).map(|(offer, _)| choice.rank(offer));
        let is_better = |offer: &Offer| offer.keys == choice.keys && Some(choice.rank(offer)) > best;
        self.offers.iter().find(|(_, offer)| is_better(offer)).map(|(holder, _)| holder)
    }
}

impl Choice {
    fn rank(&self, offer: &Offer) -> (bool, (u64, u64, u64)) {
        (offer.is_lost == self.prefers_lost, offer.stamp.rank())
    }
}
