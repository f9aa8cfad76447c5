//! The frames of tunnelled connections. They use dedicated lanes, negotiated with [`super::hello::FEATURE_TUNNEL`], so
//! that interactive traffic never waits behind a chunk.
//!
//! ```text
//!  0       1       2       4            8        16            20           24
//!  ┌───────┬───────┬───────┬────────────┬────────┬─────────────┬────────────┐
//!  │ kind  │ flags │ length│ connection │ offset │ payload CRC │ header CRC │
//!  └───────┴───────┴───────┴────────────┴────────┴─────────────┴────────────┘
//!  then `length` bytes of payload. Integers are little-endian, CRCs are CRC-32C (RFC 3720 B.4).
//! ```
//! Each direction of a connection is a byte stream with offsets from 0, and its FIN counts as one more byte. If a lane
//! fails, unacknowledged data is retransmitted on another lane, and the receiver recognizes duplicates by their offset.
//! Data and the FIN may arrive in any order within the window.
use super::frame::checksum;
use super::job::ErrorCode;
use crate::codec::{CodecError, Encoded, Reader, Writer, codes, records};

codes! {
    /// The type of a tunnel frame.
    pub enum TunnelKind: u8 {
        /// Connect to a target ([`TunnelOpen`]); the sender numbers the connection.
        Open = 1,
        /// The target is connected. A failure to connect is reported with [`Self::Reset`].
        Accept = 2,
        /// Bytes of the stream from `offset` on.
        Data = 3,
        /// The stream ends at `offset`. The other direction continues.
        Fin = 4,
        /// All before `offset` has arrived ([`TunnelAck`]).
        Ack = 5,
        /// Aborts the connection in both directions ([`TunnelReset`]).
        Reset = 6,
        /// A liveness check, and the first frame on a lane. `offset` is opaque to the receiver.
        Ping = 7,
        /// The reply to a ping, which echoes `offset`. It confirms that all frames before the ping were processed.
        Pong = 8,
        /// Asks the peer to dial stripe lanes until `offset` of them are open. The numbers 9 and 10 are not used.
        Stripes = 11,
    }
}

records! {
    /// Requests a connection. Up to [`TUNNEL_INITIAL_WINDOW`] bytes of data may follow immediately.
    pub struct TunnelOpen<'a> {
        /// Bytes that the acceptor may send before the first acknowledgement.
        pub credit: u64,
        /// `host:port`, as the opener's operator wrote it.
        pub target: &'a [u8],
    }

    /// The credit that accompanies the acknowledged offset in the header.
    pub struct TunnelAck {
        /// Offset that the sender may send up to.
        pub credit: u64,
    }

    /// The reason for a reset.
    pub struct TunnelReset<'a> {
        /// The error code. [`ErrorCode::Ok`] means that the connection closed cleanly and has been removed.
        pub code: ErrorCode,
        /// A message for the user.
        pub text: &'a [u8],
    }
}

/// Set when the sender of the frame numbered the connection.
pub const TUNNEL_FLAG_OPENER: u8 = 1;

/// For data: the sender has more but no credit, or a striped connection has half of its window in flight. A receiver
/// that keeps up grows the window.
pub const TUNNEL_FLAG_BLOCKED: u8 = 2;

/// For data: the payload is a compressed block ([`super::BlockHeader`]), and `offset` refers to its decoded bytes.
pub const TUNNEL_FLAG_COMPRESSED: u8 = 4;

/// Bytes of a [`TunnelHeader`].
pub const TUNNEL_HEADER_BYTES: usize = 24;

/// Maximum payload of a frame. With its header, it fills one TLS record (RFC 8446 §5.1).
pub const TUNNEL_PAYLOAD_MAX: usize = (1 << 14) - TUNNEL_HEADER_BYTES;

/// Bytes that the opener may send before the acceptor's first acknowledgement.
pub const TUNNEL_INITIAL_WINDOW: u64 = 64 * 1024;

/// Longest target: the longest name (RFC 1035 §2.3.4), brackets, colon and port.
pub const TUNNEL_TARGET_MAX: usize = 262;

/// Longest text of a reset.
pub const TUNNEL_TEXT_MAX: usize = 512;

/// The header of a tunnel frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelHeader {
    /// The frame's type.
    pub kind: TunnelKind,
    /// `TUNNEL_FLAG_*`.
    pub flags: u8,
    /// Bytes of payload.
    pub length: u16,
    /// The connection number that its opener assigned; 0 for lane frames.
    pub connection: u32,
    /// See [`TunnelKind`].
    pub offset: u64,
    /// CRC-32C of the payload.
    pub payload_crc: u32,
}

