//! Splits the plaintext of a swarm lane into frames, and reassembles one item at a time. Data is copied once, into the
//! buffer from which it is verified and written.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::swarm::{Begin, DATA_BYTES_MAX, Frame, Item};
use dwcp_pieces::{BLOCK_BYTES_MAX, SEGMENT_BYTES_MAX};

use super::writer::DATA_HEADER_BYTES;
use crate::connector::Direction;
use crate::shared::{PieceBuffer, PieceBuffers, PieceEvent};
use crate::swarm::{FIELDS_BYTES_MAX, PREFIX_BYTES};

pub(super) struct FrameReader {
    /// Only the side that has dialled requests items.
    takes_items: bool,
    /// The start of the current frame: all of a small frame, or the header of data.
    head: [u8; PREFIX_BYTES + FIELDS_BYTES_MAX],
    head_bytes: usize,
    /// The bytes that remain of the current data frame.
    data_remaining: usize,
    item: Option<Incoming>,
    has_filler: bool,
}

struct Incoming {
    item: Item,
    bytes: PieceBuffer,
    length: usize,
}

impl FrameReader {
    pub(super) fn new(direction: Direction) -> Self {
        Self {
            takes_items: direction == Direction::Dialled,
            head: [0; _],
            head_bytes: 0,
            data_remaining: 0,
            item: None,
            has_filler: false,
        }
    }

    /// Consumes the next bytes of the stream, and returns how many of them were data. An error describes the peer's
    /// protocol violation.
    pub(super) fn feed(
        &mut self,
        mut bytes: &[u8],
        buffers: &PieceBuffers,
        mut emit: impl FnMut(PieceEvent),
    ) -> Result<usize, String> {
        let mut data_bytes = 0;
        while !bytes.is_empty() {
            let wanted = if self.data_remaining > 0 { self.data_remaining } else { self.head_missing()? };
            let (taken, rest) = bytes.split_at(wanted.min(bytes.len()));
            bytes = rest;
            if self.data_remaining > 0 {
                self.data_remaining -= taken.len();
                data_bytes += taken.len();
                self.item.iter_mut().for_each(|incoming| incoming.bytes.extend_from_slice(taken));
            } else {
                self.head[self.head_bytes..][..taken.len()].copy_from_slice(taken);
                self.head_bytes += taken.len();
                if self.head_missing()? == 0 {
                    self.finish_head(buffers, &mut emit)?;
                }
            }
            if let Some(done) = self.item.take_if(|incoming| incoming.bytes.len() == incoming.length) {
                emit(PieceEvent::Item(done.item, done.bytes));
            }
        }
        Ok(data_bytes)
    }

    /// The number of bytes that `head` lacks, as far as it shows the kind of its frame.
    fn head_missing(&self) -> Result<usize, String> {
        let Some(length) = self.length() else { return Ok(PREFIX_BYTES - self.head_bytes) };
        if !(1..=DATA_HEADER_BYTES - PREFIX_BYTES + DATA_BYTES_MAX).contains(&length) {
            return Err(format!("a swarm frame has the invalid length {length}"));
        }
        let total = match self.is_data() {
            None => PREFIX_BYTES + 1,
            Some(true) => DATA_HEADER_BYTES,
            Some(false) if length <= FIELDS_BYTES_MAX => PREFIX_BYTES + length,
            Some(false) => return Err(format!("a swarm frame without data has the length {length}")),
        };
        Ok(total - self.head_bytes)
    }

    fn length(&self) -> Option<usize> {
        self.head[..self.head_bytes].first_chunk().map(|prefix| u32::from_le_bytes(*prefix) as usize)
    }

    /// `None` until the tag has arrived.
    fn is_data(&self) -> Option<bool> {
        self.head[..self.head_bytes].get(PREFIX_BYTES).map(|&tag| tag == DATA_TAG)
    }

    fn finish_head(
        &mut self,
        buffers: &PieceBuffers,
        emit: &mut impl FnMut(PieceEvent),
    ) -> Result<(), String> {
        if self.is_data() == Some(true) {
            return self.start_data(emit);
        }
        let fields = &self.head[PREFIX_BYTES..std::mem::take(&mut self.head_bytes)];
        let frame = match Frame::decode(fields).map_err(|error| error.to_string())? {
            Frame::Join(join) => Frame::Join(join),
            Frame::Keepalive(keepalive) => Frame::Keepalive(keepalive),
            Frame::Request(request) => Frame::Request(request),
            Frame::Notice(notice) => Frame::Notice(notice),
            Frame::Probed(probed) => Frame::Probed(probed),
            Frame::Begin(begin) => {
                self.start_item(begin, buffers)?;
                Frame::Begin(begin)
            }
            Frame::Data(_) => unreachable!("the tag is not that of data"),
        };
        emit(PieceEvent::Frame(frame));
        Ok(())
    }

    /// A new item replaces an incomplete one, which the sender has aborted.
    fn start_item(&mut self, begin: Begin, buffers: &PieceBuffers) -> Result<(), String> {
        let length = begin.length as usize;
        let length_max = if begin.item.piece().is_some() { BLOCK_BYTES_MAX } else { SEGMENT_BYTES_MAX };
        if !self.takes_items || length > length_max {
            return Err(format!("the peer may not send an item of {length} bytes on this lane"));
        }
        let mut bytes = buffers.take(length);
        bytes.clear();
        self.item = Some(Incoming { item: begin.item, bytes, length });
        Ok(())
    }

