//! File signatures. The receiver computes one for the file that an object will replace; the sender requests it,
//! reassembles it and matches its own file against it.
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher as _, Hasher as _};
use std::io;
use std::sync::Arc;

use dwcp_abi::wire::{BaselineRef, ContentId, SIGNATURE_PART_BYTES, Signature};
use dwcp_compression::{Baseline as _, Chunker, Copied, Copies, SIGNATURE_BYTES_MAX, SignedChunk};
use dwcp_fstree::Content;

use crate::file::{ReadCursor, each_part};
use crate::{FileBaseline, OwnSignature};

/// The ranges of a file that also occur in a baseline that only the receiver has.
#[derive(Debug)]
pub struct CommonRanges {
    /// The content ID of the receiver's baseline.
    pub content: ContentId,
    /// The matching ranges, ordered by their offset in the file being sent.
    pub copied: Vec<Copied>,
}

/// A signature being computed. It may be truncated if the file changes.
#[derive(Debug)]
pub struct SignatureBuilder {
    baseline: Arc<FileBaseline>,
    walk: ReadCursor,
    cutter: Chunker,
    signature: Vec<u8>,
}

impl SignatureBuilder {
    /// Starts a signature with the seed that the sender chose.
    #[must_use]
    pub fn new(baseline: Arc<FileBaseline>, seed: u64) -> Self {
        let length = baseline.length();
        let (walk, cutter) = (ReadCursor { at: 0, length }, Chunker::new(length, seed));
        Self { baseline, walk, cutter, signature: Vec::new() }
    }

    /// Bytes still to be read.
    #[must_use]
    pub const fn left(&self) -> u64 {
        self.walk.length.saturating_sub(self.walk.at)
    }

    /// Reads the file for a few milliseconds. Returns whether data remains.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn advance(&mut self) -> io::Result<bool> {
        let Self { baseline, walk, cutter, signature } = self;
        let mut add = |chunk: SignedChunk| signature.extend_from_slice(&chunk.entry.to_le_bytes());
        let read_at = |out: &mut [u8], at| baseline.read_some(out, at);
        walk.advance(read_at, ReadCursor::PART_BYTES, |bytes| cutter.push(bytes, &mut add))
    }

    /// Returns the finished signature. It is empty if the file's content may no longer be revealed.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        if !self.baseline.is_usable() {
            return Vec::new();
        }
        self.cutter.finish(|chunk| self.signature.extend_from_slice(&chunk.entry.to_le_bytes()));
        self.signature.truncate(SIGNATURE_BYTES_MAX);
        self.signature
    }
}

/// Reassembles a requested signature. Its parts may arrive in any order and more than once.
#[derive(Debug)]
pub struct SignatureAssembler {
    held: BaselineRef,
    seed: u64,
    signature: Vec<u8>,
    /// Which parts have arrived.
    arrived: Vec<bool>,
}

/// A signature request for a local file's baseline.
#[derive(Debug)]
pub struct SignatureRequest {
    file: Arc<Content>,
    /// The file's own chunks, computed while the request is in flight unless there are too many.
    own: Option<Vec<SignedChunk>>,
    assembler: SignatureAssembler,
}

/// A complete signature of the receiver's baseline.
#[derive(Debug)]
pub struct RemoteSignature {
    held: BaselineRef,
    seed: u64,
    copies: Copies,
}

/// The state of a signature after one of its parts has arrived.
#[derive(Debug, PartialEq, Eq)]
pub enum SignatureProgress {
    /// Parts are missing.
    Incomplete,
    /// The signature is complete.
    Complete,
    /// The receiver has no signature, or sent an invalid one.
    Unavailable,
}

/// Maximum number of chunks held until the signature arrives, at 16 bytes each.
const OWN_CHUNKS_MAX: u64 = 128 * 1024;

/// A baseline that matches less than 1/N of a file is not used.
const SHARED_PART_MIN: u64 = 50;

impl SignatureAssembler {
    /// Expects a signature of the baseline `held`.
    #[must_use]
    pub fn new(held: BaselineRef) -> Self {
        // `RandomState` combines random keys from the OS with a counter.
        let seed = RandomState::new().build_hasher().finish();
        Self { held, seed, signature: Vec::new(), arrived: Vec::new() }
    }

    /// The seed to send with the request.
    #[must_use]
    pub const fn seed(&self) -> u64 {
        self.seed
    }

    /// Adds a part of the signature.
    pub fn add_part(&mut self, part: &Signature<'_>) -> SignatureProgress {
        let total = part.total as usize;
        if total == 0 || total > SIGNATURE_BYTES_MAX || part.baseline != self.held {
            return SignatureProgress::Unavailable;
        }
        if self.signature.is_empty() {
            self.signature = vec![0; total];
            self.arrived = vec![false; total.div_ceil(SIGNATURE_PART_BYTES)];
        }
        let (start, length) = (part.offset as usize, part.bytes.len());
        let expected = SIGNATURE_PART_BYTES.min(self.signature.len().saturating_sub(start));
        let fits = start.is_multiple_of(SIGNATURE_PART_BYTES) && length == expected && length > 0;
        if !fits || total != self.signature.len() {
            return SignatureProgress::Unavailable;
        }
        self.signature[start..start + length].copy_from_slice(part.bytes);
        self.arrived[start / SIGNATURE_PART_BYTES] = true;
        if self.arrived.iter().all(|arrived| *arrived) {
            SignatureProgress::Complete
        } else {
            SignatureProgress::Incomplete
        }
    }

