//! The per-class policy and the classification tables, as the eBPF programs read them. The dataplane updates them while
//! flows are running; a program sees either the old or the new value of an entry.
use super::{Class, guard::mixed};

/// The policy of a class: an entry of [`POLICY_MAP`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct ClassPolicy {
    /// Rate limit of each flow in bytes per second (SO_MAX_PACING_RATE); 0 = none.
    pub flow_bytes_per_s: u64,
    /// Total rate limit per remote address, in bytes per second on the wire; 0 = none. It requires the `fq` qdisc on
    /// the interface.
    pub peer_bytes_per_s: u64,
    /// Congestion control of new flows: 0 = unchanged, 1 = bbr, 2 = cubic, 3 = reno.
    pub congestion: u64,
    /// `skb->priority` of the class's packets; 0 = unchanged.
    pub priority: u64,
}

/// The representation of a [`ClassPolicy`] in the map.
pub type ClassPolicyWords = [u64; 4];

const _: () = assert!(size_of::<ClassPolicy>() == size_of::<ClassPolicyWords>());

impl ClassPolicy {
    /// The representation in the map.
    #[must_use]
    pub const fn words(&self) -> ClassPolicyWords {
        [self.flow_bytes_per_s, self.peer_bytes_per_s, self.congestion, self.priority]
    }

    /// Whether the policy has no effect.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The state of all tables: the only entry of [`POLICY_STATE_MAP`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct PolicyState {
    /// Flags such as [`USES_MARKS`] for the tables that have entries. Empty tables are not looked up.
    pub uses: u64,
    /// Incremented after each table change, so that flows are reclassified.
    pub generation: u64,
}

/// The representation of a [`PolicyState`] in the map.
pub type PolicyStateWords = [u64; 2];

/// [`TUPLES_MAP`] has entries.
pub const USES_TUPLES: u64 = 1;
/// [`MARKS_MAP`] has entries.
pub const USES_MARKS: u64 = 2;
/// [`CGROUPS_MAP`] has entries.
pub const USES_CGROUPS: u64 = 4;
/// [`DSCP_MAP`](super::DSCP_MAP) has entries.
pub const USES_DSCP: u64 = 8;
/// A class has a per-peer rate limit, so packets get departure times.
pub const USES_DEPARTURE: u64 = 16;

/// Array of [`ClassPolicy`], indexed by class.
pub const POLICY_MAP: &str = "DWCP_POLICY";
/// Slots of [`POLICY_MAP`].
pub const POLICY_LENGTH: u32 = Class::COUNT as u32;
/// Array of one [`PolicyState`].
pub const POLICY_STATE_MAP: &str = "DWCP_SWITCH";
/// Hash from [`FlowKey`](super::FlowKey) to class number: single connections.
pub const TUPLES_MAP: &str = "DWCP_TUPLES";
/// Hash from `skb->mark` (`u32`) to class number; 0 means no mark.
pub const MARKS_MAP: &str = "DWCP_MARKS";
/// Hash from the id of a cgroup (`u64`, the inode of its directory) to class number.
pub const CGROUPS_MAP: &str = "DWCP_CGROUPS";
/// Capacity of each of the three selector maps.
pub const SELECTORS_LENGTH_MAX: u32 = 256;

/// Flag in a port's byte in [`PORTS_MAP`](super::PORTS_MAP): flows on this port pace themselves, and the policy only
/// monitors them.
pub const PORT_OWN: u8 = 0x80;
/// Flag in a port's byte: peers listen on this port. It applies only if the endpoint that uses the port has a known
/// address ([`KNOWN_MAP`](super::KNOWN_MAP)).
pub const PORT_PEER: u8 = 0x40;
/// DSCP of tunnel lanes: AF21, low-latency data (RFC 4594 §4.7). They use the same ports as other lanes.
pub const TUNNEL_DSCP: u8 = 18;

/// The saved pacing rate of a socket that the policy has changed: an entry of [`SAVED_RATES_MAP`]. Rates are in bytes
/// per second, in the 32-bit form of SO_MAX_PACING_RATE.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct SavedPacingRate {
    /// The rate that the socket's owner set.
    pub own: u32,
    /// The rate that the policy set; 0 = none yet.
    pub set: u32,
}

/// Socket-local storage of [`SavedPacingRate`], freed with the socket.
pub const SAVED_RATES_MAP: &str = "DWCP_HELD";

/// The position of a TCP (6) or UDP (17) port in [`PORTS_MAP`](super::PORTS_MAP): the word index and the right shift of
/// its byte. Other protocols map to TCP's positions, but are never looked up.
#[inline(always)]
#[must_use]
pub const fn port_position(protocol: u8, port: u16) -> (u32, u32) {
    let number = ((protocol == PROTOCOL_UDP) as u32) << 16 | port as u32;
    (number / 8, number % 8 * 8)
}

/// IP protocol number of UDP.
const PROTOCOL_UDP: u8 = 17;

/// The departure clock of one class at one remote address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct AggregateClock {
    /// The aggregate that owns the clock; see [`aggregate`].
    pub aggregate: u64,
    /// The earliest departure time of the next packet, in nanoseconds of the monotonic clock. A time in the past means
    /// that the clock is free.
    pub next_ns: u64,
}

/// A 64-bit key for a class and a remote address (as in [`FlowKey`](super::FlowKey)). It is unique for IPv4 addresses,
/// and almost certainly for others.
#[inline(always)]
#[must_use]
pub const fn aggregate(remote: &[u32; 4], class: u32) -> u64 {
    mixed(remote).wrapping_add(class as u64)
}

/// The slot of [`DEPARTURES_MAP`] that holds an aggregate's clock.
#[inline(always)]
#[must_use]
pub const fn departure_slot(aggregate: u64) -> u32 {
    (aggregate.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as u32 % DEPARTURES_LENGTH
}

/// Array with two [`AggregateClock`]s per slot, so that one lookup finds both. A hash map lookup would cost as much as
/// all other per-packet work.
pub const DEPARTURES_MAP: &str = "DWCP_DEPARTURES";
/// Slots of [`DEPARTURES_MAP`].
pub const DEPARTURES_LENGTH: u32 = 2048;
/// Array of one `u64` per [`DepartureCounter`], per CPU.
pub const DEPARTURE_COUNTS_MAP: &str = "DWCP_DEPARTED";
/// Array of the indices (`u32`) of interfaces whose `fq` qdisc enforces departure times, indexed by [`fq_slot`].
/// Packets on other interfaces are not stamped, since nothing would delay them. If two interfaces share a slot, only
/// one of them gets departure times.
pub const FQ_MAP: &str = "DWCP_FQ";
/// Slots of [`FQ_MAP`].
pub const FQ_LENGTH: u32 = 1024;

/// The slot of an interface in [`FQ_MAP`].
#[inline(always)]
#[must_use]
pub const fn fq_slot(interface: u32) -> u32 {
    interface % FQ_LENGTH
}

/// Counters of departure time stamping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum DepartureCounter {
    /// Packets that were given a time in the future.
    Delayed = 0,
    /// Packets that were dropped because their departure time was beyond the horizon.
    Dropped = 1,
}

impl DepartureCounter {
    /// Number of counters.
    pub const COUNT: u32 = 2;
}
