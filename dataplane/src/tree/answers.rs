//! The answer to a pack that offers files: which of them the receiver wants, and what their former versions consist of,
//! so that small files come as their differences. The receiver writes it, the sender's offers read it.
use super::existing::SmallFile;
use super::store::Done;
use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{FORMER_FILE_BYTES, FORMER_HEAD_BYTES, FormerFile, FormerHead};
use dwcp_engine::Files;
use dwcp_hde::{block_sums, make_patch};
use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};

/// The answer to a pack that offers files.
#[derive(Debug, Default)]
pub struct Offered {
    /// Number of the question; 0 = there was none.
    pub question: u64,
    /// A bit for each file, and what is told of former versions, as in [`dwcp_abi::wire::Wanted`].
    pub missing: Vec<u8>,
    /// Files that are there already.
    pub held: Files,
    /// What will stand behind the bits.
    told: Vec<u8>,
    /// What its sums are made with.
    factor: u64,
    /// There was no room for a former version: no further one is told of.
    is_full: bool,
    /// From this place on, which files are to be offered once more.
    untold: Option<(usize, Vec<u8>)>,
}

/// What a sender knows of a file's former version.
#[derive(Debug)]
pub(super) enum Former {
    /// Its length and the sums of its blocks, and what those are made with.
    Told { length: u32, sums: Vec<u8>, factor: u64 },
    /// There may be one: the answer had no room for it, or it has another name.
    Untold,
}

/// Bytes that are told of former versions. With two bits for each file that fits a pack they stay below
/// [`dwcp_abi::wire::CONTROL_PAYLOAD_MAX`].
const TOLD_BYTES_MAX: usize = 13 * 1024;

/// With so many there may be no room for the next file: the largest take half a KiB, and a former version may be
/// longer.
pub(super) const TOLD_BYTES_ENOUGH: usize = TOLD_BYTES_MAX - 1024;

impl Offered {
    /// Answers for the next file, with what came of its entry; `place` is its number in the pack.
    pub(super) fn answer(&mut self, question: u64, place: usize, done: Option<&Done>) {
        let is_wanted = matches!(done, Some(Done::Wanted(_) | Done::Doubted));
        self.question = question;
        self.missing.resize(place / 8 + 1, 0);
        self.missing[place / 8] |= u8::from(is_wanted) << (place % 8);
        match done {
            Some(Done::Wanted(Some(former))) => self.tell(place, former),
            Some(Done::Doubted) => self.ask_again(place),
            Some(Done::Wanted(None) | Done::Stored(_) | Done::Skipped | Done::Opened(_)) => {}
            Some(Done::Copied | Done::Again | Done::Told(_)) | None => {}
        }
    }

    /// Tells of what a file will replace, as long as there is room.
    fn tell(&mut self, place: usize, former: &SmallFile) {
        self.begin();
        if !self.is_full {
            let Some(bytes) = former.read() else { return };
            let (length, sums) = (bytes.len() as u32, block_sums(&bytes, self.factor));
            if self.told.len() + FORMER_FILE_BYTES + sums.len() <= TOLD_BYTES_MAX {
                return self.push_file(place, length, &sums);
            }
            self.is_full = true;
        }
        self.ask_again(place);
    }

    /// Has a file offered once more, with its digest: there may be one of this content.
    fn ask_again(&mut self, place: usize) {
        self.begin();
        let (first, bits) = self.untold.get_or_insert((place, Vec::new()));
        let place = place - *first;
        bits.resize(place / 8 + 1, 0);
        bits[place / 8] |= 1 << (place % 8);
    }

    /// Puts what was told behind the bits.
    pub(super) fn close(&mut self) {
        if let Some((first, bits)) = self.untold.take() {
            self.push_file(first, 0, &bits);
        }
        self.missing.append(&mut self.told);
    }

    /// What stands before all that is told.
    fn begin(&mut self) {
        if self.told.is_empty() {
            self.factor = RandomState::new().build_hasher().finish();
            self.push(&FormerHead { factor: self.factor }, FORMER_HEAD_BYTES);
        }
    }

    fn push_file(&mut self, place: usize, length: u32, sums: &[u8]) {
        self.push(&FormerFile { place: place as u16, length, sums }, FORMER_FILE_BYTES + sums.len());
    }

    fn push<'a>(&mut self, record: &impl Encoded<'a>, length: usize) {
        let start = self.told.len();
        self.told.resize(start + length, 0);
        let written = record.encode(&mut self.told[start..]);
        debug_assert_eq!(written, Ok(length));
    }
}

impl Former {
    /// The file as its differences, where that is worth it.
    pub(super) fn patch(&self, file: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Told { length, sums, factor } => make_patch(file, *factor, (*length, sums)),
            Self::Untold => None,
        }
    }
}

/// What stands behind the bits of an answer about so many files, by their places. What cannot be read is as good as not
/// told.
pub(super) fn formers(told: &[u8], files: usize) -> HashMap<usize, Former> {
    let (mut reader, mut found) = (Reader::new(told), HashMap::new());
    let Ok(FormerHead { factor }) = FormerHead::read(&mut reader) else { return found };
    while let Ok(FormerFile { place, length, sums }) = FormerFile::read(&mut reader) {
        let place = usize::from(place);
        if length > 0 {
            found.insert(place, Former::Told { length, sums: sums.to_vec(), factor });
            continue;
        }
        let is_set = |at: &usize| sums.get(at / 8).is_some_and(|bits| bits >> (at % 8) & 1 == 1);
        let untold = (0..files.saturating_sub(place)).filter(is_set);
        found.extend(untold.map(|at| (place + at, Former::Untold)));
    }
    found
}
