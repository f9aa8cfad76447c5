//! The message between a hub and its neighbour. It is little-endian, and its items continue to its end.
//!
//! ```text
//! 2 incarnation:u64 peer_incarnation:u64 received:u64 flags:u8 from:u64 to:u64 { node:u64 item }
//! flags: 1 has_gap, 2 is_busy, 4 has_more
//! item:  0 silent_ns:u64 n:u16 { key }    a summary; silent_ns is u64::MAX for a live node
//!        1 key value                      an entry
//! key, value: length:u16 bytes
//! ```
use alloc::vec::Vec;

use dwcp_abi::codec::{CodecError, Reader};

use super::feed::Row;
use crate::{KEY_BYTES_MAX, NodeId, VALUE_BYTES_MAX};

/// The first byte. That of a [`Message`](crate::Message) is 1.
pub(super) const VERSION: u8 = 2;

#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    pub(super) incarnation: u64,
    /// The recipient's incarnation to which `received` refers.
    pub(super) peer_incarnation: u64,
    pub(super) received: u64,
    /// The sender has missed a message, and needs the recipient's feed again from `received`.
    pub(super) has_gap: bool,
    pub(super) is_busy: bool,
    /// The sender's feed continues after `to`.
    pub(super) has_more: bool,
    /// The items are all changes after this position, up to `to`.
    pub(super) from: u64,
    pub(super) to: u64,
}

#[derive(Debug)]
pub(super) enum Item<'a> {
    /// How long the node has been silent, if it is, and all keys of its row.
    Summary {
        silent_ns: Option<u64>,
        keys: Vec<&'a [u8]>,
    },
    Entry {
        key: &'a [u8],
        value: &'a [u8],
    },
}

impl Header {
    pub(super) fn encoded(&self) -> Vec<u8> {
        let mut out = alloc::vec![VERSION];
        out.extend(
            [self.incarnation, self.peer_incarnation, self.received].map(u64::to_le_bytes).as_flattened(),
        );
        out.push(u8::from(self.has_gap) | u8::from(self.is_busy) << 1 | u8::from(self.has_more) << 2);
        out.extend([self.from, self.to].map(u64::to_le_bytes).as_flattened());
        out
    }
}

pub(super) fn write_summary(out: &mut Vec<u8>, node: NodeId, silent_ns: Option<u64>, row: &Row) {
    out.extend(node.0.to_le_bytes());
    out.push(SUMMARY);
    out.extend(silent_ns.unwrap_or(LIVE).to_le_bytes());
    out.extend((row.entries.len() as u16).to_le_bytes());
    row.entries.keys().for_each(|key| write_bytes(out, key));
}

pub(super) fn write_entry(out: &mut Vec<u8>, node: NodeId, key: &[u8], value: &[u8]) {
    out.extend(node.0.to_le_bytes());
    out.push(ENTRY);
    write_bytes(out, key);
    write_bytes(out, value);
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as u16).to_le_bytes());
    out.extend(bytes);
}

/// Decodes untrusted bytes.
pub(super) fn decode(bytes: &[u8]) -> Result<(Header, Vec<(NodeId, Item<'_>)>), CodecError> {
    let mut reader = Reader::new(bytes);
    let version = reader.u8()?;
    if version != VERSION {
        return Err(CodecError::Unknown { field: "version", value: version.into() });
    }
    let incarnation = reader.u64()?;
    let peer_incarnation = reader.u64()?;
    let received = reader.u64()?;
    let flags = reader.u8()?;
    let header = Header {
        incarnation,
        peer_incarnation,
        received,
        has_gap: flags & 1 != 0,
        is_busy: flags & 2 != 0,
        has_more: flags & 4 != 0,
        from: reader.u64()?,
        to: reader.u64()?,
    };
    let mut items = Vec::new();
    while reader.remaining() > 0 {
        items.push((NodeId(reader.u64()?), read_item(&mut reader)?));
    }
    Ok((header, items))
}

fn read_item<'a>(reader: &mut Reader<'a>) -> Result<Item<'a>, CodecError> {
    match reader.u8()? {
        SUMMARY => {
            let silent_ns = Some(reader.u64()?).filter(|silent_ns| *silent_ns != LIVE);
            let keys = (0..reader.u16()?).map(|_| reader.short_bytes("key", KEY_BYTES_MAX));
            Ok(Item::Summary { silent_ns, keys: keys.collect::<Result<_, _>>()? })
        }
        ENTRY => {
            let key = reader.short_bytes("key", KEY_BYTES_MAX)?;
            Ok(Item::Entry { key, value: reader.short_bytes("value", VALUE_BYTES_MAX)? })
        }
        other => Err(CodecError::Unknown { field: "item", value: other.into() }),
    }
}

const SUMMARY: u8 = 0;
const ENTRY: u8 = 1;
const LIVE: u64 = u64::MAX;
