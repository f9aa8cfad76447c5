//! The codec's best case: long blocks with the whole baseline in memory. Builds an index, encodes the blocks,
//! and decodes them. `sent.rs` measures the chunks that workers send.
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use dwcp_compression::{
    BLOCK_PLAIN_MAX, Decoder, Encoder, Index, Limits, MatchContext, MemoryBaseline, SingleBaseline,
    encoded_length_max,
};
use dwcp_testkit::bench::corpus::Versions;

use super::Row;
use crate::harness::measure::thread_cpu_s;

/// The speedup of two threads over one, if they encode alternate parts of the target with separate encoders.
pub(crate) fn two_thread_speedup(pair: &Versions, level: u8) -> Result<f64> {
    let known = MemoryBaseline::new(&pair.baseline);
    let index = Index::new(&pair.baseline);
    let encode = |first: usize| -> Result<()> {
        let against = MatchContext::whole(&known, &index).context("the baseline is in memory")?;
        let mut encoder = Encoder::new(Limits::new(BLOCK_PLAIN_MAX, 1000)?);
        let mut block = vec![0; encoded_length_max(PART_BYTES)];
        let mut hint = 0;
        for part in pair.target.chunks(PART_BYTES).skip(first).step_by(2) {
            hint = encoder.encode_delta(part, &against, hint, level, &mut block)?.hint_next;
        }
        Ok(())
    };
    let begun = Instant::now();
    encode(0)?;
    encode(1)?;
    let one = begun.elapsed();
    let begun = Instant::now();
    std::thread::scope(|threads| {
        let other = threads.spawn(|| encode(1));
        encode(0)?;
        other.join().ok().context("the encoder thread panicked")?
    })?;
    Ok(one.as_secs_f64() / begun.elapsed().as_secs_f64())
}

const PART_BYTES: usize = 1 << 20;
const BLOCK_BYTES: usize = 4 << 20;

/// The note has the number of blocks of each codec.
pub(crate) fn measure(pair: &Versions, level: u8) -> Result<Row> {
    let limits = Limits::new(BLOCK_PLAIN_MAX, 1000)?;
    let mut encoder = Encoder::new(limits);
    let mut decoder = Decoder::new(limits);
    let known = MemoryBaseline::new(&pair.baseline);
    let start = thread_cpu_s()?;
    let index = Index::new(&pair.baseline);
    let index_s = thread_cpu_s()? - start;
    let against = MatchContext::whole(&known, &index).context("the baseline is in memory")?;
    let mut buffer = vec![0; encoded_length_max(BLOCK_BYTES)];
    let mut blocks = Vec::new();
    let mut hint = 0;
    let start = thread_cpu_s()?;
    for plain in pair.target.chunks(BLOCK_BYTES) {
        let delta = encoder.encode_delta(plain, &against, hint, level, &mut buffer)?;
        hint = delta.hint_next;
        blocks.push((delta.encoded.codec, buffer[..delta.encoded.length].to_vec()));
    }
    let encode_s = thread_cpu_s()? - start;
    let mut plain = vec![1; pair.target.len()];
    let start = thread_cpu_s()?;
    for ((_, block), out) in blocks.iter().zip(plain.chunks_mut(BLOCK_BYTES)) {
        decoder.decode_with(block, out.len() as u32, &SingleBaseline(Some(&known), None), out)?;
    }
    let decode_s = thread_cpu_s()? - start;
    ensure!(plain == pair.target, "{} did not round-trip", pair.name);
    let mut kinds: Vec<_> = blocks.iter().map(|(codec, _)| format!("{codec:?}")).collect();
    kinds.sort();
    let counts =
        kinds.chunk_by(|left, right| left == right).map(|same| format!("{}×{}", same.len(), same[0]));
    let counts = counts.collect::<Vec<_>>().join(" ");
    let bytes = blocks.iter().map(|(_, block)| block.len()).sum();
    Ok(Row { bytes, encode_s, index_s, decode_s, note: counts })
}
