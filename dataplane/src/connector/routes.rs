//! Lists the routes to a peer, from the configuration and this host's interfaces. The path table chooses among them.
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dwcp_abi::ipc::MemberRoles;
use dwcp_engine::paths::{Route, Uplink};

use super::config::{PeerConfig, PeerEntry};
use crate::identity::Fingerprint;
use crate::network::interfaces::{Interfaces, routed_source};
use crate::network::peer::PeerName;

impl PeerConfig {
    /// The routes in the order of preference. `own` is this node's fingerprint.
    pub(crate) fn routes(
        &self,
        own: &Fingerprint,
        peer: &PeerEntry,
        further_addresses: &[String],
        interfaces: &Interfaces,
    ) -> Vec<Route> {
        let mut routes = Vec::new();
        for address in
            [&peer.address].into_iter().chain(further_addresses).filter(|address| !address.is_empty())
        {
            let uplinks = uplinks_to(address, &self.uplinks, interfaces, routed_source);
            routes
                .extend(uplinks.into_iter().map(|uplink| Route::Direct { address: address.clone(), uplink }));
        }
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

/// The uplinks that may lead to an address. `None` stands for the routing table.
fn uplinks_to(
    address: &str,
    uplinks: &[Uplink],
    interfaces: &Interfaces,
    routed_source: impl Fn(IpAddr) -> Option<IpAddr>,
) -> Vec<Option<Uplink>> {
    if uplinks.is_empty() {
        return vec![None];
    }
    let remote = address.parse().ok().map(|address: SocketAddr| address.ip());
    let leads_there = |uplink: &&Uplink| {
        remote.is_none_or(|remote| {
            uplink.source.is_none_or(|source| source.is_ipv4() == remote.is_ipv4())
                && !interfaces.is_elsewhere(remote, uplink)
        })
    };
    let mut chosen: Vec<_> = uplinks.iter().filter(leads_there).cloned().map(Some).collect();
    // Naming uplinks must not cut off a peer on the LAN or in a VPN.
    let routed = routed_source(remote.unwrap_or(BEYOND_DEFAULT_ROUTE));
    if chosen.is_empty() || routed.is_some_and(|local| !interfaces.has_uplink_at(local, uplinks)) {
        chosen.insert(0, None);
    }
    chosen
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

/// Stands for a host name, which is resolved only when it is dialled. No network uses it (RFC 5737).
const BEYOND_DEFAULT_ROUTE: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_the_uplinks_that_can_lead_to_it() {
        let interfaces =
            Interfaces::of(&[("wan0", [10, 0, 1, 1]), ("wan1", [10, 0, 2, 1]), ("lan", [10, 0, 3, 1])]);
        let fibre = Uplink {
            name: "fibre".into(),
            interface: Some("wan0".into()),
            source: None,
            is_standby: false,
            limit_bytes_per_s: 0,
        };
        let lte = Uplink {
            name: "lte".into(),
            interface: None,
            source: Some([10, 0, 2, 1].into()),
            is_standby: true,
            limit_bytes_per_s: 0,
        };
        let absent = Uplink { name: "absent".into(), interface: Some("ppp0".into()), ..fibre.clone() };
        let names = |address: &str, uplinks: &[Uplink], subnet: u8| {
            let chosen = uplinks_to(address, uplinks, &interfaces, |_| Some([10, 0, subnet, 1].into()));
            chosen
                .into_iter()
                .map(|uplink| uplink.map_or("table".into(), |uplink| uplink.name))
                .collect::<Vec<_>>()
        };
        let both = [fibre.clone(), lte.clone()];
        assert_eq!(names("192.0.2.7:9000", &both, 1), ["fibre", "lte"]);
        assert_eq!(names("far.example:9000", &both, 1), ["fibre", "lte"]);
        assert_eq!(names("[2001:db8::1]:9000", &both, 1), ["fibre"]);
        assert_eq!(names("10.0.2.7:9000", &both, 2), ["lte"]);
        assert_eq!(names("10.0.3.7:9000", &both, 3), ["table"]);
        assert_eq!(names("192.0.2.7:9000", &[lte], 1), ["table", "lte"]);
        assert_eq!(names("10.0.1.7:9000", &[fibre, absent], 1), ["fibre", "absent"]);
    }
}
