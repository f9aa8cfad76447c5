//! The codec's best case: long blocks with the whole baseline in memory. Builds an index, encodes segments with
//! [`Auto`], and decodes them. `sent.rs` measures the chunks that workers send.
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use dwcp_hde::{
    Auto, BLOCK_PLAIN_MAX, Baseline, ContentId, Decoder, Dictionary, Encoder, Index, Limits, MatchContext,
    MemoryBaseline, Resolver, SEGMENT_BYTES_MAX,
};

use crate::Row;
use dwcp_benches::data::Pair;
use dwcp_benches::measure::thread_cpu_s;

/// A resolver with one baseline.
struct SingleResolver<'a>(MemoryBaseline<'a>);

impl Resolver for SingleResolver<'_> {
    fn baseline(&self, id: ContentId) -> Option<&dyn Baseline> {
        (self.0.id() == id).then_some(&self.0)
    }

    fn dictionary(&self, _id: ContentId) -> Option<&Dictionary> {
        None
    }
}

/// The speedup of two threads over one, if they encode alternate parts of the target with separate encoders.
pub(crate) fn two_thread_speedup(pair: &Pair, level: u8) -> Result<f64> {
    let known = MemoryBaseline::new(&pair.baseline);
    let index = Index::new(&pair.baseline);
    let encode = |first: usize| -> Result<()> {
        let against = MatchContext::whole(&known, &index).context("the baseline is in memory")?;
        let mut encoder = Encoder::new(Limits::new(BLOCK_PLAIN_MAX, 1000)?);
        let (mut auto, mut blocks, mut spans) = (Auto::new(level), Vec::new(), Vec::new());
        for part in pair.target.chunks(PART_BYTES).skip(first).step_by(2) {
            blocks.clear();
            auto.encode(&mut encoder, part, &against, &mut blocks, &mut spans)?;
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

/// Returns the measurements and a summary of the block counts by codec.
pub(crate) fn measure(pair: &Pair, level: u8) -> Result<(Row, String)> {
    let limits = Limits::new(BLOCK_PLAIN_MAX, 1000)?;
    let mut encoder = Encoder::new(limits);
    let mut decoder = Decoder::new(limits);
    let known = SingleResolver(MemoryBaseline::new(&pair.baseline));
    let start = thread_cpu_s()?;
    let index = Index::new(&pair.baseline);
    let index_s = thread_cpu_s()? - start;
    let against = MatchContext::whole(&known.0, &index).context("the baseline is in memory")?;
    let (mut blocks, mut spans) = (Vec::new(), Vec::new());
    let mut auto = Auto::new(level);
    let start = thread_cpu_s()?;
    for segment in pair.target.chunks(SEGMENT_BYTES_MAX) {
        auto.encode(&mut encoder, segment, &against, &mut blocks, &mut spans)?;
    }
    let encode_s = thread_cpu_s()? - start;
    let mut plain = vec![1; pair.target.len()];
    let start = thread_cpu_s()?;
    let (mut at, mut out) = (0, 0);
    for span in &spans {
        let block = &blocks[at..at + span.length];
        decoder.decode_with(block, span.plain_length as u32, &known, &mut plain[out..])?;
        at += span.length;
        out += span.plain_length;
    }
    let decode_s = thread_cpu_s()? - start;
    ensure!(plain == pair.target, "{} did not round-trip", pair.name);
    let mut kinds: Vec<_> = spans.iter().map(|span| format!("{:?}", span.codec)).collect();
    kinds.sort();
    let counts =
        kinds.chunk_by(|left, right| left == right).map(|same| format!("{}×{}", same.len(), same[0]));
    let counts = counts.collect::<Vec<_>>().join(" ");
    Ok((Row { bytes: blocks.len(), encode_s, index_s, decode_s }, counts))
}
