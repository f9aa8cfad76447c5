//! Chooses the RDMA port for a lane among the ports that [`super::sysfs`] lists.
use std::cmp::Reverse;
use std::net::IpAddr;

use dwcp_abi::wire::rdma::QueuePairInfo;

use super::dlopen::library;
use super::{PortInfo, RdmaError, sysfs};

/// What the port is chosen by.
#[derive(Debug, Clone, Copy, Default)]
pub struct PortRequest<'a> {
    /// Name of the device; empty = any.
    pub device: &'a str,
    /// Number of the port; 0 = any.
    pub port: u8,
    /// The NUMA nodes on which the workers run.
    pub memory_nodes: &'a [usize],
    /// The local address of the TCP connection to the peer. It shows which port the routing table chose for that peer.
    pub local: Option<IpAddr>,
    /// The peer's queue pair, if it is already known.
    pub theirs: Option<&'a QueuePairInfo>,
}

impl PortRequest<'_> {
    /// Returns the best active port that matches name and number. The preferences are, in this order: a usable address,
    /// the peer's link layer, the address of the TCP connection, and the workers' NUMA node.
    ///
    /// # Errors
    /// [`RdmaError::Unavailable`] describes what is missing.
    pub fn choose(&self) -> Result<PortInfo, RdmaError> {
        library().map_err(|why| RdmaError::Unavailable(why.to_owned()))?;
        let ipoib_guid = self.local.and_then(sysfs::ipoib_guid);
        self.choose_among(&sysfs::ports(), ipoib_guid).cloned().map_err(RdmaError::Unavailable)
    }

    fn choose_among<'p>(
        &self,
        ports: &'p [PortInfo],
        ipoib_guid: Option<[u8; 8]>,
    ) -> Result<&'p PortInfo, String> {
        let Self { device, port: number, .. } = *self;
        if ports.is_empty() {
            return Err("this host has no RDMA device (see `rdma link`)".to_owned());
        }
        let of_device: Vec<&PortInfo> =
            ports.iter().filter(|port| device.is_empty() || port.device == device).collect();
        if of_device.is_empty() {
            let mut names: Vec<&str> = ports.iter().map(|port| port.device.as_str()).collect();
            names.dedup();
            return Err(format!("there is no RDMA device {device}; there are: {}", names.join(", ")));
        }
        let active = of_device.iter().filter(|port| port.is_active() && (number == 0 || port.port == number));
        // Among equal candidates, `min_by_key` returns the first.
        if let Some(best) = active.min_by_key(|port| Reverse(self.rank(port, ipoib_guid))) {
            return Ok(best);
        }
        let states: Vec<String> = of_device
            .iter()
            .map(|port| format!("{} port {} is {}", port.device, port.port, port.state))
            .collect();
        let wanted = if number == 0 { String::new() } else { format!(" {number}") };
        Err(format!("no active port{wanted}: {}", states.join(", ")))
    }

    fn rank(&self, port: &PortInfo, ipoib_guid: Option<[u8; 8]>) -> [bool; 4] {
        let has_address = port.usable_gids().next().is_some();
        let has_link_layer = self.theirs.is_none_or(|theirs| (theirs.lid == 0) == port.is_ethernet());
        let carries_connection = port.usable_gids().any(|gid| {
            self.local.is_some_and(|local| local.to_canonical() == gid.address())
                || ipoib_guid.is_some_and(|guid| gid.bytes.ends_with(&guid))
        });
        let is_near = port.memory_node.is_some_and(|node| self.memory_nodes.contains(&node));
        [has_address, has_link_layer, carries_connection, is_near]
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;
    use crate::rdma::Gid;

    fn port(device: &str, gid: &str, memory_node: usize) -> PortInfo {
        let bytes = gid.parse::<Ipv6Addr>().unwrap().octets();
        PortInfo {
            device: device.into(),
            port: 1,
            state: "4: ACTIVE".into(),
            link_layer: "Ethernet".into(),
            lid: 0,
            gids: vec![Gid { index: 0, bytes, kind: "RoCE v2".into(), interface: String::new() }],
            memory_node: Some(memory_node),
        }
    }

    fn ports() -> [PortInfo; 5] {
        let mut roce_v1 = port("a", "::ffff:10.0.0.1", 1);
        roce_v1.gids[0].kind = "IB/RoCE v1".into();
        [
            roce_v1,
            PortInfo { state: "1: DOWN".into(), ..port("b", "::ffff:10.0.1.1", 1) },
            port("c", "::ffff:10.0.2.1", 0),
            port("d", "::ffff:10.0.3.1", 1),
            PortInfo { link_layer: "InfiniBand".into(), lid: 4, ..port("e", "fe80::707:707:707:707", 0) },
        ]
    }

    fn choose(request: PortRequest<'_>) -> Result<String, String> {
        request.choose_among(&ports(), None).map(|port| port.device.clone())
    }

    #[test]
    fn the_port_that_carries_the_tcp_connection_is_preferred_to_the_nearest() {
        let near = PortRequest { memory_nodes: &[1], ..PortRequest::default() };
        let from = |local: &str| PortRequest { local: local.parse().ok(), ..near };
        assert_eq!(choose(PortRequest::default()).unwrap(), "c", "the first with a RoCE v2 address");
        assert_eq!(choose(near).unwrap(), "d");
        assert_eq!(choose(from("10.0.2.1")).unwrap(), "c");
        assert_eq!(choose(from("::ffff:10.0.2.1")).unwrap(), "c");
        assert_eq!(choose(from("10.0.0.1")).unwrap(), "d", "that port has no RoCE v2");
        assert_eq!(choose(PortRequest { device: "d", ..from("10.0.2.1") }).unwrap(), "d");
        assert_eq!(from("10.0.9.1").choose_among(&ports(), Some([7; 8])).unwrap().device, "e");
    }

    #[test]
    fn the_acceptor_uses_the_link_layer_of_the_dialler() {
        for (lid, expected) in [(0, "c"), (9, "e")] {
            let theirs = QueuePairInfo {
                queue_pair: 1,
                packet_sequence: 0,
                gid: [0; 16],
                lid,
                mtu: 1024,
                memory_address: 4096,
                memory_key: 1,
                slots: 2,
                slot_bytes: 4096,
                bulk: None,
            };
            let local = "10.0.2.1".parse().ok();
            assert_eq!(
                choose(PortRequest { local, theirs: Some(&theirs), ..PortRequest::default() }).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn errors_list_what_the_host_has() {
        let error =
            |device, port| choose(PortRequest { device, port, ..PortRequest::default() }).unwrap_err();
        assert_eq!(error("b", 1), "no active port 1: b port 1 is 1: DOWN");
        assert_eq!(error("c", 2), "no active port 2: c port 1 is 4: ACTIVE");
        assert!(error("x", 1).ends_with("there are: a, b, c, d, e"));
        assert!(PortRequest::default().choose_among(&[], None).unwrap_err().contains("rdma link"));
    }
}
