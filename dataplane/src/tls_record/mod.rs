//! The TLS 1.3 record layer (RFC 8446 §5.2) of an established lane: [`Sealer`] for sending and [`Opener`] for
//! receiving.
//!
//! The connector performs the handshake with rustls and extracts the traffic secrets. Workers then seal and open
//! records in their own buffers, without per-record allocation and, with AWS-LC, without a copy. This module does no I/O
//! and supports only application data and alerts. There is no key update: [`Sealer::needs_retirement`] indicates when a
//! lane must be replaced instead.
mod cipher;
mod open;
mod seal;
mod secrets;

use std::sync::LazyLock;

pub use cipher::cipher_copies;
pub use open::{Opened, Opener};
pub use seal::{Sealer, sealed_length};
pub use secrets::{DirectionSecrets, LaneSecrets, Suite};

/// Bytes before the protected part: type, version, length.
pub const HEADER_LENGTH: usize = 5;

/// Maximum plaintext length of a record (RFC 8446 §5.1).
pub const PLAIN_MAX: usize = 1 << 14;

/// Maximum length of a record after its header (RFC 8446 §5.2).
pub const BODY_MAX: usize = PLAIN_MAX + 256;

/// Per-record overhead: header, inner content type and tag.
pub const OVERHEAD: usize = HEADER_LENGTH + 1 + TAG_LENGTH;

/// Length of the authentication tag, which is the same for all suites.
pub const TAG_LENGTH: usize = 16;

/// Sealed records after which a lane is retired. This leaves ample time to drain it before [`RECORDS_MAX`].
pub const RETIREMENT_RECORDS: u64 = (1 << 24) - 2 * OPENER_MARGIN;

/// The receiving side retires a lane this many records later than the sending side would. That matters only with a peer
/// that does not drain its lanes and instead drops them at 2^24 records.
const OPENER_MARGIN: u64 = 1 << 16;

/// [`RETIREMENT_RECORDS`], or the lower value of `DWCP_RETIREMENT_RECORDS`, which exists for tests.
static RETIREMENT: LazyLock<u64> = LazyLock::new(|| {
    let lowered = std::env::var("DWCP_RETIREMENT_RECORDS").ok().and_then(|text| text.parse().ok());
    lowered.map_or(RETIREMENT_RECORDS, |records: u64| records.min(RETIREMENT_RECORDS))
});

/// The usage limit of a key: 2^24.5 records (RFC 8446 §5.5).
const RECORDS_MAX: u64 = 23_726_566;

const TYPE_ALERT: u8 = 21;
const TYPE_APPLICATION_DATA: u8 = 23;
const ALERT_CLOSE_NOTIFY: u8 = 0;

/// Why a record cannot be sealed or opened. Each error is fatal for the lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The output slice is shorter than the result.
    #[error("output of {available} bytes is too short for {needed}")]
    OutputTooShort {
        /// Bytes needed.
        needed: usize,
        /// Bytes available.
        available: usize,
    },
    /// The header is not that of a protected record.
    #[error("record header {header:02x?} is not that of an encrypted record")]
    Header {
        /// The header that was received.
        header: [u8; HEADER_LENGTH],
    },
    /// The header and the number of bytes given do not agree.
    #[error("record has {found} bytes, but its header specifies {expected}")]
    Length {
        /// The length in the header.
        expected: usize,
        /// The actual length.
        found: usize,
    },
    /// The record was modified or reordered, or belongs to another lane.
    #[error("record cannot be authenticated")]
    Forged,
    /// The peer sent a fatal alert.
    #[error("peer sent the TLS alert {code}")]
    Alert {
        /// Alert description (RFC 8446 §6).
        code: u8,
    },
    /// The record is neither application data nor an alert.
    #[error("record carries the unexpected content type {content_type}")]
    ContentType {
        /// Inner content type; 0 if it is missing.
        content_type: u8,
    },
    /// The key has reached its usage limit.
    #[error("the lane's key has reached its record limit")]
    Exhausted,
    /// The cryptographic library failed. No input can cause this.
    #[error("the cryptographic library failed")]
    Library,
}

/// The IV and sequence number of one direction.
#[derive(Debug)]
struct Sequence {
    iv: [u8; 12],
    next: u64,
}

impl Sequence {
    /// The next record's nonce: the IV XOR the big-endian sequence number (RFC 8446 §5.3).
    fn nonce(&self) -> Result<[u8; 12], RecordError> {
        if self.next >= RECORDS_MAX {
            return Err(RecordError::Exhausted);
        }
        let mut nonce = self.iv;
        for (byte, number) in nonce[4..].iter_mut().zip(self.next.to_be_bytes()) {
            *byte ^= number;
        }
        Ok(nonce)
    }

    /// Moves to the next record.
    fn advance(&mut self) {
        self.next += 1;
    }
}

#[cfg(test)]
mod tests;
