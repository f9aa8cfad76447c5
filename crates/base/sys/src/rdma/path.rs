//! Builds the address vector (`struct ibv_ah_attr`) that leads a queue pair to its peer. It makes no library calls.
use dwcp_abi::wire::rdma::QueuePairInfo;

use super::ffi;

/// How the fabric treats a device's queue pairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PathOptions {
    /// Traffic class of the global route header. On RoCE v2 this is the IP header's DSCP and ECN byte.
    pub traffic_class: u8,
    /// InfiniBand service level, 0 to 15.
    pub service_level: u8,
    /// Index into the port's partition key table.
    pub pkey_index: u16,
}

/// The local side of a path.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source {
    pub(super) port: u8,
    pub(super) gid_index: u8,
    /// The port refuses paths without a global route header: it is Ethernet, or has `IBV_QPF_GRH_REQUIRED`.
    pub(super) requires_grh: bool,
    pub(super) options: PathOptions,
}

/// Returns the address vector from `source` to `theirs`.
pub(super) fn address(source: Source, theirs: &QueuePairInfo) -> ffi::Address {
    let Source { port, gid_index, requires_grh, options } = source;
    let (prefix, interface) = theirs.gid.split_at(8);
    let half = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_ne_bytes);
    // The traffic class is a field of the global route header.
    let is_global = requires_grh || theirs.lid == 0 || options.traffic_class != 0;
    ffi::Address {
        gid: [half(prefix), half(interface)],
        gid_index,
        hop_limit: HOPS_MAX,
        traffic_class: options.traffic_class,
        lid: theirs.lid,
        service_level: options.service_level,
        is_global: is_global.into(),
        port,
        ..ffi::Address::default()
    }
}

const HOPS_MAX: u8 = 64;

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: Source = Source {
        port: 2,
        gid_index: 3,
        requires_grh: false,
        options: PathOptions { traffic_class: 0, service_level: 0, pkey_index: 0 },
    };
    const INFINIBAND: QueuePairInfo = QueuePairInfo {
        queue_pair: 1,
        packet_sequence: 0,
        gid: [9; 16],
        lid: 7,
        mtu: 4096,
        memory_address: 4096,
        memory_key: 1,
        slots: 2,
        slot_bytes: 4096,
        bulk: None,
    };

    #[test]
    fn infiniband_uses_a_global_route_header_only_if_it_is_needed() {
        assert_eq!(address(SOURCE, &INFINIBAND).is_global, 0);
        assert_eq!(address(SOURCE, &QueuePairInfo { lid: 0, ..INFINIBAND }).is_global, 1);
        let required = address(Source { requires_grh: true, ..SOURCE }, &INFINIBAND);
        assert_eq!((required.is_global, required.lid, required.gid_index, required.port), (1, 7, 3, 2));
        assert_eq!(required.gid, [u64::from_ne_bytes([9; 8]); 2]);
    }

    #[test]
    fn traffic_class_and_service_level_are_applied() {
        let options = PathOptions { traffic_class: 106, service_level: 3, pkey_index: 0 };
        let address = address(Source { options, ..SOURCE }, &INFINIBAND);
        assert_eq!((address.traffic_class, address.service_level, address.is_global), (106, 3, 1));
    }
}
