//! Checks of this host's uplinks, and of each path to a peer.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use dwcp_api::client::Client;
use dwcp_api::{NetworkPath, PathFault, PathRoute, PathState, PeerStats};
use dwcp_config::Uplink;
use dwcp_sys::route::{Flow, is_unroutable, lookup, only_holds_addresses, source_routing_commands};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;

use super::{Check, Verdict};
use crate::network_paths::{fault, probe, rtt};
use crate::output::quoted;

/// Checks that the interface and the source address of each uplink exist and are up, and that replies to the peers
/// that dial in would leave through it. The node checks the routes of the paths that it dials.
pub(crate) fn uplinks(uplinks: &[Uplink], peers: &[PeerStats]) -> Vec<Check> {
    let entries = getifaddrs().map(Vec::from_iter);
    let check = |uplink: &Uplink| {
        let id = format!("uplink.{}", uplink.name);
        match entries.as_ref().map(|entries| find_uplink(uplink, entries)) {
            Ok(Ok(evidence)) => {
                match find_wrong_reply(uplink, uplinks, entries.as_deref().unwrap_or_default(), peers) {
                    None => Check::ok(id, evidence),
                    Some(WrongReply { cause, fix }) => {
                        Check::warn(id, format!("{evidence}, but {cause}"), fix)
                    }
                }
            }
            Ok(Err(evidence)) => Check::fail(
                id,
                evidence,
                "bring it up, or correct `transport.uplinks`; see `ip -brief address`",
            ),
            Err(error) => Check::skipped(id, format!("the interfaces cannot be listed: {error}")),
        }
    };
    alternatives(uplinks.iter().map(check).collect())
}

fn find_uplink(uplink: &Uplink, entries: &[InterfaceAddress]) -> Result<String, String> {
    let mut found = Vec::new();
    if !uplink.interface.is_empty() {
        let entry = entries.iter().find(|entry| entry.interface_name == uplink.interface);
        found.push((format!("interface {}", uplink.interface), entry));
    }
    if let Some(source) = uplink.source {
        // The loopback interface owns its whole prefix.
        let is_source =
            |ip: IpAddr| ip == source || (ip.is_loopback() && source.is_loopback() && source.is_ipv4());
        let entry = entries.iter().find(|entry| ip_of(entry).is_some_and(is_source));
        found.push((format!("address {source}"), entry));
    }
    // A service address works without a carrier, because its packets use other interfaces.
    let is_service_address = uplink.interface.is_empty()
        && uplink.source.zip(owner(uplink, entries)).is_some_and(|(source, owner)| {
            only_holds_addresses(interface_of(owner), (internet(source), 0).into())
        });
    let describe = |(what, entry): (String, Option<&InterfaceAddress>)| match entry.map(|entry| entry.flags) {
        None => Err(format!("this host has no {what}")),
        Some(flags) if !flags.contains(InterfaceFlags::IFF_UP) => Err(format!("{what} is down")),
        Some(flags) if !flags.contains(InterfaceFlags::IFF_RUNNING) && !is_service_address => {
            Err(format!("{what} has no carrier"))
        }
        Some(_) => Ok(format!("{what} is up")),
    };
    Ok(found.into_iter().map(describe).collect::<Result<Vec<_>, _>>()?.join(", "))
}

/// Replies from an uplink's address do not leave through its interface.
struct WrongReply {
    cause: String,
    fix: String,
}

fn find_wrong_reply(
    uplink: &Uplink,
    configured: &[Uplink],
    entries: &[InterfaceAddress],
    peers: &[PeerStats],
) -> Option<WrongReply> {
    let is_uplink =
        |name: &str| configured.iter().any(|other| owner(other, entries).map(interface_of) == Some(name));
    let interface = interface_of(
        owner(uplink, entries).filter(|entry| !entry.flags.contains(InterfaceFlags::IFF_LOOPBACK))?,
    );
    let addresses = entries.iter().filter(|entry| interface_of(entry) == interface).filter_map(ip_of);
    let is_link_local =
        |address: &IpAddr| matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    let sources: Vec<_> =
        uplink.source.into_iter().chain(addresses.filter(|address| !is_link_local(address))).collect();
    let paths =
        peers.iter().flat_map(|peer| &peer.paths).filter(|path| path.uplink.as_ref() == Some(&uplink.name));
    let dialled_in = paths.clone().filter(|path| path.route == PathRoute::DialledIn);
    let mut remotes: Vec<IpAddr> = dialled_in.filter_map(|path| path.remote.as_ref()?.parse().ok()).collect();
    if paths.count() == 0 && peers.iter().any(|peer| peer.address.is_none()) {
        remotes.push(internet(*sources.first()?));
    }
    remotes.into_iter().filter(|remote| !is_link_local(remote)).find_map(|remote| {
        let source = *sources.iter().find(|source| source.is_ipv4() == remote.is_ipv4())?;
        let flow =
            Flow { destination: (remote, 0).into(), source: Some((source, 0).into()), interface: None };
        let is_service_address =
            uplink.interface.is_empty() && only_holds_addresses(interface, flow.destination);
        let result = match lookup(flow) {
            Ok(egress) if is_service_address && !is_uplink(&egress.interface) => return None,
            Ok(egress) if egress.interface != interface => format!("leave through {}", egress.interface),
            Err(error) if is_unroutable(&error) => "have no route".to_owned(),
            Ok(_) | Err(_) => return None,
        };
        let cause = format!("replies to peers that dial {source} {result}");
        Some(WrongReply { cause, fix: format!("run {}", source_routing_commands(interface, source)) })
    })
}

