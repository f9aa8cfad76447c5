//! Selects the traffic class of a packet or connection. Called per packet and per new connection; the caller supplies
//! the lookup tables.
use dwcp_abi::bpf::{
    Class, Direction, FlowKey, PORT_OWN, PORT_PEER, TUNNEL_DSCP, USES_CGROUPS, USES_DSCP, USES_MARKS,
    USES_TUPLES,
};

use crate::parse::{Kind, ParsedHeaders, Segment};

/// The classification tables: BPF maps in the kernel, plain tables in tests.
pub trait Tables {
    /// `USES_…` bits for the non-empty tables. The others are not queried.
    fn uses(&self) -> u64;
    /// The class number configured for a connection, if any.
    fn tuple(&self, key: &FlowKey) -> Option<u32>;
    /// The class number configured for this packet's mark, if any.
    fn mark(&self) -> Option<u32>;
    /// The class number configured for this packet's cgroup, if any.
    fn cgroup(&self) -> Option<u32>;
    /// The class number configured for a port, if any, possibly with `PORT_OWN` and `PORT_PEER` set.
    fn port(&self, protocol: u8, port: u16) -> Option<u32>;
    /// Whether a peer has this address.
    fn is_peer(&self, address: &[u32; 4]) -> bool;
    /// The class number configured for a DSCP value, if any.
    fn dscp(&self, dscp: u8) -> Option<u32>;
}

/// The result of classification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Classification {
    /// The class.
    pub class: Class,
    /// The flow paces itself.
    pub is_own: bool,
}

impl Classification {
    const OTHER: Self = Self { class: Class::Other, is_own: false };

    /// Unknown class numbers and [`NOTHING`] map to [`Class::Other`].
    #[inline(always)]
    fn of(value: u32) -> Self {
        match Class::from_number(value & !(OWN | PEER)) {
            Some(class) => Self { class, is_own: value & OWN != 0 },
            None => Self::OTHER,
        }
    }
}

/// Classifies a packet by the most specific table that matches: connection, mark, cgroup, ports, then DSCP. Fragments
/// and malformed packets are always [`Class::Other`]. Tunnel lanes are recognised by their DSCP; if the network clears
/// it, their incoming packets count as bulk.
#[inline(always)]
pub fn class_of(reading: &ParsedHeaders, direction: Direction, tables: &impl Tables) -> Classification {
    let has_ports = match reading.kind {
        Kind::Segment => true,
        Kind::Ip => false,
        Kind::Fragment | Kind::NotIp | Kind::Malformed(_) => return Classification::OTHER,
    };
    let segment = &reading.segment;
    let uses = tables.uses();
    let mut found = NOTHING;
    if has_ports && uses & USES_TUPLES != 0 {
        found = number(tables.tuple(&flow_key(segment, direction)));
    }
    if found == NOTHING && uses & USES_MARKS != 0 {
        found = number(tables.mark());
    }
    if found == NOTHING && uses & USES_CGROUPS != 0 {
        found = number(tables.cgroup());
    }
    if found == NOTHING && has_ports {
        // The peer's port is the destination on egress and the source on ingress.
        found = end(segment.protocol, segment.destination_port, &segment.destination, tables);
        if found == NOTHING {
            found = end(segment.protocol, segment.source_port, &segment.source, tables);
        }
    }
    if found == NOTHING && uses & USES_DSCP != 0 {
        found = number(tables.dscp(segment.dscp));
    }
    let verdict = Classification::of(found);
    if verdict.is_own && segment.dscp == TUNNEL_DSCP {
        return Classification { class: Class::Tunnel, ..verdict };
    }
    verdict
}

/// Looks up the port of one endpoint.
#[inline(always)]
fn end(protocol: u8, port: u16, address: &[u32; 4], tables: &impl Tables) -> u32 {
    let value = number(tables.port(protocol, port));
    if value == NOTHING || value & PEER == 0 || tables.is_peer(address) { value } else { NOTHING }
}

