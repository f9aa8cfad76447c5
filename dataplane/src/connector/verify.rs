//! Authenticates the remote side of a lane as the dialled peer or as any configured peer. Used by [`super::tls`] for
//! both roles.
use std::sync::{Arc, OnceLock};

use dwcp_sys::cert_pinning::{Accept, PinnedVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;

use super::config::PeerConfig;
use crate::identity::Fingerprint;

/// The certificates to accept.
#[derive(Debug)]
pub(super) enum Trusted {
    /// The one peer that was dialled.
    One(Fingerprint),
    /// Any configured peer.
    Configured(Arc<PeerConfig>),
}

/// The accepted certificates, and the one presented on this connection.
#[derive(Debug)]
pub(super) struct PeerCheck {
    known: Trusted,
    presented: OnceLock<Fingerprint>,
}

impl Accept for PeerCheck {
    fn accepts(&self, shown: &Fingerprint) -> bool {
        let presented = *self.presented.get_or_init(|| *shown);
        let known = match &self.known {
            Trusted::One(expected) => expected == shown,
            Trusted::Configured(peer_config) => peer_config.by_fingerprint(shown).is_some(),
        };
        known && presented == *shown
    }
}

/// Verifies the other end of one connection.
pub(super) type Verifier = PinnedVerifier<PeerCheck>;

pub(super) fn verifier(known: Trusted, algorithms: WebPkiSupportedAlgorithms) -> Verifier {
    PinnedVerifier::new(PeerCheck { known, presented: OnceLock::new() }, algorithms)
}

/// The fingerprint that the remote side presented, even if it was rejected.
pub(super) fn presented(verifier: &Verifier) -> Option<Fingerprint> {
    verifier.known().presented.get().copied()
}