/// An entry of the interface that an uplink names, or else the entry of its source address.
fn owner<'a>(uplink: &Uplink, entries: &'a [InterfaceAddress]) -> Option<&'a InterfaceAddress> {
    entries.iter().find(|entry| match uplink.interface.as_str() {
        "" => ip_of(entry) == uplink.source,
        interface => interface_of(entry) == interface,
    })
}

fn internet(source: IpAddr) -> IpAddr {
    if source.is_ipv4() { INTERNET_V4.into() } else { INTERNET_V6.into() }
}

/// An IPv4 address may have a label, such as `eth0:1`, in place of its interface's name.
fn interface_of(entry: &InterfaceAddress) -> &str {
    entry.interface_name.split(':').next().unwrap_or_default()
}

fn ip_of(entry: &InterfaceAddress) -> Option<IpAddr> {
    let address = entry.address?;
    address.as_sockaddr_in().map(|v4| v4.ip().into()).or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
}

/// Turns failures into warnings if another of the checks has passed, because the node needs only one of them.
pub(super) fn alternatives(mut checks: Vec<Check>) -> Vec<Check> {
    if checks.iter().any(|check| check.verdict == Verdict::Ok) {
        for check in checks.iter_mut().filter(|check| check.verdict == Verdict::Fail) {
            check.verdict = Verdict::Warn;
        }
    }
    checks
}

/// Whether only the node can check the peer, because a connection to its first address would not cover its paths.
pub(super) fn needs_probe(peer: &PeerStats, uplinks: &[Uplink]) -> bool {
    // The dataplane reports a new peer's paths after a delay, so the configuration counts too.
    let may_use_uplinks = peer.paths.is_empty() && !uplinks.is_empty() && peer.address.is_some();
    let escapes_ping =
        |path: &NetworkPath| matches!(path.fault, Some(PathFault::SmallPackets | PathFault::Flapping));
    !peer.addresses.is_empty()
        || may_use_uplinks
        || peer.paths.iter().any(|path| path.uplink.is_some() || escapes_ping(path))
}

/// Probes the paths to a peer, and gives each one a line.
pub(super) async fn peer(node: &Client, mut peer: PeerStats) -> Check {
    let id = format!("peer.{}", peer.name);
    let probed = probe(node, &mut peer).await;
    let mut lines: Vec<String> = peer.paths.iter().map(describe).collect();
    lines.extend(
        probed.as_ref().err().map(|error| format!("the paths without a lane were not probed: {error}")),
    );
    let evidence = lines.join("\n");
    let next = format!("dwcp path {}", quoted(&peer.name));
    let is_unusable = |path: &NetworkPath| matches!(path.state, PathState::Down | PathState::Connecting);
    if peer.paths.is_empty() {
        Check::skipped(id, format!("the node has reported no path\n{evidence}").trim_end().to_owned())
    } else if peer.paths.iter().all(is_unusable) {
        Check::fail(id, evidence, next)
    } else if peer.paths.iter().any(|path| is_unusable(path) || path.fault.is_some()) {
        Check::warn(id, evidence, next)
    } else if probed.is_err() {
        Check::skipped(id, evidence)
    } else {
        Check::ok(id, evidence)
    }
}

fn describe(path: &NetworkPath) -> String {
    let detail = fault(path).or_else(|| path.rtt_us.map(|rtt_us| format!("RTT {}", rtt(rtt_us))));
    let detail = detail.map(|detail| format!(": {detail}")).unwrap_or_default();
    format!("path {} is {}{detail}", path.name, path.state.name())
}

/// These stand for a peer that has not dialled in yet. Only a default route leads to them (RFC 5737, RFC 3849).
const INTERNET_V4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const INTERNET_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
