//! Turns the frames and items that are queued on a swarm lane into batches. Each data frame is one TLS record,
//! so that both ends can run the cipher directly on the item's buffer.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dwcp_abi::wire::swarm::{Begin, DATA_BYTES_MAX, Frame, Item};
use dwcp_sys::payload_counters::COPIED;

use super::batch::Batch;
use crate::shared::{PieceBuffer, PieceLaneCounters};
use crate::swarm::{FIELDS_BYTES_MAX, PREFIX_BYTES, write_message};
use crate::tls_record::{PLAIN_MAX, RecordError};

pub(super) struct FrameWriter {
    /// Encoded frames, which go ahead of data.
    frames: VecDeque<u8>,
    items: VecDeque<Outgoing>,
    pub(super) sends_filler: bool,
    counters: Arc<PieceLaneCounters>,
}

struct Outgoing {
    item: Item,
    bytes: PieceBuffer,
    /// Whether `bytes` are final.
    is_encoded: bool,
    /// `None` until its [`Frame::Begin`] is written.
    sent: Option<usize>,
}

impl FrameWriter {
    pub(super) fn new(counters: Arc<PieceLaneCounters>) -> Self {
        Self { frames: VecDeque::new(), items: VecDeque::new(), sends_filler: false, counters }
    }

    /// Returns the number of bytes of frames that are queued now.
    pub(super) fn push_frames(&mut self, frames: &[u8]) -> usize {
        self.frames.extend(frames);
        self.frames.len()
    }

    /// Segments overtake the pieces that have not begun, because no later piece can be requested without them.
    pub(super) fn push_item(&mut self, item: Item, bytes: PieceBuffer) {
        let is_segment = item.piece().is_none();
        let is_ahead =
            |other: &&Outgoing| !is_segment || other.sent.is_some() || other.item.piece().is_none();
        let position = self.items.iter().take_while(is_ahead).count();
        self.items.insert(position, Outgoing { item, bytes, is_encoded: is_segment, sent: None });
    }

    pub(super) fn abort(&mut self, item: Item) {
        if let Some(position) = self.items.iter().position(|outgoing| outgoing.item == item) {
            self.remove(position);
        }
    }

    /// Removes a piece. Segments stay, because they must arrive in order.
    pub(super) fn recall_piece(&mut self) -> Option<Item> {
        let item = self.items.iter().map(|outgoing| outgoing.item).find(|item| item.piece().is_some())?;
        self.abort(item);
        Some(item)
    }

    pub(super) fn item_count(&self) -> usize {
        self.items.len()
    }

    pub(super) fn has_data(&self) -> bool {
        self.sends_filler || !self.items.is_empty()
    }

    /// Lets `compress` replace the pieces that the next `data_bytes` belong to. That happens this late, so that the
    /// codec suits the path as it is now.
    pub(super) fn encode(&mut self, data_bytes: usize, mut compress: impl FnMut(u32, &mut PieceBuffer)) {
        let mut ready_bytes = 0;
        for outgoing in &mut self.items {
            if ready_bytes >= data_bytes {
                break;
            }
            if !outgoing.is_encoded
                && let Some(piece) = outgoing.item.piece()
            {
                let before = outgoing.bytes.len();
                compress(piece, &mut outgoing.bytes);
                outgoing.is_encoded = true;
                self.counters.unsent_bytes.fetch_sub(before - outgoing.bytes.len(), Relaxed);
            }
            ready_bytes += outgoing.remaining().len();
        }
    }

