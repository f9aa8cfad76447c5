//! The record that marks a job as a batch of a watch, so that the receiver can pin the destination for the whole watch.
//!
//! It precedes the job's [`super::SyncOptions`]. Its first word has only bit 63 set, which no set of
//! [`super::SyncFlags`] has.
//!
//! ```text
//!  0         8         16        17
//!  ┌─────────┬─────────┬─────────┬──
//!  │ 1 << 63 │ key     │ is_full │ SyncOptions …
//!  └─────────┴─────────┴─────────┴──
//! ```
use super::TreeOptions;
use crate::codec::{CodecError, Encoded, Reader, Writer};

/// A job's place in a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchJob {
    /// A random number that all jobs of the watch share.
    pub key: u64,
    /// The job compares everything, so it may create or adopt a destination.
    pub is_full: bool,
}

impl WatchJob {
    /// Splits what follows a job's safeguards into this record, if there is one, and the rest.
    ///
    /// # Errors
    /// Any [`CodecError`] if the record is damaged.
    pub fn split(options: TreeOptions, bytes: &[u8]) -> Result<(Option<Self>, &[u8]), CodecError> {
        if !options.has(TreeOptions::SYNC) || !bytes.starts_with(&MARKER.to_le_bytes()) {
            return Ok((None, bytes));
        }
        let mut reader = Reader::new(bytes);
        Ok((Some(Self::read(&mut reader)?), reader.rest()))
    }
}

impl<'a> Encoded<'a> for WatchJob {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        match reader.u64()? {
            MARKER => Ok(Self { key: reader.u64()?, is_full: Encoded::read(reader)? }),
            value => Err(CodecError::Unknown { field: "marker of a watch", value }),
        }
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        writer.u64(MARKER)?;
        writer.u64(self.key)?;
        self.is_full.write(writer)
    }
}

/// The prefix of the text with which a receiver refuses a watch's job because its destination is not the pinned one.
pub const DESTINATION_CHANGED: &str = "the destination of the watch has changed: ";

const MARKER: u64 = 1 << 63;
