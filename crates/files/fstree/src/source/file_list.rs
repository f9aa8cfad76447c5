//! The sender's memory of the file list that the receiver has kept from the previous run ([`FileListHead`]). It has
//! only a hash and the length of each entry, and replaces the entries that are unchanged by references.
//!
//! The cache has the list's key, one byte that says whether the sender doubts the list, and eight bytes for each entry.
use std::hash::{BuildHasher as _, RandomState};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{
    ENTRY_HEADER_BYTES, Entry, EntryKind, FILE_LIST_BYTES_MAX, FILE_LIST_HEAD_BYTES, FILE_LIST_STEP_BYTES,
    FileListHead, FileListStep,
};
use dwcp_compression::{content_id, quick_hash};

use super::scattered_pack::ScatteredPack;
use crate::listed_entry::append_listed;
use crate::run_cache::RunCache;

#[derive(Debug)]
pub(super) struct SentList {
    cache: RunCache,
    key: [u8; 16],
    old: OldList,
    /// The new list's fingerprints.
    new: Vec<u64>,
    new_bytes: u32,
    /// The receiver has requested files although the source was unchanged, and may do so in every run.
    is_doubted: bool,
    has_offers: bool,
    /// This run has offered a file that the previous one has not.
    has_new_offers: bool,
}

#[derive(Debug, Default)]
struct OldList {
    fingerprints: Vec<u64>,
    /// The offset of each entry.
    starts: Vec<u32>,
    /// The indexes in the order of their fingerprints. An unchanged tree never needs them.
    sorted: Vec<u32>,
    /// The index of the entry that would continue the latest copy.
    next: usize,
}

/// What precedes the remaining entries of a pack.
pub(super) struct References {
    head: FileListHead,
    steps: Vec<FileListStep>,
}

impl SentList {
    /// Only a first attempt refers to the previous list. A later one sends all entries, and so replaces a list that has proved
    /// wrong. A job without offers has an empty destination, whose host has probably lost its list too.
    pub(super) fn open(cache: RunCache, attempt: u32, has_offers: bool) -> Self {
        let bytes = cache.read(CACHE_BYTES_MAX);
        let (key, is_doubted, old) = match bytes.split_first_chunk() {
            Some((key, [doubt, old @ ..])) if attempt == 1 && has_offers => {
                (*key, *doubt != 0, OldList::decode(old))
            }
            Some((key, _)) => (*key, attempt > 1, OldList::default()),
            None => (random_key(), false, OldList::default()),
        };
        Self { cache, key, old, new: Vec::new(), new_bytes: 0, is_doubted, has_offers, has_new_offers: false }
    }

    /// Whether the receiver will probably request none of the files that have been offered so far.
    pub(super) const fn expects_no_requests(&self) -> bool {
        !self.has_new_offers && !self.is_doubted
    }

    /// Adds a pack's entries to the new list, and removes those that the old list has from the pack.
    pub(super) fn shorten(&mut self, pack: &mut ScatteredPack, offer_id: u64) -> References {
        let (mut listed, mut copied, mut steps) = (Vec::new(), Vec::new(), Vec::<FileListStep>::new());
        let (count_before, mut literal) = (self.new.len(), 0);
        pack.remove_entries(|entry| {
            let Some((start, bytes)) = self.add(entry, &mut listed) else {
                literal += 1;
                return false;
            };
            copied.extend_from_slice(bytes);
            let length = bytes.len() as u32;
            match steps.last_mut() {
                Some(last) if literal == 0 && last.start.checked_add(last.length) == Some(start) => {
                    last.length += length
                }
                _ => steps.push(FileListStep { literal: std::mem::take(&mut literal), start, length }),
            }
            true
        });
        let mut offset = self.new_bytes;
        if offset + listed.len() as u32 <= FILE_LIST_BYTES_MAX {
            self.new_bytes += listed.len() as u32;
        } else {
            offset = FileListHead::NOT_KEPT;
            self.new.truncate(count_before);
        }
        let head = FileListHead {
            mark: 0,
            key: self.key,
            offset,
            offer_id,
            lists_all_files: !self.has_offers,
            expects_no_requests: false,
            copied: content_id(&copied),
            steps: steps.len() as u32,
        };
        References { head, steps }
    }