/// Unwraps immediately. If an `Option` lives across helper calls, the compiler copies the uninitialised payload of a
/// `None`, which the verifier rejects.
#[inline(always)]
fn number(found: Option<u32>) -> u32 {
    found.unwrap_or(NOTHING)
}

/// The connection that a segment belongs to, as this host sees it.
#[inline(always)]
#[must_use]
pub fn flow_key(segment: &Segment, direction: Direction) -> FlowKey {
    let protocol = u32::from(segment.protocol);
    match direction {
        Direction::Egress => FlowKey {
            local: segment.source,
            remote: segment.destination,
            ports: FlowKey::join_ports(segment.source_port, segment.destination_port),
            protocol,
        },
        Direction::Ingress => FlowKey {
            local: segment.destination,
            remote: segment.source,
            ports: FlowKey::join_ports(segment.destination_port, segment.source_port),
            protocol,
        },
    }
}

/// No table matched.
const NOTHING: u32 = u32::MAX;
const OWN: u32 = PORT_OWN as u32;
const PEER: u32 = PORT_PEER as u32;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::{PROTOCOL_TCP, PROTOCOL_UDP, ParseError};
    use dwcp_abi::bpf::mapped;

    #[derive(Default)]
    struct Fixed {
        uses: u64,
        tuple: Option<FlowKey>,
        mark: Option<u32>,
        cgroup: Option<u32>,
    }

    impl Tables for Fixed {
        fn uses(&self) -> u64 {
            self.uses
        }

        fn tuple(&self, key: &FlowKey) -> Option<u32> {
            (self.tuple.as_ref() == Some(key)).then_some(Class::Consensus.number())
        }

        fn mark(&self) -> Option<u32> {
            self.mark
        }

        fn cgroup(&self) -> Option<u32> {
            self.cgroup
        }

        fn port(&self, protocol: u8, port: u16) -> Option<u32> {
            match (protocol, port) {
                (PROTOCOL_TCP, 7000) => Some(Class::Bulk.number() | OWN),
                (PROTOCOL_TCP, 7001) => Some(Class::Control.number()),
                (PROTOCOL_TCP, 7002) => Some(0x3f),
                (PROTOCOL_TCP, 7003) => Some(Class::Bulk.number() | OWN | PEER),
                (PROTOCOL_UDP, 7000) => Some(Class::Tunnel.number()),
                _ => None,
            }
        }

        fn is_peer(&self, address: &[u32; 4]) -> bool {
            *address == mapped(2)
        }

        fn dscp(&self, dscp: u8) -> Option<u32> {
            (dscp == 10).then_some(Class::Tunnel.number())
        }
    }

    fn segment(protocol: u8, source_port: u16, destination_port: u16, dscp: u8) -> ParsedHeaders {
        let (source, destination) = (mapped(1), mapped(2));
        let segment =
            Segment { protocol, dscp, source_port, destination_port, payload_offset: 0, source, destination };
        ParsedHeaders { kind: Kind::Segment, segment }
    }

    fn tcp(tables: &Fixed, source_port: u16, destination_port: u16, dscp: u8) -> Class {
        class_of(&segment(PROTOCOL_TCP, source_port, destination_port, dscp), Direction::Egress, tables).class
    }

    #[test]
    fn either_port_decides_and_the_destination_wins() {
        let tables = Fixed::default();
        assert_eq!(tcp(&tables, 40000, 7000, 0), Class::Bulk);
        assert_eq!(tcp(&tables, 7000, 40000, 0), Class::Bulk);
        assert_eq!(tcp(&tables, 7000, 7001, 0), Class::Control);
    }

    #[test]
    fn ports_are_per_protocol() {
        let tables = Fixed::default();
        let tcp = class_of(&segment(PROTOCOL_TCP, 1, 7000, 0), Direction::Egress, &tables);
        assert_eq!(tcp, Classification { class: Class::Bulk, is_own: true });
        let udp = class_of(&segment(PROTOCOL_UDP, 1, 7000, 0), Direction::Egress, &tables);
        assert_eq!(udp, Classification { class: Class::Tunnel, is_own: false });
    }

    #[test]
    fn peer_ports_match_only_at_peer_addresses() {
        let tables = Fixed::default();
        // The packets go from address 1 to address 2, which belongs to a peer.
        assert_eq!(tcp(&tables, 40000, 7003, 0), Class::Bulk);
        assert_eq!(tcp(&tables, 7003, 40000, 0), Class::Other, "our own port of that number");
        assert_eq!(tcp(&tables, 7001, 7003, 0), Class::Bulk);
        assert_eq!(tcp(&tables, 7003, 7001, 0), Class::Control);
    }

    #[test]
    fn tunnel_lanes_are_recognised_by_dscp() {
        let tables = Fixed { uses: USES_DSCP, ..Fixed::default() };
        let verdict =
            |port| class_of(&segment(PROTOCOL_TCP, 1, port, TUNNEL_DSCP), Direction::Egress, &tables);
        assert_eq!(verdict(7000), Classification { class: Class::Tunnel, is_own: true });
        assert_eq!(verdict(7003), Classification { class: Class::Tunnel, is_own: true });
        assert_eq!(verdict(7001), Classification { class: Class::Control, is_own: false }, "no lane");
    }

    #[test]
    fn dscp_applies_only_if_enabled_and_no_port_matches() {
        let tables = Fixed { uses: USES_DSCP, ..Fixed::default() };
        assert_eq!(tcp(&tables, 1, 2, 10), Class::Tunnel);
        assert_eq!(tcp(&tables, 1, 7000, 10), Class::Bulk);
        let ip = |dscp, tables| {
            let segment = Segment { dscp, ..Segment::default() };
            class_of(&ParsedHeaders { kind: Kind::Ip, segment }, Direction::Egress, tables).class
        };
        assert_eq!(ip(10, &tables), Class::Tunnel);
        assert_eq!(ip(11, &tables), Class::Other);
        assert_eq!(ip(10, &Fixed::default()), Class::Other);
    }

    #[test]
    fn most_specific_table_wins() {
        let mut tables = Fixed { uses: USES_CGROUPS, cgroup: Some(2), mark: Some(3), ..Fixed::default() };
        assert_eq!(tcp(&tables, 1, 7000, 0), Class::Tunnel);
        tables.uses |= USES_MARKS;
        assert_eq!(tcp(&tables, 1, 7000, 0), Class::Control);
        tables.uses |= USES_TUPLES;
        assert_eq!(tcp(&tables, 1, 7000, 0), Class::Control);
        let (local, remote) = (mapped(1), mapped(2));
        tables.tuple = Some(FlowKey { local, remote, ports: FlowKey::join_ports(1, 7000), protocol: 6 });
        assert_eq!(tcp(&tables, 1, 7000, 0), Class::Consensus);
        let reply = Segment {
            protocol: PROTOCOL_TCP,
            dscp: 0,
            source_port: 7000,
            destination_port: 1,
            payload_offset: 0,
            source: remote,
            destination: local,
        };
        let reply = ParsedHeaders { kind: Kind::Segment, segment: reply };
        let reply = class_of(&reply, Direction::Ingress, &tables);
        assert_eq!(reply.class, Class::Consensus, "both directions belong to one connection");
    }

    #[test]
    fn unclassifiable_packets_are_other() {
        let tables = Fixed { uses: USES_MARKS, mark: Some(1), ..Fixed::default() };
        assert_eq!(tcp(&Fixed::default(), 1, 7002, 0), Class::Other);
        for kind in [Kind::Fragment, Kind::NotIp, Kind::Malformed(ParseError::Truncated)] {
            let reading = ParsedHeaders { kind, segment: Segment::default() };
            assert_eq!(class_of(&reading, Direction::Ingress, &tables).class, Class::Other);
        }
    }
}
