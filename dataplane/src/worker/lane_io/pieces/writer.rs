//! Turns the frames and items that are queued on a swarm lane into batches of plaintext.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dwcp_abi::wire::swarm::{Begin, DATA_BYTES_MAX, Frame, Item};

use crate::shared::{PieceBuffer, PieceLaneCounters};
use crate::swarm::{FIELDS_BYTES_MAX, PREFIX_BYTES, write_message};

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
            if let Some(piece) = outgoing.item.piece().filter(|_| !outgoing.is_encoded) {
                let before = outgoing.bytes.len();
                compress(piece, &mut outgoing.bytes);
                outgoing.is_encoded = true;
                self.counters.unsent_bytes.fetch_sub(before - outgoing.bytes.len(), Relaxed);
            }
            ready_bytes += outgoing.remaining().len();
        }
    }

    /// Fills `out` with frames and with at most `data_bytes_max` of data. Returns the length.
    pub(super) fn write(&mut self, out: &mut [u8], data_bytes_max: usize) -> usize {
        // If the frames do not fit, no room is left for data, which therefore never interrupts a frame.
        let mut length = self.frames.len().min(out.len());
        out.iter_mut().zip(self.frames.drain(..length)).for_each(|(slot, byte)| *slot = byte);
        if self.frames.is_empty() {
            // A burst of announcements must not keep its memory.
            self.frames.shrink_to(out.len());
        }
        let mut data_bytes = 0;
        while data_bytes < data_bytes_max && out.len() - length > HEADERS_BYTES_MAX {
            let data_max = (data_bytes_max - data_bytes).min(DATA_BYTES_MAX);
            let Some(written) = self.write_data(&mut out[length..], data_max) else { break };
            length += written;
            data_bytes += written;
        }
        length
    }

    /// Writes one data frame, after the start of its item if that is due. Returns `None` if there is no data.
    fn write_data(&mut self, out: &mut [u8], data_max: usize) -> Option<usize> {
        let Some(outgoing) = self.items.front_mut().filter(|outgoing| outgoing.is_encoded) else {
            return self.sends_filler.then(|| write_frame(out, &[0; DATA_BYTES_MAX][..data_max]).1);
        };
        let begin = Frame::Begin(Begin { item: outgoing.item, length: outgoing.bytes.len() as u32 });
        let start = if outgoing.sent.is_none() { write_message(out, &begin) } else { 0 };
        let remaining = outgoing.remaining();
        let (data_bytes, length) =
            write_frame(&mut out[start..], &remaining[..remaining.len().min(data_max)]);
        *outgoing.sent.get_or_insert(0) += data_bytes;
        self.counters.data_sent_bytes.fetch_add(data_bytes as u64, Relaxed);
        self.counters.unsent_bytes.fetch_sub(data_bytes, Relaxed);
        if outgoing.remaining().is_empty() {
            self.remove(0);
        }
        Some(start + length)
    }

    fn remove(&mut self, position: usize) {
        if let Some(outgoing) = self.items.remove(position) {
            self.counters.unsent_items.fetch_sub(1, Relaxed);
            self.counters.unsent_bytes.fetch_sub(outgoing.remaining().len(), Relaxed);
        }
    }
}

impl Outgoing {
    fn remaining(&self) -> &[u8] {
        &self.bytes[self.sent.unwrap_or(0)..]
    }
}

/// Writes as much of `data` as fits. Returns that amount, and the length of the frame.
fn write_frame(out: &mut [u8], data: &[u8]) -> (usize, usize) {
    let data = &data[..data.len().min(out.len() - DATA_HEADER_BYTES)];
    (data.len(), write_message(out, &Frame::Data(data)))
}

/// The length prefix, the tag and the length of the data.
pub(super) const DATA_HEADER_BYTES: usize = PREFIX_BYTES + 3;
/// The start of an item and the header of its data.
const HEADERS_BYTES_MAX: usize = PREFIX_BYTES + FIELDS_BYTES_MAX + DATA_HEADER_BYTES;
