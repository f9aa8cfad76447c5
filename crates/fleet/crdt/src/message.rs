//! Anti-entropy messages. They are little-endian and start with a version byte. Every list has a length prefix that is
//! checked before the list is read.
//!
//! ```text
//! SyncRequest:  1 0 request_id:u32 n:u16 { node:u64 asks:u8 spans:u8 { from:u64 to:u64 } }
//! SyncResponse: 1 1 request_id:u32 more:u8 n:u16 { node:u64 end:u64 sum:u64 }
//!         n:u16 { node:u64 from:u64 to:u64 n:u16 { stamp:u64 time:u64 key value over:u8 { node:u64 stamp:u64 } } }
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
            Self::SyncRequest(hello) => hello.seen.iter().map(|wanted| wanted.spans.end()).max(),
            Self::SyncResponse(answer) => {
                let offers = answer.offers.iter().map(|offer| offer.end);
                let sections = answer.sections.iter().map(|section| section.end());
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
            Self::SyncRequest(hello) => {
                out.push(HELLO);
                out.extend(hello.request_id.to_le_bytes());
                count(&mut out, hello.seen.len());
                for wanted in &hello.seen {
                    word(&mut out, wanted.node.0);
                    out.push(u8::from(wanted.source == Source::Recipient));
                    out.push(wanted.spans.pairs().len() as u8);
                    wanted.spans.pairs().iter().for_each(|(from, to)| {
                        word(&mut out, from.0);
                        word(&mut out, to.0);
                    });
                }
            }
            Self::SyncResponse(answer) => {
                out.push(ANSWER);
                out.extend(answer.request_id.to_le_bytes());
                out.push(u8::from(answer.more));
                count(&mut out, answer.offers.len());
                for offer in &answer.offers {
                    [offer.node.0, offer.end.0, offer.sum].iter().for_each(|value| word(&mut out, *value));
                }
                count(&mut out, answer.sections.len());
                answer.sections.iter().for_each(|section| section.write(&mut out));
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
            HELLO => {
                let request_id = reader.u32()?;
                let seen = list(&mut reader, "nodes", NODES_MAX, NodeContext::read)?;
                Self::SyncRequest(SyncRequest { request_id, seen })
            }
            ANSWER => {
                let request_id = reader.u32()?;
                let more = flag(&mut reader, "more")?;
                let offers = list(&mut reader, "offers", NODES_MAX, |reader| {
                    Ok(Offer { node: NodeId(reader.u64()?), end: Stamp(reader.u64()?), sum: reader.u64()? })
                })?;
                let sections = list(&mut reader, "sections", SECTIONS_MAX, Section::read)?;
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
        let source = if flag(reader, "asks")? { Source::Recipient } else { Source::Writer };
        let length = usize::from(reader.u8()?);
        bounded("spans", length, Spans::MAX)?;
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
        [self.node.0, self.from.0, self.to.0].iter().for_each(|value| word(out, *value));
        count(out, self.entries.len());
        for (stamp, entry) in &self.entries {
            word(out, stamp.0);
            word(out, entry.time.0);
            text(out, &entry.key);
            out.push(u8::from(entry.value.is_some()));
            entry.value.iter().for_each(|value| text(out, value));
            out.push(entry.replaces.len() as u8);
            for (node, stamp) in &entry.replaces {
                word(out, node.0);
                word(out, stamp.0);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let node = NodeId(reader.u64()?);
        let (from, to) = (Stamp(reader.u64()?), Stamp(reader.u64()?));
        let entries = list(reader, "entries", ENTRIES_MAX, |reader| {
            let (stamp, time) = (Stamp(reader.u64()?), Stamp(reader.u64()?));
            let key = reader.short_bytes("key", KEY_BYTES_MAX)?.to_vec();
            let value = if flag(reader, "value")? {
                Some(reader.short_bytes("value", VALUE_BYTES_MAX)?.to_vec())
            } else {
                None
            };
            let others = usize::from(reader.u8()?);
            bounded("over", others, NODES_MAX)?;
            let over = (0..others).map(|_| Ok((NodeId(reader.u64()?), Stamp(reader.u64()?))));
            let over: Vec<(NodeId, Stamp)> = over.collect::<Result<_, CodecError>>()?;
            // A write may replace only earlier writes, so that a peer cannot suppress future ones.
            if let Some((_, last)) = over.iter().find(|(_, last)| *last >= time) {
                return Err(CodecError::Unknown { field: "over", value: last.0 });
            }
            Ok((stamp, Entry { time, key, value, replaces: over }))
        })?;
        // The store relies on entries being sorted and inside the range.
        let stamps = core::iter::once(from).chain(entries.iter().map(|(stamp, _)| *stamp));
        if to <= from
            || !stamps.is_sorted_by(|a, b| a < b)
            || entries.last().is_some_and(|(last, _)| *last > to)
        {
            return Err(CodecError::Unknown { field: "stamps", value: to.0 });
        }
        Ok(Self { node, from, to, entries })
    }
}

impl Entry {
    /// Bytes in a message.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let value = self.value.as_ref().map_or(0, |value| 2 + value.len());
        16 + 2 + self.key.len() + 1 + value + 1 + 16 * self.replaces.len()
    }
}

fn word(out: &mut Vec<u8>, value: u64) {
    out.extend(value.to_le_bytes());
}

/// Every list limit fits in a `u16`.
fn count(out: &mut Vec<u8>, length: usize) {
    out.extend((length as u16).to_le_bytes());
}

fn text(out: &mut Vec<u8>, bytes: &[u8]) {
    count(out, bytes.len());
    out.extend(bytes);
}

fn flag(reader: &mut Reader<'_>, field: &'static str) -> Result<bool, CodecError> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        value => Err(CodecError::Unknown { field, value: value.into() }),
    }
}

fn bounded(field: &'static str, length: usize, max: usize) -> Result<(), CodecError> {
    let (value, limit) = (length as u64, max as u64);
    if length > max { Err(CodecError::TooLarge { field, value, max: limit }) } else { Ok(()) }
}

/// The vector grows as items are read, so a forged length allocates nothing.
fn list<T>(
    reader: &mut Reader<'_>,
    field: &'static str,
    max: usize,
    mut one: impl FnMut(&mut Reader<'_>) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    let length = usize::from(reader.u16()?);
    bounded(field, length, max)?;
    let mut items = Vec::new();
    for _ in 0..length {
        items.push(one(reader)?);
    }
    Ok(items)
}

const VERSION: u8 = 1;
const HELLO: u8 = 0;
const ANSWER: u8 = 1;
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
