//! This host's network interfaces and their addresses. [`crate::uplinks`] combines them with the kernel's routes.
use std::net::{IpAddr, Ipv6Addr};

use dwcp_engine::paths::Uplink;
use dwcp_sys::socket::ip_of;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// A snapshot of the addresses of the interfaces that are up.
#[derive(Debug, Default)]
pub(crate) struct Interfaces(Vec<Address>);

#[derive(Debug)]
struct Address {
    interface: String,
    flags: InterfaceFlags,
    local: IpAddr,
}

impl Interfaces {
    /// Asks the kernel, which may take a moment.
    pub(crate) fn read() -> Self {
        let all =
            getifaddrs().inspect_err(|error| tracing::debug!(%error, "cannot list the network interfaces"));
        let up = all.into_iter().flatten().filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP));
        let addresses = up.filter_map(|entry| {
            // An IPv4 address may have a label, such as `eth0:1`, in place of its interface's name.
            let interface = entry.interface_name.split(':').next()?.to_owned();
            Some(Address { interface, flags: entry.flags, local: ip_of(&entry.address?)? })
        });
        Self(addresses.collect())
    }

    /// Whether the kernel could not be asked, as in a sandbox that forbids netlink.
    pub(crate) fn is_unknown(&self) -> bool {
        self.0.is_empty()
    }

    /// The interface that an uplink names, or else the one that has its source address. The result is `None` if that is
    /// absent, down or without an address.
    pub(crate) fn of_uplink(&self, uplink: &Uplink) -> Option<&str> {
        let Some(name) = &uplink.interface else { return self.of_address(uplink.source?) };
        self.0.iter().map(|address| address.interface.as_str()).find(|interface| interface == name)
    }

    /// The interface that has a local address. The loopback interface has its whole subnet.
    pub(crate) fn of_address(&self, local: IpAddr) -> Option<&str> {
        let has =
            |address: &&Address| address.local == local || local.is_loopback() && address.local.is_loopback();
        self.0.iter().find(has).map(|address| address.interface.as_str())
    }

    /// The addresses of an interface that have the family and the scope of `remote`.
    pub(crate) fn sources(&self, interface: &str, remote: IpAddr) -> Vec<IpAddr> {
        let scope = |address: IpAddr| match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some(Ipv6Addr::is_unicast_link_local(&address)),
        };
        let of_interface = self.0.iter().filter(|address| address.interface == interface);
        let reachable = of_interface
            .filter(|address| address.flags.contains(InterfaceFlags::IFF_LOOPBACK) == remote.is_loopback());
        reachable.map(|address| address.local).filter(|local| scope(*local) == scope(remote)).collect()
    }

    pub(crate) fn is_loopback(&self, interface: &str) -> bool {
        self.has_flag(interface, InterfaceFlags::IFF_LOOPBACK)
    }

    /// Whether an interface delivers packets without the address of a gateway, as PPP and most tunnels do.
    pub(crate) fn is_point_to_point(&self, interface: &str) -> bool {
        self.has_flag(interface, InterfaceFlags::IFF_POINTOPOINT | InterfaceFlags::IFF_NOARP)
    }

    fn has_flag(&self, interface: &str, any_of: InterfaceFlags) -> bool {
        self.0.iter().any(|address| address.interface == interface && address.flags.intersects(any_of))
    }
}
