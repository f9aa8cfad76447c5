//! The lane handshake: the dialler sends one [`Hello`], and the acceptor replies with [`Welcome`] or [`Refuse`]. If
//! both have [`FEATURE_RDMA`], each then sends one [`QueuePairInfo`] or [`RdmaDeclined`], the dialler first.
//!
//! ```text
//! magic "DWCP" │ u16 length of what follows │ u8 kind │ fields …
//! ```
//! The dataplane's connector runs it inside TLS, before any frame. A later version may append fields to a message.
//! Unknown trailing fields are skipped, so that any two versions can agree, or refuse with a clear reason.
//!
//! The handshake is the only place that checks the peer's release; see [`speaks_protocol`].
use super::PathLabel;
use super::rdma::{QueuePairInfo, RdmaDeclined};
use crate::codec::{CodecError, Encoded, Reader, Writer, messages, records};

messages! {
    /// A handshake message.
    pub enum HandshakeMessage<'a> {
        /// From the dialler.
        Hello(Hello) = 1,
        /// From the acceptor: the lane is established.
        Welcome(Welcome) = 2,
        /// From the acceptor: the lane is refused.
        Refuse(Refuse<'a>) = 3,
        /// From either side: its queue pair.
        Pair(QueuePairInfo) = 4,
        /// From either side: there will be no queue pair.
        RdmaDeclined(RdmaDeclined<'a>) = 5,
    }
}

records! {
    /// The inclusive range of protocol versions that a node supports.
    pub struct VersionRange {
        /// Oldest.
        pub min: u16,
        /// Newest.
        pub max: u16,
    }

    /// The dialler's request.
    pub struct Hello {
        /// Versions that the dialler supports.
        pub versions: VersionRange,
        /// Feature bits that the dialler understands; unknown bits are ignored.
        pub features: u64,
        /// The random incarnation ID of the dialling dataplane.
        pub instance: u64,
        /// An opaque value from the requester of the dial.
        pub token: u64,
        /// 1 = continue in plaintext after the handshake, if the acceptor agrees.
        pub plaintext: bool,
        /// The maximum chunk payload that the dialler accepts.
        pub chunk_length_max: u32,
        /// The lane's path; `None` if the dialler uses only one path at a time.
        pub path: Option<PathLabel>,
    }

    /// The acceptor's reply.
    pub struct Welcome {
        /// The negotiated version.
        pub version: u16,
        /// Feature bits that both understand.
        pub features: u64,
        /// The random incarnation ID of the accepting dataplane.
        pub instance: u64,
        /// 1 = the bytes after this message are plaintext. It is set only if the dialler requested it.
        pub plaintext: bool,
        /// The maximum chunk payload that the acceptor accepts.
        pub chunk_length_max: u32,
        /// The lane's path; `None` if either side uses only one path at a time.
        pub path: Option<PathLabel>,
    }

    /// The acceptor's refusal.
    pub struct Refuse<'a> {
        /// The reason code: [`REFUSE_VERSION`], [`REFUSE_CLONE`], [`REFUSE_STALE_INCARNATION`], or one of a later
        /// version.
        pub code: u16,
        /// Versions that the acceptor supports.
        pub versions: VersionRange,
        /// The reason for the user, in UTF-8, as far as it fits a handshake message.
        pub text: &'a [u8],
    }
}

/// The versions that this build advertises.
pub const VERSIONS: VersionRange =
    VersionRange { min: *super::VERSIONS.start(), max: *super::VERSIONS.end() };

/// The feature bits of the protocol. Every node announces all of them, and requires all of them from its peer. A single
/// one has no meaning here, but release 0.6.0 tests each of them, so none may be dropped or reused.
pub const PROTOCOL_FEATURES: u64 = 0x3f00_f100_480f_0fb8;

/// The first release that announces [`PROTOCOL_FEATURES`].
pub const OLDEST_PEER: &str = "0.6.0";

/// Whether a node with these feature bits speaks the protocol. The version number cannot tell, because the releases before
/// [`OLDEST_PEER`] announce the same one.
#[must_use]
pub const fn speaks_protocol(features: u64) -> bool {
    features & PROTOCOL_FEATURES == PROTOCOL_FEATURES
}

