//! Asks the kernel through which interface a TCP connection leaves, as `ip route get` does (RTM_GETROUTE in
//! rtnetlink(7)). The answer follows the rules of policy routing, but not the marks that a firewall sets. A lookup
//! needs no privilege and sends no packet.
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::{if_indextoname, if_nametoindex};
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, send, socket,
};

use crate::netlink::{HEADER_BYTES, NLMSG_ERROR, read_u16, read_u32, write_header};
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
    let route = exchange(&request(flow, libc::RTM_F_FIB_MATCH)?, RTMSG_BYTES)?;
    let is_multipath = find_attribute(&route[RTMSG_BYTES..], libc::RTA_MULTIPATH).is_some();
    // These bytes are `rtm_dst_len` and `rtm_protocol` (rtnetlink(7)).
    Ok(TableEntry { prefix_bits: route[1], is_multipath, is_connected: route[5] == libc::RTPROT_KERNEL })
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
pub struct RouteMonitor(OwnedFd);

impl RouteMonitor {
    /// Subscribes to the changes of interfaces, addresses, routes, rules, next hops and `rp_filter`.
    ///
    /// # Errors
    /// The system's error if netlink is not permitted.
    pub fn open() -> io::Result<Self> {
        let socket = open_socket()?;
        let groups = NOTIFICATION_GROUPS.iter().fold(0, |mask, group| mask | 1 << (group - 1));
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        Ok(Self(socket))
    }

    /// Whether anything has changed since the previous call. It does not block.
    #[must_use]
    pub fn take_changes(&self) -> bool {
        // Any error but EAGAIN means that notifications were lost.
        let receive = || recv(self.0.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) != Err(Errno::EAGAIN);
        (0..NOTIFICATIONS_MAX).take_while(|_| receive()).count() > 0
    }
}

fn open_socket() -> nix::Result<OwnedFd> {
    socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)
}

fn query(flow: Flow<'_>) -> io::Result<Egress> {
    let route = exchange(&request(flow, 0)?, RTMSG_BYTES)?;
    let attribute = |kind| find_attribute(&route[RTMSG_BYTES..], kind);
    let index = attribute(libc::RTA_OIF).and_then(|value| read_u32(value, 0)).ok_or(Errno::ENETUNREACH)?;
    let given_source = flow.source.map(|source| source.ip().to_canonical());
    // A next hop of the other family (RFC 8950) comes as a `struct rtvia`, in which the address follows its family.
    let gateway = attribute(libc::RTA_GATEWAY).or_else(|| attribute(RTA_VIA)?.get(2..));
    Ok(Egress {
        interface: if_indextoname(index)?.to_string_lossy().into_owned(),
        source: given_source.or_else(|| attribute(libc::RTA_PREFSRC).and_then(parse_address)),
        gateway: gateway.and_then(parse_address),
    })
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
    let mut request = vec![0; HEADER_BYTES + IFINFOMSG_BYTES];
    push_attribute(&mut request, libc::IFLA_IFNAME, format!("{interface}\0").as_bytes());
    write_header(&mut request, libc::RTM_GETLINK, 0);
    Ok(exchange(&request, IFINFOMSG_BYTES)?.split_off(IFINFOMSG_BYTES))
}

fn vrf_index(link_attributes: &[u8]) -> Option<u32> {
    let master = read_u32(find_attribute(link_attributes, libc::IFLA_MASTER)?, 0)?;
    let info = find_attribute(link_attributes, libc::IFLA_LINKINFO)?;
    // A bridge or a bond is a master too, but has no routing table.
    (find_attribute(info, libc::IFLA_INFO_SLAVE_KIND)? == b"vrf\0").then_some(master)
}

/// Sends one request, and returns the response's payload: a whole struct of `struct_bytes`, and its attributes.
fn exchange(request: &[u8], struct_bytes: usize) -> io::Result<Vec<u8>> {
    let socket = open_socket()?;
    send(socket.as_raw_fd(), request, MsgFlags::empty())?;
    let mut response = [0; RESPONSE_BYTES_MAX];
    // The kernel queues the response before `send` returns.
    let length = recv(socket.as_raw_fd(), &mut response, MsgFlags::MSG_DONTWAIT)?;
    let response = &response[..length];
    if read_u16(response, 4) == Some(NLMSG_ERROR) {
        let code = read_u32(response, HEADER_BYTES).ok_or(Errno::EBADMSG)?;
        return Err(io::Error::from_raw_os_error(code.cast_signed().wrapping_neg()));
    }
    let payload = response.get(HEADER_BYTES..).filter(|payload| payload.len() >= struct_bytes);
    Ok(payload.ok_or(Errno::EBADMSG)?.to_vec())
}