    /// Fills `batch` with frames and with at most `data_bytes_max` of data.
    pub(super) fn write(&mut self, batch: &mut Batch<'_>, data_bytes_max: usize) -> Result<(), RecordError> {
        // If the frames do not fit, no capacity is left for data, which therefore never interrupts a frame.
        while !self.frames.is_empty() && batch.capacity() > 0 {
            let (front, _) = self.frames.as_slices();
            let length = front.len().min(batch.capacity());
            batch.push(&front[..length])?;
            self.frames.drain(..length);
        }
        if self.frames.is_empty() {
            // A burst of announcements must not keep its memory.
            self.frames.shrink_to(PLAIN_MAX);
        }
        let end = batch.length() + data_bytes_max;
        while batch.length() < end && batch.capacity() > HEADERS_BYTES_MAX {
            let data_max = (end - batch.length()).min(batch.capacity() - DATA_HEADER_BYTES);
            match self.items.front_mut().filter(|outgoing| outgoing.is_encoded) {
                Some(outgoing) => {
                    let data_bytes = outgoing.write(batch, data_max)?;
                    self.counters.data_sent_bytes.fetch_add(data_bytes as u64, Relaxed);
                    self.counters.unsent_bytes.fetch_sub(data_bytes, Relaxed);
                    if outgoing.remaining().is_empty() {
                        self.remove(0);
                    }
                }
                None if self.sends_filler => {
                    push_data(batch, &mut [0; PLAIN_MAX][..DATA_HEADER_BYTES + data_max])?
                }
                None => break,
            }
        }
        Ok(())
    }

    fn remove(&mut self, position: usize) {
        if let Some(outgoing) = self.items.remove(position) {
            self.counters.unsent_items.fetch_sub(1, Relaxed);
            self.counters.unsent_bytes.fetch_sub(outgoing.remaining().len(), Relaxed);
        }
    }
}

impl Outgoing {
    /// Writes one data frame, after the start of the item if that is due. Returns the length of the data.
    fn write(&mut self, batch: &mut Batch<'_>, data_max: usize) -> Result<usize, RecordError> {
        let sent = self.sent.unwrap_or(0);
        let mut length = self.remaining().len().min(data_max);
        if let Some(start) = sent.checked_sub(DATA_HEADER_BYTES) {
            // The header overwrites bytes that have been sent, so the data needs no copy.
            push_data(batch, &mut self.bytes[start..sent + length])?;
        } else {
            // The first bytes have no space for a header in front of them.
            let copied_max =
                if self.bytes.len() <= COPIED_BYTES_MAX { COPIED_BYTES_MAX } else { DATA_HEADER_BYTES };
            length = length.min(copied_max).min(batch.capacity() - HEADERS_BYTES_MAX);
            let mut frames = [0; HEADERS_BYTES_MAX + COPIED_BYTES_MAX];
            let begin = Frame::Begin(Begin { item: self.item, length: self.bytes.len() as u32 });
            let start = if self.sent.is_none() { write_message(&mut frames, &begin) } else { 0 };
            let end = start + write_message(&mut frames[start..], &Frame::Data(&self.remaining()[..length]));
            if self.bytes.len() <= COPIED_BYTES_MAX && self.item.piece().is_some() {
                COPIED.add(length);
            }
            batch.push(&frames[..end])?;
        }
        self.sent = Some(sent + length);
        Ok(length)
    }

    fn remaining(&self) -> &[u8] {
        &self.bytes[self.sent.unwrap_or(0)..]
    }
}

/// Pushes a data frame, whose header it writes to the start of `frame`.
fn push_data(batch: &mut Batch<'_>, frame: &mut [u8]) -> Result<(), RecordError> {
    let (header, data) = frame.split_at_mut(DATA_HEADER_BYTES);
    header.copy_from_slice(&data_header(data.len()));
    batch.push(frame)
}

/// The bytes that precede `length` bytes of data.
pub(super) fn data_header(length: usize) -> [u8; DATA_HEADER_BYTES] {
    let [a, b, c, d] = ((DATA_HEADER_BYTES - PREFIX_BYTES + length) as u32).to_le_bytes();
    let [low, high] = (length as u16).to_le_bytes();
    [a, b, c, d, DATA_TAG, low, high]
}

/// The tag of [`Frame::Data`].
pub(super) const DATA_TAG: u8 = 6;

/// The length prefix, the tag and the length of the data.
pub(super) const DATA_HEADER_BYTES: usize = PREFIX_BYTES + 3;
/// The start of an item and the header of its data.
const HEADERS_BYTES_MAX: usize = PREFIX_BYTES + FIELDS_BYTES_MAX + DATA_HEADER_BYTES;
/// An item up to this size is copied into its first record, so that a small delta needs no second one.
const COPIED_BYTES_MAX: usize = 1024;

const _: () = assert!(PLAIN_MAX - DATA_HEADER_BYTES <= DATA_BYTES_MAX);
