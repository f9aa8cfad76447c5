//! `bench codecs`: compresses every object of the data set in 512 KiB blocks with each codec. It prints each
//! codec's time relative to the selector's reference table, and the overhead on incompressible data. It measures one
//! thread's CPU time and takes a minute on an idle machine. An argument selects the objects whose name contains it;
//! `DWCP_BENCH_LEVEL_MAX` skips the slower Zstandard levels.
//!
//! Targets: 75 % of the bytes saved; raw and LZ4 blocks decoded at 1.5 GB/s; incompressible data at 0.97 of the rate
//! without compression, with codec selection using under 1 % of a core at 10 Gbit/s.
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_compression::selector::{
    CodecSelector, Conditions, Configured, ObjectState, Outcome, candidate_index, reference_ns_per_byte,
};
use dwcp_compression::{BlockCodec, Choice, Decoder, Encoder, Limits, encoded_length_max};
use dwcp_testkit::data::random_bytes;

use crate::harness::measure::thread_cpu_s;
use crate::runner::{Runner, Scenario, Stats, at_least, at_most, setting, stat};

const BLOCK_BYTES: usize = 512 * 1024;

pub(super) fn run(runner: &Runner) -> Result<()> {
    let objects = super::objects(runner)?;
    let blocks: Vec<&[u8]> = objects.iter().flat_map(|(_, bytes)| bytes.chunks(BLOCK_BYTES)).collect();
    for choice in choices()? {
        runner.record(&format!("{:?} {}", choice.codec(), choice.level()), measure(&blocks, choice)?);
    }
    incompressible(runner)
}

fn choices() -> Result<Vec<Choice>> {
    let levels = [1, 3, 6, 9, 12, 15];
    let slowest = setting("DWCP_BENCH_LEVEL_MAX", 15);
    let zstd = levels.into_iter().filter(|level| u64::from(*level) <= slowest);
    let zstd = zstd.map(|level| Ok(Choice::new(BlockCodec::Zstd, level)?));
    [Ok(Choice::RAW), Ok(Choice::LZ4), Ok(Choice::SNAPPY)].into_iter().chain(zstd).collect()
}

fn measure(blocks: &[&[u8]], choice: Choice) -> Result<Stats> {
    let limits = Limits::new(BLOCK_BYTES as u32, 1000)?;
    let (mut encoder, mut decoder) = (Encoder::new(limits), Decoder::new(limits));
    let mut coded = vec![1; encoded_length_max(BLOCK_BYTES)];
    let mut plain = vec![1; BLOCK_BYTES];
    let (mut bytes, mut encode_s, mut decode_s, mut reference_s) = (0, 0.0, 0.0, 0.0);
    for block in blocks {
        let start = thread_cpu_s()?;
        let length = encoder.encode(block, choice, &mut coded)?.length;
        let encoded = thread_cpu_s()?;
        let decoded = decoder.decode(&coded[..length], block.len() as u32, &mut plain)?;
        decode_s += thread_cpu_s()? - encoded;
        encode_s += encoded - start;
        bytes += length;
        if let Some(index) = candidate_index(choice) {
            let ns_per_byte = reference_ns_per_byte(index, length as f32 / block.len() as f32);
            reference_s += f64::from(ns_per_byte) * block.len() as f64 * 1e-9;
        }
        ensure!(plain[..decoded] == **block, "a block did not round-trip");
    }
    let plain = blocks.iter().map(|block| block.len()).sum::<usize>() as f64;
    Ok(stat("% saved", 100.0 - 100.0 * bytes as f64 / plain)
        .and("slowdown", if choice == Choice::RAW { 1.0 } else { encode_s / reference_s })
        .and("encode MB/s", plain * 1e-6 / encode_s)
        .and("decode MB/s", plain * 1e-6 / decode_s))
}

/// 10 Gbit/s.
const LINE_MB_PER_S: f64 = 1250.0;

fn incompressible(runner: &Runner) -> Result<()> {
    let incompressible = random_bytes(16 << 20, 1);
    let limits = Limits::new(BLOCK_BYTES as u32, 1000)?;
    let mut encoder = Encoder::new(limits);
    let mut coded = vec![1; encoded_length_max(BLOCK_BYTES)];
    let mut rate = |configured| -> Result<f64> {
        // Assume that the link is as fast as one CPU core can encode. A slower link would leave time for more probes.
        let conditions =
            Conditions { link_bytes_per_s: Some(5_000_000_000), cores_thousandths: 1000, configured };
        let (mut selector, mut memory) = (CodecSelector::new(), ObjectState::default());
        let start = thread_cpu_s()?;
        for block in incompressible.chunks(BLOCK_BYTES) {
            let decision = selector.choose(block, &conditions, &mut memory);
            let encoded = encoder.encode(block, decision.choice, &mut coded)?;
            let outcome = Outcome::new(decision.choice, block.len(), encoded, Duration::ZERO);
            selector.record(&decision, &mut memory, &outcome);
        }
        Ok(incompressible.len() as f64 * 1e-6 / (thread_cpu_s()? - start))
    };
    runner.table("Incompressible data");
    runner.run(Scenario::new("noise").fixed_rounds(INCOMPRESSIBLE_ROUNDS).own("dwcp", || {
        let chosen = rate(Configured::Auto)?;
        let stored = rate(Configured::Fixed(Choice::RAW))?;
        let percent = 100.0 * LINE_MB_PER_S * (1.0 / chosen - 1.0 / stored);
        let rates = stat("MB/s", chosen).and("rate / no compression", chosen / stored).target(at_least(0.97));
        Ok(rates.and("selection: % of a core at 10 Gbit/s", percent).target(at_most(1.0)))
    }));
    Ok(())
}

/// The measurement is repeated because one round takes only milliseconds.
const INCOMPRESSIBLE_ROUNDS: u64 = 25;
