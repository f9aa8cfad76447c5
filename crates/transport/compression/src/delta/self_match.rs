//! Matches new content against other new content megabytes earlier in the same object, such as a record in both a
//! journal and its table, or a package and its unpacked files. Neither the baseline nor a single block can exploit
//! this. The encoder records the pages in which the anchors of its literals occurred. A block lists the pages that it
//! repeats, and both sides read them from the object as compression context for the literals. The layout is
//! `dwcp_abi::wire::PagesHead`.
use dwcp_abi::codec::Reader;
use dwcp_abi::wire::{PAGE_BYTES, PAGES_MAX, PagesHead, checksum};

use super::gear::each_anchor;
use super::streams::{put, take};
use crate::{Baseline, DecodeError};

/// The object that a block belongs to.
pub struct ObjectHistory<'a> {
    /// The object's content before the block.
    pub before: &'a dyn Baseline,
    /// The anchors in the literals of earlier blocks.
    pub repeats: &'a mut Repeats,
}

/// An index of the literals in an object's blocks. Allocates [`Repeats::BYTES`] on first use.
#[derive(Debug, Default)]
pub struct Repeats {
    /// An anchor's hash and its page number plus one; 0 marks an empty slot.
    slots: Vec<(u32, u32)>,
    /// Page and hash of the anchors that the latest block repeated.
    found: Vec<(u32, u32)>,
}

/// The pages that a block references.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    /// In ascending order.
    numbers: Vec<u32>,
    list: Vec<u8>,
}

impl Repeats {
    /// Memory for the anchors of 8 MiB of literals. Later anchors replace earlier ones.
    pub const BYTES: usize = SLOTS * size_of::<(u32, u32)>();

    /// Bytes of memory held.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        (self.slots.capacity() + self.found.capacity()) * size_of::<(u32, u32)>()
    }

    /// Looks up the anchors of `literals`, which start at object offset `start`, in the pages before `limit`. Inserts
    /// the anchors that are new.
    fn look_up(&mut self, literals: &[u8], start: u64, limit: u64) {
        each_anchor(literals, |at, hash| {
            let Ok(page) = u32::try_from((start + at as u64) / PAGE_BYTES as u64 + 1) else { return };
            self.slots.resize(SLOTS, (0, 0));
            let slot = &mut self.slots[hash as usize % SLOTS];
            match *slot {
                // Keep the first occurrence: it has most likely arrived, and frequent content then costs only one page.
                (known, first @ 1..) if known == hash => {
                    if u64::from(first) <= limit {
                        self.found.push((first - 1, hash));
                    }
                }
                _ => *slot = (hash, page),
            }
        });
    }
}

impl Pages {
    pub(crate) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// Finds the pages that a block's literals repeat; each literal run comes with its offset in the block. Selects no
    /// pages if little is repeated, so that the block can be decoded without waiting for others.
    pub(crate) fn find<'a>(
        &mut self,
        own: &mut ObjectHistory<'_>,
        literals: impl Iterator<Item = (usize, &'a [u8])>,
    ) {
        let (offset, repeats) = (own.before.length(), &mut *own.repeats);
        repeats.found.clear();
        let mut length = 0;
        for (at, bytes) in literals {
            repeats.look_up(bytes, offset + at as u64, offset / PAGE_BYTES as u64);
            length += bytes.len();
        }
        repeats.found.sort_unstable();
        repeats.found.dedup();
        self.numbers.clear();
        if repeats.found.len() >= ANCHORS_MIN.max(length / LITERALS_PER_ANCHOR) {
            let pages = repeats.found.chunk_by(|left, right| left.0 == right.0).map(|same| same[0].0);
            self.numbers.extend(pages.take(PAGES_MAX));
        }
    }

    /// Appends the pages' content to `near`, and returns the header and page list for the block.
    pub(crate) fn write(&mut self, object: &dyn Baseline, near: &mut Vec<u8>) -> Option<(PagesHead, &[u8])> {
        let pages_crc = self.gather(object, near)?;
        self.list.clear();
        let mut end = 0;
        for (first, count) in runs(&self.numbers) {
            put(&mut self.list, first - end);
            put(&mut self.list, count as u64);
            end = first + count as u64;
        }
        Some((PagesHead { list_length: self.list.len() as u32, pages_crc }, &self.list))
    }

    /// Parses the page list and reads the pages into `bytes`. `before` is the object's content so far.
    pub(crate) fn read(
        &mut self,
        reader: &mut Reader<'_>,
        before: Option<&dyn Baseline>,
        bytes: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let head = PagesHead::read(reader)?;
        let mut list = reader.bytes(head.list_length as usize)?;
        let before = before.ok_or(LIST)?;
        let limit = (before.length() / PAGE_BYTES as u64).min(u64::from(u32::MAX));
        self.numbers.clear();
        let mut end = 0_u64;
        while !list.is_empty() {
            let first = take(&mut list).and_then(|skipped| end.checked_add(skipped)).ok_or(LIST)?;
            let count = take(&mut list).filter(|count| *count <= (PAGES_MAX - self.numbers.len()) as u64);
            end = count.and_then(|count| first.checked_add(count)).filter(|end| *end <= limit).ok_or(LIST)?;
            self.numbers.extend(first as u32..end as u32);
        }
        // A file that is still being written may have holes or be too short.
        if self.gather(before, bytes) == Some(head.pages_crc) { Ok(()) } else { Err(DecodeError::Early) }
    }

    /// Appends the pages' content and returns its checksum.
    fn gather(&self, object: &dyn Baseline, bytes: &mut Vec<u8>) -> Option<u32> {
        let start = bytes.len();
        for (first, count) in runs(&self.numbers) {
            let at = bytes.len();
            bytes.resize(at + count * PAGE_BYTES, 0);
            object.read(first * PAGE_BYTES as u64, &mut bytes[at..]).ok()?;
        }
        Some(checksum(&bytes[start..]))
    }

    pub(crate) const fn memory_bytes(&self) -> usize {
        self.numbers.capacity() * size_of::<u32>() + self.list.capacity()
    }
}

/// Returns the start and length of each run of consecutive numbers.
fn runs(numbers: &[u32]) -> impl Iterator<Item = (u64, usize)> {
    numbers.chunk_by(|left, right| left + 1 == *right).map(|run| (u64::from(run[0]), run.len()))
}

const SLOTS: usize = 1 << 17;

/// A block references pages only if it repeats at least this many distinct anchors. It must also repeat one anchor per
/// `LITERALS_PER_ANCHOR` literal bytes, which is 1/32 of its anchors.
const ANCHORS_MIN: usize = 32;
const LITERALS_PER_ANCHOR: usize = 2048;

const LIST: DecodeError = DecodeError::Corrupt { field: "delta pages" };
