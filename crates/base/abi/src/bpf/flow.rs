//! The flow table, which maps a [`FlowKey`] to a [`Flow`]. The eBPF programs write it and the dataplane reads it. User
//! space accesses both types as integer arrays of the same layout, so that no `unsafe` code is needed.

/// A connection as seen from this host. Addresses are IPv6 in network byte order; IPv4 addresses are mapped
/// (`::ffff:a.b.c.d`, RFC 4291).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(C)]
pub struct FlowKey {
    /// The local address, as four words in memory order.
    pub local: [u32; 4],
    /// The remote address.
    pub remote: [u32; 4],
    /// The local port in the low half, and the remote port in the high half.
    pub ports: u32,
    /// IP protocol number.
    pub protocol: u32,
}

/// A [`FlowKey`] as user space reads it out of the map.
pub type FlowKeyWords = [u32; 10];

const _: () = assert!(size_of::<FlowKey>() == size_of::<FlowKeyWords>());
const _: () = assert!(align_of::<FlowKey>() == align_of::<FlowKeyWords>());

impl FlowKey {
    /// Packs two ports into one word.
    #[inline(always)]
    #[must_use]
    pub const fn join_ports(local: u16, remote: u16) -> u32 {
        local as u32 | (remote as u32) << 16
    }

    /// The local port.
    #[must_use]
    pub const fn local_port(&self) -> u16 {
        self.ports as u16
    }

    /// The remote port.
    #[must_use]
    pub const fn remote_port(&self) -> u16 {
        (self.ports >> 16) as u16
    }

    /// The representation in the map.
    #[must_use]
    pub const fn words(&self) -> FlowKeyWords {
        let (l, r) = (self.local, self.remote);
        [l[0], l[1], l[2], l[3], r[0], r[1], r[2], r[3], self.ports, self.protocol]
    }
}

impl From<FlowKeyWords> for FlowKey {
    fn from(words: FlowKeyWords) -> Self {
        let [l0, l1, l2, l3, r0, r1, r2, r3, ports, protocol] = words;
        Self { local: [l0, l1, l2, l3], remote: [r0, r1, r2, r3], ports, protocol }
    }
}

/// Maps an IPv4 address in network byte order to IPv6.
#[inline(always)]
#[must_use]
pub const fn mapped(address: u32) -> [u32; 4] {
    [0, 0, 0xffff_u32.to_be(), address]
}

/// Converts the sixteen bytes of an address to the four words that the maps use.
#[must_use]
pub const fn address_words(bytes: [u8; 16]) -> [u32; 4] {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = bytes;
    [
        u32::from_ne_bytes([a, b, c, d]),
        u32::from_ne_bytes([e, f, g, h]),
        u32::from_ne_bytes([i, j, k, l]),
        u32::from_ne_bytes([m, n, o, p]),
    ]
}

/// The inverse of [`address_words`].
#[must_use]
pub fn address_bytes(words: [u32; 4]) -> [u8; 16] {
    let mut bytes = [0; 16];
    for (chunk, word) in bytes.chunks_exact_mut(4).zip(words) {
        chunk.copy_from_slice(&word.to_ne_bytes());
    }
    bytes
}

/// The statistics of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(C)]
pub struct Flow {
    /// The number of its traffic class.
    pub class: u64,
    /// A [`FlowState`]; 0 for connectionless protocols.
    pub state: u64,
    /// Bytes that the remote side has acknowledged, or bytes sent for protocols without acknowledgements.
    pub bytes_sent: u64,
    /// Bytes received in order.
    pub bytes_received: u64,
    /// Segments or packets sent.
    pub packets_sent: u64,
    /// Segments or packets received.
    pub packets_received: u64,
    /// Smoothed RTT in microseconds; 0 = unknown.
    pub rtt_us: u64,
    /// Recent minimum RTT in microseconds; 0 = unknown.
    pub rtt_min_us: u64,
    /// Retransmitted segments.
    pub retransmits: u64,
    /// The time of the last update, in nanoseconds of the monotonic clock.
    pub last_ns: u64,
    /// The rate limit that the policy applies, in bytes per second; 0 = none.
    pub rate_bytes_per_s: u64,
    /// The generation of the tables that classified the flow.
    pub generation: u64,
}

/// A [`Flow`] as user space reads it out of the map.
pub type FlowWords = [u64; 12];

impl Flow {
    /// The representation in the map.
    #[must_use]
    pub const fn words(&self) -> FlowWords {
        [
            self.class,
            self.state,
            self.bytes_sent,
            self.bytes_received,
            self.packets_sent,
            self.packets_received,
            self.rtt_us,
            self.rtt_min_us,
            self.retransmits,
            self.last_ns,
            self.rate_bytes_per_s,
            self.generation,
        ]
    }
}

const _: () = assert!(size_of::<Flow>() == size_of::<FlowWords>());

impl From<FlowWords> for Flow {
    fn from(words: FlowWords) -> Self {
        let [
            class,
            state,
            bytes_sent,
            bytes_received,
            packets_sent,
            packets_received,
            rtt_us,
            rtt_min_us,
            retransmits,
            last_ns,
            rate_bytes_per_s,
            generation,
        ] = words;
        Self {
            class,
            state,
            bytes_sent,
            bytes_received,
            packets_sent,
            packets_received,
            rtt_us,
            rtt_min_us,
            retransmits,
            last_ns,
            rate_bytes_per_s,
            generation,
        }
    }
}

/// The state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u64)]
pub enum FlowState {
    /// A connectionless flow, counted per packet.
    Counted = 0,
    /// The connection is established.
    Open = 1,
    /// The connection is closed.
    Closed = 2,
}

impl FlowState {
    /// The state with this number. Unknown numbers count as closed.
    #[must_use]
    pub const fn from_number(number: u64) -> Self {
        match number {
            0 => Self::Counted,
            1 => Self::Open,
            _ => Self::Closed,
        }
    }
}

/// LRU hash from [`FlowKey`] to [`Flow`].
pub const FLOWS_MAP: &str = "DWCP_FLOWS";
/// Capacity of [`FLOWS_MAP`]. The kernel evicts the least recently used entry.
pub const FLOWS_LENGTH_MAX: u32 = 4096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_words_agree() {
        let key = FlowKey {
            local: mapped(u32::from_ne_bytes([10, 0, 0, 1])),
            remote: address_words([7; 16]),
            ports: FlowKey::join_ports(5000, 65_535),
            protocol: 6,
        };
        assert_eq!(FlowKey::from(key.words()), key);
        assert_eq!((key.local_port(), key.remote_port()), (5000, 65_535));
        assert_eq!(address_bytes(key.local), [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 10, 0, 0, 1]);
    }

    #[test]
    fn words_are_the_fields_in_order() {
        let flow = Flow::from([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]);
        assert_eq!(Flow::from(flow.words()), flow);
        assert_eq!((flow.class, flow.bytes_received, flow.last_ns, flow.generation), (1, 4, 10, 12));
    }
}
