//! Turns the TLS records in a lane's inbound buffer into plaintext. A record is decrypted directly into its destination
//! if it fits; only records that hold small frames or straddle frames are copied.
use dwcp_abi::shm::WorkerStats;
use dwcp_abi::wire::{CONTROL_PAYLOAD_MAX, FRAME_HEADER_BYTES};
use dwcp_sys::proactor::{BufferId, Proactor, Span};

use super::lane::CloseReason;
use super::receive::{closed_by_peer, integrity_error};
use crate::tls_record::{HEADER_LENGTH, Opened, Opener, PLAIN_MAX, RecordError, sealed_length};
use crate::worker::buffer_layout::SMALL_BYTES;
use crate::worker::context::Context;

/// The receiving half of a lane's record protection.
pub(super) struct Decryption {
    opener: Opener,
    /// Ciphertext in the inbound buffer: `start..end`.
    start: u32,
    end: u32,
    /// Plaintext of a record that did not fit its destination. The bytes from `taken` on are pending.
    spill: Vec<u8>,
    taken: usize,
}

impl Decryption {
    pub(super) const fn new(opener: Opener) -> Self {
        Self { opener, start: CIPHERTEXT_START, end: CIPHERTEXT_START, spill: Vec::new(), taken: 0 }
    }

    pub(super) fn needs_retirement(&self) -> bool {
        self.opener.needs_retirement()
    }

    /// Where more ciphertext is received.
    pub(super) const fn free_space(&self, inbound: BufferId) -> Span {
        Span { buffer: inbound, start: self.end, length: CIPHERTEXT_END - self.end }
    }

    pub(super) const fn on_received(&mut self, count: u32) {
        self.end += count;
    }

    /// Takes one step towards filling `destination`, and returns how many bytes it wrote there, which may be 0. Returns
    /// `None` if more ciphertext is needed.
    pub(super) fn read(
        &mut self,
        cx: &mut Context,
        inbound: BufferId,
        destination: Span,
    ) -> Result<Option<u32>, CloseReason> {
        let pending = &self.spill[self.taken..];
        if !pending.is_empty() {
            let count = pending.len().min(destination.length as usize);
            cx.proactor
                .bytes_mut(Span { length: count as u32, ..destination })
                .copy_from_slice(&pending[..count]);
            self.taken += count;
            return Ok(Some(count as u32));
        }
        let Some(record) = self.take_record(&cx.proactor, inbound)? else { return Ok(None) };
        let fits = Opener::output_length(record.length as usize) <= destination.length as usize;
        let opened = if fits && destination.buffer != inbound {
            let (record, out) = cx.proactor.pair_mut(record, destination);
            self.opener.open(record, out)
        } else {
            self.open_into_spill(cx.proactor.bytes_mut(record))
        };
        plain_length(&mut cx.stats, opened).map(Some)
    }

    /// Decrypts a record from [`Self::take_record`] into `out`, and returns the length of its plaintext. A lane uses either
    /// these two methods or [`Self::read`].
    pub(super) fn open(
        &mut self,
        stats: &mut WorkerStats,
        record: &mut [u8],
        out: &mut [u8],
    ) -> Result<usize, CloseReason> {
        plain_length(stats, self.opener.open(record, out)).map(|length| length as usize)
    }

    /// Removes the next record from the buffered ciphertext, if it is complete.
    pub(super) fn take_record(
        &mut self,
        proactor: &Proactor,
        inbound: BufferId,
    ) -> Result<Option<Span>, RecordError> {
        let buffered = Span { buffer: inbound, start: self.start, length: self.end - self.start };
        let Some(header) = proactor.bytes(buffered).first_chunk::<HEADER_LENGTH>() else { return Ok(None) };
        let length = Opener::record_length(header)? as u32;
        if length > buffered.length {
            return Ok(None);
        }
        self.start += length;
        Ok(Some(Span { length, ..buffered }))
    }

    /// Moves a partial record to the front of the inbound buffer, so that the rest fits after it.
    pub(super) fn compact(&mut self, proactor: &mut Proactor, inbound: BufferId) {
        let (start, end) = (self.start, self.end);
        (self.start, self.end) = (CIPHERTEXT_START, CIPHERTEXT_START + end - start);
        if start != CIPHERTEXT_START && start != end {
            let bytes = proactor.bytes_mut(Span { buffer: inbound, start: 0, length: SMALL_BYTES });
            bytes.copy_within(start as usize..end as usize, CIPHERTEXT_START as usize);
        }
    }

    /// Decrypts a record into the spill buffer. It reports 0 bytes of data, because none have reached the destination.
    fn open_into_spill(&mut self, record: &mut [u8]) -> Result<Opened, RecordError> {
        self.spill.resize(Opener::output_length(record.len()), 0);
        self.taken = 0;
        match self.opener.open(record, &mut self.spill)? {
            Opened::Data(count) => {
                self.spill.truncate(count);
                Ok(Opened::Data(0))
            }
            Opened::CloseNotify => Ok(Opened::CloseNotify),
        }
    }
}

fn plain_length(stats: &mut WorkerStats, opened: Result<Opened, RecordError>) -> Result<u32, CloseReason> {
    match opened {
        Ok(Opened::Data(count)) => Ok(count as u32),
        Ok(Opened::CloseNotify) => Err(closed_by_peer()),
        Err(error) => Err(integrity_error(stats, error)),
    }
}

/// Offset of ciphertext in the inbound buffer. The space before it holds decrypted small frames.
const CIPHERTEXT_START: u32 = FRAME_HEADER_BYTES as u32 + CONTROL_PAYLOAD_MAX as u32;
/// The space holds a whole number of full records, so a receive that fills it usually leaves no partial record to move.
const CIPHERTEXT_END: u32 = SMALL_BYTES - (SMALL_BYTES - CIPHERTEXT_START) % sealed_length(PLAIN_MAX) as u32;
