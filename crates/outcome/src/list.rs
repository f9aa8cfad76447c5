//! Bounded lists of causes, and their encoding. Exit codes and alerts depend on which kinds a list contains, so a bound
//! removes repetitions and shortens texts before it removes a kind.
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{CAUSES_MARK, CauseKind, CauseRecord};

use crate::cause::{Cause, Side};
use crate::released::{self, Origin};

/// Appends a failure unless it is a duplicate. Beyond `limit`, only the first of each kind and errno is appended, up to
/// twice the limit.
pub fn add(list: &mut Vec<Cause>, cause: Cause, limit: usize) {
    let is_first = || list.len() < 2 * limit && !list.iter().any(|known| known.is_like(&cause));
    if (list.len() < limit || is_first()) && !list.contains(&cause) {
        list.push(cause);
    }
}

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

/// Decodes an untrusted list, or the text that a release up to 0.4.0 has put in its place. A malformed record ends the list.
#[must_use]
pub fn decode(bytes: &[u8], origin: Origin) -> Vec<Cause> {
    let [CAUSES_MARK, records @ ..] = bytes else {
        return released::read(&String::from_utf8_lossy(bytes), origin);
    };
    let mut reader = Reader::new(records);
    let records = core::iter::from_fn(|| CauseRecord::read(&mut reader).ok());
    records.take(CAUSES_MAX).map(|record| cause(&record)).collect()
}

/// Selects and shortens causes so that their records take at most `bytes_max` bytes. Their order stays.
#[must_use]
pub fn fit(causes: &[Cause], bytes_max: usize) -> Vec<Cause> {
    let is_first = |index: &usize| !causes[..*index].iter().any(|earlier| earlier.is_like(&causes[*index]));
    let mut firsts: Vec<usize> =
        (0..causes.len()).filter(is_first).take(bytes_max / CauseRecord::FIXED_BYTES).collect();
    // The first causes of all kinds get max-min fair shares: the space that a short one leaves goes to the longer ones.
    firsts.sort_by_key(|index| size(&causes[*index]));
    let mut kept: Vec<Option<Cause>> = vec![None; causes.len()];
    let mut free = bytes_max;
    for (served, index) in firsts.iter().enumerate() {
        let cause = shrunk(causes[*index].clone(), free / (firsts.len() - served));
        free -= size(&cause);
        kept[*index] = Some(cause);
    }
    for (index, cause) in causes.iter().enumerate().filter(|(index, _)| !firsts.contains(index)) {
        if size(cause) <= free {
            free -= size(cause);
            kept[index] = Some(cause.clone());
        } else if cause.kind.is_note()
            && let Some(last) = kept.iter_mut().flatten().rfind(|known| known.is_like(cause))
        {
            // A job counts its failures separately, but this is the only count of its notes.
            last.count = last.count.saturating_add(cause.count);
        }
    }
    kept.into_iter().flatten().collect()
}

fn size(cause: &Cause) -> usize {
    CauseRecord::FIXED_BYTES + cause.path.len() + cause.context.len() + cause.reason.len()
}

fn shrunk(mut cause: Cause, bytes_max: usize) -> Cause {
    if size(&cause) <= bytes_max {
        return cause;
    }
    let mut free = bytes_max - CauseRecord::FIXED_BYTES;
    // A truncated path would name another file, so a long one is only shown.
    if cause.path.len() > free / 2 {
        cause = cause.without_path();
    }
    free -= cause.path.len();
    let context_max = free - cause.reason.len().min(free / 2);
    cause.context = cause.context[..cause.context.floor_char_boundary(context_max)].into();
    cause.reason.truncate(cause.reason.floor_char_boundary(free - cause.context.len()));
    cause
}

fn record(cause: &Cause) -> CauseRecord<'_> {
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

fn cause(record: &CauseRecord<'_>) -> Cause {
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
        context: printable(&String::from_utf8_lossy(record.context)).into(),
        reason: printable(&String::from_utf8_lossy(record.reason)),
    }
}

/// Bounds untrusted text, and replaces its control characters with spaces.
pub(crate) fn printable(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// No version sends a longer list. The limit bounds the quadratic work of [`fit`].
pub(crate) const CAUSES_MAX: usize = 400;
const TEXT_CHARS_MAX: usize = 1024;
