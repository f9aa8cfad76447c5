//! Chooses the address to advertise to other members if the operator gave none. Used by init, join and
//! pairing.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use dwcp_sys::socket::ip_of;
use nix::ifaddrs::getifaddrs;

/// An address of this host and its netmask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HostAddress {
    ip: IpAddr,
    mask: IpAddr,
}

/// Returns the listen address if it is specific. For a wildcard, returns the host's only global address, provided that
/// it is public or in the same subnet as all `others` (`host:port`). Otherwise returns `None`, and the operator must
/// specify one.
pub async fn advertise_address(listen: SocketAddr, others: &[&str]) -> Option<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return Some(listen);
    }
    let addresses = addresses();
    let is_ipv4 = listen.is_ipv4() || prefers_ipv4(&addresses, others).await;
    let own = only(addresses, is_ipv4)?;
    let is_reached = is_public(own.ip) || all_in_subnet(own, others).await;
    is_reached.then(|| SocketAddr::new(own.ip, listen.port()))
}

/// Returns the source address of this host's route to `member`, with the port of `listen`. The joining node may
/// advertise it, because the member dials back before it admits the node. No packet is sent.
pub async fn address_towards(listen: SocketAddr, member: &str) -> Option<SocketAddr> {
    let mut resolved = tokio::net::lookup_host(member).await.ok()?;
    let target = resolved.find(|target| target.is_ipv4() || listen.is_ipv6())?;
    let any = if target.is_ipv4() { IpAddr::from([0_u8; 4]) } else { IpAddr::from([0_u8; 16]) };
    let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(SocketAddr::new(socket.local_addr().ok()?.ip(), listen.port()))
}

/// The addresses at which another node may reach a listener, for a caller that tries them all. Public ones come first,
/// and IPv4 before IPv6. A host without a network has only its loopback address.
pub fn host_addresses(listen: SocketAddr) -> Vec<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return vec![listen];
    }
    let ips = addresses().into_iter().map(|address| address.ip);
    let mut ips: Vec<IpAddr> = ips.filter(|ip| is_global(ip) && (ip.is_ipv4() || listen.is_ipv6())).collect();
    ips.sort_by_key(|ip| (ip.is_ipv6(), !is_public(*ip)));
    if ips.is_empty() {
        ips.push(std::net::Ipv4Addr::LOCALHOST.into());
    }
    ips.into_iter().map(|ip| SocketAddr::new(ip, listen.port())).collect()
}

/// Chooses the family for a listener on `[::]`, which accepts both. IPv4 is preferred, unless this host has no IPv4
/// address or the other members only have IPv6 addresses.
async fn prefers_ipv4(addresses: &[HostAddress], others: &[&str]) -> bool {
    if !addresses.iter().any(|HostAddress { ip, .. }| ip.is_ipv4() && is_global(ip)) {
        return false;
    }
    for other in others {
        if !tokio::net::lookup_host(*other).await.is_ok_and(|mut found| found.all(|other| other.is_ipv6())) {
            return true;
        }
    }
    others.is_empty()
}

fn is_global(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    }
}

fn addresses() -> Vec<HostAddress> {
    let entries = getifaddrs().into_iter().flatten();
    entries
        .filter_map(|entry| Some(HostAddress { ip: ip_of(&entry.address?)?, mask: ip_of(&entry.netmask?)? }))
        .collect()
}

/// Returns the address of this family that is neither loopback nor link-local, if there is exactly one.
fn only(addresses: Vec<HostAddress>, is_ipv4: bool) -> Option<HostAddress> {
    let global =
        addresses.into_iter().filter(|HostAddress { ip, .. }| ip.is_ipv4() == is_ipv4 && is_global(ip));
    let mut global: BTreeMap<IpAddr, IpAddr> = global.map(|address| (address.ip, address.mask)).collect();
    if global.len() == 1 { global.pop_first().map(|(ip, mask)| HostAddress { ip, mask }) } else { None }
}

/// Whether the address is globally routable. A host behind NAT has no such address.
fn is_public(ip: IpAddr) -> bool {
    match ip {
        // 100.64.0.0/10 is used for carrier-grade NAT (RFC 6598).
        IpAddr::V4(ip) => !ip.is_private() && !matches!(ip.octets(), [100, 64..=127, ..]),
        IpAddr::V6(ip) => !ip.is_unique_local(),
    }
}

