//! Adds the indirect routes to a peer to its direct ones, and describes routes. The path table chooses among them.
use dwcp_abi::ipc::MemberRoles;
use dwcp_engine::paths::Route;

use super::config::{PeerConfig, PeerEntry};
use crate::identity::Fingerprint;
use crate::network::peer::PeerName;

impl PeerConfig {
    /// Appends the indirect routes to the direct ones, in the order of preference. `own` is this node's fingerprint.
    pub(crate) fn routes(&self, own: &Fingerprint, peer: &PeerEntry, mut routes: Vec<Route>) -> Vec<Route> {
        let has_address = self.routing.roles(own).is_some_and(|roles| !roles.dials_out);
        let dials_out = self.routing.dials_out(&peer.fingerprint);
        if has_address && dials_out {
            routes.push(Route::Reversed);
        }
        if dials_out || !routes.is_empty() {
            let relays = self.intermediaries(own, peer, |roles| roles.is_relay);
            routes.extend(relays.iter().map(|relay| Route::Relay(relay.to_string())));
        }
        routes
    }

    /// The third members with a role that can help this node to reach `peer`. Only members get such help.
    pub(super) fn intermediaries(
        &self,
        own: &Fingerprint,
        peer: &PeerEntry,
        has_role: impl Fn(&MemberRoles) -> bool,
    ) -> Vec<PeerName> {
        if self.routing.roles(&peer.fingerprint).is_none() {
            return Vec::new();
        }
        let members = self.routing.members.iter().filter(|roles| has_role(roles));
        let third = members.filter(|roles| ![own.0, peer.fingerprint.0].contains(&roles.fingerprint));
        let entries = third.filter_map(|roles| self.by_fingerprint(&Fingerprint(roles.fingerprint)));
        entries.map(|entry| entry.name.clone()).collect()
    }
}

/// Describes a route, to complete a sentence such as "the peer is reached".
pub(crate) fn describe_route(route: &Route) -> String {
    match route {
        Route::Direct { address, uplink: None } => format!("at {address}"),
        Route::Direct { address, uplink: Some(uplink) } => {
            format!("at {address} over the uplink `{}`", uplink.name)
        }
        Route::Reversed => "by asking it to dial this node".to_owned(),
        Route::Relay(relay) => format!("through the relay `{relay}`"),
        Route::Inbound => "on the lanes that it dials".to_owned(),
        Route::Attached => "inside ssh".to_owned(),
    }
}
