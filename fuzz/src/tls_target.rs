//! The fuzz target for the dataplane's TLS record layer. The input is a script for a peer that has the key, and for a
//! network that alters the peer's bytes. The decrypter of rustls is the oracle for [`Opener`], and a plain use of ring
//! is the oracle for [`Sealer`].
//!
//! The target covers the AEAD library that the dataplane selects on this CPU. It omits AES-128, because rustls can
//! construct only 256-bit keys without a handshake. A unit test of the record layer replays the seeds.
use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::cipher::{InboundOpaqueMessage, MessageDecrypter, Nonce};
use rustls::crypto::ring::cipher_suite::{TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256};
use rustls::{ConnectionTrafficSecrets, ContentType, ExtractedSecrets, ProtocolVersion};

use crate::tls_record::{LaneSecrets, Opened, Opener, RecordError, Sealer, sealed_length};

/// The input is the suite (one byte), the number of records that the key has left (three bytes), and [`Step`]s.
pub(crate) fn records(bytes: &[u8]) {
    let Some(([suite, low, middle, high], mut script)) = bytes.split_first_chunk() else { return };
    let suite = if suite.is_multiple_of(2) { Suite::Aes } else { Suite::ChaCha };
    let sequence = KEY_LIMIT - u64::from(u32::from_le_bytes([*low, *middle, *high, 0]));
    let mut sender = Sender { suite, sequence, stream: Vec::new() };
    for step in std::iter::from_fn(|| Step::read(&mut script)).take(STEPS_MAX) {
        sender.perform(&step);
    }
    receive(suite, sequence, &sender.stream);
}

/// Each seed has one kind of step between two valid records.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let step = |action, length, number, pattern| Step { action, length, number, pattern }.to_bytes();
    let data = step(SEAL, 5, 0, b"hello");
    let steps = [
        step(SEAL, 0, 0, b""),
        step(SEAL, 40_000, 0, b"three records\0"),
        step(CLOSE, 0, 0, b""),
        // Padded data, the longest record, a longer one, and only padding.
        step(CRAFT, 3, 100, b"a\0\x17"),
        step(CRAFT, 16_385, 0, b"\x17"),
        step(CRAFT, 16_385, 1, b"\x17"),
        step(CRAFT, 0, 9, b""),
        // A fatal alert, half an alert, and a KeyUpdate (RFC 8446 §4.6.3).
        step(CRAFT, 3, 0, b"\x02\x28\x15"),
        step(CRAFT, 2, 0, b"\0\x15"),
        step(CRAFT, 6, 0, b"\x18\0\0\x01\x01\x16"),
        // A change of the version, a change of the tag, a truncation, a replay, and an unprotected close_notify.
        step(ALTER, 1, 2, b"\x01"),
        step(ALTER, 1, 26, b"\x01"),
        step(DELETE, 3, 24, b""),
        step(REPLAY, 27, 0, b""),
        step(INSERT, 7, 27, b"\x15\x03\x03\0\x02\x01\0"),
    ];
    let mut seeds = Vec::new();
    for start in [[0, 0, 0, 9], [1, 0, 0, 9], [0, 2, 0, 0]] {
        seeds.extend(steps.iter().map(|step| [&start[..], &data, step, &data].concat()));
    }
    seeds
}

/// One action of the peer or the network, on `length` bytes.
struct Step<'a> {
    action: u8,
    length: u16,
    /// The length of a record's padding, or a position in the stream.
    number: u16,
    /// The content repeats this pattern, so that a short input can make long records.
    pattern: &'a [u8],
}

impl<'a> Step<'a> {
    fn read(script: &mut &'a [u8]) -> Option<Self> {
        let head = script.split_off(..6)?;
        Some(Self {
            action: head[0] % (INSERT + 1),
            length: u16::from_le_bytes([head[1], head[2]]),
            number: u16::from_le_bytes([head[3], head[4]]),
            pattern: script.split_off(..usize::from(head[5]))?,
        })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let pattern_length = [self.pattern.len() as u8];
        [
            &[self.action][..],
            &self.length.to_le_bytes(),
            &self.number.to_le_bytes(),
            &pattern_length,
            self.pattern,
        ]
        .concat()
    }