    fn start_data(&mut self, emit: &mut impl FnMut(PieceEvent)) -> Result<(), String> {
        let length = (self.length().unwrap_or(0) + PREFIX_BYTES).saturating_sub(DATA_HEADER_BYTES);
        if self.head[..std::mem::take(&mut self.head_bytes)] != data_header(length) {
            return Err("the two lengths of a data frame differ".to_owned());
        }
        match &self.item {
            Some(incoming) if incoming.bytes.len() + length > incoming.length => {
                return Err("the peer sent more data than its item has".to_owned());
            }
            None if !self.has_filler => {
                self.has_filler = true;
                emit(PieceEvent::Filler);
            }
            Some(_) | None => {}
        }
        self.data_remaining = length;
        Ok(())
    }
}

/// The bytes that precede `length` bytes of data.
fn data_header(length: usize) -> [u8; DATA_HEADER_BYTES] {
    let [a, b, c, d] = ((DATA_HEADER_BYTES - PREFIX_BYTES + length) as u32).to_le_bytes();
    let [low, high] = (length as u16).to_le_bytes();
    [a, b, c, d, DATA_TAG, low, high]
}

/// The tag of [`Frame::Data`].
const DATA_TAG: u8 = 6;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering::Relaxed;

    use dwcp_abi::wire::swarm::Notice;

    use super::super::writer::FrameWriter;
    use super::*;
    use crate::shared::{PieceLaneCounters, random_bytes};
    use crate::swarm::write_message;

    fn framed(frame: &Frame<'_>) -> Vec<u8> {
        let mut bytes = vec![0; 2 * DATA_BYTES_MAX];
        let length = write_message(&mut bytes, frame);
        bytes[..length].to_vec()
    }

    #[test]
    fn items_and_frames_survive_any_split_and_an_abort() {
        let buffers = PieceBuffers::default();
        let content = random_bytes(70_000, 1);
        let notice = Frame::Notice(Notice::Have { word: 3, bits: 5 });
        for (batch_bytes, step) in [(65_536, 65_536), (65_536, 1), (100, 7), (20_000, 16_391)] {
            let counters = Arc::new(PieceLaneCounters::default());
            let mut writer = FrameWriter::new(Arc::clone(&counters));
            let push = |writer: &mut FrameWriter, item| {
                let mut bytes = buffers.take(content.len());
                bytes.clone_from(&content);
                counters.unsent_items.fetch_add(1, Relaxed);
                counters.unsent_bytes.fetch_add(bytes.len(), Relaxed);
                writer.push_item(item, bytes);
            };
            [Item::Piece(1), Item::Fresh(2), Item::Piece(3)]
                .into_iter()
                .for_each(|item| push(&mut writer, item));
            let mut stream = Vec::new();
            let mut out = vec![0; batch_bytes];
            for batch in 0.. {
                writer
                    .encode(batch_bytes, |piece, bytes| bytes.truncate(if piece == 3 { 10 } else { 70_000 }));
                let length = writer.write(&mut out, batch_bytes);
                stream.extend_from_slice(&out[..length]);
                if batch == 0 {
                    writer.push_frames(&framed(&notice).repeat(20));
                    push(&mut writer, Item::Segment(4));
                    writer.abort(Item::Piece(1));
                } else if length == 0 {
                    break;
                }
            }
            assert_eq!([counters.unsent_items.load(Relaxed), counters.unsent_bytes.load(Relaxed)], [0, 0]);
            let mut reader = FrameReader::new(Direction::Dialled);
            let mut items = Vec::new();
            let mut notices = 0;
            let mut take = |event| match event {
                PieceEvent::Item(item, bytes) => items.push((item, bytes.to_vec())),
                PieceEvent::Frame(frame) => notices += usize::from(frame == notice),
                PieceEvent::Filler | PieceEvent::Closed(_) => panic!("an unexpected event"),
            };
            let data_bytes: usize =
                stream.chunks(step).map(|bytes| reader.feed(bytes, &buffers, &mut take).unwrap()).sum();
            let expected = [(Item::Segment(4), 70_000), (Item::Fresh(2), 70_000), (Item::Piece(3), 10)];
            assert!(
                items == expected.map(|(item, length)| (item, content[..length].to_vec())),
                "{batch_bytes}"
            );
            assert_eq!((notices, data_bytes as u64), (20, counters.data_sent_bytes.load(Relaxed)));
        }
    }

    #[test]
    fn invalid_frames_are_refused() {
        let begin = |length| framed(&Frame::Begin(Begin { item: Item::Segment(0), length }));
        let cases = [
            (Direction::Dialled, vec![0; 4]),
            (Direction::Dialled, u32::MAX.to_le_bytes().to_vec()),
            (Direction::Dialled, vec![1, 0, 0, 0, 99]),
            (Direction::Dialled, vec![200, 0, 0, 0, 2]),
            (Direction::Dialled, vec![9, 0, 0, 0, DATA_TAG, 7, 0]),
            (Direction::Dialled, vec![1, 0, 0, 0, DATA_TAG, 0, 0]),
            (Direction::Dialled, begin(SEGMENT_BYTES_MAX as u32 + 1)),
            (Direction::Dialled, [begin(2), framed(&Frame::Data(b"abc"))].concat()),
            (Direction::Accepted, begin(2)),
        ];
        for (direction, bytes) in cases {
            assert!(
                FrameReader::new(direction).feed(&bytes, &PieceBuffers::default(), drop).is_err(),
                "{bytes:?}"
            );
        }
    }
}
