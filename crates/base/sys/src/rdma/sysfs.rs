//! Reads RDMA ports from `/sys/class/infiniband`, without libibverbs. Used by [`super::device`] and by RDMA
//! diagnostics.
use std::fs;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

use nix::ifaddrs::getifaddrs;

use crate::socket::ip_of;

/// One port of one device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortInfo {
    /// The device's name, as in `rdma link`.
    pub device: String,
    /// The port's number, from 1.
    pub port: u8,
    /// `4: ACTIVE` if the port is usable.
    pub state: String,
    /// `Ethernet` or `InfiniBand`.
    pub link_layer: String,
    /// Local identifier; 0 on Ethernet.
    pub lid: u16,
    /// Its addresses.
    pub gids: Vec<Gid>,
    /// The device's NUMA node, if known.
    pub memory_node: Option<usize>,
}

/// An address of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gid {
    /// Its index in the port's GID table.
    pub index: u8,
    /// The address.
    pub bytes: [u8; 16],
    /// `RoCE v2`, `IB/RoCE v1` or `unknown`.
    pub kind: String,
    /// Its network interface, or empty if it has none.
    pub interface: String,
}

impl PortInfo {
    /// Whether its link is up.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state.contains("ACTIVE")
    }

    /// Whether packets travel over IP.
    #[must_use]
    pub fn is_ethernet(&self) -> bool {
        self.link_layer == "Ethernet"
    }

    /// The addresses that queue pairs can use: on Ethernet, only those of RoCE v2.
    pub(super) fn usable_gids(&self) -> impl Iterator<Item = &Gid> {
        self.gids.iter().filter(|gid| !self.is_ethernet() || gid.kind == "RoCE v2")
    }

    /// Selects the GID for a connection. `near` is the local address of the TCP connection used for negotiation, and
    /// `theirs` is the peer's GID if it is already known.
    #[must_use]
    pub fn choose(&self, near: IpAddr, theirs: Option<[u8; 16]>) -> Option<&Gid> {
        let near = match near.to_canonical() {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let family = |bytes: [u8; 16]| Ipv6Addr::from(bytes).to_ipv4_mapped().is_some();
        let wanted = theirs.map(family);
        self.usable_gids().max_by_key(|gid| {
            let address = Ipv6Addr::from(gid.bytes);
            let fits = wanted.is_none_or(|wanted| wanted == family(gid.bytes));
            let local_only = address.is_unicast_link_local();
            // Ties go to the lowest index, so that addresses added later do not change the choice.
            (fits, address == near, family(gid.bytes), !local_only, std::cmp::Reverse(gid.index))
        })
    }
}

impl Gid {
    /// The GID as an IP address.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        IpAddr::V6(Ipv6Addr::from(self.bytes)).to_canonical()
    }
}

/// All ports of all devices, by name and number.
#[must_use]
pub fn ports() -> Vec<PortInfo> {
    ports_below(Path::new(ROOT))
}

/// One port. If it does not exist, it is reported as inactive.
pub(super) fn port(device: &str, number: u8) -> PortInfo {
    port_below(Path::new(ROOT), device, number)
}

/// Whether the port exists and its link is up.
pub(super) fn is_active(device: &str, port: u8) -> bool {
    text(&Path::new(ROOT).join(format!("{device}/ports/{port}/state"))).contains("ACTIVE")
}

/// Returns the GUID of the InfiniBand port below the IPoIB interface that has `address`, if there is one.
pub(super) fn ipoib_guid(address: IpAddr) -> Option<[u8; 8]> {
    let mut entries = getifaddrs().ok()?;
    let entry =
        entries.find(|entry| entry.address.as_ref().and_then(ip_of) == Some(address.to_canonical()))?;
    // An address label has the form `interface:label`.
    let interface = entry.interface_name.split(':').next()?;
    guid_of(&text(&Path::new("/sys/class/net").join(interface).join("address")))
}

/// An IPoIB link-layer address has 20 bytes and ends with the port's GID (RFC 4391, section 9.1.1).
fn guid_of(link_address: &str) -> Option<[u8; 8]> {
    let bytes: Option<Vec<u8>> =
        link_address.split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
    bytes.filter(|bytes| bytes.len() == 20)?.last_chunk().copied()
}

fn ports_below(root: &Path) -> Vec<PortInfo> {
    let mut found = Vec::new();
    for device in names(root) {
        for port in names(&root.join(&device).join("ports")) {
            let Ok(number) = port.parse::<u8>() else { continue };
            found.push(port_below(root, &device, number));
        }
    }
    found
}

fn port_below(root: &Path, device: &str, number: u8) -> PortInfo {
    let directory = root.join(device).join("ports").join(number.to_string());
    PortInfo {
        device: device.to_owned(),
        port: number,
        state: text(&directory.join("state")),
        link_layer: text(&directory.join("link_layer")),
        lid: u16::from_str_radix(text(&directory.join("lid")).trim_start_matches("0x"), 16).unwrap_or(0),
        gids: gids(&directory),
        // -1 = not known.
        memory_node: text(&root.join(device).join("device/numa_node")).parse().ok(),
    }
}

