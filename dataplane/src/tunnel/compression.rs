//! Compresses tunnelled data frame by frame. It does so only if compression is configured and the lane's socket is
//! full, since the data would wait anyway, and it backs off on incompressible connections. With Zstandard, a
//! connection's history is the context. [`super::peer`] applies this between the core and its lanes, so the core sees
//! only uncompressed frames.
use std::collections::HashMap;

use dwcp_abi::codec::CodecError;
use dwcp_abi::ipc::Transport;
use dwcp_abi::wire::{
    BLOCK_HEADER_BYTES, BlockCodec, BlockHeader, TUNNEL_FLAG_COMPRESSED, TUNNEL_FLAG_OPENER,
    TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, TunnelFrame, TunnelHeader, TunnelKind, write_tunnel_header,
};
use dwcp_compression::{
    Baseline, Choice, DecodeError, Decoder, Encoded, Encoder, Limits, MemoryBaseline, SingleBaseline,
    encoded_length_max,
};

use super::history::{Key, LaneContext};

/// Compresses and decompresses frames.
pub(super) struct Compressor {
    encoder: Encoder,
    decoder: Decoder,
    choice: Option<Choice>,
    coded: Vec<u8>,
    plain: Vec<u8>,
    /// Backoff state by connection. It is cleared when it grows too large.
    connections: HashMap<Key, Backoff>,
}

/// Backoff for a connection whose data does not compress.
#[derive(Debug, Default, Clone, Copy)]
struct Backoff {
    /// Frames to send without trying to compress them.
    skip: u16,
    /// What `skip` will be after the next failure.
    penalty: u16,
}

/// Why a compressed frame is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecompressError {
    #[error("invalid compressed frame: {0}")]
    Header(#[from] CodecError),
    #[error("invalid compressed frame: {0}")]
    Block(#[from] DecodeError),
}

impl Compressor {
    pub(super) fn new() -> Self {
        let Ok(limits) = Limits::new(TUNNEL_PAYLOAD_MAX as u32, RATIO_MIN_THOUSANDTHS) else {
            unreachable!("a frame is shorter than the longest block, and the ratio is within its bounds");
        };
        Self {
            encoder: Encoder::new(limits),
            decoder: Decoder::new(limits),
            choice: None,
            coded: vec![0; encoded_length_max(TUNNEL_PAYLOAD_MAX)],
            plain: vec![0; TUNNEL_PAYLOAD_MAX],
            connections: HashMap::new(),
        }
    }

    /// Applies the configuration. The configured zstd level is ignored, because interactive data must not wait for it.
    pub(super) fn configure(&mut self, transport: &Transport) {
        self.choice = match transport.codec {
            1 => Some(Choice::LZ4),
            2 => Some(Choice::SNAPPY),
            3 => Some(Choice::new(BlockCodec::Zstd, 1).unwrap_or(Choice::LZ4)),
            _ => None,
        };
    }

    /// Compresses the frame at the start of `bytes` in place if that makes it smaller, and returns its length.
    pub(super) fn encode(&mut self, bytes: &mut [u8], length: usize, context: &mut LaneContext) -> usize {
        let Some(choice) = self.choice else { return length };
        let Some(frame) = TunnelFrame::decode_front(&bytes[..length]).ok().flatten() else { return length };
        let TunnelHeader { kind, flags, connection, offset, .. } = frame.header;
        let key = (flags & TUNNEL_FLAG_OPENER, connection);
        if kind != TunnelKind::Data {
            return length;
        }
        let history = context.sent.of(key);
        let Some(encoded) = self.encode_with_history(key, history, frame.payload, choice) else {
            return length;
        };
        context.sent.append(key, frame.payload);
        let block = &self.coded[..encoded.length];
        bytes[TUNNEL_HEADER_BYTES..][..block.len()].copy_from_slice(block);
        // The block is shorter than the payload that it replaces, so it fits.
        write_tunnel_header(kind, flags | TUNNEL_FLAG_COMPRESSED, connection, offset, block.len(), bytes)
            .unwrap_or(length)
    }

    /// Compresses a payload with the connection's history as context, unless it is too short or backing off.
    fn encode_with_history(
        &mut self,
        key: Key,
        history: &[u8],
        plain: &[u8],
        choice: Choice,
    ) -> Option<Encoded> {
        let least = if history.is_empty() { PAYLOAD_MIN } else { PAYLOAD_WITH_HISTORY_MIN };
        if plain.len() < least {
            return None;
        }
        if self.connections.len() >= CONNECTIONS_MAX {
            self.connections.clear();
        }
        let backoff = self.connections.entry(key).or_default();
        if backoff.skip > 0 {
            backoff.skip -= 1;
            return None;
        }
        let encoded = if history.is_empty() || choice.codec() != BlockCodec::Zstd {
            self.encoder.encode(plain, choice, &mut self.coded)
        } else {
            self.encoder.encode_after(plain, &MemoryBaseline::new(history), choice, &mut self.coded)
        };
        let encoded = encoded.ok().filter(|encoded| encoded.codec != BlockCodec::Raw);
        (backoff.skip, backoff.penalty) = match encoded {
            Some(_) => (0, 0),
            None => (backoff.penalty, (backoff.penalty * 2 + 1).min(PENALTY_MAX)),
        };
        encoded
    }

    /// Decompresses a frame.
    pub(super) fn decode<'a>(
        &'a mut self,
        frame: &TunnelFrame<'a>,
        context: &mut LaneContext,
    ) -> Result<TunnelFrame<'a>, DecompressError> {
        if frame.header.flags & TUNNEL_FLAG_COMPRESSED == 0 {
            return Ok(*frame);
        }
        let head = frame.payload.first_chunk::<BLOCK_HEADER_BYTES>().ok_or(CodecError::Truncated)?;
        // The decoder validates the length against its limits.
        let BlockHeader { plain_length, codec, .. } = BlockHeader::from_bytes(head)?;
        let key = (frame.header.flags & TUNNEL_FLAG_OPENER, frame.header.connection);
        let history = (codec == BlockCodec::Reference).then(|| MemoryBaseline::new(context.received.of(key)));
        let known = SingleBaseline(history.as_ref().map(|history| history as &dyn Baseline), None);
        let count = self.decoder.decode_with(frame.payload, plain_length, &known, &mut self.plain)?;
        context.received.append(key, &self.plain[..count]);
        let flags = frame.header.flags & !TUNNEL_FLAG_COMPRESSED;
        // The decoder's limits keep the length within a `u16`.
        let header = TunnelHeader { flags, length: count as u16, ..frame.header };
        Ok(TunnelFrame { header, payload: &self.plain[..count] })
    }
}

