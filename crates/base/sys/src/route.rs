//! Asks the kernel through which interface a TCP connection leaves, as `ip route get` does (RTM_GETROUTE in
//! rtnetlink(7)). The answer follows the rules of policy routing, but not the marks that a firewall sets. A lookup
//! needs no privilege and sends no packet.
use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{DefaultMessage, DefaultNla, Nla, Parseable, parse_u32};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteVia,
};
use netlink_packet_route::{AddressFamily, IpProtocol};
use netlink_sys::Socket;
use nix::errno::Errno;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::{if_indextoname, if_nametoindex};

use crate::netlink::{self, attribute, invalid};
use crate::socket::ip_of;

/// A TCP connection that exists or is planned. A port of 0 is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow<'a> {
    /// The remote address.
    pub destination: SocketAddr,
    /// The local address; `None` if the kernel chooses it.
    pub source: Option<SocketAddr>,
    /// The interface to which the socket is bound (SO_BINDTODEVICE).
    pub interface: Option<&'a str>,
}

/// How the packets of a [`Flow`] leave this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Egress {
    /// The name of the outgoing interface.
    pub interface: String,
    /// The flow's local address, or the one that the kernel would choose; `None` if this host has none.
    pub source: Option<IpAddr>,
    /// The next hop; `None` if the kernel takes the destination for a neighbour.
    pub gateway: Option<IpAddr>,
}

/// Looks up the route of a flow.
///
/// # Errors
/// `ENETUNREACH` or `EHOSTUNREACH` if there is no route, `ENODEV` if the bound interface does not exist, or the system's
/// error if netlink is not permitted.
pub fn lookup(flow: Flow<'_>) -> io::Result<Egress> {
    let egress = query(flow)?;
    let is_elsewhere = flow.interface.is_some_and(|bound| bound != egress.interface);
    if is_elsewhere && flow.source.is_some() {
        // An IPv6 socket insists on its bound interface, but a lookup with a source address only prefers it.
        let strict = query(Flow { source: None, ..flow })?;
        return Ok(Egress { source: egress.source, ..strict });
    }
    Ok(egress)
}

/// The entry of a routing table that matches a [`Flow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableEntry {
    /// The length of its prefix; 0 for a default route.
    pub prefix_bits: u8,
    /// Whether it has several next hops.
    pub is_multipath: bool,
    /// Whether the kernel has made it for the subnet or the peer of an interface's address.
    pub is_connected: bool,
}

/// Looks up the entry that a flow matches. If an IPv4 socket is bound to an interface and none matches, [`lookup`]
/// still succeeds, because the kernel then assumes that the destination is a neighbour.
///
/// # Errors
/// As for [`lookup`].
pub fn table_entry(flow: Flow<'_>) -> io::Result<TableEntry> {
    let route = matching_route(flow, RouteFlags::FibMatch)?;
    Ok(TableEntry {
        prefix_bits: route.header.destination_prefix_length,
        is_multipath: route.attributes.iter().any(|found| matches!(found, RouteAttribute::MultiPath(_))),
        is_connected: route.header.protocol == RouteProtocol::Kernel,
    })
}

/// The name of the VRF device to which an interface belongs. A lookup that is bound to that device searches the VRF's table.
#[must_use]
pub fn vrf_of(interface: &str) -> Option<String> {
    let index = vrf_index(&link_attributes(interface).ok()?)?;
    Some(if_indextoname(index).ok()?.to_string_lossy().into_owned())
}

/// Whether an interface has neither a subnet, a peer address nor a route to `remote`, as is usual for a dummy interface.
#[must_use]
pub fn only_holds_addresses(interface: &str, remote: SocketAddr) -> bool {
    let bound = Flow { destination: remote, source: None, interface: Some(interface) };
    // An IPv4 address may have a label, such as `eth0:1`, in place of its interface's name.
    let is_own = |entry: &InterfaceAddress| entry.interface_name.split(':').next() == Some(interface);
    table_entry(bound).is_err_and(|error| is_unroutable(&error))
        && getifaddrs().is_ok_and(|entries| !entries.filter(is_own).any(|entry| has_neighbours(&entry)))
}