/// `struct rtmsg` of include/uapi/linux/rtnetlink.h, and its attributes.
fn request(flow: Flow<'_>, flags: u32) -> io::Result<Vec<u8>> {
    let destination = flow.destination.ip().to_canonical();
    let (family, prefix_bits) =
        if destination.is_ipv4() { (libc::AF_INET, 32) } else { (libc::AF_INET6, 128) };
    let mut bytes = vec![0; HEADER_BYTES + RTMSG_BYTES];
    bytes[HEADER_BYTES] = family as u8;
    bytes[HEADER_BYTES + 1] = prefix_bits;
    bytes[HEADER_BYTES + 8..].copy_from_slice(&flags.to_ne_bytes());
    push_address(&mut bytes, libc::RTA_DST, destination);
    push_attribute(&mut bytes, RTA_IP_PROTO, &[libc::IPPROTO_TCP as u8]);
    push_attribute(&mut bytes, RTA_DPORT, &flow.destination.port().to_be_bytes());
    if let Some(source) = flow.source {
        let address = source.ip().to_canonical();
        if address.is_ipv4() != destination.is_ipv4() {
            return Err(Errno::EAFNOSUPPORT.into());
        }
        bytes[HEADER_BYTES + 2] = prefix_bits;
        push_address(&mut bytes, libc::RTA_SRC, address);
        push_attribute(&mut bytes, RTA_SPORT, &source.port().to_be_bytes());
    }
    let index = match (flow.interface, flow.destination) {
        (Some(name), _) => if_nametoindex(name)?,
        // A link-local address names its interface.
        (None, SocketAddr::V6(destination)) => destination.scope_id(),
        (None, SocketAddr::V4(_)) => 0,
    };
    push_attribute(&mut bytes, libc::RTA_OIF, &index.to_ne_bytes());
    write_header(&mut bytes, libc::RTM_GETROUTE, 0);
    Ok(bytes)
}

fn push_address(bytes: &mut Vec<u8>, kind: u16, address: IpAddr) {
    match address {
        IpAddr::V4(address) => push_attribute(bytes, kind, &address.octets()),
        IpAddr::V6(address) => push_attribute(bytes, kind, &address.octets()),
    }
}

/// Appends a `struct rtattr`.
fn push_attribute(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
    bytes.extend((4 + value.len() as u16).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(read_u16(attributes, 0)?);
        if read_u16(attributes, 2)? == kind {
            return attributes.get(4..length);
        }
        attributes = attributes.get(length.max(4).next_multiple_of(4)..)?;
    }
}

fn parse_address(value: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(value).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

/// include/uapi/linux/rtnetlink.h
const RTMSG_BYTES: usize = 12;
const IFINFOMSG_BYTES: usize = 16;
const RTA_VIA: u16 = 18;
const RTA_IP_PROTO: u16 = 27;
const RTA_SPORT: u16 = 28;
const RTA_DPORT: u16 = 29;
const RESPONSE_BYTES_MAX: usize = 4096;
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
        assert_eq!(find_attribute(&loopback, libc::IFLA_IFNAME), Some(&b"lo\0"[..]));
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

    #[test]
    fn truncated_attributes_yield_nothing_or_the_whole_value() {
        let mut bytes = Vec::new();
        push_attribute(&mut bytes, RTA_IP_PROTO, &[6]);
        push_attribute(&mut bytes, libc::RTA_OIF, &[1, 2, 3, 4]);
        assert_eq!(find_attribute(&bytes, libc::RTA_OIF), Some(&[1, 2, 3, 4][..]));
        for length in 0..bytes.len() {
            assert_eq!(find_attribute(&bytes[..length], libc::RTA_OIF), None);
        }
        assert_eq!(find_attribute(&[0; 64], libc::RTA_OIF), None);
    }
}
