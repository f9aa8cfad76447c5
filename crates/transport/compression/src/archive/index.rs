//! An index from anchors in an archive's tokens to the records that contain them. The sender builds it once, so that
//! both sides unpack only the records that resemble a chunk. These can be anywhere, because zip members come in any
//! order.
use std::collections::VecDeque;
use std::ops::Range;

use super::ArchiveMembers;
use super::scan::Scan;
use super::tokens::{RECORDS_MAX, Record};
use crate::delta::each_anchor;
use crate::{Baseline, BaselineError};

/// The index of a baseline's gzip and zip data. Uses 1/16 of that data's size (at most 8 MiB), plus 24 bytes per
/// deflate block (at most 6 MiB).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveIndex {
    records: Vec<Record>,
    /// An anchor's hash and its record number plus one; 0 marks an empty slot.
    slots: Box<[(u32, u32)]>,
    /// Only anchors whose hash has none of these bits set are indexed.
    sampling: u32,
    /// The bit ranges of the baseline that are not indexed yet.
    pending: VecDeque<Range<usize>>,
}

impl ArchiveIndex {
    /// Whether gzip (RFC 1952) or zip data makes up at least a sixteenth of a baseline.
    #[must_use]
    pub fn is_archive(baseline: &dyn Baseline) -> bool {
        ArchiveMembers::of(baseline).bytes() > baseline.length() / 16
    }

    /// Indexes the gzip and zip data of a baseline, or all of it if it has no known signature.
    ///
    /// # Errors
    /// Fails if the baseline cannot be read.
    pub fn build(baseline: &dyn Baseline) -> Result<Self, BaselineError> {
        let members = Some(ArchiveMembers::of(baseline)).filter(|members| members.bytes() > 0);
        let mut index = Self::new(&members.unwrap_or_else(|| ArchiveMembers::whole(baseline.length())));
        index.extend(baseline, usize::MAX)?;
        Ok(index)
    }

    /// Creates an empty index for the first 2 GiB of these members. [`Self::extend`] fills it.
    #[must_use]
    pub fn new(members: &ArchiveMembers) -> Self {
        let mut left = BYTES_MAX;
        let in_bits = |member: &Range<u64>| {
            let (start, length) = (member.start as usize, left.min((member.end - member.start) as usize));
            left -= length;
            (length > 0).then_some(8 * start..8 * (start + length))
        };
        let pending = members.ranges().iter().map_while(in_bits).collect();
        let length = BYTES_MAX - left;
        let spacing = (length / SLOTS_MAX).max(BYTES_PER_SLOT).next_power_of_two();
        let (slots, sampling) = (vec![(0, 0); length / spacing + 1].into(), (spacing / 32 - 1) as u32);
        Self { records: Vec::new(), slots, sampling, pending }
    }

    /// Whether nothing is left to index.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.pending.is_empty() || self.records.len() >= MAPPED_MAX
    }

    /// Indexes about `bytes_max` more bytes of the baseline.
    ///
    /// # Errors
    /// Fails if the baseline cannot be read.
    pub fn extend(&mut self, baseline: &dyn Baseline, bytes_max: usize) -> Result<(), BaselineError> {
        let (mut done, mut bytes, mut tokens) = (0, Vec::new(), Vec::new());
        while done < bytes_max
            && !self.is_complete()
            && let Some(Range { start, end }) = self.pending.pop_front()
        {
            bytes.resize(READ_BYTES.min(end / 8 - start / 8), 0);
            baseline.read(start as u64 / 8, &mut bytes)?;
            let is_last = start / 8 + bytes.len() == end / 8;
            // A record that starts in the last quarter may end beyond these bytes, so the next read indexes it.
            let enough = if is_last { bytes.len() } else { READ_BYTES / 4 * 3 };
            let reached = self.add(&bytes, start, enough, &mut tokens);
            if !is_last {
                self.pending.push_front(reached..end);
            }
            done += enough;
        }
        Ok(())
    }

    /// Indexes records from bit `at` of the baseline, which is in `bytes[0]`, until at least `enough` bytes are
    /// covered. Returns the bit position reached.
    fn add(&mut self, bytes: &[u8], at: usize, enough: usize, tokens: &mut Vec<u8>) -> usize {
        let (mut scan, before, mut reached) = (Scan::new(bytes, at % 8), at / 8 * 8, 0);
        while reached < 8 * enough && self.records.len() < MAPPED_MAX {
            tokens.clear();
            let Some(Record { start, header, end }) = scan.next(tokens, READ_BYTES) else { break };
            self.records.push(Record { start: before + start, header: before + header, end: before + end });
            each_anchor(tokens, |_, hash| {
                if let Some(slot) = self.slot_of(hash) {
                    self.slots[slot] = (hash, self.records.len() as u32);
                }
            });
            reached = end;
        }
        before + reached
    }

    /// Returns the records that share the most anchors with `tokens`, in baseline order and totalling at most
    /// `bytes_max`.
    pub(super) fn similar_records(&self, tokens: &[u8], bytes_max: usize) -> Vec<Record> {
        let mut votes = Vec::new();
        each_anchor(tokens, |_, hash| {
            let slot = self.slot_of(hash).map(|slot| self.slots[slot]);
            votes.extend(
                slot.filter(|(known, _)| *known == hash).and_then(|(_, number)| number.checked_sub(1)),
            );
        });
        votes.sort_unstable();
        let mut chosen: Vec<(usize, usize)> = Vec::new();
        for same in votes.chunk_by(|left, right| left == right) {
            let number = same[0] as usize;
            // Include short gaps between matching records: those records have changed a lot or are too short to have an
            // anchor.
            let behind = chosen.last().map_or(number, |(_, last)| last + 1);
            if number - behind <= BETWEEN_MAX {
                chosen.extend((behind..number).map(|number| (0, number)));
            }
            chosen.push((same.len(), number));
        }
        chosen.sort_unstable_by(|left, right| right.cmp(left));
        let (mut records, mut bits_left) = (Vec::new(), 8 * bytes_max);
        for (_, number) in chosen {
            let record = self.records[number];
            // A record that is too long does not end the search, because a shorter one may still fit.
            if record.end - record.start <= bits_left && records.len() < RECORDS_MAX {
                bits_left -= record.end - record.start;
                records.push(record);
            }
        }
        records.sort_unstable_by_key(|record| record.start);
        records
    }

    fn slot_of(&self, hash: u32) -> Option<usize> {
        (hash & self.sampling == 0).then(|| ((u64::from(hash) * self.slots.len() as u64) >> 32) as usize)
    }
}

const BYTES_MAX: usize = 2 << 30;
const SLOTS_MAX: usize = 1 << 19;
const BYTES_PER_SLOT: usize = 128;
const MAPPED_MAX: usize = 1 << 18;

/// Deflate blocks rarely exceed a quarter of this. Longer ones may be indexed only in part.
const READ_BYTES: usize = 2 << 20;
const BETWEEN_MAX: usize = 3;