impl TunnelHeader {
    /// Writes the header with its own checksum.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; TUNNEL_HEADER_BYTES] {
        let mut bytes = [0; TUNNEL_HEADER_BYTES];
        bytes[0] = self.kind as u8;
        bytes[1] = self.flags;
        bytes[2..4].copy_from_slice(&self.length.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.connection.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.offset.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.payload_crc.to_le_bytes());
        let crc = checksum(&bytes[..20]);
        bytes[20..24].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads and checks a header.
    ///
    /// # Errors
    /// A checksum that does not match, an unknown kind or flag, or a length above [`TUNNEL_PAYLOAD_MAX`].
    pub fn from_bytes(bytes: &[u8; TUNNEL_HEADER_BYTES]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let (kind, flags) = (reader.u8()?, reader.u8()?);
        let mut header = Self {
            kind: TunnelKind::Ping,
            flags,
            length: reader.u16()?,
            connection: reader.u32()?,
            offset: reader.u64()?,
            payload_crc: reader.u32()?,
        };
        if reader.u32()? != checksum(&bytes[..20]) {
            return Err(CodecError::Checksum { what: "tunnel frame header" });
        }
        header.kind = TunnelKind::decode(&[kind])?;
        if flags & !(TUNNEL_FLAG_OPENER | TUNNEL_FLAG_BLOCKED | TUNNEL_FLAG_COMPRESSED) != 0 {
            return Err(CodecError::Unknown { field: "tunnel frame flags", value: u64::from(flags) });
        }
        if usize::from(header.length) > TUNNEL_PAYLOAD_MAX {
            return Err(CodecError::TooLarge {
                field: "tunnel frame length",
                value: u64::from(header.length),
                max: TUNNEL_PAYLOAD_MAX as u64,
            });
        }
        Ok(header)
    }
}

/// A frame, borrowed from received bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelFrame<'a> {
    /// Its header.
    pub header: TunnelHeader,
    /// Its payload, verified against the header's checksum.
    pub payload: &'a [u8],
}

impl<'a> TunnelFrame<'a> {
    /// Decodes the frame at the front of `bytes`. Returns `None` while it is incomplete.
    ///
    /// # Errors
    /// Any [`CodecError`], as soon as the available bytes cannot be the start of a valid frame.
    pub fn decode_front(bytes: &'a [u8]) -> Result<Option<Self>, CodecError> {
        let Some((head, rest)) = bytes.split_first_chunk() else { return Ok(None) };
        let header = TunnelHeader::from_bytes(head)?;
        let Some(payload) = rest.get(..usize::from(header.length)) else { return Ok(None) };
        if checksum(payload) != header.payload_crc {
            return Err(CodecError::Checksum { what: "tunnel frame payload" });
        }
        Ok(Some(Self { header, payload }))
    }

    /// Bytes of the whole frame.
    #[must_use]
    pub fn length(&self) -> usize {
        TUNNEL_HEADER_BYTES + self.payload.len()
    }
}

/// Writes the header in front of a payload of `length` bytes that is already in `bytes`, after the space for the
/// header. Returns the frame's length.
///
/// # Errors
/// [`CodecError::BufferTooSmall`] if `bytes` is too short, [`CodecError::TooLarge`] above [`TUNNEL_PAYLOAD_MAX`].
pub fn write_tunnel_header(
    kind: TunnelKind,
    flags: u8,
    connection: u32,
    offset: u64,
    length: usize,
    bytes: &mut [u8],
) -> Result<usize, CodecError> {
    if length > TUNNEL_PAYLOAD_MAX {
        return Err(CodecError::TooLarge {
            field: "tunnel frame length",
            value: length as u64,
            max: TUNNEL_PAYLOAD_MAX as u64,
        });
    }
    let (head, body) = bytes.split_first_chunk_mut().ok_or(CodecError::BufferTooSmall)?;
    let payload_crc = checksum(body.get(..length).ok_or(CodecError::BufferTooSmall)?);
    // The check above ensures that the length fits a `u16`.
    let header = TunnelHeader { kind, flags, length: length as u16, connection, offset, payload_crc };
    *head = header.to_bytes();
    Ok(TUNNEL_HEADER_BYTES + length)
}

/// Writes a complete frame with an encoded payload, and returns its length.
///
/// # Errors
/// As [`write_tunnel_header`].
pub fn tunnel_frame<'a>(
    kind: TunnelKind,
    flags: u8,
    connection: u32,
    offset: u64,
    payload: &impl Encoded<'a>,
    bytes: &mut [u8],
) -> Result<usize, CodecError> {
    let mut writer = Writer::new(bytes.get_mut(TUNNEL_HEADER_BYTES..).ok_or(CodecError::BufferTooSmall)?);
    payload.write(&mut writer)?;
    let length = writer.written();
    write_tunnel_header(kind, flags, connection, offset, length, bytes)
}

#[cfg(test)]
mod tests {
    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

    use super::*;

