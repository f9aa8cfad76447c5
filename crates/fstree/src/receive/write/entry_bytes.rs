//! The bytes of an entry that waits to be written. They stay in their pack if the caller shares that, and are copied
//! otherwise.
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use dwcp_abi::wire::Entry;
use dwcp_sys::payload_counters::COPIED;

/// A pack that a receiver may keep until it has written the pack's files. Any thread may drop it.
pub trait SharedPack: Debug + Send + Sync {
    /// The digest and the entries.
    fn bytes(&self) -> &[u8];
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
    pack: Option<Arc<dyn SharedPack>>,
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
    pub(super) fn new(leaf: &[u8], entry: &Entry<'_>, pack: Option<Arc<dyn SharedPack>>) -> Self {
        let shared = pack.as_deref().map_or(&[][..], SharedPack::bytes);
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