fn gids(port: &Path) -> Vec<Gid> {
    let mut found = Vec::new();
    for index in 0..=GID_INDEX_MAX {
        let Ok(written) = fs::read_to_string(port.join(format!("gids/{index}"))) else { break };
        let Ok(address) = written.trim().parse::<Ipv6Addr>() else { continue };
        if address.is_unspecified() {
            continue;
        }
        let kind = text(&port.join(format!("gid_attrs/types/{index}")));
        let kind = if kind.is_empty() { "unknown".to_owned() } else { kind };
        let interface = text(&port.join(format!("gid_attrs/ndevs/{index}")));
        found.push(Gid { index, bytes: address.octets(), kind, interface });
    }
    found
}

fn names(directory: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let mut names: Vec<String> =
        entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// A file's first line, or empty if it cannot be read.
fn text(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().next().unwrap_or_default().trim().to_owned()
}

const ROOT: &str = "/sys/class/infiniband";
/// The highest GID index that is read. Real tables have up to 256 entries.
const GID_INDEX_MAX: u8 = 127;

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, name: &str, text: &str) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// A port as soft-RoCE shows it on an interface with an IPv4 and two IPv6 addresses.
    fn port() -> PortInfo {
        let root = tempfile::TempDir::new().unwrap();
        let gids = [
            "fe80:0000:0000:0000:0011:22ff:fe33:4455",
            "0000:0000:0000:0000:0000:0000:0000:0000",
            "0000:0000:0000:0000:0000:ffff:0a00:0001",
            "0000:0000:0000:0000:0000:ffff:0a00:0002",
            "2001:0db8:0000:0000:0000:0000:0000:0001",
        ];
        for (index, gid) in gids.iter().enumerate() {
            write(root.path(), &format!("rxe0/ports/1/gids/{index}"), &format!("{gid}\n"));
            write(root.path(), &format!("rxe0/ports/1/gid_attrs/types/{index}"), "RoCE v2\n");
            write(root.path(), &format!("rxe0/ports/1/gid_attrs/ndevs/{index}"), "v0\n");
        }
        write(root.path(), "rxe0/ports/1/state", "4: ACTIVE\n");
        write(root.path(), "rxe0/ports/1/link_layer", "Ethernet\n");
        write(root.path(), "rxe0/ports/1/lid", "0x0\n");
        ports_below(root.path()).remove(0)
    }

    #[test]
    fn a_port_is_read_without_its_empty_gid_entries() {
        let port = port();
        assert_eq!((port.device.as_str(), port.port, port.lid), ("rxe0", 1, 0));
        assert!(port.is_active() && port.is_ethernet());
        assert_eq!(port.gids.iter().map(|gid| gid.index).collect::<Vec<_>>(), [0, 2, 3, 4]);
        assert_eq!(port.gids[1].address().to_string(), "10.0.0.1");
        assert_eq!(port.gids[1].interface, "v0");
        assert!(ports_below(Path::new("/nonexistent")).is_empty());
    }

    #[test]
    fn the_address_of_the_connection_comes_first_then_ipv4_then_what_fits_the_other_end() {
        let port = port();
        let choose = |near: &str, theirs: Option<&str>| {
            let theirs = theirs.map(|theirs| theirs.parse::<Ipv6Addr>().unwrap().octets());
            port.choose(near.parse().unwrap(), theirs).unwrap().index
        };
        assert_eq!(choose("127.0.0.1", None), 2);
        assert_eq!(choose("10.0.0.2", None), 3);
        assert_eq!(choose("2001:db8::1", None), 4);
        assert_eq!(choose("10.0.0.2", Some("2001:db8::9")), 4);
        assert_eq!(choose("2001:db8::1", Some("::ffff:10.0.0.9")), 2);
        let none = PortInfo { gids: Vec::new(), ..port.clone() };
        assert_eq!(none.choose("10.0.0.2".parse().unwrap(), None), None);
        let mut old = port.clone();
        old.gids.iter_mut().for_each(|gid| gid.kind = "IB/RoCE v1".into());
        assert_eq!(old.choose("10.0.0.2".parse().unwrap(), None), None);
    }

    #[test]
    fn only_ipoib_interfaces_name_a_port_guid() {
        let ipoib = "80:00:02:08:fe:80:00:00:00:00:00:00:00:02:c9:03:00:21:f9:31";
        assert_eq!(guid_of(ipoib), Some([0x00, 0x02, 0xc9, 0x03, 0x00, 0x21, 0xf9, 0x31]));
        for length in 0..ipoib.len() - 1 {
            assert_eq!(guid_of(&ipoib[..length]), None);
        }
        assert_eq!(ipoib_guid([127, 0, 0, 1].into()), None);
    }
}
