//! Lists the direct routes to a node, from its addresses and this host's routes. The path table chooses among them.
use std::net::SocketAddr;

use dwcp_engine::paths::{Route, RouteFault, Uplink};

use crate::error::RouteError;
use crate::uplinks::Uplinks;

/// One configured address of a peer.
#[derive(Debug)]
pub struct Destination<'a> {
    /// `host:port`.
    pub address: &'a str,
    /// Its IP addresses. A host name has none until a dial has resolved it.
    pub remotes: Vec<SocketAddr>,
    /// Whether the peer has been reached there without an uplink.
    pub has_used_table: bool,
}

/// The routes on which this node dials a peer itself.
#[derive(Debug, Default)]
pub struct DirectRoutes {
    /// In the order of preference, including those that cannot work now.
    pub routes: Vec<Route>,
    /// Why routes cannot work now.
    pub faults: Vec<RouteFault>,
}

impl DirectRoutes {
    /// Pairs each address with the uplinks that should lead to it, and with the routing table if that has another way.
    #[must_use]
    pub fn new(uplinks: &Uplinks<'_>, destinations: &[Destination<'_>]) -> Self {
        let mut direct = Self::default();
        if uplinks.configured.is_empty() {
            destinations.iter().for_each(|destination| direct.push(destination, None, Ok(())));
            return direct;
        }
        let of_uplink = |uplink| check_uplink(uplinks, uplink, destinations);
        let results: Vec<_> = uplinks.configured.iter().map(of_uplink).collect();
        for (index, destination) in destinations.iter().enumerate() {
            let pairs = uplinks.configured.iter().zip(&results);
            let pairs: Vec<_> =
                pairs.filter_map(|(uplink, results)| Some((uplink, results[index].clone()?))).collect();
            if let Some(result) = check_table(uplinks, destination, !pairs.is_empty()) {
                direct.push(destination, None, result);
            }
            for (uplink, result) in pairs {
                direct.push(destination, Some(uplink), result);
            }
        }
        direct
    }

    fn push(
        &mut self,
        destination: &Destination<'_>,
        uplink: Option<&Uplink>,
        result: Result<(), RouteError>,
    ) {
        let route = Route::Direct { address: destination.address.to_owned(), uplink: uplink.cloned() };
        if let Err(error) = result {
            self.faults.push(RouteFault {
                route: route.clone(),
                kind: error.fault(),
                text: error.to_string(),
            });
        }
        self.routes.push(route);
    }
}

/// Keeps the addresses that a direct route can reach now. `None` stands for the routing table.
///
/// # Errors
/// The route reaches none of them.
pub fn usable_remotes(
    uplinks: &Uplinks<'_>,
    uplink: Option<&Uplink>,
    remotes: impl IntoIterator<Item = SocketAddr>,
) -> Result<Vec<SocketAddr>, RouteError> {
    let mut usable = Vec::new();
    let mut errors = Vec::new();
    for remote in remotes {
        let result = match uplink {
            Some(uplink) => uplinks.binding(uplink, remote).map(drop),
            None => uplinks.check_table(remote),
        };
        match result {
            Ok(()) => usable.push(remote),
            Err(error) => errors.push(error),
        }
    }
    // A wrong route is the more useful reason.
    let error = errors.into_iter().min_by_key(lacks_family).filter(|_| usable.is_empty());
    error.map_or(Ok(usable), Err)
}

/// Whether an uplink can reach each destination; `None` if the pair is not a path.
fn check_uplink(
    uplinks: &Uplinks<'_>,
    uplink: &Uplink,
    destinations: &[Destination<'_>],
) -> Vec<Option<Result<(), RouteError>>> {
    let check = |destination: &Destination<'_>| {
        if destination.remotes.is_empty() {
            return Some(uplinks.check_presence(uplink));
        }
        let remotes = destination.remotes.iter().copied();
        let related: Vec<_> = remotes.filter(|remote| !uplinks.is_unrelated(uplink, *remote)).collect();
        (!related.is_empty()).then(|| usable_remotes(uplinks, Some(uplink), related).map(drop))
    };
    let mut results: Vec<_> = destinations.iter().map(check).collect();
    // An uplink needs only one of the peer's address families.
    let has_family = |result: &Result<(), RouteError>| !result.as_ref().is_err_and(lacks_family);
    if results.iter().flatten().any(has_family) {
        results.iter_mut().for_each(|result| *result = result.take().filter(has_family));
    }
    results
}

/// Whether the routing table reaches a destination without an uplink; `None` if that is not a path.
fn check_table(
    uplinks: &Uplinks<'_>,
    destination: &Destination<'_>,
    has_other_path: bool,
) -> Option<Result<(), RouteError>> {
    if destination.remotes.is_empty() {
        // The first dial resolves the name, and a standby uplink must not be the one that makes it.
        let is_active = |uplink: &Uplink| !uplink.is_standby && uplinks.check_presence(uplink).is_ok();
        return (!uplinks.configured.iter().any(is_active)).then_some(Ok(()));
    }
    let Err(error) = usable_remotes(uplinks, None, destination.remotes.iter().copied()) else {
        // Naming uplinks must not cut off a peer on the LAN or in a VPN.
        return Some(Ok(()));
    };
    // A path that has lost its route stays, so that its fault is reported, unless an active uplink has replaced it.
    let is_replaced = matches!(&error, RouteError::TableUsesUplink { uplink, .. } if !uplink.is_standby);
    (!has_other_path || destination.has_used_table && !is_replaced).then_some(Err(error))
}

const fn lacks_family(error: &RouteError) -> bool {
    matches!(error, RouteError::NoFamily { .. })
}
