//! `bench codecs`: compresses every object of the data set in 512 KiB blocks with each codec. It prints each
//! codec's time relative to the selector's reference table, and the overhead on incompressible data. It measures one
//! thread's CPU time and takes a minute on an idle machine. An argument selects the objects whose name contains it;
//! `DWCP_BENCH_LEVEL_MAX` skips the slower Zstandard levels.
//!
//! Targets: 75 % of the bytes saved; raw and LZ4 blocks decoded at 1.5 GB/s; incompressible data at 0.97 of the rate
//! without compression, with codec selection using under 1 % of a core at 10 Gbit/s.
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_benches::data;
use dwcp_benches::measure::{median, thread_cpu_s};
use dwcp_benches::setting;
use dwcp_compression::selector::{
    CodecSelector, Conditions, Configured, ObjectState, Outcome, candidate_index, reference_ns_per_byte,
};
use dwcp_compression::{BlockCodec, Choice, Decoder, Encoder, Limits, encoded_length_max};
use serde_json::json;

const BLOCK_BYTES: usize = 512 * 1024;

fn main() -> Result<()> {
    let only = std::env::args().nth(1).unwrap_or_default();
    let Some(objects) = data::objects(&only)? else {
        println!("bench codecs: skipped: {}", data::MISSING);
        return Ok(());
    };
    let blocks: Vec<&[u8]> = objects.iter().flat_map(|(_, bytes)| bytes.chunks(BLOCK_BYTES)).collect();
    let plain: usize = blocks.iter().map(|block| block.len()).sum();
    println!("{:<10} {:>11} {:>9} {:>9} {:>9}", "codec", "reduction %", "slowdown", "encode", "decode");
    let mut rows = Vec::new();
    for choice in choices()? {
        let Totals { bytes, encode_s, decode_s, reference_s } = measure(&blocks, choice)?;
        let reduction = 100.0 - 100.0 * bytes as f64 / plain as f64;
        let slowdown = if choice == Choice::RAW { 1.0 } else { encode_s / reference_s };
        let rate = |seconds: f64| plain as f64 * 1e-6 / seconds;
        let label = format!("{:?} {}", choice.codec(), choice.level());
        println!(
            "{label:<10} {reduction:>11.1} {slowdown:>9.3} {:>9.0} {:>9.0}",
            rate(encode_s),
            rate(decode_s)
        );
        rows.push(json!({ "codec": label, "reduction_percent": reduction,
            "encode_mb_per_s": rate(encode_s), "decode_mb_per_s": rate(decode_s) }));
    }
    let Incompressible { mb_per_s, ratio, line_percent } = incompressible()?;
    println!(
        "noise: chosen, stored and checksummed at {mb_per_s:.0} MB/s, {ratio:.3} of the rate without \
         compression (target 0.97); choosing costs {line_percent:.2} % of a line rate of 10 Gbit/s (target 1); \
         {:.1} MB of data in all",
        plain as f64 * 1e-6
    );
    println!(
        "{}",
        json!({ "bench": "codecs", "rows": rows, "noise_mb_per_s": mb_per_s, "noise_ratio": ratio,
            "noise_line_percent": line_percent })
    );
    Ok(())
}

fn choices() -> Result<Vec<Choice>> {
    let levels = [1, 3, 6, 9, 12, 15];
    let slowest = setting("DWCP_BENCH_LEVEL_MAX", 15);
    let zstd = levels.into_iter().filter(|level| u64::from(*level) <= slowest);
    let zstd = zstd.map(|level| Ok(Choice::new(BlockCodec::Zstd, level)?));
    [Ok(Choice::RAW), Ok(Choice::LZ4), Ok(Choice::SNAPPY)].into_iter().chain(zstd).collect()
}

struct Totals {
    bytes: usize,
    encode_s: f64,
    decode_s: f64,
    /// The encoding time that the selector's reference table predicts.
    reference_s: f64,
}

fn measure(blocks: &[&[u8]], choice: Choice) -> Result<Totals> {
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
    Ok(Totals { bytes, encode_s, decode_s, reference_s })
}

/// Results for incompressible data.
struct Incompressible {
    /// Throughput of selection plus encoding.
    mb_per_s: f64,
    /// Ratio to the throughput with compression off.
    ratio: f64,
    /// Percentage of a core spent on selection at [`LINE_MB_PER_S`].
    line_percent: f64,
}

/// 10 Gbit/s.
const LINE_MB_PER_S: f64 = 1250.0;

fn incompressible() -> Result<Incompressible> {
    let incompressible = dwcp_benches::scratch::incompressible(16 << 20, 88_172_645_463_325_252);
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
    let (mut rates, mut ratios, mut line_percents) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..INCOMPRESSIBLE_ROUNDS {
        let (chosen, stored) = (rate(Configured::Auto)?, rate(Configured::Fixed(Choice::RAW))?);
        rates.push(chosen);
        ratios.push(chosen / stored);
        line_percents.push(100.0 * LINE_MB_PER_S * (1.0 / chosen - 1.0 / stored));
    }
    Ok(Incompressible { mb_per_s: median(rates), ratio: median(ratios), line_percent: median(line_percents) })
}

/// The measurement is repeated because one round takes only milliseconds.
const INCOMPRESSIBLE_ROUNDS: usize = 25;
