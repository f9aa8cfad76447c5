//! The keys of listed paths in memory. [`dwcp_abi::wire::LongListEntry`] has their format.
/// Keys with their flags.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    text: Vec<u8>,
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    start: u32,
    length: u16,
    flags: u8,
}

impl Keys {
    /// The caller bounds a key far below 64 KiB, and all keys far below 4 GiB.
    pub(crate) fn push(&mut self, key: &[u8], flags: u8) {
        self.entries.push(Entry { start: self.text.len() as u32, length: key.len() as u16, flags });
        self.text.extend_from_slice(key);
    }

    /// Sorts the keys, and merges equal ones. Each flag selects more, so a merged key has the flags of all.
    pub(crate) fn sort(&mut self) {
        let text = &self.text;
        self.entries.sort_unstable_by(|one, other| one.key(text).cmp(other.key(text)));
        self.entries.dedup_by(|later, first| {
            let is_duplicate = later.key(text) == first.key(text);
            if is_duplicate {
                first.flags |= later.flags;
            }
            is_duplicate
        });
    }

    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.entries.clear();
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.text.len() + self.entries.len() * ENTRY_BYTES
    }

    pub(crate) fn get(&self, index: usize) -> Option<(&[u8], u8)> {
        self.entries.get(index).map(|entry| (entry.key(&self.text), entry.flags))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], u8)> {
        self.entries.iter().map(|entry| (entry.key(&self.text), entry.flags))
    }

    /// The number of keys that precede `key`. They must be sorted.
    pub(crate) fn count_before(&self, key: &[u8]) -> usize {
        self.entries.partition_point(|entry| entry.key(&self.text) < key)
    }
}

impl Entry {
    fn key(self, text: &[u8]) -> &[u8] {
        &text[self.start as usize..][..usize::from(self.length)]
    }
}

/// The key of a path that has no empty component and no `.`.
pub(crate) fn key_of(source: u16, path: &[u8]) -> Vec<u8> {
    // A search appends one more byte.
    let mut key = Vec::with_capacity(SOURCE_BYTES + path.len() + 1);
    key.extend_from_slice(&source.to_be_bytes());
    key.extend(path.iter().map(|byte| if *byte == b'/' { 0 } else { *byte }));
    key
}

pub(crate) fn path_of(key: &[u8]) -> Vec<u8> {
    key.iter().skip(SOURCE_BYTES).map(|byte| if *byte == 0 { b'/' } else { *byte }).collect()
}

pub(crate) fn source_of(key: &[u8]) -> Option<u16> {
    key.first_chunk().copied().map(u16::from_be_bytes)
}

/// The length of a key without its path.
pub(crate) const SOURCE_BYTES: usize = size_of::<u16>();
/// The memory that a key takes besides its bytes.
pub(super) const ENTRY_BYTES: usize = size_of::<Entry>();
