//! One worker's search for the differences of one file: which of `hde`'s ways each chunk takes. Parts of the baseline come
//! first ([`Against`]); what they leave is looked for in the file itself; archives are unpacked where the path has time
//! for that.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_engine::RangeSet;
use dwcp_hde::{Encoded, Encoder, Own, Repeats};

use super::{Against, Front, Ground};

/// What is known from the chunks so far.
pub struct Search {
    /// Where in the baseline it is.
    pub ground: Ground,
    /// The file that is sent; none for a stream.
    source: Option<Arc<OwnedFd>>,
    /// With the bytes that were coded; none where chunks are not to depend on each other.
    repeats: Option<(Repeats, RangeSet)>,
    /// Chunks in a row that gained nothing by unpacking, and how many are not tried for that.
    in_vain: u32,
    resting: u32,
}

/// What a path and its peer allow for a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ways {
    /// Zstandard's level for what is found nowhere.
    pub level: u8,
    /// It may repeat chunks that left before it.
    pub repeats: bool,
    /// It may be unpacked, if it is a part of an archive.
    pub archives: bool,
}

impl Search {
    /// The start, with so much of a large baseline in memory at a time.
    #[must_use]
    pub fn new(window_bytes: u64, source: Option<Arc<OwnedFd>>) -> Self {
        let repeats = source.as_ref().map(|_| (Repeats::default(), RangeSet::new()));
        Self { ground: Ground::new(window_bytes), source, repeats, in_vain: 0, resting: 0 }
    }

    /// Whether it holds [`Repeats::BYTES`] of memory for what chunks repeat.
    #[must_use]
    pub fn has_repeats(&self) -> bool {
        self.repeats.as_ref().is_some_and(|(repeats, _)| repeats.memory_bytes() > 0)
    }

    /// Writes a block that stands for the bytes of the file at `offset`; none where they are better sent without one.
    pub fn encode(
        &mut self,
        (against, encoder): (&Arc<Against>, &mut Encoder),
        (offset, plain): (u64, &[u8]),
        ways: Ways,
        out: &mut [u8],
    ) -> Option<Encoded> {
        self.note(offset, plain.len() as u64);
        let source = self.source.clone();
        let front = source.as_deref().map(|file| Front { file, length: offset });
        let is_alone = offset == 0 && plain.len() < CHUNK_BYTES as usize;
        let repeats = self.repeats.as_mut().filter(|_| ways.repeats && !is_alone);
        let mut own = front.as_ref().zip(repeats).map(|(before, (repeats, _))| Own { before, repeats });
        let found =
            against.encode_in(encoder, &mut self.ground, (offset, plain), own.as_mut(), ways.level, out);
        let found = found.map(|found| found.encoded).or_else(|| {
            encoder.encode_repeats((plain, own.as_mut()?), against.names(), ways.level, out).ok()?
        });
        let length = found.map_or(plain.len(), |found| found.length);
        if !ways.archives || length < plain.len() / 8 || !self.is_due() {
            return found;
        }
        let Some(archive) = against.archive() else { return found };
        let before = front.as_ref().map(|front| front as _);
        let unpacked =
            encoder.encode_archive((plain, before), archive, (ways.level, length), out).ok().flatten();
        let has_gained = unpacked.is_some_and(|unpacked| length - unpacked.length > plain.len() / 16);
        self.in_vain = if has_gained { 0 } else { (self.in_vain + 1).min(IN_VAIN_MAX) };
        self.resting = (1 << self.in_vain) / 4;
        unpacked.or(found)
    }

    /// A chunk that comes again got lost, or could not wait for those that it repeats. Others would wait for it now.
    fn note(&mut self, offset: u64, length: u64) {
        if let Some((_, coded)) = &mut self.repeats
            && (coded.insert(offset, offset + length) < length || coded.fragments() > FRAGMENTS_MAX)
        {
            self.repeats = None;
        }
    }

    fn is_due(&mut self) -> bool {
        let is_due = self.resting == 0;
        self.resting = self.resting.saturating_sub(1);
        is_due
    }
}

/// Of an archive whose content is new, one chunk in 17 is unpacked.
const IN_VAIN_MAX: u32 = 6;
const FRAGMENTS_MAX: usize = 4096;