/// Feature bits: the lane carries tunnel frames ([`super::TunnelFrame`]) instead of job frames. The dialler sets them, and
/// the acceptor repeats them. As in [`PROTOCOL_FEATURES`], they always appear together.
pub const FEATURE_TUNNEL: u64 = 1 | 1 << 2 | 1 << 23;

/// Feature bit of a tunnel lane: it is a stripe lane, which carries only the data of bulk connections, pings and pongs.
pub const FEATURE_STRIPE_LANE: u64 = 1 << 24;

/// Feature bit: the lane carries the frames of [`super::swarm`] instead of job frames.
pub const FEATURE_SWARM: u64 = 1 << 12;

/// Feature bit: the connection carries the messages of [`super::signalling`] instead of frames.
pub const FEATURE_SIGNALLING: u64 = 1 << 52;

/// Feature bit: this side has an RDMA device for the lane and wants to use it. After a `Welcome` with this bit, the
/// dialler sends its [`QueuePairInfo`] and the acceptor replies with its own. An [`RdmaDeclined`] from either side
/// keeps the lane on TCP.
pub const FEATURE_RDMA: u64 = 2;

/// Optional feature bit: this end signs a proof of delivery for [`super::SyncFlag::Proof`]. Such a job is refused otherwise.
pub const FEATURE_PROOFS: u64 = 1 << 53;

/// Optional feature bit: this end accepts [`super::ListRecord::Snapshot`] and [`super::ListRecord::Schedule`]. A job with
/// either is refused otherwise.
pub const FEATURE_SNAPSHOTS: u64 = 1 << 54;

/// Optional feature bit: this end accepts [`super::ListRecord::LongList`]. A job with such a list is refused otherwise.
pub const FEATURE_LONG_LISTS: u64 = 1 << 55;

/// Optional feature bit: this end accepts a further announcement of an object whose source has changed; see
/// [`super::ObjectDone::REREAD`]. It also honours [`super::SyncFlag::AllowChangingNewFiles`] and
/// [`super::TreeOptions::KEEPS_PREFIX`], and reads [`super::AttachmentKind::Receipts`].
pub const FEATURE_CHANGING_FILES: u64 = 1 << 62;

/// Optional feature bit: this end accepts packs with a [`super::FileListHead`], and offers of files of any size.
pub const FEATURE_FILE_LISTS: u64 = 1 << 63;

/// [`Refuse`] code: there is no common version, or the dialler lacks [`PROTOCOL_FEATURES`].
pub const REFUSE_VERSION: u16 = 1;

/// [`Refuse`] code: another process uses the dialler's identity, and both are known to be running.
pub const REFUSE_CLONE: u16 = 2;

/// [`Refuse`] code: as [`REFUSE_CLONE`], but one of the two may be a previous incarnation that has exited.
pub const REFUSE_STALE_INCARNATION: u16 = 3;

/// Maximum size of a handshake message, including its header.
pub const HANDSHAKE_MESSAGE_MAX: usize = 1024;

/// The first bytes of every handshake message.
pub const MAGIC: [u8; 4] = *b"DWCP";

const HEAD_LENGTH: usize = MAGIC.len() + 2;

impl VersionRange {
    /// The newest version in both ranges.
    #[must_use]
    pub fn common(self, other: Self) -> Option<u16> {
        let newest = self.max.min(other.max);
        (newest >= self.min.max(other.min)).then_some(newest)
    }
}

impl core::fmt::Display for VersionRange {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}..{}", self.min, self.max)
    }
}

impl<'a> HandshakeMessage<'a> {
    /// Writes the message with its header, and returns its length.
    ///
    /// # Errors
    /// [`CodecError::BufferTooSmall`] if `bytes` is too short, [`CodecError::TooLarge`] above
    /// [`HANDSHAKE_MESSAGE_MAX`].
    pub fn encode_framed(&self, bytes: &mut [u8]) -> Result<usize, CodecError> {
        let (head, body) = bytes.split_at_mut_checked(HEAD_LENGTH).ok_or(CodecError::BufferTooSmall)?;
        let length = self.encode(body)?;
        let framed = HEAD_LENGTH + length;
        if framed > HANDSHAKE_MESSAGE_MAX {
            return Err(too_large(framed));
        }
        let mut writer = Writer::new(head);
        writer.bytes(&MAGIC)?;
        writer.u16(u16::try_from(length).map_err(|_| too_large(framed))?)?;
        Ok(framed)
    }

