//! Lanes over RDMA: the exchange of queue pair parameters, and the 32-bit immediate value of each write.
//!
//! Each side has a ring of slots in registered memory. The other side writes the lane's bytes into consecutive slots,
//! starting at 0 and wrapping around, at most one slot per write. The receiver returns slots once it has consumed them.
//!
//! ```text
//! bit 31    30 … 24      23 … 0
//!     0  │   slot    │   bytes     │  Data: this many bytes are in this slot
//!     1  │  total slots consumed   │  Returned: a running total, modulo 2^31, sent with an empty write
//!     0  │     0     │  2^23 + n   │  Bulk: 0 request, 1 granted, 2 denied, 3 follows; sent with an empty write
//! ```
//!
//! The peer can change a slot at any time, so the receiver must copy the bytes out. If both sides name a *bulk pair*,
//! large frames avoid that copy. The sender requests a buffer. The receiver either posts one on the bulk pair and grants
//! it, or denies the request, and then the frame goes through the slots. For each grant, the sender marks a position in
//! the stream with "follows", and sends one *bulk message* with the SEND operation. An empty message returns a grant.
use crate::codec::{CodecError, Encoded, Reader, Writer, records};

records! {
    /// One side's queue pair parameters. Each side sends them once inside TLS, if both advertised
    /// [`super::hello::FEATURE_RDMA`]. Call [`QueuePairInfo::check`] before use.
    pub struct QueuePairInfo {
        /// Number of the queue pair, 24 bits.
        pub queue_pair: u32,
        /// The random initial packet sequence number, 24 bits.
        pub packet_sequence: u32,
        /// The GID of its port.
        pub gid: [u8; 16],
        /// Local identifier of its port; 0 on Ethernet.
        pub lid: u16,
        /// Largest packet that the port carries, in bytes.
        pub mtu: u16,
        /// The address of its first slot.
        pub memory_address: u64,
        /// The remote key of that memory region.
        pub memory_key: u32,
        /// The number of slots. It is a power of two, so that slot numbers stay consistent when the running totals
        /// wrap.
        pub slots: u16,
        /// Size of each in bytes.
        pub slot_bytes: u32,
        /// The queue pair for bulk messages, if this side has one.
        pub bulk: Option<BulkPair>,
    }

    /// A second queue pair with the same port and initial packet sequence number.
    pub struct BulkPair {
        /// Its number, 24 bits.
        pub queue_pair: u32,
    }

    /// Declines RDMA, so that the lane stays on TCP.
    pub struct RdmaDeclined<'a> {
        /// The reason, for the user. UTF-8, at most [`RDMA_DECLINED_TEXT_MAX`] bytes.
        pub text: &'a [u8],
    }
}

impl Encoded<'_> for Option<BulkPair> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        (reader.remaining() > 0).then(|| BulkPair::read(reader)).transpose()
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        self.map_or(Ok(()), |pair| pair.write(writer))
    }
}

/// Largest bulk message in bytes. It holds an encrypted chunk.
pub const BULK_BYTES_MAX: u32 = 516 << 10;
/// Limit on a sender's unanswered requests and unused answers, and on a receiver's granted buffers.
pub const BULK_WINDOW_MAX: usize = 16;
/// Maximum slots per side, since a slot number has seven bits.
pub const SLOTS_MAX: u16 = 128;
/// Minimum slots: one is filled while another is consumed.
pub const SLOTS_MIN: u16 = 2;
/// Largest slot in bytes.
pub const SLOT_BYTES_MAX: u32 = 1 << 20;
/// Smallest slot in bytes.
pub const SLOT_BYTES_MIN: u32 = 4096;
/// Longest text of an [`RdmaDeclined`] that is sent.
pub const RDMA_DECLINED_TEXT_MAX: usize = 512;
/// Packet sizes that a port may have, in bytes (InfiniBand Architecture Specification 1.4, 9.3.1).
pub const MTUS: [u16; 5] = [256, 512, 1024, 2048, 4096];

const NUMBER_24_MAX: u32 = (1 << 24) - 1;
const RETURNED: u32 = 1 << 31;
const BULK_REQUEST: u32 = 1 << 23;
const BULK_GRANTED: u32 = BULK_REQUEST + 1;
const BULK_DENIED: u32 = BULK_REQUEST + 2;
const BULK_FOLLOWS: u32 = BULK_REQUEST + 3;

impl QueuePairInfo {
    /// Validates the parameters.
    ///
    /// # Errors
    /// A [`CodecError`] that names the first invalid field.
    pub fn check(&self) -> Result<(), CodecError> {
        within("queue pair", self.queue_pair.into(), 1, NUMBER_24_MAX.into())?;
        if let Some(bulk) = self.bulk {
            within("bulk queue pair", bulk.queue_pair.into(), 1, NUMBER_24_MAX.into())?;
        }
        within("packet sequence", self.packet_sequence.into(), 0, NUMBER_24_MAX.into())?;
        if !MTUS.contains(&self.mtu) {
            return Err(CodecError::Unknown { field: "mtu", value: self.mtu.into() });
        }
        within("slots", self.slots.into(), SLOTS_MIN.into(), SLOTS_MAX.into())?;
        if !self.slots.is_power_of_two() {
            return Err(CodecError::Unknown { field: "slots", value: self.slots.into() });
        }
        within("slot size", self.slot_bytes.into(), SLOT_BYTES_MIN.into(), SLOT_BYTES_MAX.into())?;
        let bytes = u64::from(self.slots) * u64::from(self.slot_bytes);
        within("memory address", self.memory_address, 1, u64::MAX - bytes)
    }
}

