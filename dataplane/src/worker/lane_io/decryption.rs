//! Turns the TLS records that a lane receives into plaintext. A record is decrypted directly into its destination if it
//! fits; only records that hold small frames or straddle frames are copied.
//!
//! The records are in the lane's inbound buffer, or in an RDMA bulk message. Receives are sized so that a partial record
//! can be completed without moving it.
use dwcp_abi::shm::WorkerStats;
use dwcp_abi::wire::{CONTROL_PAYLOAD_MAX, ErrorCode, FRAME_HEADER_BYTES};
use dwcp_sys::payload_counters::COPIED;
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
    /// The unread records of a bulk message. The inbound buffer has none meanwhile.
    borrowed: Option<Span>,
    /// Plaintext of a record that did not fit its destination. The bytes from `taken` on are pending.
    spill: Vec<u8>,
    taken: usize,
}

impl Decryption {
    pub(super) const fn new(opener: Opener) -> Self {
        Self {
            opener,
            start: CIPHERTEXT_START,
            end: CIPHERTEXT_START,
            borrowed: None,
            spill: Vec::new(),
            taken: 0,
        }
    }

    pub(super) fn needs_retirement(&self) -> bool {
        self.opener.needs_retirement()
    }

    /// The span for more ciphertext. `expected` is the plaintext that will follow in full records.
    pub(super) fn free_space(&self, proactor: &Proactor, inbound: BufferId, expected: u32) -> Span {
        // Any record that starts before this offset fits.
        let safe_end = SMALL_BYTES - FULL_RECORD;
        // All records of a chunk but the last are full, so their boundaries are known.
        let full_records = (expected / PLAIN_MAX as u32).min((SMALL_BYTES - self.start) / FULL_RECORD);
        let expected_end = self.start + full_records * FULL_RECORD;
        let end = safe_end.max(expected_end).max(self.partial_record_end(proactor, inbound));
        Span { buffer: inbound, start: self.end, length: end - self.end }
    }

    /// The end of the first buffered record, or of its header if that is incomplete.
    fn partial_record_end(&self, proactor: &Proactor, inbound: BufferId) -> u32 {
        let header = proactor.bytes(self.buffered(inbound)).first_chunk();
        // `take_record` has already rejected an invalid header.
        let length = header.and_then(|header| Opener::record_length(header).ok());
        self.start + length.unwrap_or(HEADER_LENGTH) as u32
    }

    const fn buffered(&self, inbound: BufferId) -> Span {
        Span { buffer: inbound, start: self.start, length: self.end - self.start }
    }

    pub(super) const fn has_partial_record(&self) -> bool {
        self.start < self.end
    }

    pub(super) const fn is_borrowing(&self) -> bool {
        self.borrowed.is_some()
    }

    pub(super) const fn on_borrowed(&mut self, message: Span) {
        self.borrowed = Some(message);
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
        let is_task = destination.buffer != inbound;
        let pending = &self.spill[self.taken..];
        if !pending.is_empty() {
            let count = pending.len().min(destination.length as usize);
            cx.proactor
                .bytes_mut(Span { length: count as u32, ..destination })
                .copy_from_slice(&pending[..count]);
            self.taken += count;
            if is_task {
                COPIED.add(count);
            }
            return Ok(Some(count as u32));
        }
        let Some(record) = self.take_record(&cx.proactor, inbound)? else { return Ok(None) };
        // A large buffer has room for the content type, which follows the plaintext.
        let out = Span { length: destination.length + 1, ..destination };
        let opened = if is_task && Opener::output_length(record.length as usize) <= out.length as usize {
            let (record, out) = cx.proactor.pair_mut(record, out);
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
    ) -> Result<Option<Span>, CloseReason> {
        self.borrowed.take_if(|message| message.length == 0);
        let Some(message) = &mut self.borrowed else {
            let record = first_record(proactor, self.buffered(inbound))?;
            self.start += record.map_or(0, |record| record.length);
            return Ok(record);
        };
        let Some(record) = first_record(proactor, *message)? else {
            return Err(CloseReason::new(ErrorCode::Protocol, "an RDMA message ends within a TLS record"));
        };
        message.start += record.length;
        message.length -= record.length;
        Ok(Some(record))
    }

    /// Makes room for the next receive. A partial record is moved to the front only if its rest does not fit after it.
    pub(super) fn compact(&mut self, proactor: &mut Proactor, inbound: BufferId) {
        let partial = self.start as usize..self.end as usize;
        if !partial.is_empty() {
            if self.partial_record_end(proactor, inbound) <= SMALL_BYTES {
                return;
            }
            COPIED.add(partial.len());
            let bytes = proactor.bytes_mut(Span { buffer: inbound, start: 0, length: SMALL_BYTES });
            bytes.copy_within(partial, CIPHERTEXT_START as usize);
        }
        self.end -= self.start - CIPHERTEXT_START;
        self.start = CIPHERTEXT_START;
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

/// The record at the start of `ciphertext`, if it is complete.
fn first_record(proactor: &Proactor, ciphertext: Span) -> Result<Option<Span>, RecordError> {
    let Some(header) = proactor.bytes(ciphertext).first_chunk() else { return Ok(None) };
    let length = Opener::record_length(header)? as u32;
    Ok((length <= ciphertext.length).then_some(Span { length, ..ciphertext }))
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
const FULL_RECORD: u32 = sealed_length(PLAIN_MAX) as u32;
