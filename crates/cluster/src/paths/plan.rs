//! Lists the routes to a node's addresses. It asks the kernel which of this host's uplinks lead to each address.
use std::net::{IpAddr, SocketAddr};

use dwcp_engine::paths::{Route, Uplink};
use dwcp_sys::route::{Flow, lookup};
use dwcp_sys::socket::ip_of;
use nix::ifaddrs::getifaddrs;

/// The routes in the order of preference. Each address has at least one.
pub(super) fn routes(addresses: &[SocketAddr], configured: &[dwcp_config::Uplink]) -> Vec<Route> {
    let uplinks: Vec<LocatedUplink> = configured.iter().map(LocatedUplink::new).collect();
    let mut routes = Vec::new();
    for &address in addresses {
        let egress = |uplink: Option<&Uplink>| outgoing_interface(address, uplink);
        for uplink in uplinks_to(address.ip(), &uplinks, egress) {
            let route = Route::Direct { address: address.to_string(), uplink };
            if !routes.contains(&route) {
                routes.push(route);
            }
        }
    }
    routes
}

/// An uplink, and the interface that it names or that has its source address.
struct LocatedUplink {
    uplink: Uplink,
    interface: Option<String>,
}

impl LocatedUplink {
    fn new(configured: &dwcp_config::Uplink) -> Self {
        let uplink = Uplink {
            name: configured.name.clone(),
            interface: Some(configured.interface.clone()).filter(|name| !name.is_empty()),
            source: configured.source,
            is_standby: configured.standby,
            limit_bytes_per_s: 0,
        };
        let interface = uplink.interface.clone().or_else(|| interface_of(uplink.source?));
        Self { uplink, interface }
    }

    /// How to bind a socket for `remote`; `None` if this host lacks the uplink.
    fn binding(&self, remote: IpAddr) -> Option<Uplink> {
        if self.uplink.source.is_none_or(|source| source.is_ipv4() == remote.is_ipv4()) {
            return Some(self.uplink.clone());
        }
        // The source address is of the other family, so only the interface can keep the connection on the uplink.
        Some(Uplink { interface: Some(self.interface.clone()?), source: None, ..self.uplink.clone() })
    }
}

/// `None` stands for the routing table. `egress` returns the outgoing interface of a socket with that binding.
fn uplinks_to(
    remote: IpAddr,
    uplinks: &[LocatedUplink],
    egress: impl Fn(Option<&Uplink>) -> Option<String>,
) -> Vec<Option<Uplink>> {
    if uplinks.is_empty() {
        return vec![None];
    }
    let is_of_uplink = |name: &String| uplinks.iter().any(|uplink| uplink.interface.as_ref() == Some(name));
    let mut chosen = Vec::new();
    for uplink in uplinks {
        let Some(binding) = uplink.binding(remote) else { continue };
        let Some(interface) = egress(Some(&binding)) else { continue };
        // A route through another uplink's interface would use a metered link under the name of a free one.
        if uplink.interface.as_ref() == Some(&interface) || !is_of_uplink(&interface) {
            chosen.push(Some(binding));
        }
    }
    // Naming uplinks must not cut off a member on the LAN or in a VPN.
    if chosen.is_empty() || egress(None).is_some_and(|interface| !is_of_uplink(&interface)) {
        chosen.insert(0, None);
    }
    chosen
}

fn outgoing_interface(destination: SocketAddr, uplink: Option<&Uplink>) -> Option<String> {
    let source = uplink.and_then(|uplink| uplink.source).map(|source| SocketAddr::new(source, 0));
    let interface = uplink.and_then(|uplink| uplink.interface.as_deref());
    lookup(Flow { destination, source, interface }).ok().map(|egress| egress.interface)
}

fn interface_of(local: IpAddr) -> Option<String> {
    let owner = getifaddrs().ok()?.find(|entry| entry.address.as_ref().and_then(ip_of) == Some(local))?;
    Some(owner.interface_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uplink(name: &str, interface: &str) -> LocatedUplink {
        let source = Some([192, 168, 0, 2].into());
        let uplink =
            Uplink { name: name.into(), interface: None, source, is_standby: false, limit_bytes_per_s: 0 };
        LocatedUplink { uplink, interface: Some(interface.into()) }
    }

    /// `routed` has the outgoing interface of an unbound socket, of `dsl` and of `lte`.
    fn choose(remote: &str, routed: [Option<&str>; 3]) -> Vec<Option<Uplink>> {
        let egress = |binding: Option<&Uplink>| {
            let index = binding.map_or(0, |binding| if binding.name == "dsl" { 1 } else { 2 });
            routed[index].map(str::to_owned)
        };
        uplinks_to(remote.parse().unwrap(), &[uplink("dsl", "wan0"), uplink("lte", "wan1")], egress)
    }

    #[test]
    fn an_address_gets_the_uplinks_that_lead_to_it() {
        for (routed, expected) in [
            ([Some("wan0"), Some("wan0"), Some("wan1")], &["dsl", "lte"][..]),
            ([Some("wan1"), Some("wan1"), Some("wan1")], &["lte"]),
            ([Some("wan0"), Some("wan0"), None], &["dsl"]),
            ([Some("vpn"), None, Some("wan1")], &["table", "lte"]),
            ([None; 3], &["table"]),
        ] {
            let chosen = choose("192.0.2.1", routed);
            let names: Vec<&str> =
                chosen.iter().map(|uplink| uplink.as_ref().map_or("table", |uplink| &uplink.name)).collect();
            assert_eq!(names, expected, "{routed:?}");
        }
    }

    #[test]
    fn the_other_address_family_is_bound_to_the_interface() {
        let chosen = choose("2001:db8::1", [Some("wan1"), None, Some("wan1")]);
        let [Some(lte)] = &chosen[..] else { panic!("{chosen:?}") };
        assert_eq!((lte.interface.as_deref(), lte.source), (Some("wan1"), None));
    }
}
