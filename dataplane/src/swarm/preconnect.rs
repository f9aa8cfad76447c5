//! Links that a receiver dials while the cluster records their order. The handshakes take about as many round trips as
//! consensus does. Such a link sends no frame until a part takes it, so the peer serves nothing on it.
use std::time::{Duration, Instant};

use super::link::PeerLink;
use crate::network::peer::PeerName;

/// The links that wait for a part, at most one for each peer.
#[derive(Default)]
pub(super) struct Preconnected(Vec<Waiting>);

struct Waiting {
    link: PeerLink,
    expires_at: Instant,
}

impl Preconnected {
    /// Dials the first lane of a new link, unless its peer has a waiting link or too many links wait.
    pub(super) fn add(&mut self, mut link: PeerLink, now: Instant) {
        if self.0.len() < LINKS_MAX && self.0.iter().all(|waiting| waiting.link.peer != link.peer) {
            link.dial_lanes(1);
            self.0.push(Waiting { link, expires_at: now + LIFETIME });
        }
    }

    /// Removes the link to a peer, and returns it if it is still usable. Its lane may still be connecting.
    pub(super) fn take(&mut self, peer: &PeerName) -> Option<PeerLink> {
        let position = self.0.iter().position(|waiting| waiting.link.peer == *peer)?;
        let link = self.0.swap_remove(position).link;
        // The peer must wait for the first frame, so any event means that the lane is closed or unusable.
        let is_silent = link.lanes.iter().all(|lane| lane.receive().is_none());
        (is_silent && !link.has_failed()).then_some(link)
    }

    pub(super) fn links(&mut self) -> impl Iterator<Item = &mut PeerLink> {
        self.0.iter_mut().map(|waiting| &mut waiting.link)
    }

    /// Closes the links that have failed, and those whose orders were refused or are late.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|waiting| now < waiting.expires_at && !waiting.link.has_failed());
    }
}

/// The peer closes a lane that has not joined a link within 3 s of its handshake.
const LIFETIME: Duration = Duration::from_millis(2500);
const LINKS_MAX: usize = 16;
