//! Which records of an archive have which anchors among their tokens. Drawn once by whoever sends, so that both ends unpack
//! only those that a block is like, wherever they lie: the members of a zip file come in any order.
use super::scan::Scan;
use super::tokens::{RECORDS_MAX, Record};
use crate::delta::each_anchor;
use crate::{Baseline, BaselineError};

/// The map of a baseline that is an archive. Takes a 16th of its bytes and at most 8 MiB, and 24 bytes for each block of
/// deflate, at most 6 MiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveMap {
    records: Vec<Record>,
    /// The hash of an anchor, and one more than the number of its record; 0 is empty.
    slots: Box<[(u32, u32)]>,
    /// Anchors count whose hash has none of these bits.
    sampling: u32,
}

impl ArchiveMap {
    /// Whether a baseline begins as gzip (RFC 1952) and zip do, and has at most 2 GiB.
    #[must_use]
    pub fn is_for(baseline: &dyn Baseline) -> bool {
        let mut magic = [0; 4];
        baseline.length() <= BYTES_MAX as u64
            && baseline.read(0, &mut magic).is_ok()
            && matches!(magic, [0x1f, 0x8b, 8, _] | [b'P', b'K', 3, 4])
    }

    /// Reads a baseline once, from its beginning. Only its first 2 GiB are covered.
    ///
    /// # Errors
    /// The baseline cannot be read.
    pub fn draw(baseline: &dyn Baseline) -> Result<Self, BaselineError> {
        let length = baseline.length().min(BYTES_MAX as u64) as usize;
        let spacing = (length / SLOTS_MAX).max(BYTES_PER_SLOT).next_power_of_two();
        let (slots, sampling) = (vec![(0, 0); length / spacing + 1].into(), (spacing / 32 - 1) as u32);
        let mut map = Self { records: Vec::new(), slots, sampling };
        let (mut at, mut bytes, mut tokens) = (0, Vec::new(), Vec::new());
        while at < 8 * length && map.records.len() < MAPPED_MAX {
            bytes.resize(READ_BYTES.min(length - at / 8), 0);
            baseline.read(at as u64 / 8, &mut bytes)?;
            let is_last = at / 8 + bytes.len() == length;
            at = map.add(&bytes, at, if is_last { bytes.len() } else { READ_BYTES / 4 * 3 }, &mut tokens);
        }
        Ok(map)
    }

    /// Takes in the records from bit `at` of the baseline on, which lies in the first of `bytes`, until one ends behind
    /// `enough` of them. Says where.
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

    /// The records that these tokens have most in common with, in their order and with at most so many bytes.
    pub(super) fn like(&self, tokens: &[u8], bytes_max: usize) -> Vec<Record> {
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
            // Between two that are alike stand those that have changed much, or are too short for an anchor.
            let behind = chosen.last().map_or(number, |(_, last)| last + 1);
            chosen.extend(
                (behind..number).filter(|_| number - behind <= BETWEEN_MAX).map(|number| (0, number)),
            );
            chosen.push((same.len(), number));
        }
        chosen.sort_unstable_by(|left, right| right.cmp(left));
        let mut left = 8 * bytes_max;
        let records = chosen.into_iter().map(|(_, number)| self.records[number]);
        let fits =
            |record: &Record| left.checked_sub(record.end - record.start).map(|rest| left = rest).is_some();
        let mut records: Vec<Record> = records.filter(fits).take(RECORDS_MAX).collect();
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

/// Blocks are rarely longer than a quarter of this; longer ones may be known in part only.
const READ_BYTES: usize = 2 << 20;
const BETWEEN_MAX: usize = 3;