    /// Reads one message from the front of `bytes`, and returns it with its length. Returns `None` while it is
    /// incomplete.
    ///
    /// # Errors
    /// Any [`CodecError`], as soon as the available bytes cannot be the start of a valid message.
    pub fn decode_framed(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, CodecError> {
        let known = bytes.len().min(MAGIC.len());
        if bytes[..known] != MAGIC[..known] {
            return Err(CodecError::Unknown { field: "magic", value: magic_value(&bytes[..known]) });
        }
        let mut reader = Reader::new(&bytes[known..]);
        let Ok(length) = reader.u16() else { return Ok(None) };
        let framed = HEAD_LENGTH + usize::from(length);
        if framed > HANDSHAKE_MESSAGE_MAX {
            return Err(too_large(framed));
        }
        let Ok(body) = reader.bytes(usize::from(length)) else { return Ok(None) };
        let message = Self::read(&mut Reader::new(body))?;
        Ok(Some((message, framed)))
    }
}

fn too_large(framed: usize) -> CodecError {
    CodecError::TooLarge {
        field: "handshake message",
        value: framed as u64,
        max: HANDSHAKE_MESSAGE_MAX as u64,
    }
}

fn magic_value(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

    use super::*;

    const HELLO: Hello = Hello {
        versions: VersionRange { min: 1, max: 3 },
        features: 0x05,
        instance: 0x1122_3344_5566_7788,
        token: 9,
        plaintext: true,
        chunk_length_max: 1 << 20,
        path: None,
    };
    const WELCOME: Welcome = Welcome {
        version: 2,
        features: 1,
        instance: 7,
        plaintext: false,
        chunk_length_max: 1 << 19,
        path: None,
    };

    const PAIR: QueuePairInfo = QueuePairInfo {
        queue_pair: 5,
        packet_sequence: 9,
        gid: [7; 16],
        lid: 0,
        mtu: 4096,
        memory_address: 4096,
        memory_key: 1,
        slots: 16,
        slot_bytes: 4096,
        bulk: None,
    };

    fn framed(message: &HandshakeMessage<'_>) -> Vec<u8> {
        let mut bytes = [0; HANDSHAKE_MESSAGE_MAX];
        let length = message.encode_framed(&mut bytes).expect("fits");
        bytes[..length].to_vec()
    }

    fn refuse() -> HandshakeMessage<'static> {
        let versions = VersionRange { min: 4, max: 5 };
        HandshakeMessage::Refuse(Refuse { code: REFUSE_VERSION, versions, text: b"speaks 4..5, not 1..3" })
    }

    #[test]
    fn handshake_messages_round_trip() {
        let unpaired = HandshakeMessage::RdmaDeclined(RdmaDeclined { text: b"no device" });
        let pair = HandshakeMessage::Pair(PAIR);
        for message in
            [HandshakeMessage::Hello(HELLO), HandshakeMessage::Welcome(WELCOME), refuse(), pair, unpaired]
        {
            let bytes = framed(&message);
            assert_eq!(HandshakeMessage::decode_framed(&bytes), Ok(Some((message, bytes.len()))));
        }
    }

    #[test]
    fn layout_of_hello_is_pinned() {
        let golden = [
            b'D', b'W', b'C', b'P', 34, 0, 1, // head, kind
            1, 0, 3, 0, // versions
            5, 0, 0, 0, 0, 0, 0, 0, // features
            0x88, 0x77, 0x66, 0x55, 0x44, 0x33, 0x22, 0x11, // instance
            9, 0, 0, 0, 0, 0, 0, 0, // token
            1, // clear
            0, 0, 0x10, 0, // chunk_length_max
        ];
        assert_eq!(framed(&HandshakeMessage::Hello(HELLO)), golden);
    }

    #[test]
    fn layout_of_the_replies_is_pinned() {
        let welcome = [
            b'D', b'W', b'C', b'P', 24, 0, 2, // head, kind
            2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, // version, features, instance
            0, 0, 0, 8, 0, // clear, chunk_length_max
        ];
        assert_eq!(framed(&HandshakeMessage::Welcome(WELCOME)), welcome);
        let refused = framed(&refuse());
        assert_eq!(refused[..15], [b'D', b'W', b'C', b'P', 30, 0, 3, 1, 0, 4, 0, 5, 0, 21, 0]);
        assert_eq!(&refused[15..], b"speaks 4..5, not 1..3");
    }

