//! Tracks a stream's parts, which arrive in any order: which are needed, which are next, and whether the stream is
//! complete. Used by the receiving thread.
use std::collections::BTreeMap;

use dwcp_abi::wire::{
    Entry, EntryExtension, EntryHeader, EntryKind, ErrorCode, PART_BYTES, StreamPart, extension_records,
};

use super::stream_checkpoint::CommittedParts;
use crate::runtime_config::Refusal;

/// The reordering state of one stream.
pub(super) struct Parts {
    /// Limit on the entries of `open` and `ahead` together.
    capacity: usize,
    /// Sizes of the parts that are announced but incomplete.
    pub(super) open: BTreeMap<StreamPart, u64>,
    /// Complete parts beyond the first gap, with their sizes.
    ahead: BTreeMap<StreamPart, u64>,
    /// Bytes before the first gap.
    joined: u64,
    /// The header of the whole stream, once all parts are announced.
    pub(super) end: Option<EntryHeader>,
    /// The end of the stream says that its producer has succeeded.
    pub(super) has_succeeded: bool,
}

impl Parts {
    pub(super) fn new(capacity: usize) -> Self {
        let (open, ahead) = (BTreeMap::new(), BTreeMap::new());
        Self { capacity, open, ahead, joined: 0, end: None, has_succeeded: false }
    }

    /// Handles an announced entry. For a part, returns whether its data is needed.
    pub(super) fn announce(&mut self, entry: &Entry<'_>) -> Result<Option<(StreamPart, bool)>, Refusal> {
        let invalid = |text: &str| {
            Refusal::new(ErrorCode::Protocol, format!("the peer sent an invalid stream: {text}"))
        };
        match entry.header.kind {
            EntryKind::Object => {}
            EntryKind::StreamEnd => {
                self.end = Some(entry.header);
                self.has_succeeded = extension_records(entry.extra)
                    .any(|record| matches!(record, Ok(EntryExtension::ExitStatus(0))));
                return Ok(None);
            }
            _ => return Err(invalid("unexpected entry type")),
        }
        let (number, size) = (entry.header.object, entry.header.size);
        let part = StreamPart::new(number).ok_or_else(|| invalid("part number out of range"))?;
        if size == 0 || size > PART_BYTES {
            return Err(invalid("part size out of range"));
        }
        if part.start() < self.joined || self.ahead.contains_key(&part) {
            return Ok(Some((part, false)));
        }
        if self.open.len() >= PARTS_OPEN_MAX || self.open.len() + self.ahead.len() >= self.capacity {
            return Err(Refusal::new(ErrorCode::Busy, "the peer has too many stream parts in flight"));
        }
        match self.open.insert(part, size) {
            Some(before) if before != size => Err(invalid("a part was announced with two different sizes")),
            Some(_) | None => Ok(Some((part, true))),
        }
    }

    /// Marks a part complete. Returns the parts that have become contiguous, in order.
    pub(super) fn complete(&mut self, part: StreamPart) -> Vec<(StreamPart, u64)> {
        if let Some(size) = self.open.remove(&part) {
            self.ahead.insert(part, size);
        }
        self.join()
    }

    /// Adds the parts that earlier attempts delivered. Parts of this attempt may have arrived already.
    pub(super) fn resume(&mut self, committed: CommittedParts) -> Result<(), Refusal> {
        for (part, size) in committed {
            if part.start() == self.joined {
                self.joined += size;
            } else if self.ahead.len() < self.capacity {
                self.ahead.insert(part, size);
            } else {
                return Err(Refusal::new(
                    ErrorCode::Protocol,
                    "the peer resumed a stream with too many gaps",
                ));
            }
        }
        self.join();
        Ok(())
    }

    fn join(&mut self) -> Vec<(StreamPart, u64)> {
        let mut next = Vec::new();
        while let Some(entry) = self.ahead.first_entry().filter(|entry| entry.key().start() == self.joined) {
            let (part, size) = entry.remove_entry();
            self.joined += size;
            next.push((part, size));
        }
        next
    }

    /// Returns the stream's header if all parts have arrived.
    pub(super) fn whole(&self) -> Result<EntryHeader, Refusal> {
        match self.end {
            Some(end) if end.size == self.joined && self.open.is_empty() && self.ahead.is_empty() => Ok(end),
            Some(_) | None => {
                Err(Refusal::new(ErrorCode::Protocol, "the peer ended a stream with parts missing"))
            }
        }
    }
}