/// Whether a lookup has failed because of the routes, and not because the kernel could not be asked.
#[must_use]
pub fn is_unroutable(error: &io::Error) -> bool {
    // The last two stand for routes of the types `prohibit` and `blackhole` (ip-route(8)).
    let codes = [libc::ENETUNREACH, libc::EHOSTUNREACH, libc::ENODEV, libc::EACCES, libc::EINVAL];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// The commands that route the packets from `source` through `interface`, for an operator.
#[must_use]
pub fn source_routing_commands(interface: &str, source: IpAddr) -> String {
    let ip = if source.is_ipv4() { "ip" } else { "ip -6" };
    format!(
        "`{ip} route add default via GATEWAY dev {interface} table N` and `{ip} rule add from {source} table N`"
    )
}

/// Receives the kernel's notifications of everything that can change the result of a lookup.
#[derive(Debug)]
pub struct RouteMonitor(Socket);

impl RouteMonitor {
    /// Subscribes to the changes of interfaces, addresses, routes, rules, next hops and `rp_filter`.
    ///
    /// # Errors
    /// The system's error if netlink is not permitted.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(libc::NETLINK_ROUTE)?;
        let groups = NOTIFICATION_GROUPS.iter().fold(0, |mask, group| mask | 1 << (group - 1));
        socket.bind(&netlink_sys::SocketAddr::new(0, groups))?;
        Ok(Self(socket))
    }

    /// Whether anything has changed since the previous call. It does not block.
    #[must_use]
    pub fn take_changes(&self) -> bool {
        // Any error but EAGAIN means that notifications were lost.
        let is_drained = |error: io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let receive = || !self.0.recv(&mut [0], libc::MSG_DONTWAIT).is_err_and(is_drained);
        (0..NOTIFICATIONS_MAX).take_while(|_| receive()).count() > 0
    }
}

fn query(flow: Flow<'_>) -> io::Result<Egress> {
    let (mut index, mut preferred_source, mut gateway) = (None, None, None);
    for found in matching_route(flow, RouteFlags::empty())?.attributes {
        match found {
            RouteAttribute::Oif(outgoing) => index = Some(outgoing),
            RouteAttribute::PrefSource(address) => preferred_source = ip_address(&address),
            RouteAttribute::Gateway(address) => gateway = ip_address(&address),
            // An IPv4 route may have an IPv6 next hop (RFC 8950).
            RouteAttribute::Via(RouteVia::Inet6(address)) => gateway = Some(address.into()),
            _ => {}
        }
    }
    Ok(Egress {
        interface: if_indextoname(index.ok_or(Errno::ENETUNREACH)?)?.to_string_lossy().into_owned(),
        source: flow.source.map(|source| source.ip().to_canonical()).or(preferred_source),
        gateway,
    })
}

fn ip_address(address: &RouteAddress) -> Option<IpAddr> {
    match *address {
        RouteAddress::Inet(address) => Some(address.into()),
        RouteAddress::Inet6(address) => Some(address.into()),
        _ => None,
    }
}

fn has_neighbours(entry: &InterfaceAddress) -> bool {
    let Some(local) = entry.address.as_ref().and_then(ip_of) else { return false };
    let host_mask = match local {
        IpAddr::V4(_) => IpAddr::from([u8::MAX; 4]),
        // The kernel gives such an address to every interface.
        IpAddr::V6(local) if local.is_unicast_link_local() => return false,
        IpAddr::V6(_) => IpAddr::from([u8::MAX; 16]),
    };
    let has_peer = entry.destination.as_ref().and_then(ip_of).is_some_and(|peer| peer != local);
    has_peer || entry.netmask.as_ref().and_then(ip_of) != Some(host_mask)
}

fn link_attributes(interface: &str) -> io::Result<Vec<u8>> {
    // A `struct ifinfomsg` of zeros selects the interface by the name that follows it.
    let mut payload = vec![0; IFINFOMSG_BYTES];
    let name = DefaultNla::new(libc::IFLA_IFNAME, format!("{interface}\0").into_bytes());
    name.emit(&mut payload).map_err(invalid)?;
    let link = netlink::get(libc::NETLINK_ROUTE, DefaultMessage::new(libc::RTM_GETLINK, payload))??;
    Ok(link.get(IFINFOMSG_BYTES..).ok_or(Errno::EBADMSG)?.to_vec())
}

fn vrf_index(link_attributes: &[u8]) -> Option<u32> {
    let master = parse_u32(attribute(link_attributes, libc::IFLA_MASTER)?).ok()?;
    let info = attribute(link_attributes, libc::IFLA_LINKINFO)?;
    // A bridge or a bond is a master too, but has no routing table.
    (attribute(info, libc::IFLA_INFO_SLAVE_KIND)? == b"vrf\0").then_some(master)
}