    fn content(&self) -> Vec<u8> {
        let length = usize::from(self.length);
        let mut content = self.pattern.repeat(length.div_ceil(self.pattern.len().max(1)));
        content.resize(length, 0);
        content
    }
}

/// The peer and the network.
struct Sender {
    suite: Suite,
    sequence: u64,
    stream: Vec<u8>,
}

impl Sender {
    fn perform(&mut self, step: &Step<'_>) {
        let content = step.content();
        let start = self.stream.len().min(step.number.into());
        let range = start..self.stream.len().min(start + content.len());
        match step.action {
            SEAL => self.seal(&content),
            CLOSE => self.close(),
            CRAFT => self.append_record(&[content, vec![0; step.number.into()]].concat()),
            ALTER => self.stream[range].iter_mut().zip(content).for_each(|(byte, mask)| *byte ^= mask),
            DELETE => drop(self.stream.drain(range)),
            REPLAY => self.stream.extend_from_within(range),
            _ => drop(self.stream.splice(start..start, content)),
        }
    }

    fn seal(&mut self, plain: &[u8]) {
        let mut sealer = self.sealer();
        let mut out = vec![0; sealed_length(plain.len())];
        // A refusal must not use up a sequence number.
        assert!(matches!(sealer.seal(plain, &mut out[1..]), Err(RecordError::OutputTooShort { .. })));
        let sealed = sealer.seal(plain, &mut out).map(|length| out[..length].to_vec());
        let start = self.stream.len();
        // Empty input has no chunks, but makes one record.
        for fragment in plain.chunks(1 << 14).chain(plain.is_empty().then_some(plain)) {
            self.append_record(&[fragment, b"\x17"].concat());
        }
        assert_eq!(sealed, self.expected_from(start));
    }

    fn close(&mut self) {
        let sealed = self.sealer().seal_close_notify().map(Vec::from);
        let start = self.stream.len();
        self.append_record(b"\x01\0\x15");
        assert_eq!(sealed, self.expected_from(start));
    }

    fn sealer(&self) -> Sealer {
        Sealer::new(&self.suite.secrets(self.sequence).send).expect("a valid key")
    }

    /// The result that the sealer must return for the records from `start` to the end of the stream.
    fn expected_from(&self, start: usize) -> Result<Vec<u8>, RecordError> {
        if self.sequence > KEY_LIMIT {
            Err(RecordError::Exhausted)
        } else {
            Ok(self.stream[start..].to_vec())
        }
    }

    /// Appends an authentic record with any `TLSInnerPlaintext` (RFC 8446 §5.2).
    fn append_record(&mut self, inner: &[u8]) {
        let [high, low] = ((inner.len() + aead::MAX_TAG_LEN) as u16).to_be_bytes();
        let header = [23, 3, 3, high, low];
        let nonce = aead::Nonce::assume_unique_for_key(Nonce::new(&IV.into(), self.sequence).0);
        let mut body = inner.to_vec();
        self.suite.key().seal_in_place_append_tag(nonce, Aad::from(header), &mut body).expect("sealed");
        self.stream.extend(header);
        self.stream.append(&mut body);
        self.sequence += 1;
    }
}

