//! Authenticates the remote side of a lane as the dialled peer or as any configured peer. Used by [`super::tls`] for
//! both roles.
use std::sync::{Arc, OnceLock};

use dwcp_sys::pinned::{Accept, PinnedVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;

use super::plan::Plan;
use crate::identity::Fingerprint;

/// The certificates to accept.
#[derive(Debug)]
pub(super) enum Known {
    /// The one peer that was dialled.
    One(Fingerprint),
    /// Any configured peer.
    Plan(Arc<Plan>),
}

/// The accepted certificates, and the one presented on this connection.
#[derive(Debug)]
pub(super) struct Met {
    known: Known,
    presented: OnceLock<Fingerprint>,
}

impl Accept for Met {
    fn accepts(&self, shown: &Fingerprint) -> bool {
        let presented = *self.presented.get_or_init(|| *shown);
        let known = match &self.known {
            Known::One(expected) => expected == shown,
            Known::Plan(plan) => plan.by_fingerprint(shown).is_some(),
        };
        known && presented == *shown
    }
}

/// Verifies the other end of one connection.
pub(super) type Verifier = PinnedVerifier<Met>;

pub(super) fn verifier(known: Known, algorithms: WebPkiSupportedAlgorithms) -> Verifier {
    PinnedVerifier::new(Met { known, presented: OnceLock::new() }, algorithms)
}

/// The fingerprint that the remote side presented, even if it was rejected.
pub(super) fn presented(verifier: &Verifier) -> Option<Fingerprint> {
    verifier.known().presented.get().copied()
}
