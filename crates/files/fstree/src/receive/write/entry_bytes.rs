//! The bytes of an entry that waits to be written. They stay in their pack if the caller shares that, and are copied
//! otherwise.
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use dwcp_abi::wire::Entry;
use dwcp_sys::payload_counters::COPIED;

/// A pack that a receiver may keep until it has written the pack's files. Any thread may drop it.
pub trait SharedPack: Debug + Send + Sync {
    /// The buffers that hold it, in order, and `None` after the last one. No entry spans two of them.
    fn part(&self, index: usize) -> Option<&[u8]>;
}

/// One buffer of a shared pack.
#[derive(Debug, Clone)]
pub(crate) struct SharedPart {
    pack: Arc<dyn SharedPack>,
    index: usize,
}

impl SharedPart {
    pub(crate) const fn first(pack: Arc<dyn SharedPack>) -> Self {
        Self { pack, index: 0 }
    }

    /// Moves to the part that holds an entry, if this or a later one does. Entries are staged in order, so the search
    /// passes each part only once.
    pub(super) fn advance_to(&mut self, entry: &Entry<'_>) {
        let mut parts = (self.index..).map_while(|index| self.pack.part(index));
        self.index += parts.position(|part| range_in(part, entry.name).is_some()).unwrap_or(0);
    }

    fn bytes(&self) -> &[u8] {
        self.pack.part(self.index).unwrap_or_default()
    }
}

/// The fields of an entry that have no fixed length.
#[derive(Debug, Clone, Copy)]
pub(super) enum Field {
    /// The final name in the entry's directory.
    Leaf,
    Path,
    Records,
    Content,
}

#[derive(Debug)]
pub(super) struct EntryBytes {
    pack: Option<SharedPart>,
    copied: Vec<u8>,
    /// One per [`Field`].
    locations: [Location; 4],
}

#[derive(Debug)]
enum Location {
    Pack(Range<usize>),
    Copied(Range<usize>),
}

impl EntryBytes {
    /// An earlier stage may have replaced any field, for example with the result of a delta. Such a field is copied.
    pub(super) fn new(leaf: &[u8], entry: &Entry<'_>, pack: Option<SharedPart>) -> Self {
        let shared = pack.as_ref().map_or(&[][..], SharedPart::bytes);
        let fields = [leaf, entry.name, entry.extra, entry.content];
        let outside = fields.iter().filter(|field| range_in(shared, field).is_none());
        let mut copied = Vec::with_capacity(outside.map(|field| field.len()).sum());
        let mut copy = |field: &[u8]| {
            copied.extend_from_slice(field);
            Location::Copied(copied.len() - field.len()..copied.len())
        };
        let locations =
            fields.map(|field| range_in(shared, field).map_or_else(|| copy(field), Location::Pack));
        if let Location::Copied(content) = &locations[Field::Content as usize] {
            COPIED.add(content.len());
        }
        Self { pack, copied, locations }
    }

    pub(super) fn field(&self, field: Field) -> &[u8] {
        match &self.locations[field as usize] {
            Location::Pack(range) => self.pack.as_ref().map_or(&[], |pack| &pack.bytes()[range.clone()]),
            Location::Copied(range) => &self.copied[range.clone()],
        }
    }

    /// The caller limits the number of shared packs, so only the copies count.
    pub(super) const fn memory_bytes(&self) -> usize {
        self.copied.len()
    }
}

/// The position of `part`, if it is a subslice of `whole`.
fn range_in(whole: &[u8], part: &[u8]) -> Option<Range<usize>> {
    let start = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
    let end = start + part.len();
    (end <= whole.len()).then_some(start..end)
}

#[cfg(test)]
mod tests {
    use dwcp_abi::wire::{EntryHeader, EntryKind};

    use super::*;

    impl SharedPack for [Vec<u8>; 3] {
        fn part(&self, index: usize) -> Option<&[u8]> {
            self.get(index).map(Vec::as_slice)
        }
    }

    #[test]
    fn an_entry_stays_in_its_part_and_only_foreign_fields_are_copied() {
        let pack = Arc::new([b"aAA".to_vec(), b"bBB".to_vec(), b"cCC".to_vec()]);
        let mut part = SharedPart::first(Arc::clone(&pack) as _);
        let foreign = b"xXX".to_vec();
        for (bytes, copied) in [(&pack[0], 0), (&foreign, 4), (&pack[2], 0), (&pack[2], 0)] {
            let (name, content) = bytes.split_at(1);
            let entry = Entry { header: EntryHeader::bare(EntryKind::InlineFile), name, extra: &[], content };
            part.advance_to(&entry);
            let kept = EntryBytes::new(name, &entry, Some(part.clone()));
            assert_eq!((kept.field(Field::Leaf), kept.field(Field::Content)), (name, content));
            assert_eq!(kept.memory_bytes(), copied);
        }
    }
}
