//! Anti-entropy messages. They are little-endian and start with a version byte. Every list has a length prefix that is
//! checked before the list is read.
//!
//! ```text
//! SyncRequest:  1 0 request_id:u32 n:u16 { node:u64 source:u8 spans:u8 { from:u64 to:u64 } }
//! SyncResponse: 1 1 request_id:u32 more:u8 n:u16 { node:u64 end:u64 sum:u64 }
//!         n:u16 { node:u64 from:u64 to:u64 n:u16 { stamp:u64 time:u64 key value replaces:u8 { node:u64 stamp:u64 } } }
//! key: length:u16 bytes    value: 0, or 1 length:u16 bytes
//! ```
use alloc::vec::Vec;

use dwcp_abi::codec::{CodecError, Reader};

use crate::{Entry, KEY_BYTES_MAX, NodeId, Section, Spans, Stamp, VALUE_BYTES_MAX};

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Requests the writes that the sender has not seen.
    SyncRequest(SyncRequest),
    /// Carries the requested writes.
    SyncResponse(SyncResponse),
}

/// A sync request, containing the sender's causal context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncRequest {
    /// The request ID, echoed in the response. Never 0.
    pub request_id: u32,
    /// The causal context, per writer.
    pub seen: Vec<NodeContext>,
}

/// The writes of one node that the sender has seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeContext {
    /// The node.
    pub node: NodeId,
    /// Whether the recipient should relay this node's writes. It always sends its own.
    pub source: Source,
    /// The ranges that the sender has already seen.
    pub spans: Spans,
}

/// Selects the replica that should send a node's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Only the node itself.
    Writer,
    /// The recipient of the request.
    Recipient,
}

/// A sync response, containing the deltas that the requester is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncResponse {
    /// The request ID, or 0 if the message is unsolicited.
    pub request_id: u32,
    /// The response is truncated, and the requester should ask again.
    pub more: bool,
    /// The sender's progress, per writer.
    pub offers: Vec<Offer>,
    /// The deltas.
    pub sections: Vec<Section>,
}

/// A summary of one node's writes in the sender's store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The node.
    pub node: NodeId,
    /// The latest write seen.
    pub end: Stamp,
    /// Checksum of the live writes.
    pub sum: u64,
}

impl Message {
    /// The highest timestamp in the message.
    pub(crate) fn end(&self) -> Stamp {
        let end = match self {
            Self::SyncRequest(request) => request.seen.iter().map(|context| context.spans.end()).max(),
            Self::SyncResponse(response) => {
                let offers = response.offers.iter().map(|offer| offer.end);
                let sections = response.sections.iter().map(|section| section.end());
                offers.chain(sections).max()
            }
        };
        end.unwrap_or_default()
    }

    /// Encodes the message.
    #[must_use]
    pub fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(256);
        out.push(VERSION);
        match self {
            Self::SyncRequest(request) => {
                out.push(SYNC_REQUEST);
                out.extend(request.request_id.to_le_bytes());
                write_length(&mut out, request.seen.len());
                for context in &request.seen {
                    write_u64(&mut out, context.node.0);
                    out.push(u8::from(context.source == Source::Recipient));
                    out.push(context.spans.pairs().len() as u8);
                    for (from, to) in context.spans.pairs() {
                        write_u64(&mut out, from.0);
                        write_u64(&mut out, to.0);
                    }
                }
            }
            Self::SyncResponse(response) => {
                out.push(SYNC_RESPONSE);
                out.extend(response.request_id.to_le_bytes());
                out.push(u8::from(response.more));
                write_length(&mut out, response.offers.len());
                for offer in &response.offers {
                    write_u64(&mut out, offer.node.0);
                    write_u64(&mut out, offer.end.0);
                    write_u64(&mut out, offer.sum);
                }
                write_length(&mut out, response.sections.len());
                response.sections.iter().for_each(|section| section.write(&mut out));
            }
        }
        out
    }

    /// Decodes untrusted bytes.
    ///
    /// # Errors
    /// [`CodecError`] if the version is unknown, a list exceeds its limit, or the message is truncated or has trailing
    /// bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if version != VERSION {
            return Err(CodecError::Unknown { field: "version", value: version.into() });
        }
        let message = match reader.u8()? {
            SYNC_REQUEST => {
                let request_id = reader.u32()?;
                let seen = read_list(&mut reader, "nodes", NODES_MAX, NodeContext::read)?;
                Self::SyncRequest(SyncRequest { request_id, seen })
            }
            SYNC_RESPONSE => {
                let request_id = reader.u32()?;
                let more = read_bool(&mut reader, "more")?;
                let offers = read_list(&mut reader, "offers", NODES_MAX, |reader| {
                    Ok(Offer { node: NodeId(reader.u64()?), end: Stamp(reader.u64()?), sum: reader.u64()? })
                })?;
                let sections = read_list(&mut reader, "sections", SECTIONS_MAX, Section::read)?;
                Self::SyncResponse(SyncResponse { request_id, more, offers, sections })
            }
            kind => return Err(CodecError::Unknown { field: "kind", value: kind.into() }),
        };
        reader.finish()?;
        Ok(message)
    }
}

