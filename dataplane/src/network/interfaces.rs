//! This host's network interfaces, as far as they decide which uplink leads to an address.
use std::net::{IpAddr, UdpSocket};

use dwcp_engine::paths::Uplink;
use dwcp_sys::socket::ip_of;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// A snapshot of the addresses of the interfaces that are up.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Interfaces(Vec<Subnet>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Subnet {
    interface: String,
    local: IpAddr,
    mask: IpAddr,
    /// The other end of a point-to-point link.
    peer: Option<IpAddr>,
}

impl Interfaces {
    /// Asks the kernel, which may take a moment. The result is empty if a sandbox forbids netlink.
    pub(crate) fn read() -> Self {
        let all =
            getifaddrs().inspect_err(|error| tracing::debug!(%error, "cannot list the network interfaces"));
        let up = all.into_iter().flatten().filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP));
        let subnets = up.filter_map(|entry| {
            Some(Subnet {
                local: ip_of(&entry.address?)?,
                mask: ip_of(&entry.netmask?)?,
                peer: entry.destination.as_ref().and_then(ip_of),
                interface: entry.interface_name,
            })
        });
        Self(subnets.collect())
    }

    /// Whether there is an address that `other` lacks.
    pub(crate) fn has_more_than(&self, other: &Self) -> bool {
        self.0.iter().any(|subnet| !other.0.contains(subnet))
    }

    /// The uplink that has a local address.
    pub(crate) fn uplink_of<'a>(&self, local: IpAddr, uplinks: &'a [Uplink]) -> Option<&'a Uplink> {
        let by_source = uplinks.iter().find(|uplink| uplink.source == Some(local));
        let interface = self.interface_of(local);
        by_source.or_else(|| {
            uplinks.iter().find(|uplink| {
                interface.is_some() && uplink.source.is_none() && uplink.interface.as_deref() == interface
            })
        })
    }

    /// Whether some uplink leaves by the interface that has a local address.
    pub(crate) fn has_uplink_at(&self, local: IpAddr, uplinks: &[Uplink]) -> bool {
        uplinks
            .iter()
            .filter_map(|uplink| self.interface_of_uplink(uplink))
            .any(|interface| Some(interface) == self.interface_of(local))
    }

    /// Whether `remote` is a neighbour on other interfaces only, so that the uplink does not lead there.
    pub(crate) fn is_elsewhere(&self, remote: IpAddr, uplink: &Uplink) -> bool {
        let Some(interface) = self.interface_of_uplink(uplink) else { return false };
        let mut subnets = self.0.iter().filter(|subnet| subnet.contains(remote)).peekable();
        subnets.peek().is_some() && subnets.all(|subnet| subnet.interface != interface)
    }

    /// Whether the uplink's interface is known to be absent, down or without an address.
    pub(crate) fn lacks(&self, uplink: &Uplink) -> bool {
        !self.0.is_empty() && self.interface_of_uplink(uplink).is_none()
    }

    fn interface_of_uplink<'a>(&'a self, uplink: &'a Uplink) -> Option<&'a str> {
        match &uplink.interface {
            Some(name) => self.0.iter().any(|subnet| subnet.interface == *name).then_some(name),
            None => self.interface_of(uplink.source?),
        }
    }

    /// Every address of the loopback subnet is local.
    fn interface_of(&self, local: IpAddr) -> Option<&str> {
        let has = |subnet: &&Subnet| subnet.local == local || local.is_loopback() && subnet.contains(local);
        self.0.iter().find(has).map(|subnet| subnet.interface.as_str())
    }

    /// Interfaces with one address each, in a /24.
    #[cfg(test)]
    pub(crate) fn of(addresses: &[(&str, [u8; 4])]) -> Self {
        let subnet = |&(name, local): &(&str, [u8; 4])| Subnet {
            interface: name.into(),
            local: local.into(),
            mask: [255, 255, 255, 0].into(),
            peer: None,
        };
        Self(addresses.iter().map(subnet).collect())
    }
}

impl Subnet {
    fn contains(&self, address: IpAddr) -> bool {
        match (self.peer.unwrap_or(self.local), self.mask, address) {
            (IpAddr::V4(local), IpAddr::V4(mask), IpAddr::V4(address)) => local & mask == address & mask,
            (IpAddr::V6(local), IpAddr::V6(mask), IpAddr::V6(address)) => local & mask == address & mask,
            _ => false,
        }
    }
}

/// The local address that the routing table chooses for a destination. Connecting a UDP socket sends nothing.
pub(crate) fn routed_source(remote: IpAddr) -> Option<IpAddr> {
    let any = if remote.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((remote, DISCARD_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

const DISCARD_PORT: u16 = 9;
