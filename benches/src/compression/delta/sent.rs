//! Encodes the pairs as a worker sends them: in chunks with frame headers, as deltas against a stored file, or
//! compressed or raw if a delta is not worthwhile. Then decodes them against the receiver's file.
use std::fs::File;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use dwcp_abi::wire::{CHUNK_BYTES, CHUNK_HEAD_BYTES, FRAME_HEADER_BYTES};
use dwcp_baselines::{BaselineIndex, DeltaOptions, FileBaseline, FilePrefix, PreparedBaseline, Search};
use dwcp_compression::selector::{CodecSelector, Conditions, Configured, ObjectState, Outcome};
use dwcp_compression::{
    BlockCodec, Choice, Decoder, Encoded, Encoder, Limits, SingleBaseline, WINDOW_BYTES, content_id,
    encoded_length_max,
};
use dwcp_fstree::Content;
use dwcp_testkit::bench::corpus::Versions;
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::Row;
use crate::harness::measure::thread_cpu_s;
use crate::runner::setting;

const CHUNK: usize = CHUNK_BYTES as usize;
/// The default of `compression.min_compression_ratio`.
const RATIO_MIN_THOUSANDTHS: u32 = 1100;

/// A worker's encoding state for one object.
struct Sender {
    encoder: Encoder,
    selector: CodecSelector,
    memory: ObjectState,
    conditions: Conditions,
    options: DeltaOptions,
    baseline: Option<(Arc<PreparedBaseline>, Search)>,
    scratch: Vec<u8>,
}

/// An encoded object.
struct Sent {
    data: Vec<u8>,
    chunks: Vec<Chunk>,
}

struct Chunk {
    length: usize,
    is_block: bool,
}

/// Measures sending a target whose baseline the receiver has.
pub(crate) fn measure(pair: &Versions, level: u8) -> Result<Row> {
    let [at_sender, at_receiver] = files(&pair.baseline)?;
    let target = Arc::new(Content::of_file(OwnedFd::from(file(&pair.target)?))?);
    let start = thread_cpu_s()?;
    // The index is built before the search, because a worker has the index of a stored version in its cache.
    let map = BaselineIndex::build(&at_sender)?.context("the baseline does not match its content ID")?;
    let index_s = thread_cpu_s()? - start;
    // With more than five workers, the windows would be smaller.
    let search = Search::new(WINDOW_BYTES, Some(Arc::clone(&target)));
    let mut sender =
        Sender::new(level, Some((Arc::new(PreparedBaseline::new(at_sender, map.clone())), search)))?;
    let start = thread_cpu_s()?;
    let sent = sender.send(&pair.target);
    let encode_s = thread_cpu_s()? - start;
    let mut plain = vec![1; pair.target.len()];
    let start = thread_cpu_s()?;
    sent.receive(&at_receiver, &target, &mut plain)?;
    let decode_s = thread_cpu_s()? - start;
    ensure!(plain == pair.target, "{} did not round-trip in chunks", pair.name);
    Ok(Row { bytes: sent.bytes(), encode_s, index_s, decode_s, ..Row::default() })
}

/// Bytes that are sent for an object without a baseline.
pub(crate) fn alone(plain: &[u8], level: u8) -> Result<usize> {
    Ok(Sender::new(level, None)?.send(plain).bytes())
}

/// Returns the baseline as a file, once for each side.
fn files(bytes: &[u8]) -> Result<[FileBaseline; 2]> {
    let (file, id, length) = (file(bytes)?, content_id(bytes), bytes.len() as u64);
    Ok([file.try_clone()?, file].map(|file| FileBaseline::new(file.into(), id, length)))
}

fn file(bytes: &[u8]) -> Result<File> {
    let mut file = File::from(memfd_create(c"dwcp-bench-delta", MFdFlags::MFD_CLOEXEC)?);
    file.write_all(bytes)?;
    Ok(file)
}

impl Sender {
    fn new(level: u8, baseline: Option<(Arc<PreparedBaseline>, Search)>) -> Result<Self> {
        let configured = Configured::Fixed(Choice::new(BlockCodec::Zstd, level)?);
        Ok(Self {
            encoder: Encoder::new(Limits::new(CHUNK_BYTES, RATIO_MIN_THOUSANDTHS)?),
            selector: CodecSelector::new(),
            memory: ObjectState::default(),
            conditions: Conditions { link_bytes_per_s: None, cores_thousandths: 1000, configured },
            options: DeltaOptions { level, repeats: true, archives: setting("DWCP_BENCH_ARCHIVES", 1) > 0 },
            baseline,
            scratch: vec![1; encoded_length_max(CHUNK)],
        })
    }

    fn send(&mut self, plain: &[u8]) -> Sent {
        let mut sent = Sent { data: Vec::with_capacity(plain.len()), chunks: Vec::new() };
        for (offset, chunk) in (0_u64..).step_by(CHUNK).zip(plain.chunks(CHUNK)) {
            let coded = self.code(offset, chunk);
            let bytes = coded.map_or(chunk, |length| &self.scratch[..length]);
            sent.data.extend_from_slice(bytes);
            sent.chunks.push(Chunk { length: bytes.len(), is_block: coded.is_some() });
        }
        sent
    }

    /// Encodes a chunk into `scratch`. Returns `None` if it is sent raw.
    fn code(&mut self, offset: u64, plain: &[u8]) -> Option<usize> {
        let delta = self.baseline.as_mut().and_then(|(against, search)| {
            search.encode(against, &mut self.encoder, offset, plain, self.options, &mut self.scratch)
        });
        let encoded = delta.or_else(|| self.compress(plain))?;
        (encoded.codec != BlockCodec::Raw).then_some(encoded.length)
    }

    fn compress(&mut self, plain: &[u8]) -> Option<Encoded> {
        let decision = self.selector.choose(plain, &self.conditions, &mut self.memory);
        let choice = decision.choice;
        if choice == Choice::RAW {
            return None;
        }
        let encoded = self.encoder.encode(plain, choice, &mut self.scratch).ok()?;
        let outcome = Outcome::new(choice, plain.len(), encoded, std::time::Duration::ZERO);
        self.selector.record(&decision, &mut self.memory, &outcome);
        Some(encoded)
    }
}

impl Sent {
    /// Total size, including all frame headers.
    fn bytes(&self) -> usize {
        self.data.len() + self.chunks.len() * (FRAME_HEADER_BYTES + CHUNK_HEAD_BYTES)
    }

    /// Repeated pages are read from `target`, as if earlier chunks had been written there.
    fn receive(&self, baseline: &FileBaseline, target: &Content, plain: &mut [u8]) -> Result<()> {
        let mut decoder = Decoder::new(Limits::new(CHUNK_BYTES, RATIO_MIN_THOUSANDTHS)?);
        let mut data = &self.data[..];
        for ((chunk, plain), length) in
            self.chunks.iter().zip(plain.chunks_mut(CHUNK)).zip((0..).step_by(CHUNK))
        {
            let (bytes, rest) = data.split_at(chunk.length);
            data = rest;
            if chunk.is_block {
                let before = FilePrefix { file: target, length };
                let known = SingleBaseline(Some(baseline), Some(&before));
                decoder.decode_with(bytes, plain.len() as u32, &known, plain)?;
            } else {
                plain.copy_from_slice(bytes);
            }
        }
        Ok(())
    }
}
