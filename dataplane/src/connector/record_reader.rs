//! Reads one TLS record at a time and never reads ahead, because the bytes after the handshake belong to the worker. It
//! parses only record headers. Used by [`super::handshake`].
use std::io::{self, Read};

use crate::tls_record::{BODY_MAX, HEADER_LENGTH};

/// Reads records one by one.
#[derive(Debug, Default)]
pub(super) struct RecordReader {
    record: Vec<u8>,
    total: usize,
}

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    /// A whole record, header included.
    Record(&'a [u8]),
    /// The socket would block.
    Waiting,
}

/// Why a record could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("closed by the other end")]
    Closed,
    #[error("the received data is not TLS")]
    NotTls,
    #[error("more than {HANDSHAKE_BYTES_MAX} bytes before the handshake was complete")]
    TooLong,
}

impl RecordReader {
    /// Continues reading, at most to the end of the current record.
    pub(super) fn read(&mut self, stream: &mut impl Read) -> Result<Step<'_>, RecordReadError> {
        if self.record.len() >= HEADER_LENGTH && self.record.len() == self.wanted()? {
            self.record.clear();
        }
        loop {
            let wanted = self.wanted()?;
            let have = self.record.len();
            if have == wanted {
                return Ok(Step::Record(&self.record));
            }
            self.record.resize(wanted, 0);
            let read = stream.read(&mut self.record[have..]);
            self.record.truncate(have + *read.as_ref().unwrap_or(&0));
            match read {
                Ok(0) => return Err(RecordReadError::Closed),
                Ok(count) => self.total += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Step::Waiting),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
            if self.total > HANDSHAKE_BYTES_MAX {
                return Err(RecordReadError::TooLong);
            }
        }
    }

    /// Whether any bytes have arrived.
    pub(super) fn has_begun(&self) -> bool {
        self.total > 0
    }

    /// The length to read up to: the header until it is complete, then the whole record.
    fn wanted(&self) -> Result<usize, RecordReadError> {
        let Some(header) = self.record.first_chunk::<HEADER_LENGTH>() else { return Ok(HEADER_LENGTH) };
        let [content_type, major, _, high, low] = *header;
        let length = usize::from(u16::from_be_bytes([high, low]));
        if !CONTENT_TYPES.contains(&content_type) || major != 3 || length == 0 || length > BODY_MAX {
            return Err(RecordReadError::NotTls);
        }
        Ok(HEADER_LENGTH + length)
    }
}

/// change_cipher_spec, alert, handshake, application_data (RFC 8446 §5.1).
const CONTENT_TYPES: std::ops::RangeInclusive<u8> = 20..=23;

/// A handshake with two small certificates takes under 4 KiB.
const HANDSHAKE_BYTES_MAX: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    /// Alternates between `WouldBlock` and returning `step` bytes.
    struct Trickle<'a> {
        bytes: &'a [u8],
        step: usize,
        blocked: bool,
    }

    impl Read for Trickle<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            self.blocked = !self.blocked;
            if self.blocked {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let count = self.step.min(out.len());
            (&self.bytes[..self.bytes.len().min(count)]).read(out).inspect(|read| {
                self.bytes = &self.bytes[*read..];
            })
        }
    }

    fn record(content_type: u8, length: usize) -> Vec<u8> {
        let mut bytes = vec![content_type, 3, 3, (length >> 8) as u8, length as u8];
        bytes.resize(HEADER_LENGTH + length, 0xab);
        bytes
    }

    #[test]
    fn stops_at_the_end_of_each_record() {
        let stream = [record(22, 300), record(20, 1), record(23, BODY_MAX), vec![1, 2, 3]].concat();
        for step in [1, 4, 7, 1000, usize::MAX] {
            let mut trickle = Trickle { bytes: &stream, step, blocked: false };
            let mut reader = RecordReader::default();
            let mut left = Vec::new();
            while left.len() < 3 {
                if let Step::Record(_) = reader.read(&mut trickle).expect("record") {
                    left.push(trickle.bytes.len());
                }
            }
            assert_eq!(left, [6 + HEADER_LENGTH + BODY_MAX + 3, HEADER_LENGTH + BODY_MAX + 3, 3], "{step}");
        }
    }

    #[test]
    fn refuses_data_that_is_not_tls() {
        for bytes in [
            &b"GET / HTTP/1.1"[..],
            &[22, 2, 0, 0, 1, 0],
            &[23, 3, 3, 0x41, 1],
            &[24, 3, 3, 0, 1],
            &[22, 3, 1, 0, 0],
        ] {
            let failed = RecordReader::default().read(&mut &bytes[..]).expect_err("refused");
            assert!(matches!(failed, RecordReadError::NotTls), "{bytes:?}");
        }
    }

    #[test]
    fn ends_with_the_stream_and_at_its_limit() {
        let failed = RecordReader::default().read(&mut &[22, 3, 1][..]).expect_err("closed");
        assert!(matches!(failed, RecordReadError::Closed));
        let endless = record(22, BODY_MAX).repeat(8);
        let mut endless = &endless[..];
        let mut reader = RecordReader::default();
        let failed = loop {
            if let Err(failed) = reader.read(&mut endless) {
                break failed;
            }
        };
        assert!(matches!(failed, RecordReadError::TooLong));
    }
}
