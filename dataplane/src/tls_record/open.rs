//! Decrypts the records that a lane receives. Called by workers; it neither reads from sockets nor buffers partial
//! records.
use super::cipher::{Context, Key};
use super::{
    ALERT_CLOSE_NOTIFY, BODY_MAX, DirectionSecrets, HEADER_LENGTH, OPENER_MARGIN, PLAIN_MAX, RETIREMENT,
    RecordError, Sequence, TAG_LENGTH, TYPE_ALERT, TYPE_APPLICATION_DATA,
};

/// Opens the records that the peer sends on a lane.
#[derive(Debug)]
pub struct Opener {
    key: Key,
    pub(super) sequence: Sequence,
}

/// The contents of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opened {
    /// This many bytes of plaintext, at the start of the output.
    Data(usize),
    /// The peer closed the lane cleanly.
    CloseNotify,
}

impl Opener {
    /// Continues from the handshake's sequence number.
    ///
    /// # Errors
    /// [`RecordError::Library`] if the library rejects the key.
    pub fn new(secrets: &DirectionSecrets) -> Result<Self, RecordError> {
        let (key, sequence) = secrets.key()?;
        Ok(Self { key, sequence })
    }

    #[cfg(test)]
    pub(super) fn from_parts(key: Key, sequence: Sequence) -> Self {
        Self { key, sequence }
    }

    /// Returns the length of the record that starts with `header`, including the header.
    ///
    /// # Errors
    /// [`RecordError::Header`] if it is not the header of an encrypted record.
    pub fn record_length(header: &[u8; HEADER_LENGTH]) -> Result<usize, RecordError> {
        let [content_type, major, minor, high, low] = *header;
        let body_length = usize::from(u16::from_be_bytes([high, low]));
        let fits = (TAG_LENGTH + 1..=BODY_MAX).contains(&body_length);
        if (content_type, major, minor) != (TYPE_APPLICATION_DATA, 3, 3) || !fits {
            return Err(RecordError::Header { header: *header });
        }
        Ok(HEADER_LENGTH + body_length)
    }

    /// The output length that [`Self::open`] needs for a record of this length. It includes the content type and
    /// padding after the plaintext, which the next record may overwrite.
    #[must_use]
    pub const fn output_length(record_length: usize) -> usize {
        record_length.saturating_sub(HEADER_LENGTH + TAG_LENGTH)
    }

    /// Opens one complete record into the start of `out`, which must be large enough. The contents of `record` are
    /// unspecified afterwards.
    ///
    /// # Errors
    /// Any [`RecordError`]. The lane must then be closed, because the stream cannot be resynchronised.
    pub fn open(&mut self, record: &mut [u8], out: &mut [u8]) -> Result<Opened, RecordError> {
        let found = record.len();
        let Some((header, body)) = record.split_first_chunk_mut() else {
            return Err(RecordError::Length { expected: HEADER_LENGTH, found });
        };
        let expected = Self::record_length(header)?;
        if expected != found {
            return Err(RecordError::Length { expected, found });
        }
        let (needed, available) = (Self::output_length(found), out.len());
        let inner = out.get_mut(..needed).ok_or(RecordError::OutputTooShort { needed, available })?;
        self.key.open(Context { nonce: self.sequence.nonce()?, header: *header }, body, inner)?;
        self.sequence.advance();
        content(inner)
    }

    /// Whether the peer should have retired the lane by now.
    #[must_use]
    pub fn needs_retirement(&self) -> bool {
        self.sequence.next >= *RETIREMENT + OPENER_MARGIN
    }
}

/// Splits plaintext, content type and zero padding (RFC 8446 §5.4).
fn content(inner: &[u8]) -> Result<Opened, RecordError> {
    if inner.len() > PLAIN_MAX + 1 {
        return Err(RecordError::Length { expected: PLAIN_MAX + 1, found: inner.len() });
    }
    let Some(end) = inner.iter().rposition(|byte| *byte != 0) else {
        return Err(RecordError::ContentType { content_type: 0 });
    };
    match (inner[end], &inner[..end]) {
        (TYPE_APPLICATION_DATA, plain) => Ok(Opened::Data(plain.len())),
        (TYPE_ALERT, [_, ALERT_CLOSE_NOTIFY]) => Ok(Opened::CloseNotify),
        (TYPE_ALERT, [_, code]) => Err(RecordError::Alert { code: *code }),
        (content_type, _) => Err(RecordError::ContentType { content_type }),
    }
}
