//! One worker's entries for a path in the maps of the egress program.
use std::collections::BTreeSet;
use std::os::fd::{AsFd, AsRawFd as _};
use std::sync::Arc;

use dwcp_abi::bpf::{FlowKey, PathRates, address_words, path_aggregate, source_key};
use dwcp_engine::PathId;
use dwcp_sys::clock::monotonic_ns;
use nix::sys::socket::{SockaddrStorage, getpeername, getsockname};

use super::PathMaps;

/// Dropping it removes the entries. Any other worker of the path restores the shared ones at its next update.
#[derive(Debug)]
pub struct EnforcedPath {
    maps: Arc<PathMaps>,
    aggregate: u64,
    lanes: BTreeSet<FlowKey>,
    /// The entry that charges other traffic from the lanes' address to their uplink.
    source: Option<u64>,
}

impl EnforcedPath {
    /// A path without lanes or rates.
    #[must_use]
    pub fn new(maps: Arc<PathMaps>, path: PathId) -> Self {
        let aggregate = path_aggregate(path.peer.0.into(), path.number);
        Self { maps, aggregate, lanes: BTreeSet::new(), source: None }
    }

    /// Whether the entries are in these maps, and not in those of programs that were unloaded.
    #[must_use]
    pub fn is_in(&self, maps: &Arc<PathMaps>) -> bool {
        Arc::ptr_eq(&self.maps, maps)
    }

    /// Sets the lanes and their rates. Returns whether the program has recently scheduled the path's packets. It does
    /// not if they leave through an interface without `fq`, or if they are encapsulated or translated first.
    pub fn update(&mut self, lanes: BTreeSet<FlowKey>, rates: PathRates) -> bool {
        let source = if rates.uplink_bytes_per_s > 0 {
            lanes.first().map(|lane| source_key(&lane.local))
        } else {
            None
        };
        self.replace(lanes, source);
        if let Some(source) = source {
            self.maps.set_rates(source, PathRates { path_bytes_per_s: 0, ..rates });
        }
        let enforced_ns = self.maps.set_rates(self.aggregate, rates);
        enforced_ns > 0 && monotonic_ns().saturating_sub(enforced_ns) < RECENT_NS
    }

    fn replace(&mut self, lanes: BTreeSet<FlowKey>, source: Option<u64>) {
        self.lanes.difference(&lanes).for_each(|lane| self.maps.remove_lane(lane));
        lanes.difference(&self.lanes).for_each(|lane| self.maps.add_lane(lane, self.aggregate));
        self.lanes = lanes;
        if self.source != source
            && let Some(previous) = self.source
        {
            self.maps.remove_rates(previous);
        }
        self.source = source;
    }
}

impl Drop for EnforcedPath {
    fn drop(&mut self) {
        self.replace(BTreeSet::new(), None);
        self.maps.remove_rates(self.aggregate);
    }
}

/// The key of a connected TCP socket; `None` for a socket of another family.
pub fn flow_key(socket: &impl AsFd) -> Option<FlowKey> {
    let fd = socket.as_fd().as_raw_fd();
    let (local, local_port) = endpoint(&getsockname(fd).ok()?)?;
    let (remote, remote_port) = endpoint(&getpeername(fd).ok()?)?;
    let ports = FlowKey::join_ports(local_port, remote_port);
    Some(FlowKey { local, remote, ports, protocol: nix::libc::IPPROTO_TCP as u32 })
}

fn endpoint(address: &SockaddrStorage) -> Option<([u32; 4], u16)> {
    let ipv4 = address.as_sockaddr_in().map(|address| (address.ip().to_ipv6_mapped(), address.port()));
    let ipv6 = address.as_sockaddr_in6().map(|address| (address.ip(), address.port()));
    ipv4.or(ipv6).map(|(ip, port)| (address_words(ip.octets()), port))
}

/// Longer than the period of a path's status report.
const RECENT_NS: u64 = 2_000_000_000;
