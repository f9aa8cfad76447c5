//! Maps and records shared with the eBPF programs: traffic classes, directions, counters, and the names and indices of
//! the maps. The `ebpf` crate and the dataplane's loader use them. User space accesses records as integer arrays of the
//! same layout, so that no `unsafe` code is needed.
mod flow;
mod guard;
mod path_rates;
mod policy;

pub use flow::{
    FLOWS_LENGTH_MAX, FLOWS_MAP, Flow, FlowKey, FlowKeyWords, FlowState, FlowWords, address_bytes,
    address_words, mapped,
};
pub use guard::{
    GUARD_COUNTS_MAP, GUARD_MAP, GUARD_PROGRAM, GuardDecision, GuardRules, GuardRulesWords, KNOWN_LENGTH,
    KNOWN_MAP, KNOWN_OVERFLOW_LENGTH_MAX, KNOWN_OVERFLOW_MAP, LOCAL_LENGTH, LOCAL_MAP, SOURCES_LENGTH,
    SOURCES_MAP, TOTAL_MAP, gap_ns, known_slots, local_slots, source_slot,
};
pub use path_rates::{
    PATH_LANES_LENGTH_MAX, PATH_LANES_MAP, PATH_RATES_LENGTH_MAX, PATH_RATES_MAP, PathRates, PathRatesWords,
    path_aggregate, source_key, uplink_aggregate,
};
pub use policy::{
    AggregateClock, CGROUPS_MAP, ClassPolicy, ClassPolicyWords, DEPARTURE_COUNTS_MAP, DEPARTURES_LENGTH,
    DEPARTURES_MAP, DepartureCounter, FQ_LENGTH, FQ_MAP, MARKS_MAP, POLICY_LENGTH, POLICY_MAP,
    POLICY_STATE_MAP, PORT_OWN, PORT_PEER, PolicyState, PolicyStateWords, SAVED_RATES_MAP,
    SELECTORS_LENGTH_MAX, SavedPacingRate, TUNNEL_DSCP, TUPLES_MAP, USES_CGROUPS, USES_DEPARTURE, USES_DSCP,
    USES_MARKS, USES_TUPLES, aggregate, departure_slot, fq_slot, port_position,
};

/// The version of all maps and records here. It also names the directory in which the maps are pinned. Raise it on any
/// layout change, so that no program reads a map with another layout.
pub const LAYOUT_VERSION: u32 = 3;

/// A packet's traffic class. The numbers are the values of [`PORTS_MAP`] and [`DSCP_MAP`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum Class {
    /// Foreign or unclassifiable traffic: fragments, malformed headers and protocols without ports.
    Other = 0,
    /// Payload between nodes.
    Bulk = 1,
    /// Tunnelled traffic.
    Tunnel = 2,
    /// Management traffic between nodes.
    Control = 3,
    /// Consensus traffic between nodes.
    Consensus = 4,
}

impl Class {
    /// All classes, in numeric order.
    pub const ALL: [Self; 5] = [Self::Other, Self::Bulk, Self::Tunnel, Self::Control, Self::Consensus];
    /// Number of classes.
    pub const COUNT: usize = Self::ALL.len();

    /// The class with this number; `None` for a number of a later version.
    #[inline(always)]
    #[must_use]
    pub const fn from_number(number: u32) -> Option<Self> {
        match number {
            0 => Some(Self::Other),
            1 => Some(Self::Bulk),
            2 => Some(Self::Tunnel),
            3 => Some(Self::Control),
            4 => Some(Self::Consensus),
            _ => None,
        }
    }

    /// The class number.
    #[inline(always)]
    #[must_use]
    pub const fn number(self) -> u32 {
        self as u32
    }

    /// The name used in metrics and for display.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Other => "other",
            Self::Bulk => "bulk",
            Self::Tunnel => "tunnel",
            Self::Control => "control",
            Self::Consensus => "consensus",
        }
    }
}

/// A packet's direction, as seen from this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u32)]
pub enum Direction {
    /// Into this host.
    Ingress = 0,
    /// Out of this host.
    Egress = 1,
}

impl Direction {
    /// Both directions, in numeric order.
    pub const ALL: [Self; 2] = [Self::Ingress, Self::Egress];