impl NodeContext {
    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let node = NodeId(reader.u64()?);
        let source = if read_bool(reader, "source")? { Source::Recipient } else { Source::Writer };
        let length = usize::from(reader.u8()?);
        check_length("spans", length, Spans::MAX)?;
        let pairs = (0..length).map(|_| Ok((Stamp(reader.u64()?), Stamp(reader.u64()?))));
        let spans = Spans::from_pairs(pairs.collect::<Result<_, CodecError>>()?);
        let spans = spans.ok_or(CodecError::Unknown { field: "spans", value: length as u64 })?;
        Ok(Self { node, source, spans })
    }
}

impl Section {
    /// Bytes of a section without entries.
    pub(crate) const BYTES: usize = 26;

    /// The latest stamp in it.
    pub(crate) fn end(&self) -> Stamp {
        self.entries.iter().map(|(_, entry)| entry.time).fold(self.to, Stamp::max)
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_u64(out, self.node.0);
        write_u64(out, self.from.0);
        write_u64(out, self.to.0);
        write_length(out, self.entries.len());
        for (stamp, entry) in &self.entries {
            write_u64(out, stamp.0);
            write_u64(out, entry.time.0);
            write_bytes(out, &entry.key);
            out.push(u8::from(entry.value.is_some()));
            if let Some(value) = &entry.value {
                write_bytes(out, value);
            }
            out.push(entry.replaces.len() as u8);
            for (node, stamp) in &entry.replaces {
                write_u64(out, node.0);
                write_u64(out, stamp.0);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let node = NodeId(reader.u64()?);
        let from = Stamp(reader.u64()?);
        let to = Stamp(reader.u64()?);
        let entries = read_list(reader, "entries", ENTRIES_MAX, |reader| {
            let stamp = Stamp(reader.u64()?);
            let time = Stamp(reader.u64()?);
            let key = reader.short_bytes("key", KEY_BYTES_MAX)?.to_vec();
            let value = if read_bool(reader, "value")? {
                Some(reader.short_bytes("value", VALUE_BYTES_MAX)?.to_vec())
            } else {
                None
            };
            let replaced_count = usize::from(reader.u8()?);
            check_length("replaces", replaced_count, NODES_MAX)?;
            let replaces = (0..replaced_count).map(|_| Ok((NodeId(reader.u64()?), Stamp(reader.u64()?))));
            let replaces: Vec<(NodeId, Stamp)> = replaces.collect::<Result<_, CodecError>>()?;
            // A write may replace only earlier writes, so that a peer cannot suppress future ones.
            if let Some((_, last)) = replaces.iter().find(|(_, last)| *last >= time) {
                return Err(CodecError::Unknown { field: "replaces", value: last.0 });
            }
            Ok((stamp, Entry { time, key, value, replaces }))
        })?;
        // The store relies on entries being sorted and inside the range.
        let stamps = core::iter::once(from).chain(entries.iter().map(|(stamp, _)| *stamp));
        let is_ascending = stamps.is_sorted_by(|earlier, later| earlier < later);
        let ends_in_range = entries.last().is_none_or(|(last, _)| *last <= to);
        if to <= from || !is_ascending || !ends_in_range {
            return Err(CodecError::Unknown { field: "stamps", value: to.0 });
        }
        Ok(Self { node, from, to, entries })
    }
}

impl Entry {
    /// Bytes in a message.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let stamp_and_time = 16;
        let key = 2 + self.key.len();
        let value = 1 + self.value.as_ref().map_or(0, |value| 2 + value.len());
        let replaces = 1 + 16 * self.replaces.len();
        stamp_and_time + key + value + replaces
    }
}

fn write_u64(out: &mut Vec<u8>, value: u64) {
    out.extend(value.to_le_bytes());
}

/// Every list limit fits in a `u16`.
fn write_length(out: &mut Vec<u8>, length: usize) {
    out.extend((length as u16).to_le_bytes());
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_length(out, bytes.len());
    out.extend(bytes);
}

fn read_bool(reader: &mut Reader<'_>, field: &'static str) -> Result<bool, CodecError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        value => Err(CodecError::Unknown { field, value: value.into() }),
    }
}