/// Opens the records of a stream until the first one that ends a lane, and compares each result with that of rustls.
fn receive(suite: Suite, first_sequence: u64, mut stream: &[u8]) {
    let mut opener = Opener::new(&suite.secrets(first_sequence).receive).expect("a valid key");
    for sequence in first_sequence.. {
        let Some(header) = stream.first_chunk::<5>() else { return assert_refused(&mut opener, stream) };
        let body_length = usize::from(u16::from_be_bytes([header[3], header[4]]));
        let is_valid = header.starts_with(&[23, 3, 3]) && (17..=(1 << 14) + 256).contains(&body_length);
        let length = is_valid.then_some(header.len() + body_length);
        assert_eq!(Opener::record_length(header).ok(), length);
        let Some(record) = length.and_then(|length| stream.split_off(..length)) else {
            return assert_refused(&mut opener, stream);
        };
        // A record that is split, or that has too little output space, must leave the opener unchanged. The end of the
        // tag chooses the split.
        let split = u16::from_le_bytes(*record.last_chunk().expect("a tag"));
        assert_refused(&mut opener, &record[..usize::from(split) % record.len()]);
        let mut out = vec![0xee; Opener::output_length(record.len())];
        assert!(matches!(
            opener.open(&mut record.to_vec(), &mut out[1..]),
            Err(RecordError::OutputTooShort { .. })
        ));

        let opened = opener.open(&mut record.to_vec(), &mut out);
        // The decrypter of rustls does not enforce the usage limit.
        if sequence >= KEY_LIMIT {
            return assert_eq!(opened, Err(RecordError::Exhausted));
        }
        let mut body = record[header.len()..].to_vec();
        let message =
            InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, &mut body);
        let expected =
            match suite.decrypter().decrypt(message, sequence).map(|plain| (plain.typ, plain.payload)) {
                Ok((ContentType::ApplicationData, plain)) => {
                    assert_eq!(opened, Ok(Opened::Data(plain.len())));
                    assert!(out.starts_with(plain), "the plaintext differs");
                    continue;
                }
                Ok((ContentType::Alert, [_, 0])) => Ok(Opened::CloseNotify),
                Ok((ContentType::Alert, [_, code])) => Err(RecordError::Alert { code: *code }),
                // Lanes have no key update, so a handshake message is an error too.
                Ok((other, _)) => Err(RecordError::ContentType { content_type: other.into() }),
                Err(rustls::Error::DecryptError) => Err(RecordError::Forged),
                Err(rustls::Error::PeerSentOversizedRecord) => {
                    Err(RecordError::Length { expected: (1 << 14) + 1, found: out.len() })
                }
                // rustls itself refuses a record without a type, and a protected ChangeCipherSpec (RFC 8446 §5).
                Err(error) => {
                    let is_refused = matches!(opened, Err(RecordError::ContentType { content_type: 0 | 20 }));
                    return assert!(is_refused, "{opened:?}, but rustls reports: {error}");
                }
            };
        return assert_eq!(opened, expected);
    }
}

/// Asserts that the opener refuses bytes that are not one complete record.
fn assert_refused(opener: &mut Opener, bytes: &[u8]) {
    let opened = opener.open(&mut bytes.to_vec(), &mut vec![0; bytes.len()]);
    assert!(matches!(opened, Err(RecordError::Header { .. } | RecordError::Length { .. })), "{opened:?}");
}

#[derive(Clone, Copy)]
enum Suite {
    Aes,
    ChaCha,
}

impl Suite {
    fn secrets(self, sequence: u64) -> LaneSecrets {
        let secrets = || match self {
            Self::Aes => ConnectionTrafficSecrets::Aes256Gcm { key: KEY.into(), iv: IV.into() },
            Self::ChaCha => ConnectionTrafficSecrets::Chacha20Poly1305 { key: KEY.into(), iv: IV.into() },
        };
        let extracted = ExtractedSecrets { tx: (sequence, secrets()), rx: (sequence, secrets()) };
        LaneSecrets::from_extracted(extracted).expect("a supported suite")
    }

    fn key(self) -> LessSafeKey {
        let algorithm = match self {
            Self::Aes => &aead::AES_256_GCM,
            Self::ChaCha => &aead::CHACHA20_POLY1305,
        };
        LessSafeKey::new(UnboundKey::new(algorithm, &KEY).expect("a valid key"))
    }

    fn decrypter(self) -> Box<dyn MessageDecrypter> {
        let suite = match self {
            Self::Aes => TLS13_AES_256_GCM_SHA384,
            Self::ChaCha => TLS13_CHACHA20_POLY1305_SHA256,
        };
        suite.tls13().expect("a suite of TLS 1.3").aead_alg.decrypter(KEY.into(), IV.into())
    }
}

/// The peer sends data, a `close_notify`, or a record with arbitrary inner plaintext.
const SEAL: u8 = 0;
const CLOSE: u8 = 1;
const CRAFT: u8 = 2;
/// The network changes the bytes that the peer has sent so far.
const ALTER: u8 = 3;
const DELETE: u8 = 4;
const REPLAY: u8 = 5;
const INSERT: u8 = 6;

const STEPS_MAX: usize = 16;
/// A key protects at most 2^24.5 records (RFC 8446 §5.5).
const KEY_LIMIT: u64 = 23_726_566;
const KEY: [u8; 32] = *b"0123456789abcdefghijklmnopqrstuv";
const IV: [u8; 12] = *b"ABCDEFGHIJKL";
