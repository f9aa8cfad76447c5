//! The cause in an [`EntryKind::Failed`] entry, with which a sender reports a failure or a note. The content is the
//! message, and the types are in fields of the header that such an entry does not need otherwise.
use alloc::format;
use alloc::string::{String, ToString as _};

use dwcp_abi::wire::{CauseKind, Entry, EntryHeader, EntryKind, FLAG_OMITTED, TEXT_BYTES_MAX, WARNING_NAME};

use crate::cause::{Cause, Side};
use crate::path::{Escaped, shortened};
use crate::released;

/// The header and the content of the entry for a cause.
#[must_use]
pub fn write(cause: &Cause) -> (EntryHeader, String) {
    let mut message = cause.to_string();
    message.truncate(message.floor_char_boundary(TEXT_BYTES_MAX));
    let [low, high] = cause.errno.unwrap_or(0).to_le_bytes();
    let starts_with_path = cause.context.is_empty() && message.as_bytes().starts_with(&cause.path);
    let header = EntryHeader {
        flags: if cause.kind.is_omission() || cause.kind.is_note() { FLAG_OMITTED } else { 0 },
        uid: u32::from_le_bytes([cause.kind as u8, cause.kind.general() as u8, low, high]),
        gid: if starts_with_path { cause.path.len() as u32 } else { 0 },
        ..EntryHeader::bare(EntryKind::Failed)
    };
    (header, message)
}

/// A header without the types, as a manifest has it.
#[must_use]
pub fn untyped(header: EntryHeader) -> EntryHeader {
    if header.kind == EntryKind::Failed { EntryHeader { uid: 0, gid: 0, ..header } } else { header }
}

/// The cause in an untrusted entry.
#[must_use]
pub fn read(entry: &Entry<'_>) -> Cause {
    let message = Escaped(entry.content).to_string();
    let [kind, general, low, high] = entry.header.uid.to_le_bytes();
    let kind = CauseKind::from_number(kind).or(CauseKind::from_number(general)).unwrap_or(CauseKind::Unknown);
    if entry.name == WARNING_NAME {
        let note = if kind.is_note() { Cause::new(kind, message) } else { released::note(&message) };
        return note.at(Side::Sender);
    }
    let after = |shown: &str| message.strip_prefix(&format!("{shown}: "));
    let path = entry.content.get(..entry.header.gid as usize).unwrap_or_default();
    let name = Escaped(entry.name).to_string();
    let mut cause = if let Some(reason) = after(&name).or_else(|| after(&shortened(entry.name))) {
        Cause::new(kind, reason).with_entry(entry.name)
    } else if let Some(reason) = after(&Escaped(path).to_string()) {
        // The failure of a source itself names the path of the request.
        Cause::new(kind, reason).with_path(path)
    } else {
        Cause::new(kind, &message)
    };
    // The flag decides whether the job may still delete, so a kind that contradicts it is not used.
    let is_omitted = entry.header.flags & FLAG_OMITTED != 0;
    if kind != CauseKind::Unknown && !kind.is_note() && kind.is_omission() == is_omitted {
        cause = cause.with_errno(i32::from(u16::from_le_bytes([low, high])));
    } else if is_omitted {
        cause.kind = released::omission_kind(&cause.reason);
    } else {
        cause = released::classified(cause);
    }
    Cause { is_relayed: true, ..cause.at(Side::Sender) }
}