/// A lower ratio is not worth the receiver's CPU time.
const RATIO_MIN_THOUSANDTHS: u32 = 1100;
/// Smaller frames are mostly headers.
const PAYLOAD_MIN: usize = 512;
/// The minimum payload if the connection has history.
const PAYLOAD_WITH_HISTORY_MIN: usize = 128;
/// Skips about a megabyte before the next attempt.
const PENALTY_MAX: u16 = 63;
const CONNECTIONS_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime_config::RuntimeConfig;

    fn frame(payload: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
        bytes[TUNNEL_HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
        let length = write_tunnel_header(TunnelKind::Data, 1, 7, 99, payload.len(), &mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    fn compressor(codec: u8) -> Compressor {
        let mut compressor = Compressor::new();
        compressor.configure(&Transport { codec, ..RuntimeConfig::default().transport });
        compressor
    }

    #[test]
    fn compressible_frames_round_trip_and_others_stay_uncompressed() {
        let text: Vec<u8> =
            b"select * from accounts where id = ".iter().copied().cycle().take(16_000).collect();
        let random: Vec<u8> = (0..4000_u32)
            .flat_map(|word| blake3::hash(&word.to_le_bytes()).as_bytes()[..4].to_vec())
            .collect();
        for codec in [1, 2, 3] {
            let mut compressor = compressor(codec);
            let mut bytes = frame(&text);
            let plain_length = bytes.len();
            let length = compressor.encode(&mut bytes, plain_length, &mut LaneContext::default());
            assert!(length < plain_length / 2, "{length} of {plain_length}");
            let coded = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap();
            let decoded = compressor.decode(&coded, &mut LaneContext::default()).unwrap();
            assert_eq!((decoded.payload, decoded.header.offset), (&text[..], 99));
            assert_eq!((decoded.header.flags, usize::from(decoded.header.length)), (1, text.len()));
            let mut bytes = frame(&random);
            let length = bytes.len();
            assert_eq!(compressor.encode(&mut bytes, length, &mut LaneContext::default()), length);
            let mut bytes = frame(&text[..100]);
            let length = bytes.len();
            assert_eq!(
                compressor.encode(&mut bytes, length, &mut LaneContext::default()),
                length,
                "too small"
            );
        }
        let mut bytes = frame(&text);
        let length = bytes.len();
        assert_eq!(
            compressor(0).encode(&mut bytes, length, &mut LaneContext::default()),
            length,
            "not configured"
        );
    }

    #[test]
    fn an_incompressible_connection_backs_off_exponentially() {
        let random: Vec<u8> = (0..1000_u32)
            .flat_map(|word| blake3::hash(&word.to_le_bytes()).as_bytes()[..4].to_vec())
            .collect();
        let mut compressor = compressor(1);
        let mut tried = 0;
        for _ in 0..1000 {
            let skip = compressor.connections.get(&(1, 7)).map_or(0, |backoff| backoff.skip);
            tried += u32::from(skip == 0);
            let mut bytes = frame(&random);
            let length = bytes.len();
            compressor.encode(&mut bytes, length, &mut LaneContext::default());
        }
        assert!((7..30).contains(&tried), "{tried}");
    }

    #[test]
    fn damaged_blocks_are_refused() {
        let text = vec![b'x'; 16_000];
        let mut sender = compressor(1);
        let mut bytes = frame(&text);
        let length = bytes.len();
        let length = sender.encode(&mut bytes, length, &mut LaneContext::default());
        for at in TUNNEL_HEADER_BYTES..length {
            let mut damaged = bytes[..length].to_vec();
            damaged[at] ^= 0x41;
            let count = length - TUNNEL_HEADER_BYTES;
            write_tunnel_header(TunnelKind::Data, 1 | TUNNEL_FLAG_COMPRESSED, 7, 99, count, &mut damaged)
                .unwrap();
            let frame = TunnelFrame::decode_front(&damaged).unwrap().unwrap();
            assert!(sender.decode(&frame, &mut LaneContext::default()).is_err(), "byte {at}");
        }
    }

    /// Similar messages, as in a typical protocol.
    fn message(number: u32) -> Vec<u8> {
        let digest = blake3::hash(&number.to_le_bytes()).to_hex();
        format!("{{\"id\":{number},\"account\":\"{}\",\"state\":\"accepted\",\"amount\":{},\"currency\":\"EUR\",\"note\":\"monthly payment for services as agreed in the contract of last year, until further notice\"}}", &digest[..8], number % 977).into_bytes()
    }

    #[test]
    fn short_messages_compress_with_history() {
        let (mut compressor, mut sent, mut received) =
            (compressor(3), LaneContext::default(), LaneContext::default());
        let (mut plain_bytes, mut coded_bytes) = (0, 0);
        for number in 0..2000 {
            // Rotate through more connections than the history holds. The first message of each round compresses on its
            // own.
            let connection = number / 4 % 40;
            let text = if number % 4 == 0 { message(number).repeat(6) } else { message(number) };
            let mut bytes = frame(&text);
            let plain_length =
                write_tunnel_header(TunnelKind::Data, 1, connection, 99, text.len(), &mut bytes).unwrap();
            let length = compressor.encode(&mut bytes, plain_length, &mut sent);
            let coded = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap();
            let decoded = compressor.decode(&coded, &mut received).unwrap();
            assert_eq!(decoded.payload, text, "{number}");
            if number % 4 > 0 {
                (plain_bytes, coded_bytes) = (plain_bytes + plain_length, coded_bytes + length);
            }
        }
        assert!(sent.memory_bytes() <= 32 * 192 * 1024 && sent.memory_bytes() > 0);
        assert!(coded_bytes * 10 < plain_bytes * 8, "{coded_bytes} of {plain_bytes}");
    }

    #[test]
    fn history_improves_the_ratio_of_a_connection() {
        let (mut compressor, mut sent, mut received) =
            (compressor(3), LaneContext::default(), LaneContext::default());
        let (mut alone, mut after) = (0, 0);
        for number in 0..300 {
            let text: Vec<u8> = (0..5).flat_map(|part| message(number * 5 + part)).collect();
            let mut bytes = frame(&text);
            let length = bytes.len();
            alone += compressor.encode(&mut bytes.clone(), length, &mut LaneContext::default());
            let length = compressor.encode(&mut bytes, length, &mut sent);
            after += length;
            let coded = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap();
            assert_eq!(compressor.decode(&coded, &mut received).unwrap().payload, text);
            let coded = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap();
            if number > 0 {
                assert!(
                    compressor.decode(&coded, &mut LaneContext::default()).is_err(),
                    "the history is missing"
                );
            }
        }
        println!("{alone} bytes alone, {after} with history");
        assert!(after * 10 < alone * 7, "{after} of {alone}");
    }
}