    /// Converts the complete signature into a lookup table.
    #[must_use]
    pub fn into_signed(self) -> RemoteSignature {
        RemoteSignature { held: self.held, seed: self.seed, copies: Copies::new(&self.signature) }
    }
}

impl SignatureRequest {
    /// Creates a request for a file whose receiver has `held`.
    #[must_use]
    pub fn new(file: Arc<Content>, held: BaselineRef) -> Self {
        Self { file, own: None, assembler: SignatureAssembler::new(held) }
    }

    /// A request that need not be sent, because the sender has kept the signature of `held`.
    #[must_use]
    pub fn answered(file: Arc<Content>, held: BaselineRef, kept: &OwnSignature) -> Self {
        let assembler = SignatureAssembler {
            held,
            seed: kept.seed,
            signature: kept.entries.clone(),
            arrived: vec![true],
        };
        Self { file, own: None, assembler }
    }

    /// Whether the whole signature is there.
    #[must_use]
    pub fn is_answered(&self) -> bool {
        !self.assembler.arrived.is_empty() && self.assembler.arrived.iter().all(|arrived| *arrived)
    }

    /// The signature of the local file, if [`Self::read_ahead`] has cut it as its own signature would.
    #[must_use]
    pub fn own_signature(&self) -> Option<OwnSignature> {
        let entries = Vec::from_iter(self.own.as_ref()?.iter().flat_map(|chunk| chunk.entry.to_le_bytes()));
        let has_same_cuts =
            Chunker::mean_bytes(self.file.size()) == Chunker::mean_bytes(self.assembler.held.length);
        (has_same_cuts && entries.len() <= SIGNATURE_BYTES_MAX)
            .then_some(OwnSignature { seed: self.seed(), entries })
    }

    /// The seed to send with the request.
    #[must_use]
    pub const fn seed(&self) -> u64 {
        self.assembler.seed
    }

    /// The device number of the local file.
    #[must_use]
    pub fn device(&self) -> u64 {
        self.file.stamp().device
    }

    /// Chunks the local file while the request is in flight.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read_ahead(&mut self) -> io::Result<()> {
        if self.file.size() / Chunker::mean_bytes(self.assembler.held.length) <= OWN_CHUNKS_MAX {
            let mut own = Vec::new();
            self.cut(|chunk| own.push(chunk))?;
            self.own = Some(own);
        }
        Ok(())
    }

    /// Adds a part of the signature.
    pub fn add_part(&mut self, part: &Signature<'_>) -> SignatureProgress {
        self.assembler.add_part(part)
    }

    /// Returns the ranges that the receiver has, or `None` if they are too small to be worthwhile.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn shared(mut self) -> io::Result<Option<CommonRanges>> {
        let mut copies = Copies::new(&self.assembler.signature);
        match self.own.take() {
            Some(own) => own.into_iter().for_each(|chunk| copies.look_up(chunk)),
            None => self.cut(|chunk| copies.look_up(chunk))?,
        }
        Ok(CommonRanges::worth(self.assembler.held, copies.take_copied(), self.file.size()))
    }

    fn cut(&self, mut found: impl FnMut(SignedChunk)) -> io::Result<()> {
        let mut cutter = Chunker::new(self.assembler.held.length, self.assembler.seed);
        each_part(&self.file, self.file.size(), |bytes| cutter.push(bytes, &mut found))?;
        cutter.finish(found);
        Ok(())
    }
}

impl RemoteSignature {
    /// Returns the ranges of a stream part that the receiver has, or `None` if they are too small to be worthwhile.
    pub fn shared(&mut self, part: &[u8]) -> Option<CommonRanges> {
        let mut cutter = Chunker::new(self.held.length, self.seed);
        cutter.push(part, |chunk| self.copies.look_up(chunk));
        cutter.finish(|chunk| self.copies.look_up(chunk));
        CommonRanges::worth(self.held, self.copies.take_copied(), part.len() as u64)
    }
}

impl CommonRanges {
    /// Returns the matches if they cover enough of `size` bytes.
    fn worth(held: BaselineRef, copied: Vec<Copied>, size: u64) -> Option<Self> {
        let shared = Self { content: held.content, copied };
        let bytes = shared.bytes();
        tracing::debug!(
            bytes,
            size,
            parts = shared.copied.len(),
            "matched a file against the receiver's signature"
        );
        (bytes * SHARED_PART_MIN >= size).then_some(shared)
    }

    /// Bytes that need not be sent.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.copied.iter().map(|part| part.length).sum()
    }
}

#[cfg(test)]
mod tests {
    use dwcp_testkit::data::random_bytes;

    use super::*;
    use crate::test_data::{file_with, in_memory};

