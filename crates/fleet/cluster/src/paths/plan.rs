//! Lists the routes to a node's addresses that can work now.
use std::net::SocketAddr;

use dwcp_engine::paths::{Route, Uplink};
use dwcp_uplinks::{Destination, DirectRoutes, Uplinks};

/// The routes in the order of preference. Each address has at least one.
pub(super) fn routes(addresses: &[SocketAddr], configured: &[dwcp_config::Uplink]) -> Vec<Route> {
    let configured: Vec<Uplink> = configured.iter().map(uplink).collect();
    let uplinks = Uplinks::read(&configured);
    let mut routes = Vec::new();
    for route in addresses.iter().flat_map(|remote| routes_to(*remote, &uplinks)) {
        if !routes.contains(&route) {
            routes.push(route);
        }
    }
    routes
}

fn routes_to(remote: SocketAddr, uplinks: &Uplinks<'_>) -> Vec<Route> {
    let address = remote.to_string();
    let destination = Destination { address: &address, remotes: vec![remote], has_used_table: false };
    let DirectRoutes { mut routes, faults } = DirectRoutes::new(uplinks, &[destination]);
    // The dataplane reports the faults, because its lanes have the same ones.
    routes.retain(|route| faults.iter().all(|fault| fault.route != *route));
    // A mistake in the uplinks must not cut this node off from the cluster, through which an operator may correct it.
    if routes.is_empty() {
        routes.push(Route::Direct { address, uplink: None });
    }
    routes
}

fn uplink(configured: &dwcp_config::Uplink) -> Uplink {
    Uplink {
        name: configured.name.clone(),
        interface: Some(configured.interface.clone()).filter(|name| !name.is_empty()),
        source: configured.source,
        is_standby: configured.standby,
        limit_bytes_per_s: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The uplink of each route to an address on the loopback interface, which is given twice.
    fn chosen(uplinks: &[(&str, &str)]) -> Vec<Option<String>> {
        let configured = |(name, interface): &(&str, &str)| dwcp_config::Uplink {
            name: (*name).to_owned(),
            interface: (*interface).to_owned(),
            ..dwcp_config::Uplink::default()
        };
        let uplinks: Vec<_> = uplinks.iter().map(configured).collect();
        let name = |route| match route {
            Route::Direct { uplink, .. } => uplink.map(|uplink| uplink.name),
            other => panic!("{other:?}"),
        };
        routes(&[SocketAddr::from(([127, 0, 0, 1], 6000)); 2], &uplinks).into_iter().map(name).collect()
    }

    #[test]
    fn an_address_gets_the_uplinks_that_lead_to_it_or_else_the_routing_table() {
        assert_eq!(chosen(&[]), [None]);
        assert_eq!(chosen(&[("dsl", "no-such-link"), ("lte", "lo")]), [Some("lte".to_owned())]);
        assert_eq!(chosen(&[("dsl", "no-such-link")]), [None]);
    }
}