fn matching_route(flow: Flow<'_>, flags: RouteFlags) -> io::Result<RouteMessage> {
    let request = netlink::request(libc::RTM_GETROUTE, &describe(flow, flags)?)?;
    let response = netlink::get(libc::NETLINK_ROUTE, request)??;
    RouteMessage::parse(&response).map_err(invalid)
}

/// Describes a flow with everything that a rule of policy routing can match, except a firewall's mark.
fn describe(flow: Flow<'_>, flags: RouteFlags) -> io::Result<RouteMessage> {
    let destination = flow.destination.ip().to_canonical();
    let (family, prefix_bits) =
        if destination.is_ipv4() { (AddressFamily::Inet, 32) } else { (AddressFamily::Inet6, 128) };
    let index = match (flow.interface, flow.destination) {
        (Some(name), _) => if_nametoindex(name)?,
        // A link-local address names its interface.
        (None, SocketAddr::V6(destination)) => destination.scope_id(),
        (None, SocketAddr::V4(_)) => 0,
    };
    let mut route = RouteMessage::default();
    route.header.address_family = family;
    route.header.destination_prefix_length = prefix_bits;
    route.header.flags = flags;
    route.attributes = vec![
        RouteAttribute::Destination(destination.into()),
        RouteAttribute::IpProtocol(IpProtocol::Tcp),
        RouteAttribute::Dport(flow.destination.port()),
        RouteAttribute::Oif(index),
    ];
    if let Some(source) = flow.source {
        let address = source.ip().to_canonical();
        if address.is_ipv4() != destination.is_ipv4() {
            return Err(Errno::EAFNOSUPPORT.into());
        }
        route.header.source_prefix_length = prefix_bits;
        route
            .attributes
            .extend([RouteAttribute::Source(address.into()), RouteAttribute::Sport(source.port())]);
    }
    Ok(route)
}

/// include/uapi/linux/rtnetlink.h
const IFINFOMSG_BYTES: usize = 16;
const RTNLGRP_NEXTHOP: u32 = 32;
const NOTIFICATION_GROUPS: [u32; 9] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV4_NETCONF,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV6_RULE,
    RTNLGRP_NEXTHOP,
];
/// This bounds one call. The socket's default buffer holds fewer.
const NOTIFICATIONS_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn push_attribute(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
        DefaultNla::new(kind, value.to_vec()).emit(bytes).unwrap();
    }

    fn to_loopback() -> Flow<'static> {
        Flow { destination: ([127, 0, 0, 1], 9000).into(), source: None, interface: None }
    }

    #[test]
    fn a_local_address_is_reached_through_the_loopback_interface() {
        let expected = Egress { interface: "lo".into(), source: Some([127, 0, 0, 1].into()), gateway: None };
        assert_eq!(lookup(to_loopback()).unwrap(), expected);
        assert!(table_entry(to_loopback()).is_ok_and(|entry| entry.prefix_bits >= 8 && !entry.is_multipath));
        let mapped = "[::ffff:127.0.0.2]:1".parse().ok();
        let egress = lookup(Flow { source: mapped, ..to_loopback() }).unwrap();
        assert_eq!(egress, Egress { source: Some([127, 0, 0, 2].into()), ..expected });
    }

    #[test]
    fn an_impossible_flow_is_an_error() {
        let code = |flow| lookup(flow).unwrap_err().raw_os_error();
        assert_eq!(code(Flow { interface: Some("no-such-link"), ..to_loopback() }), Some(libc::ENODEV));
        assert_eq!(code(Flow { source: "[::1]:1".parse().ok(), ..to_loopback() }), Some(libc::EAFNOSUPPORT));
    }

    #[test]
    fn only_a_master_of_the_kind_vrf_is_a_vrf() {
        let loopback = link_attributes("lo").unwrap();
        assert_eq!(attribute(&loopback, libc::IFLA_IFNAME), Some(&b"lo\0"[..]));
        assert_eq!(vrf_index(&loopback), None);
        for (kind, expected) in [("vrf\0", Some(7)), ("bridge\0", None)] {
            let mut info = Vec::new();
            push_attribute(&mut info, libc::IFLA_INFO_SLAVE_KIND, kind.as_bytes());
            let mut link = loopback.clone();
            push_attribute(&mut link, libc::IFLA_MASTER, &7_u32.to_ne_bytes());
            push_attribute(&mut link, libc::IFLA_LINKINFO, &info);
            assert_eq!(vrf_index(&link), expected);
        }
    }
}