/// Limit on incomplete parts, above what a correct sender has in flight. For a client process, undelivered parts count
/// too, because they are acknowledged only on delivery.
pub(super) const PARTS_OPEN_MAX: usize = 128;
/// Limit on buffered parts for a file, which accepts them in any order. One part may be seconds late, because its lane
/// is stalled or it waits for a signature. This many parts arrive in that time at 4 GB/s.
pub(super) const PARTS_IN_FILE_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(kind: EntryKind, object: u64, size: u64) -> Entry<'static> {
        let header = EntryHeader { name_length: 1, size, object, ..EntryHeader::bare(kind) };
        Entry { header, name: b"x", extra: &[], content: &[] }
    }

    fn part(number: u64) -> StreamPart {
        StreamPart::new(number).unwrap()
    }

    #[test]
    fn parts_join_in_order_whatever_order_they_come_in() {
        let mut parts = Parts::new(PARTS_OPEN_MAX);
        for (number, size) in [(3, 7), (1, PART_BYTES), (2, PART_BYTES)] {
            assert!(parts.announce(&entry(EntryKind::Object, number, size)).unwrap().unwrap().1);
        }
        assert!(parts.complete(part(3)).is_empty());
        assert!(!parts.announce(&entry(EntryKind::Object, 3, 7)).unwrap().unwrap().1, "it is there");
        assert_eq!(parts.complete(part(1)), [(part(1), PART_BYTES)]);
        parts.announce(&entry(EntryKind::StreamEnd, 0, 2 * PART_BYTES + 7)).unwrap();
        assert!(parts.whole().is_err(), "the second is missing");
        assert_eq!(parts.complete(part(2)), [(part(2), PART_BYTES), (part(3), 7)]);
        assert!(parts.whole().is_ok());
    }

    #[test]
    fn parts_from_earlier_attempts_are_not_awaited() {
        let mut parts = Parts::new(PARTS_OPEN_MAX);
        let announce = |parts: &mut Parts, number| {
            parts.announce(&entry(EntryKind::Object, number, PART_BYTES)).unwrap().unwrap().1
        };
        // A new part overtakes the checkpoint.
        assert!(announce(&mut parts, 6));
        assert!(parts.complete(part(6)).is_empty());
        assert!(announce(&mut parts, 2) && announce(&mut parts, 4));
        parts.resume(CommittedParts::new(3 * PART_BYTES, [2, 4].map(part).into())).unwrap();
        assert!(!announce(&mut parts, 1) && !announce(&mut parts, 5), "they are there");
        assert_eq!(parts.complete(part(2)), [(part(2), PART_BYTES), (part(3), PART_BYTES)]);
        parts.announce(&entry(EntryKind::StreamEnd, 0, 6 * PART_BYTES)).unwrap();
        assert!(parts.whole().is_err());
        parts.complete(part(4));
        assert!(parts.whole().is_ok());

        let mut all = Parts::new(PARTS_OPEN_MAX);
        all.resume(CommittedParts::new(PART_BYTES + 5, Default::default())).unwrap();
        all.announce(&entry(EntryKind::StreamEnd, 0, PART_BYTES + 5)).unwrap();
        assert!(all.whole().is_ok());
        let wild = CommittedParts::new(u64::MAX, [part(1)].into());
        assert!(Parts::new(PARTS_OPEN_MAX).resume(wild).is_err());
    }

    #[test]
    fn a_part_that_is_late_holds_up_no_file() {
        let mut parts = Parts::new(PARTS_IN_FILE_MAX);
        parts.announce(&entry(EntryKind::Object, 1, PART_BYTES)).unwrap();
        for number in 2..1000 {
            parts.announce(&entry(EntryKind::Object, number, PART_BYTES)).unwrap();
            assert!(parts.complete(part(number)).is_empty());
        }
        assert_eq!(parts.complete(part(1)).len(), 999);
    }

    #[test]
    fn invalid_stream_entries_are_refused() {
        let mut parts = Parts::new(PARTS_OPEN_MAX);
        for invalid in [
            entry(EntryKind::InlineFile, 0, 0),
            entry(EntryKind::Object, 0, 1),
            entry(EntryKind::Object, u64::MAX, 1),
            entry(EntryKind::Object, 1, 0),
            entry(EntryKind::Object, 1, PART_BYTES + 1),
        ] {
            assert_eq!(parts.announce(&invalid).unwrap_err().code(), ErrorCode::Protocol);
        }
        // A short part in the middle leaves a gap that nothing fills.
        parts.announce(&entry(EntryKind::Object, 1, 5)).unwrap();
        assert!(parts.announce(&entry(EntryKind::Object, 1, 6)).is_err(), "it has another size");
        parts.announce(&entry(EntryKind::Object, 2, 5)).unwrap();
        parts.complete(part(1));
        parts.complete(part(2));
        parts.announce(&entry(EntryKind::StreamEnd, 0, 10)).unwrap();
        assert!(parts.whole().is_err());
        let crowd = (3..).map(|number| parts.announce(&entry(EntryKind::Object, number, 1)));
        let last = crowd.take(PARTS_OPEN_MAX).last().unwrap();
        assert!(last.is_err(), "the number of open parts is limited");
    }
}
