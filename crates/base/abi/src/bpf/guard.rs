//! The configuration and counters of the guard, which filters TCP packets to this host's peer port. Packets from known
//! addresses always pass, and those from other addresses are rate-limited.

/// The guard's configuration: the only entry of [`GUARD_MAP`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct GuardRules {
    /// The port that is guarded; 0 = none.
    pub port: u64,
    /// The minimum packet interval of one unknown address, in nanoseconds; see [`gap_ns`].
    pub source_gap_ns: u64,
    /// The minimum packet interval of all unknown addresses together, per CPU.
    pub total_gap_ns: u64,
    /// The length of a kernel tick, which the guard uses as its clock.
    pub tick_ns: u64,
    /// The number of addresses in [`KNOWN_OVERFLOW_MAP`]; 0 skips the lookup.
    pub known_overflow: u64,
}

/// The representation of [`GuardRules`] in the map.
pub type GuardRulesWords = [u64; 5];

const _: () = assert!(size_of::<GuardRules>() == size_of::<GuardRulesWords>());

impl GuardRules {
    /// The representation in the map.
    #[must_use]
    pub const fn words(&self) -> GuardRulesWords {
        [self.port, self.source_gap_ns, self.total_gap_ns, self.tick_ns, self.known_overflow]
    }
}

/// The packet interval at this rate, in nanoseconds. A rate of 0 gives more than a second, so that no packet passes.
#[must_use]
pub const fn gap_ns(packets_per_s: u64) -> u64 {
    match packets_per_s {
        0 => 2 * NS_PER_S,
        rate => NS_PER_S.div_ceil(rate),
    }
}

const NS_PER_S: u64 = 1_000_000_000;

/// The guard's decision, used as an index into [`GUARD_COUNTS_MAP`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum GuardDecision {
    /// From a known address: passed.
    Known = 0,
    /// From an unknown address, within the rate limits: passed.
    Unknown = 1,
    /// Above the rate of one address: dropped.
    SourceRate = 2,
    /// Above the rate of all unknown addresses: dropped.
    TotalRate = 3,
}

impl GuardDecision {
    /// All decisions, in numeric order.
    pub const ALL: [Self; 4] = [Self::Known, Self::Unknown, Self::SourceRate, Self::TotalRate];
    /// The number of decisions.
    pub const COUNT: u32 = Self::ALL.len() as u32;

    /// The display name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Known => "passed, known",
            Self::Unknown => "passed, unknown",
            Self::SourceRate => "dropped, rate of one source",
            Self::TotalRate => "dropped, rate of all unknown",
        }
    }
}

/// The guard's program.
pub const GUARD_PROGRAM: &str = "dwcp_guard";
/// Array of one [`GuardRules`].
pub const GUARD_MAP: &str = "DWCP_GUARD";
/// Per-CPU array of `u64`, by [`GuardDecision`].
pub const GUARD_COUNTS_MAP: &str = "DWCP_GUARDED";
/// Array of addresses (as in [`FlowKey`](super::FlowKey)) that are never rate-limited. Each is stored in one of its two
/// [`known_slots`], and zero marks a free slot. A hash map lookup would cost as much as parsing the packet.
pub const KNOWN_MAP: &str = "DWCP_KNOWN";
/// Slots of [`KNOWN_MAP`].
pub const KNOWN_LENGTH: u32 = 8192;
/// Hash map from address to 1, for known addresses whose two slots were both taken.
pub const KNOWN_OVERFLOW_MAP: &str = "DWCP_MORE_KNOWN";
/// Capacity of [`KNOWN_OVERFLOW_MAP`].
pub const KNOWN_OVERFLOW_LENGTH_MAX: u32 = 4096;

/// The two independent candidate slots of an address in [`KNOWN_MAP`].
#[inline(always)]
#[must_use]
pub const fn known_slots(address: &[u32; 4]) -> [u32; 2] {
    let mixed = mixed(address);
    [(mixed >> 51) as u32 % KNOWN_LENGTH, (mixed >> 38) as u32 % KNOWN_LENGTH]
}

/// Array of this host's addresses (as in [`FlowKey`](super::FlowKey)). Each is stored in one of its two
/// [`local_slots`], and zero marks a free slot. Forwarded traffic is not filtered.
pub const LOCAL_MAP: &str = "DWCP_LOCAL";
/// Slots of [`LOCAL_MAP`].
pub const LOCAL_LENGTH: u32 = 1024;

/// The candidate slots of an address in [`LOCAL_MAP`], as in [`known_slots`].
#[inline(always)]
#[must_use]
pub const fn local_slots(address: &[u32; 4]) -> [u32; 2] {
    let [first, second] = known_slots(address);
    [first % LOCAL_LENGTH, second % LOCAL_LENGTH]
}

/// The slot of an unknown address in [`SOURCES_MAP`].
#[inline(always)]
#[must_use]
pub const fn source_slot(address: &[u32; 4]) -> u32 {
    let mixed = mixed(address);
    (mixed >> 50 ^ mixed >> 36) as u32 % SOURCES_LENGTH
}

/// Multiplicative hashing with 2⁶⁴ divided by the golden ratio. The upper bits depend on the whole address.
#[inline(always)]
pub(super) const fn mixed(address: &[u32; 4]) -> u64 {
    const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
    let high = (address[0] as u64) << 32 | address[1] as u64;
    let low = (address[2] as u64) << 32 | address[3] as u64;
    (high.wrapping_mul(FACTOR) ^ low).wrapping_mul(FACTOR)
}

/// Array of the theoretical arrival times (`u64` nanoseconds) of unknown addresses, indexed by [`source_slot`]. A hash
/// map lookup would cost as much as the rest of the program, so addresses in the same slot share a rate limit. This
/// sharing does not help an attacker: an attacker who can spoof addresses could also spoof the victim's address.
pub const SOURCES_MAP: &str = "DWCP_SOURCES";
/// Slots of [`SOURCES_MAP`].
pub const SOURCES_LENGTH: u32 = 16_384;
/// Per-CPU array of one theoretical arrival time, for all unknown addresses together.
pub const TOTAL_MAP: &str = "DWCP_TOTAL";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_addresses_rarely_share_a_slot() {
        let mut seen = [0_u32; SOURCES_LENGTH as usize];
        for host in 0..2048_u32 {
            seen[source_slot(&super::super::mapped((0xc0a8_0000 + host).to_be())) as usize] += 1;
        }
        let shared = seen.iter().filter(|&&addresses| addresses > 1).count();
        assert!(shared < 200, "{shared} slots are shared by 2048 addresses");
    }
}
