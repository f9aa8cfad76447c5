//! Splits the plaintext of a swarm lane into frames, and reassembles one item at a time. A TLS record that holds
//! exactly one data frame is decrypted into the buffer from which the item is verified and written. Other data is copied
//! there, such as frames that straddle records.
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::swarm::{Begin, DATA_BYTES_MAX, Frame, Item};
use dwcp_order_storage::{BLOCK_BYTES_MAX, SEGMENT_BYTES_MAX};
use dwcp_sys::payload_counters::COPIED;

use super::writer::{DATA_HEADER_BYTES, DATA_TAG, data_header};
use crate::connector::Direction;
use crate::shared::{PieceBuffer, PieceEvent};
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
    /// Only the first `received` bytes belong to the item.
    bytes: PieceBuffer,
    received: usize,
    length: usize,
}

/// The next bytes of a lane's stream.
#[derive(Clone, Copy)]
pub(super) enum Plaintext<'a> {
    /// Any frames or parts of frames.
    Frames(&'a [u8]),
    /// This much data is already in the buffer of its item.
    Placed(usize),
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

    /// Lets `open` decrypt a record and return the length of its plaintext. `spill` has the length that `open` needs, and
    /// takes the plaintext unless that continues the item. The caller must pass the result to [`Self::feed`].
    pub(super) fn decrypt<'a, E>(
        &mut self,
        spill: &'a mut [u8],
        open: impl FnOnce(&mut [u8]) -> Result<usize, E>,
    ) -> Result<Plaintext<'a>, E> {
        let is_between_frames = self.head_bytes == 0 && self.data_remaining == 0;
        let may_continue = |incoming: &&mut Incoming| {
            let record_max = DATA_HEADER_BYTES + incoming.length - incoming.received + CONTENT_TYPE_BYTES;
            is_between_frames
                && incoming.received >= DATA_HEADER_BYTES
                && (DATA_HEADER_BYTES..=record_max).contains(&spill.len())
        };
        let Some(incoming) = self.item.as_mut().filter(may_continue) else {
            let length = open(spill)?;
            return Ok(Plaintext::Frames(&spill[..length]));
        };
        // The frame's header lands on the last bytes that were received, which are restored afterwards.
        let out = incoming.range_mut(incoming.received - DATA_HEADER_BYTES, spill.len());
        let saved: [u8; DATA_HEADER_BYTES] = std::array::from_fn(|index| out[index]);
        let length = open(out)?;
        let plaintext = match out[..length].split_first_chunk() {
            Some((header, data)) if *header == data_header(data.len()) => Plaintext::Placed(data.len()),
            Some(_) | None => {
                spill[..length].copy_from_slice(&out[..length]);
                Plaintext::Frames(&spill[..length])
            }
        };
        out[..DATA_HEADER_BYTES].copy_from_slice(&saved);
        Ok(plaintext)
    }

    /// Consumes the next bytes of the stream, and returns how many of them were data. An error describes the peer's
    /// protocol violation.
    pub(super) fn feed(
        &mut self,
        plaintext: Plaintext<'_>,
        mut emit: impl FnMut(PieceEvent),
    ) -> Result<usize, String> {
        match plaintext {
            Plaintext::Frames(bytes) => self.parse(bytes, emit),
            Plaintext::Placed(length) => {
                self.item.iter_mut().for_each(|incoming| incoming.received += length);
                self.emit_complete_item(&mut emit);
                Ok(length)
            }
        }
    }

    fn parse(&mut self, mut bytes: &[u8], mut emit: impl FnMut(PieceEvent)) -> Result<usize, String> {
        let mut data_bytes = 0;
        while !bytes.is_empty() {
            let wanted = if self.data_remaining > 0 { self.data_remaining } else { self.head_missing()? };
            let (taken, rest) = bytes.split_at(wanted.min(bytes.len()));
            bytes = rest;
            if self.data_remaining > 0 {
                self.data_remaining -= taken.len();
                data_bytes += taken.len();
                if let Some(incoming) = &mut self.item {
                    incoming.range_mut(incoming.received, taken.len()).copy_from_slice(taken);
                    incoming.received += taken.len();
                    // Neither a segment nor the start of a block's header is payload.
                    if incoming.item.piece().is_some() && incoming.received > DATA_HEADER_BYTES {
                        COPIED.add(taken.len());
                    }
                }
            } else {
                self.head[self.head_bytes..][..taken.len()].copy_from_slice(taken);
                self.head_bytes += taken.len();
                if self.head_missing()? == 0 {
                    self.finish_head(&mut emit)?;
                }
            }
            self.emit_complete_item(&mut emit);
        }
        Ok(data_bytes)
    }

    fn emit_complete_item(&mut self, emit: &mut impl FnMut(PieceEvent)) {
        if let Some(mut done) = self.item.take_if(|incoming| incoming.received == incoming.length) {
            done.bytes.set_length(done.length);
            emit(PieceEvent::Item(done.item, done.bytes));
        }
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

    fn finish_head(&mut self, emit: &mut impl FnMut(PieceEvent)) -> Result<(), String> {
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
                self.start_item(begin)?;
                Frame::Begin(begin)
            }
            Frame::Data(_) => unreachable!("the tag is not that of data"),
        };
        emit(PieceEvent::Frame(frame));
        Ok(())
    }

    /// A new item replaces an incomplete one, which the sender has aborted.
    fn start_item(&mut self, begin: Begin) -> Result<(), String> {
        let length = begin.length as usize;
        let length_max = if begin.item.piece().is_some() { BLOCK_BYTES_MAX } else { SEGMENT_BYTES_MAX };
        if !self.takes_items || length > length_max {
            return Err(format!("the peer may not send an item of {length} bytes on this lane"));
        }
        let bytes = PieceBuffer::with_capacity(length + CONTENT_TYPE_BYTES);
        self.item = Some(Incoming { item: begin.item, bytes, received: 0, length });
        Ok(())
    }

    fn start_data(&mut self, emit: &mut impl FnMut(PieceEvent)) -> Result<(), String> {
        let length = (self.length().unwrap_or(0) + PREFIX_BYTES).saturating_sub(DATA_HEADER_BYTES);
        if self.head[..std::mem::take(&mut self.head_bytes)] != data_header(length) {
            return Err("the two lengths of a data frame differ".to_owned());
        }
        match &self.item {
            Some(incoming) if incoming.received + length > incoming.length => {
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

impl Incoming {
    /// Returns a range of the buffer. A reused buffer is usually long enough, and then needs no zeroing.
    fn range_mut(&mut self, start: usize, length: usize) -> &mut [u8] {
        self.bytes.set_length(self.bytes.len().max(start + length));
        &mut self.bytes[start..start + length]
    }
}

/// Decryption writes a record's content type after its plaintext.
const CONTENT_TYPE_BYTES: usize = 1;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering::Relaxed;

    use dwcp_abi::wire::swarm::Notice;
    use dwcp_testkit::data::random_bytes;

    use super::super::batch::Batch;
    use super::super::writer::FrameWriter;
    use super::*;
    use crate::shared::PieceLaneCounters;
    use crate::swarm::write_message;

    fn framed(frame: &Frame<'_>) -> Vec<u8> {
        let mut bytes = vec![0; 2 * DATA_BYTES_MAX];
        let length = write_message(&mut bytes, frame);
        bytes[..length].to_vec()
    }

    #[test]
    fn items_and_frames_survive_any_split_and_an_abort() {
        let content = random_bytes(70_000, 1);
        let notice = Frame::Notice(Notice::Have { word: 3, bits: 5 });
        for (batch_bytes, step) in [(65_536, 65_536), (65_536, 1), (100, 7), (20_000, 16_391)] {
            let counters = Arc::new(PieceLaneCounters::default());
            let mut writer = FrameWriter::new(Arc::clone(&counters));
            let push = |writer: &mut FrameWriter, item| {
                let bytes = PieceBuffer::from(content.clone());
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
                writer.encode(batch_bytes, |piece, bytes| {
                    bytes.set_length(if piece == 3 { 10 } else { 70_000 })
                });
                let mut send = Batch::new(&mut out, None);
                writer.write(&mut send, batch_bytes).unwrap();
                let length = send.length();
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
                PieceEvent::Filler | PieceEvent::Recalled(_) | PieceEvent::Closed(_) => {
                    panic!("an unexpected event")
                }
            };
            let data_bytes: usize = stream
                .chunks(step)
                .map(|bytes| reader.feed(Plaintext::Frames(bytes), &mut take).unwrap())
                .sum();
            let expected = [(Item::Segment(4), 70_000), (Item::Fresh(2), 70_000), (Item::Piece(3), 10)];
            assert!(
                items == expected.map(|(item, length)| (item, content[..length].to_vec())),
                "{batch_bytes}"
            );
            assert_eq!((notices, data_bytes as u64), (20, counters.data_sent_bytes.load(Relaxed)));
        }
    }

    /// Feeds records to a reader. Returns the items, and the amount of data that needed no copy.
    fn read_records<'a>(records: impl Iterator<Item = &'a [u8]>) -> Result<(Vec<Vec<u8>>, usize), String> {
        // The reader reuses this buffer, and must not deliver its old content.
        PieceBuffer::with_capacity(30_000).set_length(31_000);
        let mut reader = FrameReader::new(Direction::Dialled);
        let mut items = Vec::new();
        let mut placed_bytes = 0;
        for record in records {
            let inner = [record, &[23]].concat();
            let mut spill = vec![0; inner.len()];
            let plaintext = reader.decrypt(&mut spill, |out| {
                out.copy_from_slice(&inner);
                Ok::<_, String>(record.len())
            })?;
            if let Plaintext::Placed(length) = plaintext {
                placed_bytes += length;
            }
            reader.feed(plaintext, |event| {
                if let PieceEvent::Item(_, bytes) = event {
                    items.push(bytes.to_vec());
                }
            })?;
        }
        Ok((items, placed_bytes))
    }

    #[test]
    fn records_of_one_data_frame_need_no_copy_and_any_other_split_is_accepted() {
        let content = random_bytes(30_000, 2);
        let data = |start: usize, end: usize| framed(&Frame::Data(&content[start..end]));
        let begin = |length| framed(&Frame::Begin(Begin { item: Item::Piece(0), length }));
        let notice = framed(&Frame::Notice(Notice::Have { word: 3, bits: 5 }));
        let records = [
            begin(30_000),
            data(0, 3),
            data(3, 100),
            data(100, 16_000),
            notice,
            Vec::new(),
            data(16_000, 30_000),
        ];
        let (items, placed_bytes) = read_records(records.iter().map(Vec::as_slice)).unwrap();
        assert!(items == [content.clone()]);
        assert_eq!(placed_bytes, 29_900);
        for record_bytes in (1..200).chain([16_384]) {
            let (items, _) = read_records(records.concat().chunks(record_bytes)).unwrap();
            assert!(items == [content.clone()], "{record_bytes}");
        }
        let too_long = [begin(199), data(0, 100), data(100, 200)];
        assert!(read_records(too_long.iter().map(Vec::as_slice)).is_err());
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
            assert!(FrameReader::new(direction).feed(Plaintext::Frames(&bytes), drop).is_err(), "{bytes:?}");
        }
    }
}