fn within(field: &'static str, value: u64, min: u64, max: u64) -> Result<(), CodecError> {
    if value < min {
        return Err(CodecError::Unknown { field, value });
    }
    if value > max {
        return Err(CodecError::TooLarge { field, value, max });
    }
    Ok(())
}

/// The immediate value of a write. Any 32 bits decode; the receiver must validate the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Immediate {
    /// Bytes are in a slot.
    Data {
        /// The slot number, below 128.
        slot: u16,
        /// The byte count, at most [`SLOT_BYTES_MAX`].
        length: u32,
    },
    /// Slots are free again.
    Returned {
        /// The total number of consumed slots, modulo 2^31.
        total: u32,
    },
    /// The sender wants a buffer for one bulk message.
    BulkRequest,
    /// The receiver has posted a buffer.
    BulkGranted,
    /// The receiver has no buffer.
    BulkDenied,
    /// The stream continues with the next bulk message.
    BulkFollows,
}

impl Immediate {
    /// Encodes the value.
    #[must_use]
    pub const fn to_bits(self) -> u32 {
        match self {
            Self::Data { slot, length } => (slot as u32 & 0x7f) << 24 | length & NUMBER_24_MAX,
            Self::Returned { total } => RETURNED | total,
            Self::BulkRequest => BULK_REQUEST,
            Self::BulkGranted => BULK_GRANTED,
            Self::BulkDenied => BULK_DENIED,
            Self::BulkFollows => BULK_FOLLOWS,
        }
    }

    /// Decodes a value.
    #[must_use]
    pub const fn from_bits(bits: u32) -> Self {
        match bits {
            RETURNED.. => Self::Returned { total: bits & !RETURNED },
            BULK_REQUEST => Self::BulkRequest,
            BULK_GRANTED => Self::BulkGranted,
            BULK_DENIED => Self::BulkDenied,
            BULK_FOLLOWS => Self::BulkFollows,
            _ => Self::Data { slot: (bits >> 24) as u16, length: bits & NUMBER_24_MAX },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: QueuePairInfo = QueuePairInfo {
        queue_pair: 17,
        packet_sequence: 0x00ab_cdef,
        gid: [0xfe; 16],
        lid: 3,
        mtu: 1024,
        memory_address: 0x7f00_1122_3344_5000,
        memory_key: 0xdead_beef,
        slots: 32,
        slot_bytes: 65536,
        bulk: None,
    };

    #[test]
    fn layout_of_queue_pair_info_is_pinned() {
        let mut bytes = [0; 64];
        let length = END.encode(&mut bytes).unwrap();
        let golden = [
            &[17, 0, 0, 0, 0xef, 0xcd, 0xab, 0][..],
            &[0xfe; 16],
            &[3, 0, 0, 4, 0, 0x50, 0x44, 0x33, 0x22, 0x11, 0, 0x7f],
            &[0xef, 0xbe, 0xad, 0xde, 32, 0, 0, 0, 1, 0],
        ]
        .concat();
        assert_eq!(bytes[..length], golden);
        assert_eq!(QueuePairInfo::decode(&golden), Ok(END));
        let with_bulk = QueuePairInfo { bulk: Some(BulkPair { queue_pair: 18 }), ..END };
        let length = with_bulk.encode(&mut bytes).unwrap();
        assert_eq!(bytes[..length], [&golden[..], &[18, 0, 0, 0]].concat());
        assert_eq!(QueuePairInfo::decode(&bytes[..length]), Ok(with_bulk));
    }

    #[test]
    fn invalid_queue_pair_fields_are_named_in_the_error() {
        assert_eq!(END.check(), Ok(()));
        let wrong = [
            QueuePairInfo { queue_pair: 0, ..END },
            QueuePairInfo { queue_pair: 1 << 24, ..END },
            QueuePairInfo { packet_sequence: 1 << 24, ..END },
            QueuePairInfo { mtu: 1500, ..END },
            QueuePairInfo { slots: 1, ..END },
            QueuePairInfo { slots: 256, ..END },
            QueuePairInfo { slots: 33, ..END },
            QueuePairInfo { slot_bytes: 0, ..END },
            QueuePairInfo { slot_bytes: (1 << 20) + 1, ..END },
            QueuePairInfo { memory_address: 0, ..END },
            QueuePairInfo { memory_address: u64::MAX - 5, ..END },
        ];
        for end in wrong {
            assert!(end.check().is_err(), "{end:?}");
        }
    }

    #[test]
    fn immediate_values_round_trip() {
        for immediate in [
            Immediate::Data { slot: 0, length: 1 },
            Immediate::Data { slot: 127, length: NUMBER_24_MAX },
            Immediate::Returned { total: 0 },
            Immediate::Returned { total: u32::MAX >> 1 },
        ] {
            assert_eq!(Immediate::from_bits(immediate.to_bits()), immediate);
        }
        assert_eq!(Immediate::Data { slot: 1, length: 2 }.to_bits(), 0x0100_0002);
        assert_eq!(Immediate::Returned { total: 3 }.to_bits(), 0x8000_0003);
        let bulk =
            [Immediate::BulkRequest, Immediate::BulkGranted, Immediate::BulkDenied, Immediate::BulkFollows];
        assert_eq!(bulk.map(Immediate::to_bits), [0x0080_0000, 0x0080_0001, 0x0080_0002, 0x0080_0003]);
    }
}
