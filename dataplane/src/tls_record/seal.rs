//! Encrypts the data that a lane sends into records. Called by workers.
use super::cipher::{Context, Key};
use super::{
    ALERT_CLOSE_NOTIFY, DirectionSecrets, HEADER_LENGTH, OVERHEAD, PLAIN_MAX, RETIREMENT, RecordError,
    Sequence, TYPE_ALERT, TYPE_APPLICATION_DATA,
};

/// Seals the records that this node sends on a lane.
#[derive(Debug)]
pub struct Sealer {
    key: Key,
    pub(super) sequence: Sequence,
}

impl Sealer {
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

    /// Seals `plain` into records of at most [`PLAIN_MAX`] plaintext bytes at the start of `out`. Returns their total
    /// length, which is [`sealed_length`] of `plain.len()`. Empty input produces one empty record.
    ///
    /// # Errors
    /// [`RecordError::OutputTooShort`], with nothing sealed; [`RecordError::Exhausted`], after which the lane must be
    /// closed.
    pub fn seal(&mut self, plain: &[u8], out: &mut [u8]) -> Result<usize, RecordError> {
        let needed = sealed_length(plain.len());
        let available = out.len();
        let out = out.get_mut(..needed).ok_or(RecordError::OutputTooShort { needed, available })?;
        if plain.is_empty() {
            return self.seal_record(TYPE_APPLICATION_DATA, plain, out);
        }
        for (plain, record) in plain.chunks(PLAIN_MAX).zip(out.chunks_mut(PLAIN_MAX + OVERHEAD)) {
            self.seal_record(TYPE_APPLICATION_DATA, plain, record)?;
        }
        Ok(needed)
    }

    /// Seals a `close_notify` alert (RFC 8446 §6.1), after which nothing more may be sent.
    ///
    /// # Errors
    /// [`RecordError::Exhausted`].
    pub fn seal_close_notify(&mut self) -> Result<[u8; sealed_length(2)], RecordError> {
        const WARNING: u8 = 1;
        let mut record = [0; sealed_length(2)];
        self.seal_record(TYPE_ALERT, &[WARNING, ALERT_CLOSE_NOTIFY], &mut record)?;
        Ok(record)
    }

    /// Whether the key has sealed so many records that the lane must be drained and replaced.
    #[must_use]
    pub fn needs_retirement(&self) -> bool {
        self.sequence.next >= *RETIREMENT
    }

    /// `record` is exactly as long as the sealed record.
    pub(super) fn seal_record(
        &mut self,
        content_type: u8,
        plain: &[u8],
        record: &mut [u8],
    ) -> Result<usize, RecordError> {
        let length = record.len();
        let (header, body) = record.split_first_chunk_mut().ok_or(RecordError::Library)?;
        *header = record_header(body.len());
        self.key.seal(
            Context { nonce: self.sequence.nonce()?, header: *header },
            plain,
            content_type,
            body,
        )?;
        self.sequence.advance();
        Ok(length)
    }
}

/// The output length of [`Sealer::seal`] for this much plaintext.
#[must_use]
pub const fn sealed_length(plain_length: usize) -> usize {
    let records = if plain_length == 0 { 1 } else { plain_length.div_ceil(PLAIN_MAX) };
    plain_length + records * OVERHEAD
}

/// The legacy version 0x0303 is for middleboxes (RFC 8446 §5.1). The length fits, being at most `PLAIN_MAX + 17`.
fn record_header(body_length: usize) -> [u8; HEADER_LENGTH] {
    [TYPE_APPLICATION_DATA, 3, 3, (body_length >> 8) as u8, body_length as u8]
}
