//! Lists of causes, and their encoding.
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{CAUSES_MARK, CauseKind, CauseRecord};

use crate::bounds::{CAUSES_MAX, size};
pub use crate::bounds::{add, fit};
use crate::cause::{Cause, Side};
use crate::released::{self, Origin};
use crate::text::clean;

/// Encodes a list in at most `bytes_max` bytes. An empty list takes none.
#[must_use]
pub fn encode(causes: &[Cause], bytes_max: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for cause in fit(causes, bytes_max.saturating_sub(1)) {
        let mut encoded = vec![0; size(&cause)];
        if record(&cause).encode(&mut encoded).is_ok() {
            bytes.extend(bytes.is_empty().then_some(CAUSES_MARK));
            bytes.append(&mut encoded);
        }
    }
    bytes
}

/// Decodes an untrusted list, or the text that a release up to 0.4.0 has stored in its place. A malformed record ends the list.
#[must_use]
pub fn decode(bytes: &[u8], origin: Origin) -> Vec<Cause> {
    let [CAUSES_MARK, records @ ..] = bytes else {
        return released::read(&String::from_utf8_lossy(bytes), origin);
    };
    let mut reader = Reader::new(records);
    let records = core::iter::from_fn(|| CauseRecord::read(&mut reader).ok());
    records.take(CAUSES_MAX).map(|record| cause(&record)).collect()
}

pub(crate) fn record(cause: &Cause) -> CauseRecord<'_> {
    let flags = [
        (cause.side == Some(Side::Sender), CauseRecord::SENDER),
        (cause.side == Some(Side::Receiver), CauseRecord::RECEIVER),
        (cause.is_entry, CauseRecord::ENTRY),
        (cause.is_relayed, CauseRecord::RELAYED),
    ];
    CauseRecord {
        kind: cause.kind as u8,
        general: cause.kind.general() as u8,
        flags: flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum(),
        errno: cause.errno.unwrap_or(0),
        count: cause.count,
        path: &cause.path,
        context: cause.context.as_bytes(),
        reason: cause.reason.as_bytes(),
    }
}

pub(crate) fn cause(record: &CauseRecord<'_>) -> Cause {
    let has = |flag| record.flags & flag != 0;
    let kind = CauseKind::from_number(record.kind).or(CauseKind::from_number(record.general));
    Cause {
        kind: kind.unwrap_or(CauseKind::Unknown),
        errno: Some(record.errno).filter(|errno| *errno != 0),
        side: has(CauseRecord::SENDER)
            .then_some(Side::Sender)
            .or(has(CauseRecord::RECEIVER).then_some(Side::Receiver)),
        path: record.path.into(),
        is_entry: has(CauseRecord::ENTRY) && !record.path.is_empty(),
        is_relayed: has(CauseRecord::RELAYED),
        count: record.count.max(1),
        context: clean(record.context).into(),
        reason: clean(record.reason),
    }
}