fn check_length(field: &'static str, length: usize, max: usize) -> Result<(), CodecError> {
    if length > max {
        return Err(CodecError::TooLarge { field, value: length as u64, max: max as u64 });
    }
    Ok(())
}

/// The vector grows as items are read, so a forged length allocates nothing.
fn read_list<T>(
    reader: &mut Reader<'_>,
    field: &'static str,
    max: usize,
    mut read_item: impl FnMut(&mut Reader<'_>) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    let length = usize::from(reader.u16()?);
    check_length(field, length, max)?;
    let mut items = Vec::new();
    for _ in 0..length {
        items.push(read_item(reader)?);
    }
    Ok(items)
}

const VERSION: u8 = 1;
const SYNC_REQUEST: u8 = 0;
const SYNC_RESPONSE: u8 = 1;
/// Maximum number of nodes in a cluster.
pub(crate) const NODES_MAX: usize = 128;
/// Larger than `NODES_MAX`, because a node can have several ranges.
pub(crate) const SECTIONS_MAX: usize = 512;
const ENTRIES_MAX: usize = 8192;

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn samples() -> [Message; 2] {
        let mut spans = Spans::default();
        spans.insert(Stamp(2), Stamp(5));
        spans.insert(Stamp(7), Stamp(9));
        let seen = vec![NodeContext { node: NodeId(3), source: Source::Recipient, spans }];
        let entry = Entry {
            time: Stamp(6),
            key: b"k".to_vec(),
            value: Some(b"v".to_vec()),
            replaces: vec![(NodeId(1), Stamp(1))],
        };
        let gone = Entry { time: Stamp(7), key: b"l".to_vec(), value: None, replaces: vec![] };
        let entries = vec![(Stamp(4), entry), (Stamp(5), gone)];
        let sections = vec![Section { node: NodeId(3), from: Stamp(2), to: Stamp(6), entries }];
        let offers = vec![Offer { node: NodeId(3), end: Stamp(6), sum: 8 }];
        [
            Message::SyncRequest(SyncRequest { request_id: 1, seen }),
            Message::SyncResponse(SyncResponse { request_id: 1, more: true, offers, sections }),
        ]
    }

    /// Different versions must interoperate, so these bytes must not change.
    #[test]
    fn encoding_matches_golden_bytes() {
        let pinned: [&[u8]; 2] = [
            &[
                1, 0, 1, 0, 0, 0, 1, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1, 2, 2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0,
                0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0,
            ],
            &[
                1, 1, 1, 0, 0, 0, 1, 1, 0, 3, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0,
                0, 0, 1, 0, 3, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 2, 0, 4,
                0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 1, 0, b'k', 1, 1, 0, b'v', 1, 1, 0, 0, 0, 0, 0,
                0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 1, 0, b'l', 0,
                0,
            ],
        ];
        for (message, pinned) in samples().into_iter().zip(pinned) {
            assert_eq!(message.encoded(), pinned);
            assert_eq!(Message::decode(pinned), Ok(message));
        }
    }

    #[test]
    fn truncated_and_extended_messages_are_rejected() {
        for message in samples() {
            let mut bytes = message.encoded();
            for length in 0..bytes.len() {
                assert!(Message::decode(&bytes[..length]).is_err(), "{length}");
            }
            bytes.push(0);
            assert_eq!(Message::decode(&bytes), Err(CodecError::Trailing));
            bytes[0] = 2;
            assert_eq!(Message::decode(&bytes), Err(CodecError::Unknown { field: "version", value: 2 }));
        }
    }
}