    /// Appends the listed form of an entry. Returns its offset in the old list and its bytes, if a reference can replace it.
    fn add<'a>(&mut self, entry: &Entry<'_>, listed: &'a mut Vec<u8>) -> Option<(u32, &'a [u8])> {
        let bytes = append_listed(entry, !self.has_offers, listed)?;
        let seed = u128::from_le_bytes(self.key) as u64;
        let fingerprint = quick_hash(bytes, seed) << LENGTH_BITS | bytes.len() as u64;
        self.new.push(fingerprint);
        // The listed form of such a file is an offer.
        if matches!(entry.header.kind, EntryKind::InlineFile | EntryKind::Object) {
            self.old.skip(fingerprint);
            return None;
        }
        let start = self.old.find(fingerprint);
        self.has_new_offers |= start.is_none() && entry.header.kind == EntryKind::Offered;
        Some((start?, bytes))
    }

    /// Stores the new list, whose last pack has been filled. `has_requests` is set if the receiver has requested any file.
    pub(super) fn save(self, has_requests: bool) {
        let mut bytes = self.key.to_vec();
        bytes.push(u8::from(self.is_doubted && has_requests));
        bytes.extend(self.new.iter().flat_map(|fingerprint| fingerprint.to_le_bytes()));
        self.cache.write(&bytes);
    }
}

impl References {
    pub(super) fn prepend_to(self, pack: &mut ScatteredPack, expects_no_requests: bool) {
        let mut bytes = vec![0; FILE_LIST_HEAD_BYTES + self.steps.len() * FILE_LIST_STEP_BYTES];
        let (head, steps) = bytes.split_at_mut(FILE_LIST_HEAD_BYTES);
        FileListHead { expects_no_requests, ..self.head }.encode(head).expect("the head has this size");
        for (step, out) in self.steps.iter().zip(steps.chunks_mut(FILE_LIST_STEP_BYTES)) {
            step.encode(out).expect("a step has this size");
        }
        pack.prepend(&bytes);
    }
}

impl OldList {
    fn decode(bytes: &[u8]) -> Self {
        let fingerprints = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let mut end = 0_u32;
        let start_of = |fingerprint: &u64| {
            let start = end;
            // A damaged cache may have any lengths.
            end = end.saturating_add((fingerprint & ((1 << LENGTH_BITS) - 1)) as u32);
            start
        };
        Self { starts: fingerprints.iter().map(start_of).collect(), fingerprints, ..Self::default() }
    }

    /// Passes the next entry if it has this fingerprint, and returns whether it has.
    fn skip(&mut self, fingerprint: u64) -> bool {
        let is_next = self.fingerprints.get(self.next) == Some(&fingerprint);
        self.next += usize::from(is_next);
        is_next
    }

    /// The offset of an entry with this fingerprint.
    fn find(&mut self, fingerprint: u64) -> Option<u32> {
        if !self.skip(fingerprint) {
            let fingerprint_of = |index: &u32| self.fingerprints[*index as usize];
            if self.sorted.is_empty() {
                self.sorted.extend(0..self.fingerprints.len() as u32);
                self.sorted.sort_unstable_by_key(fingerprint_of);
            }
            self.next = self.sorted[self.sorted.binary_search_by_key(&fingerprint, fingerprint_of).ok()?]
                as usize
                + 1;
        }
        Some(self.starts[self.next - 1])
    }
}

fn random_key() -> [u8; 16] {
    let state = RandomState::new();
    (u128::from(state.hash_one(0)) << 64 | u128::from(state.hash_one(1))).to_le_bytes()
}

/// A fingerprint has the entry's length in its low bits, and a hash above them. A collision only costs an attempt.
const LENGTH_BITS: u32 = 20;
const CACHE_BYTES_MAX: usize = FILE_LIST_BYTES_MAX as usize / ENTRY_HEADER_BYTES * size_of::<u64>();