    fn request(bytes: &[u8], held: BaselineRef) -> SignatureRequest {
        SignatureRequest::new(Arc::new(in_memory(bytes)), held)
    }

    #[test]
    fn signature_parts_may_arrive_in_any_order() {
        let remote = random_bytes(6_000_000, 1);
        let held =
            BaselineRef { content: dwcp_compression::content_id(&remote), length: remote.len() as u64 };
        let baseline = FileBaseline::new(file_with(&remote), held.content, held.length);
        let baseline = Arc::new(baseline);
        let own = [&remote[3_000_000..], &remote[..2_000_000]].concat();
        for ahead in [false, true] {
            let mut request = request(&own, held);
            if ahead {
                request.read_ahead().unwrap();
            }
            let mut signing = SignatureBuilder::new(Arc::clone(&baseline), request.seed());
            assert!(signing.advance().unwrap(), "the file takes more than one step");
            assert!(!signing.advance().unwrap());
            let signature = signing.finish();
            assert!(signature.len() > 2 * SIGNATURE_PART_BYTES && signature.len() * 100 < remote.len());
            let parts: Vec<_> = signature.chunks(SIGNATURE_PART_BYTES).enumerate().collect();
            let part = |(at, bytes): (usize, &'_ [u8])| {
                let (offset, total) = ((at * SIGNATURE_PART_BYTES) as u32, signature.len() as u32);
                let bytes = bytes.to_vec();
                move |request: &mut SignatureRequest| {
                    request.add_part(&Signature { object: 1, baseline: held, offset, total, bytes: &bytes })
                }
            };
            for &again in &parts[1..] {
                assert_eq!(part(again)(&mut request), SignatureProgress::Incomplete);
                assert_eq!(part(again)(&mut request), SignatureProgress::Incomplete);
            }
            assert_eq!(part(parts[0])(&mut request), SignatureProgress::Complete);
            let shared = request.shared().unwrap().unwrap();
            let bytes: u64 = shared.copied.iter().map(|part| part.length).sum();
            assert!(bytes > 4_950_000 && shared.copied.len() == 2, "{:?}", shared.copied);
        }
    }

    #[test]
    fn parts_of_a_stream_are_compared_one_by_one() {
        let (remote, mut signature) = (random_bytes(6_000_000, 1), Vec::new());
        let held = BaselineRef { content: ContentId([0; 16]), length: remote.len() as u64 };
        let mut assembler = SignatureAssembler::new(held);
        let mut cutter = Chunker::new(held.length, assembler.seed());
        let mut add = |chunk: SignedChunk| signature.extend_from_slice(&chunk.entry.to_le_bytes());
        cutter.push(&remote, &mut add);
        cutter.finish(&mut add);
        for (at, bytes) in signature.chunks(SIGNATURE_PART_BYTES).enumerate() {
            let (offset, total) = ((at * SIGNATURE_PART_BYTES) as u32, signature.len() as u32);
            assembler.add_part(&Signature { object: 1, baseline: held, offset, total, bytes });
        }
        let mut signed = assembler.into_signed();
        for start in [3_000_000, 0, 1_234_567] {
            let shared = signed.shared(&remote[start..start + 2_000_000]).unwrap();
            assert!(shared.bytes() > 1_950_000, "{}", shared.bytes());
            assert!(shared.copied.iter().all(|part| part.base == part.target + start as u64));
        }
    }

    #[test]
    fn invalid_signature_parts_are_rejected() {
        let held = BaselineRef { content: ContentId([7; 16]), length: 5_000_000 };
        let total = (SIGNATURE_PART_BYTES + 8) as u32;
        let right =
            Signature { object: 1, baseline: held, offset: 0, total, bytes: &[1; SIGNATURE_PART_BYTES] };
        let add_part = |part: Signature<'_>| {
            let mut request = request(b"own", held);
            assert_eq!(request.add_part(&right), SignatureProgress::Incomplete);
            request.add_part(&part)
        };
        let last = Signature { offset: SIGNATURE_PART_BYTES as u32, bytes: &[1; 8], ..right };
        assert_eq!(add_part(last), SignatureProgress::Complete);
        assert_eq!(add_part(Signature { total: 0, ..right }), SignatureProgress::Unavailable);
        assert_eq!(add_part(Signature { total: u32::MAX, ..right }), SignatureProgress::Unavailable);
        assert_eq!(add_part(Signature { total: total + 8, ..right }), SignatureProgress::Unavailable);
        assert_eq!(add_part(Signature { offset: 8, ..right }), SignatureProgress::Unavailable);
        assert_eq!(add_part(Signature { offset: u32::MAX, ..right }), SignatureProgress::Unavailable);
        assert_eq!(add_part(Signature { bytes: &[1; 8], ..right }), SignatureProgress::Unavailable);
        assert_eq!(add_part(Signature { bytes: b"", ..last }), SignatureProgress::Unavailable);
        assert_eq!(
            add_part(Signature { baseline: BaselineRef::NOTHING, ..right }),
            SignatureProgress::Unavailable
        );
    }
}
