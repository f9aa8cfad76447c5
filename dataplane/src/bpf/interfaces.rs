//! Lists this network namespace's addresses and the interfaces that the classifier can attach to. Called by
//! [`super::Programs::refresh`].
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use dwcp_sys::socket::ip_of;
use nix::{ifaddrs::getifaddrs, libc, net::if_::InterfaceFlags};

use super::Interfaces;

/// A snapshot of the host's interfaces.
#[derive(Debug, Default)]
pub(super) struct Host {
    /// Names of the selected interfaces that are up and use Ethernet framing, by index. The index identifies an
    /// interface, because a recreated one reuses its name.
    pub(super) eligible: BTreeMap<u32, String>,
    /// Addresses of all interfaces.
    pub(super) addresses: BTreeSet<IpAddr>,
}

impl Host {
    /// Takes a snapshot.
    ///
    /// # Errors
    /// Fails if `getifaddrs` fails.
    pub(super) fn scan(wanted: &Interfaces) -> Result<Self, nix::Error> {
        let mut host = Self::default();
        for entry in getifaddrs()? {
            let Some(address) = entry.address else { continue };
            if let Some(address) = ip_of(&address) {
                host.addresses.insert(address);
            }
            let Some(link) = address.as_link_addr() else { continue };
            let Ok(index) = u32::try_from(link.ifindex()) else { continue };
            let found =
                Interface { name: &entry.interface_name, flags: entry.flags, hardware: link.hatype() };
            if host.eligible.len() < INTERFACES_MAX && found.is_eligible(wanted) {
                host.eligible.insert(index, entry.interface_name.clone());
            }
        }
        Ok(host)
    }
}

struct Interface<'a> {
    name: &'a str,
    flags: InterfaceFlags,
    hardware: u16,
}

impl Interface<'_> {
    /// Excludes tunnels without link-layer headers. Their packets start with the IP header, so the classifier would
    /// read an address as the EtherType.
    fn is_eligible(&self, wanted: &Interfaces) -> bool {
        let framed = matches!(self.hardware, libc::ARPHRD_ETHER | libc::ARPHRD_LOOPBACK);
        let up = self.flags.contains(InterfaceFlags::IFF_UP);
        framed
            && up
            && match wanted {
                Interfaces::External => {
                    !self.flags.contains(InterfaceFlags::IFF_LOOPBACK) && !is_seen_elsewhere(ROOT, self.name)
                }
                Interfaces::All => !is_seen_elsewhere(ROOT, self.name),
                Interfaces::Named(names) => names.iter().any(|name| name == self.name),
            }
    }
}

/// Whether the interface's packets are already counted on another interface of this namespace. Bonds, bridges and VLANs
/// are counted on their lower devices. A virtual function that accelerates another NIC (Hyper-V, virtio) is counted on
/// that NIC, because some packets bypass it. Encapsulating interfaces are counted themselves.
fn is_seen_elsewhere(root: &str, name: &str) -> bool {
    let directory = Path::new(root).join(name);
    if directory.join("device").exists() {
        return directory.join("master/device").exists();
    }
    let Ok(entries) = fs::read_dir(&directory) else { return false };
    let has_lower =
        entries.flatten().any(|entry| entry.file_name().as_encoded_bytes().starts_with(b"lower_"));
    has_lower && {
        let uevent = fs::read_to_string(directory.join("uevent")).unwrap_or_default();
        !uevent.lines().any(|line| ENCAPSULATING.contains(&line))
    }
}

const ROOT: &str = "/sys/class/net";
/// Interface types whose packets cannot be classified on the lower device.
const ENCAPSULATING: [&str; 2] = ["DEVTYPE=vxlan", "DEVTYPE=macsec"];
/// Container hosts have hundreds of interfaces. Any beyond this limit are not counted.
const INTERFACES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn eth(flags: InterfaceFlags) -> Interface<'static> {
        Interface { name: "eth0", flags, hardware: libc::ARPHRD_ETHER }
    }

    #[test]
    fn only_ethernet_interfaces_that_are_up_are_eligible() {
        assert!(eth(InterfaceFlags::IFF_UP).is_eligible(&Interfaces::External));
        assert!(!eth(InterfaceFlags::empty()).is_eligible(&Interfaces::All));
        let tunnel = Interface { name: "tun0", flags: InterfaceFlags::IFF_UP, hardware: libc::ARPHRD_NONE };
        assert!(!tunnel.is_eligible(&Interfaces::Named(vec!["tun0".into()])));
    }

    #[test]
    fn loopback_is_eligible_only_on_request() {
        let flags = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_LOOPBACK;
        let lo = Interface { name: "lo", flags, hardware: libc::ARPHRD_LOOPBACK };
        assert!(!lo.is_eligible(&Interfaces::External));
        assert!(lo.is_eligible(&Interfaces::All));
        assert!(lo.is_eligible(&Interfaces::Named(vec!["lo".into()])));
        assert!(!lo.is_eligible(&Interfaces::Named(vec!["eth0".into()])));
    }

    #[test]
    fn every_packet_is_counted_at_one_interface() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        // A bond over a NIC, with a VLAN and a VXLAN on top; and a NIC with a virtual function.
        for path in ["card/device", "bond/lower_card", "vlan/lower_bond", "vxlan/lower_bond"] {
            fs::create_dir_all(root.join(path)).unwrap();
        }
        for path in ["eth0/device", "eth0/lower_short", "short/device"] {
            fs::create_dir_all(root.join(path)).unwrap();
        }
        fs::write(root.join("vxlan/uevent"), "DEVTYPE=vxlan\nINTERFACE=vxlan\n").unwrap();
        symlink("../bond", root.join("card/master")).unwrap();
        symlink("../eth0", root.join("short/master")).unwrap();
        let is_counted = |name: &&str| !is_seen_elsewhere(root.to_str().unwrap(), name);
        let names = ["card", "bond", "vlan", "vxlan", "eth0", "short"].into_iter();
        assert_eq!(names.filter(is_counted).collect::<Vec<_>>(), ["card", "vxlan", "eth0"]);
    }

    #[test]
    fn addresses_of_this_host_are_found() {
        let host = Host::scan(&Interfaces::External).unwrap();
        assert!(host.addresses.contains(&IpAddr::from([127, 0, 0, 1])), "{host:?}");
    }
}