    fn samples() -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        let mut bytes = [0; 256];
        let mut keep = |length: Result<usize, CodecError>, bytes: &[u8]| {
            all.push(bytes[..length.expect("fits")].to_vec());
        };
        let open = TunnelOpen { credit: 65_536, target: b"127.0.0.1:5432" };
        keep(tunnel_frame(TunnelKind::Open, 1, 7, 0, &open, &mut bytes), &bytes);
        keep(write_tunnel_header(TunnelKind::Accept, 0, 7, 0, 0, &mut bytes), &bytes);
        bytes[TUNNEL_HEADER_BYTES..][..5].copy_from_slice(b"hello");
        keep(write_tunnel_header(TunnelKind::Data, 3, 7, 0x0102_0304_0506, 5, &mut bytes), &bytes);
        keep(write_tunnel_header(TunnelKind::Fin, 1, 7, 5, 0, &mut bytes), &bytes);
        keep(tunnel_frame(TunnelKind::Ack, 0, 7, 6, &TunnelAck { credit: 99 }, &mut bytes), &bytes);
        let reset = TunnelReset { code: ErrorCode::Forbidden, text: b"see tunnels.allow" };
        keep(tunnel_frame(TunnelKind::Reset, 0, 7, 0, &reset, &mut bytes), &bytes);
        keep(write_tunnel_header(TunnelKind::Ping, 0, 0, 42, 0, &mut bytes), &bytes);
        all
    }

    #[test]
    fn frames_round_trip_and_prefixes_are_incomplete() {
        for bytes in samples() {
            let frame = TunnelFrame::decode_front(&bytes).expect("sound").expect("whole");
            assert_eq!(frame.length(), bytes.len());
            assert_eq!(frame.header.to_bytes()[..], bytes[..TUNNEL_HEADER_BYTES]);
            for end in 0..bytes.len() {
                assert_eq!(TunnelFrame::decode_front(&bytes[..end]), Ok(None), "first {end} bytes");
            }
        }
    }

    #[test]
    fn payloads_are_read_as_they_were_written() {
        let samples = samples();
        let payload = |index: usize| TunnelFrame::decode_front(&samples[index]).unwrap().unwrap().payload;
        let open = TunnelOpen { credit: 65_536, target: b"127.0.0.1:5432" };
        assert_eq!(TunnelOpen::decode(payload(0)), Ok(open));
        assert_eq!(payload(2), b"hello");
        assert_eq!(TunnelAck::decode(payload(4)), Ok(TunnelAck { credit: 99 }));
        assert_eq!(
            TunnelReset::decode(payload(5)),
            Ok(TunnelReset { code: ErrorCode::Forbidden, text: b"see tunnels.allow" })
        );
    }

    #[test]
    fn every_flipped_bit_is_found() {
        for original in samples() {
            for bit in 0..original.len() * 8 {
                let mut bytes = original.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                // A corrupted length fails the header checksum, so the decoder never waits for more bytes.
                assert!(TunnelFrame::decode_front(&bytes).is_err(), "bit {bit}");
            }
        }
    }

    #[test]
    fn invalid_headers_are_refused() {
        let valid = TunnelHeader {
            kind: TunnelKind::Data,
            flags: 0,
            length: 0,
            connection: 1,
            offset: 0,
            payload_crc: 0,
        };
        let flags = TunnelHeader { flags: 8, ..valid };
        assert!(matches!(TunnelHeader::from_bytes(&flags.to_bytes()), Err(CodecError::Unknown { .. })));
        let long = TunnelHeader { length: TUNNEL_PAYLOAD_MAX as u16 + 1, ..valid };
        assert!(matches!(TunnelHeader::from_bytes(&long.to_bytes()), Err(CodecError::TooLarge { .. })));
        let mut kind = valid.to_bytes();
        kind[0] = 99;
        let crc = checksum(&kind[..20]);
        kind[20..].copy_from_slice(&crc.to_le_bytes());
        assert!(matches!(TunnelHeader::from_bytes(&kind), Err(CodecError::Unknown { .. })));
        let room = TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX + 1;
        let sealed =
            write_tunnel_header(TunnelKind::Data, 0, 1, 0, TUNNEL_PAYLOAD_MAX + 1, &mut vec![0; room]);
        assert!(matches!(sealed, Err(CodecError::TooLarge { .. })));
    }

    #[test]
    fn mutated_payloads_never_panic_and_valid_ones_round_trip() {
        let samples = samples();
        for seed in 1..=20_000_u64 {
            let mut random = SplitMix64::seed_from_u64(seed);
            let sample = &samples[(random.next_u64() % samples.len() as u64) as usize];
            let mut payload = sample[TUNNEL_HEADER_BYTES..].to_vec();
            for _ in 0..=random.next_u64() % 3 {
                let at = (random.next_u64() % (payload.len() as u64 + 1)) as usize;
                match random.next_u64() % 3 {
                    0 => payload.truncate(at),
                    1 => payload.insert(at, random.next_u64() as u8),
                    _ => payload.iter_mut().skip(at).take(1).for_each(|byte| *byte = byte.wrapping_add(1)),
                }
            }
            let mut again = [0; 512];
            let length = if let Ok(open) = TunnelOpen::decode(&payload) {
                open.encode(&mut again)
            } else if let Ok(reset) = TunnelReset::decode(&payload) {
                reset.encode(&mut again)
            } else if let Ok(ack) = TunnelAck::decode(&payload) {
                ack.encode(&mut again)
            } else {
                continue;
            };
            assert_eq!(&again[..length.expect("fits")], &payload[..], "seed {seed}");
        }
    }
}