    #[test]
    fn every_prefix_is_incomplete() {
        let bytes = framed(&refuse());
        for end in 0..bytes.len() {
            assert_eq!(HandshakeMessage::decode_framed(&bytes[..end]), Ok(None), "first {end} bytes");
        }
    }

    #[test]
    fn fields_of_a_later_version_are_skipped() {
        let path = Some(PathLabel { number: 0x0102_0304, is_standby: true, limit_bytes_per_s: 0 });
        let hello = HandshakeMessage::Hello(Hello { path, ..HELLO });
        let mut bytes = framed(&hello);
        assert_eq!(bytes[framed(&HandshakeMessage::Hello(HELLO)).len()..], [4, 3, 2, 1, 1]);
        bytes.extend_from_slice(b"later");
        bytes[4] += 5;
        assert_eq!(HandshakeMessage::decode_framed(&bytes), Ok(Some((hello, bytes.len()))));
    }

    #[test]
    fn a_limit_follows_the_label() {
        let path = Some(PathLabel { number: 1, is_standby: false, limit_bytes_per_s: 0x0203 });
        let hello = HandshakeMessage::Hello(Hello { path, ..HELLO });
        let bytes = framed(&hello);
        assert_eq!(
            bytes[framed(&HandshakeMessage::Hello(HELLO)).len()..],
            [1, 0, 0, 0, 0, 3, 2, 0, 0, 0, 0, 0, 0]
        );
        assert_eq!(HandshakeMessage::decode_framed(&bytes), Ok(Some((hello, bytes.len()))));
    }

    #[test]
    fn invalid_handshake_is_refused_early() {
        assert!(HandshakeMessage::decode_framed(b"G").is_err());
        assert!(HandshakeMessage::decode_framed(b"DWCQ").is_err());
        let oversized = [b'D', b'W', b'C', b'P', 0xff, 0xff];
        assert!(matches!(HandshakeMessage::decode_framed(&oversized), Err(CodecError::TooLarge { .. })));
        let unknown_kind = [b'D', b'W', b'C', b'P', 1, 0, 9];
        assert!(matches!(HandshakeMessage::decode_framed(&unknown_kind), Err(CodecError::Unknown { .. })));
    }

    #[test]
    fn newest_common_version_wins() {
        let range = |min, max| VersionRange { min, max };
        assert_eq!(range(1, 3).common(range(2, 5)), Some(3));
        assert_eq!(range(2, 5).common(range(1, 3)), Some(3));
        assert_eq!(range(1, 1).common(range(1, 1)), Some(1));
        assert_eq!(range(1, 2).common(range(3, 4)), None);
        assert_eq!(range(5, 1).common(range(1, 5)), None);
    }

    #[test]
    fn mutated_messages_never_panic_and_valid_ones_round_trip() {
        let originals = [
            framed(&HandshakeMessage::Hello(HELLO)),
            framed(&HandshakeMessage::Welcome(WELCOME)),
            framed(&refuse()),
            framed(&HandshakeMessage::Pair(PAIR)),
        ];
        for seed in 1..=20_000_u64 {
            let mut random = SplitMix64::seed_from_u64(seed);
            let mut bytes = originals[(random.next_u64() % 4) as usize].clone();
            for _ in 0..=random.next_u64() % 4 {
                let at = (random.next_u64() % bytes.len() as u64) as usize;
                match random.next_u64() % 4 {
                    0 => bytes[at] ^= 1 << (random.next_u64() % 8),
                    1 => bytes[at] = random.next_u64() as u8,
                    2 => bytes.truncate(at.max(1)),
                    _ => bytes.insert(at, random.next_u64() as u8),
                }
            }
            let Ok(Some((message, taken))) = HandshakeMessage::decode_framed(&bytes) else { continue };
            assert!(taken <= bytes.len(), "seed {seed}");
            let again = framed(&message);
            assert_eq!(
                HandshakeMessage::decode_framed(&again),
                Ok(Some((message, again.len()))),
                "seed {seed}"
            );
        }
    }
}