    /// The name used in metrics and for display.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    /// The eBPF program that counts this direction.
    #[must_use]
    pub const fn program(self) -> &'static str {
        match self {
            Self::Ingress => "dwcp_ingress",
            Self::Egress => "dwcp_egress",
        }
    }
}

/// One slot of [`COUNTERS_MAP`]. Wraps around after 2⁶⁴.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct Counter {
    /// Packets; a segmentation-offload packet counts as the segments that it becomes.
    pub packets: u64,
    /// Bytes including the link-layer header. The headers of a segmentation-offload packet count once.
    pub bytes: u64,
}

const _: () = assert!(size_of::<Counter>() == size_of::<[u64; 2]>());
const _: () = assert!(align_of::<Counter>() == align_of::<[u64; 2]>());

impl From<[u64; 2]> for Counter {
    fn from(words: [u64; 2]) -> Self {
        let [packets, bytes] = words;
        Self { packets, bytes }
    }
}

/// Slot of a direction and class in [`COUNTERS_MAP`].
#[inline(always)]
#[must_use]
pub const fn counter_index(direction: Direction, class: Class) -> u32 {
    direction as u32 * Class::COUNT as u32 + class as u32
}

/// Per-CPU array of [`Counter`], [`COUNTERS_LENGTH`] slots, indexed by [`counter_index`].
pub const COUNTERS_MAP: &str = "DWCP_COUNTERS";
/// Slots of [`COUNTERS_MAP`].
pub const COUNTERS_LENGTH: u32 = (Direction::ALL.len() * Class::COUNT) as u32;
/// Array with one byte per port, eight to a word. The byte is a class number, optionally with [`PORT_OWN`] and
/// [`PORT_PEER`], or 0 if unassigned. [`port_position`] gives its position. A hash map lookup would make up half of the
/// per-packet cost.
pub const PORTS_MAP: &str = "DWCP_PORTS";
/// Words of [`PORTS_MAP`]: every port of TCP, then every port of UDP.
pub const PORTS_LENGTH: u32 = 2 * 65_536 / 8;
/// Array from DSCP to class number (`u32`), used if no port matches; 0 = unassigned.
pub const DSCP_MAP: &str = "DWCP_DSCP";
/// Slots of [`DSCP_MAP`]: every value of the six-bit field of RFC 2474.
pub const DSCP_LENGTH: u32 = 64;
/// The program that paces flows and maintains the flow table.
pub const SOCKET_PROGRAM: &str = "dwcp_socket";
/// Per-CPU array of one `u64`: packets with malformed or truncated headers.
pub const MALFORMED_MAP: &str = "DWCP_ODD";
/// Per-CPU array of one `u64`: IP fragments, which have no ports and thus no class.
pub const FRAGMENTS_MAP: &str = "DWCP_FRAGMENTS";
/// One malformed packet in this many is logged, per CPU.
pub const MALFORMED_LOG_INTERVAL: u64 = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_classes_agree() {
        for (number, class) in Class::ALL.into_iter().enumerate() {
            assert_eq!(class.number() as usize, number);
            assert_eq!(Class::from_number(class.number()), Some(class));
        }
        assert_eq!(Class::from_number(Class::COUNT as u32), None);
        assert_eq!(Class::from_number(u32::MAX), None);
    }

    #[test]
    fn every_port_has_its_own_byte() {
        let mut seen = [0_u64; PORTS_LENGTH as usize];
        for protocol in [6, 17] {
            for port in 0..=u16::MAX {
                let (word, shift) = port_position(protocol, port);
                assert_eq!(seen[word as usize] >> shift & 0xff, 0);
                seen[word as usize] |= 0xff << shift;
            }
        }
        assert!(seen.iter().all(|&word| word == u64::MAX));
    }

    #[test]
    fn every_pair_has_its_own_slot() {
        let mut seen = [false; COUNTERS_LENGTH as usize];
        for direction in Direction::ALL {
            for class in Class::ALL {
                let slot = &mut seen[counter_index(direction, class) as usize];
                assert!(!*slot);
                *slot = true;
            }
        }
        assert!(seen.iter().all(|&slot| slot));
    }
}