/// Whether all `others` are in this address's subnet. False if the list is empty or a name does not resolve.
async fn all_in_subnet(own: HostAddress, others: &[&str]) -> bool {
    for other in others {
        let found = tokio::net::lookup_host(*other).await;
        if !found.is_ok_and(|mut found| found.any(|other| in_subnet(own, other.ip()))) {
            return false;
        }
    }
    !others.is_empty()
}

fn in_subnet(own: HostAddress, other: IpAddr) -> bool {
    match (own.ip, own.mask, other) {
        (IpAddr::V4(ip), IpAddr::V4(mask), IpAddr::V4(other)) => ip & mask == other & mask,
        (IpAddr::V6(ip), IpAddr::V6(mask), IpAddr::V6(other)) => ip & mask == other & mask,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(ip: &str, mask: &str) -> HostAddress {
        HostAddress { ip: ip.parse().unwrap(), mask: mask.parse().unwrap() }
    }

    #[tokio::test]
    async fn address_is_chosen_only_if_unambiguous() {
        let only = |texts: &[&str], is_ipv4| {
            let addresses = texts.iter().map(|text| own(text, "255.255.255.0")).collect();
            only(addresses, is_ipv4).map(|HostAddress { ip, .. }| ip.to_string())
        };
        let host = ["127.0.0.1", "169.254.3.4", "10.0.0.7", "::1", "fe80::1", "2001:db8::7", "10.0.0.7"];
        assert_eq!(only(&host, true).as_deref(), Some("10.0.0.7"));
        assert_eq!(only(&host, false).as_deref(), Some("2001:db8::7"));
        assert_eq!(only(&["127.0.0.1", "10.0.0.7", "172.17.0.1"], true), None);
        assert_eq!(only(&["127.0.0.1"], true), None);
        let one = "127.0.0.2:6000".parse().unwrap();
        assert_eq!(advertise_address(one, &[]).await, Some(one));
    }

    #[tokio::test]
    async fn private_address_is_used_only_within_its_subnet() {
        for (ip, expected) in [
            ("192.0.2.7", true),
            ("2001:db8::7", true),
            ("10.0.0.7", false),
            ("172.17.0.2", false),
            ("192.168.1.7", false),
            ("100.64.0.7", false),
            ("fd00::7", false),
        ] {
            assert_eq!(is_public(ip.parse().unwrap()), expected, "{ip}");
        }
        let (four, six) = (own("10.0.0.7", "255.255.255.0"), own("fd00::7", "ffff:ffff:ffff:ffff::"));
        for (own, others, expected) in [
            (four, &["10.0.0.1:6000", "10.0.0.2:6000"][..], true),
            (four, &["10.0.0.1:6000", "10.0.1.2:6000"], false),
            (four, &["10.0.0.1:6000", "198.51.100.1:6000"], false),
            (four, &["[fd00::1]:6000"], false),
            (six, &["[fd00::1]:6000"], true),
            (six, &["[fd00:0:0:1::1]:6000"], false),
            // No peers, or a peer without an address.
            (four, &[], false),
            (four, &["10.0.0.1:6000", ""], false),
        ] {
            assert_eq!(all_in_subnet(own, others).await, expected, "{own:?} {others:?}");
        }
    }

    #[tokio::test]
    async fn a_dual_stack_listener_is_announced_by_ipv4_unless_that_cannot_work() {
        let (four, six) = (own("192.0.2.7", "255.255.255.0"), own("2001:db8::7", "ffff:ffff::"));
        for (addresses, others, expected) in [
            ([four, six], &[][..], true),
            ([four, six], &["[2001:db8::1]:6000", "192.0.2.1:6000"], true),
            ([four, six], &["[2001:db8::1]:6000"], false),
            ([own("127.0.0.1", "255.0.0.0"), six], &[], false),
        ] {
            assert_eq!(prefers_ipv4(&addresses, others).await, expected, "{addresses:?} {others:?}");
        }
    }
}
