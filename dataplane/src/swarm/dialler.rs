//! Requests swarm lanes from the connector. A dial to a dead peer occupies one of the connector's few slots until it
//! times out, so a peer whose last dial has failed gets only one dial at a time.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::connector::{ConnectorHandle, DialRequest, Purpose};
use crate::network::peer::PeerName;

pub(super) struct Dialler {
    connector: ConnectorHandle,
    peers: HashMap<PeerName, Dials>,
}

#[derive(Default)]
struct Dials {
    outstanding: u16,
    failed_at: Option<Instant>,
}

impl Dialler {
    pub(super) fn new(connector: ConnectorHandle) -> Self {
        Self { connector, peers: HashMap::new() }
    }

    /// Dials up to `wanted` lanes for a link, and returns how many.
    pub(super) fn dial(&mut self, peer: &PeerName, link: u64, wanted: usize, now: Instant) -> usize {
        self.peers.retain(|_, dials| dials.outstanding > 0 || dials.is_failing(now));
        let is_crowded = self.peers.values().map(|dials| dials.outstanding).sum::<u16>() > CROWDED;
        let dials = self.peers.entry(peer.clone()).or_default();
        // Several peers may be dead without having failed yet, and together they must not take all slots.
        let limit = if dials.is_failing(now) || is_crowded { 1 } else { OUTSTANDING_MAX };
        let lanes = limit.saturating_sub(dials.outstanding).min(wanted as u16);
        let request = DialRequest { peer: peer.clone(), lanes, token: link, purpose: Purpose::Swarm };
        if lanes == 0 || self.connector.dial(request).is_err() {
            return 0;
        }
        dials.outstanding += lanes;
        lanes.into()
    }

    /// Counts dials that have ended. `failed_at` is `None` if they succeeded.
    pub(super) fn handle_ended(&mut self, peer: &PeerName, lanes: u16, failed_at: Option<Instant>) {
        if let Some(dials) = self.peers.get_mut(peer) {
            *dials = Dials { outstanding: dials.outstanding.saturating_sub(lanes), failed_at };
        }
    }
}

impl Dials {
    fn is_failing(&self, now: Instant) -> bool {
        self.failed_at.is_some_and(|at| now.saturating_duration_since(at) < FAILING_FOR)
    }
}

/// The handshakes that a peer accepts from one address.
const OUTSTANDING_MAX: u16 = 16;
/// With more dials in progress, another full set could leave no slot to jobs and tunnels.
const CROWDED: u16 = 8;
const FAILING_FOR: Duration = Duration::from_secs(60);
