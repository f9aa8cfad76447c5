//! `bench delta`: encodes the version pairs of the data set against their baselines, and compares the result
//! with `zstd --patch-from` in the same process. It measures one thread's CPU time, so machine load has little effect.
//! An argument selects the pairs whose name contains it. `DWCP_BENCH_SLOW=1` adds one run each of `zstd -19
//! --patch-from` and, if installed, xdelta3; these take minutes for the whole set.
//!
//! Most columns show the codec's best case, in long blocks. The column `sent` counts the bytes that a worker sends, in
//! chunks with their headers, and divides them by the output size of `zstd -3 --patch-from`. For that column archives
//! are unpacked, as on paths below 120 Mbit/s, unless `DWCP_BENCH_ARCHIVES=0`. `DWCP_BENCH_SENT=1` also measures the
//! speed of encoding and decoding those chunks.
//!
//! Targets:
//! - 0.84 of the bytes of `zstd -3 --patch-from` over the set, no pair above 1.02, and executables at most 0.65;
//! - encoding at least as fast with a cached index, and 0.7 as fast without;
//! - decoding above 1.3 GB/s;
//! - at least 80 % saved on every pair on which level 19 achieves that;
//! - fewer bytes than xdelta3, at five times its speed;
//! - 93 % saved over the whole set, including the objects without a baseline.
//!
//! `DWCP_BENCH_LEVEL` sets the Zstandard level.
mod identical;
mod ours;
mod peers;
mod sent;

use std::iter::Sum;

use anyhow::{Result, ensure};
use dwcp_benches::data::{self, Pair};
use dwcp_benches::measure::median;
use dwcp_benches::setting;
use serde_json::json;

/// Size and time of one method on one pair.
#[derive(Debug, Clone, Copy, Default)]
struct Row {
    bytes: usize,
    encode_s: f64,
    /// Additional time if the index is not cached.
    index_s: f64,
    decode_s: f64,
}

/// All results for one pair.
struct Measured {
    name: String,
    plain: usize,
    ours: Row,
    sent: Row,
    patch_3: Row,
    patch_1: Row,
    /// This and `xdelta` are set only with `DWCP_BENCH_SLOW`.
    patch_19: Option<Row>,
    xdelta: Option<Row>,
    method: String,
}

impl Sum for Row {
    fn sum<I: Iterator<Item = Self>>(rows: I) -> Self {
        rows.fold(Self::default(), |sum, row| Self {
            bytes: sum.bytes + row.bytes,
            encode_s: sum.encode_s + row.encode_s,
            index_s: sum.index_s + row.index_s,
            decode_s: sum.decode_s + row.decode_s,
        })
    }
}

fn main() -> Result<()> {
    let only = std::env::args().nth(1).unwrap_or_default();
    let level = u8::try_from(setting("DWCP_BENCH_LEVEL", 3))?;
    let rounds = setting("DWCP_BENCH_ROUNDS", 3);
    let Some(pairs) = data::pairs(&only)? else {
        println!("bench delta: skipped: {}", data::MISSING);
        return Ok(());
    };
    heading();
    let mut all = Vec::new();
    for pair in &pairs {
        let measured = measure(pair, level, rounds)?;
        print(&measured);
        all.push(measured);
    }
    let (plain_alone, alone) = singles(&only, level)?;
    total(&all, plain_alone, alone, level);
    if let Some(largest) = pairs.iter().max_by_key(|pair| pair.target.len()) {
        identical::print(largest, level)?;
    }
    // Small pairs finish too quickly to measure with two threads.
    for pair in pairs.iter().filter(|pair| pair.target.len() >= LARGE_BYTES) {
        println!(
            "{}: two threads {:.2} times as fast as one",
            pair.name,
            ours::two_thread_speedup(pair, level)?
        );
    }
    Ok(())
}

const LARGE_BYTES: usize = 20 << 20;

fn measure(pair: &Pair, level: u8, rounds: u64) -> Result<Measured> {
    let (mut ours, mut sent, mut patch_3, mut patch_1) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let mut method = String::new();
    for _ in 0..setting("DWCP_BENCH_PROFILE", 0) {
        ours::measure(pair, level)?;
    }
    for _ in 0..rounds.max(1) {
        patch_3.push(peers::patch_from(pair, 3)?);
        let (row, how) = ours::measure(pair, level)?;
        ours.push(row);
        method = how;
        sent.push(sent::measure(pair, level)?);
        patch_1.push(peers::patch_from(pair, 1)?);
    }
    let is_slow = setting("DWCP_BENCH_SLOW", 0) > 0;
    Ok(Measured {
        name: pair.name.clone(),
        plain: pair.target.len(),
        ours: middle(&ours)?,
        sent: middle(&sent)?,
        patch_3: middle(&patch_3)?,
        patch_1: middle(&patch_1)?,
        patch_19: is_slow.then(|| peers::patch_from(pair, 19)).transpose()?,
        xdelta: if is_slow { peers::xdelta(pair)? } else { None },
        method,
    })
}

fn middle(rows: &[Row]) -> Result<Row> {
    ensure!(
        rows.windows(2).all(|pair| pair[0].bytes == pair[1].bytes),
        "the output size is not deterministic"
    );
    let of = |value: fn(&Row) -> f64| median(rows.iter().map(value).collect());
    Ok(Row {
        bytes: rows[0].bytes,
        encode_s: of(|row| row.encode_s),
        index_s: of(|row| row.index_s),
        decode_s: of(|row| row.decode_s),
    })
}

fn heading() {
    println!(
        "{:<22} {:>6} {:>9} {:>9} {:>9} {:>6} {:>6} {:>6} {:>6} {:>6} {:>7} patch's  blocks",
        "pair", "MB", "ours", "patch -3", "patch -1", "ratio", "sent", "warm", "cold", "MB/s", "decode"
    );
}

fn print(row: &Measured) {
    let rate = |seconds: f64| row.plain as f64 * 1e-6 / seconds;
    println!(
        "{:<22} {:>6.1} {:>9} {:>9} {:>9} {:>6.3} {:>6.3} {:>6.2} {:>6.2} {:>6.0} {:>7.0} {:>7.0}  {}",
        row.name,
        row.plain as f64 * 1e-6,
        row.ours.bytes,
        row.patch_3.bytes,
        row.patch_1.bytes,
        row.ours.bytes as f64 / row.patch_3.bytes as f64,
        row.sent.bytes as f64 / row.patch_3.bytes as f64,
        row.patch_3.encode_s / row.ours.encode_s,
        row.patch_3.encode_s / (row.ours.encode_s + row.ours.index_s),
        rate(row.ours.encode_s),
        rate(row.ours.decode_s),
        rate(row.patch_3.decode_s),
        row.method
    );
    if setting("DWCP_BENCH_SENT", 0) > 0 {
        let Row { bytes, encode_s, index_s, decode_s } = row.sent;
        println!(
            "    as sent: {bytes} bytes; encoding {:.2} of patch's speed, {:.2} cold, {:.0} MB/s; decoding {:.0} MB/s",
            row.patch_3.encode_s / encode_s,
            row.patch_3.encode_s / (encode_s + index_s),
            rate(encode_s),
            rate(decode_s)
        );
    }
    for (name, slow) in [("zstd -19 --patch-from", row.patch_19), ("xdelta3 -9", row.xdelta)] {
        let Some(slow) = slow else { continue };
        println!(
            "    {name}: {} bytes, {:.1} % saved, {:.1} MB/s; ours {:.3} of them, {:.1} %, {:.1} times as fast",
            slow.bytes,
            saved_percent(row.plain, slow),
            rate(slow.encode_s),
            row.ours.bytes as f64 / slow.bytes as f64,
            saved_percent(row.plain, row.ours),
            slow.encode_s / row.ours.encode_s
        );
    }
}

fn saved_percent(plain: usize, row: Row) -> f64 {
    100.0 - 100.0 * row.bytes as f64 / plain as f64
}

/// Returns the total size of the objects without a baseline, and the bytes sent for them.
fn singles(only: &str, level: u8) -> Result<(usize, Row)> {
    let objects = data::singles(only)?.unwrap_or_default();
    let bytes = objects.iter().map(|(_, plain)| sent::alone(plain, level)).sum::<Result<usize>>()?;
    Ok((objects.iter().map(|(_, plain)| plain.len()).sum(), Row { bytes, ..Row::default() }))
}

fn total(all: &[Measured], plain_alone: usize, alone: Row, level: u8) {
    let plain: usize = all.iter().map(|row| row.plain).sum();
    let sum = |of: fn(&Measured) -> Row| all.iter().map(of).sum::<Row>();
    let (ours, sent) = (sum(|row| row.ours), sum(|row| row.sent));
    let (patch_3, patch_1) = (sum(|row| row.patch_3), sum(|row| row.patch_1));
    print(&Measured {
        name: "all".into(),
        plain,
        ours,
        sent,
        patch_3,
        patch_1,
        patch_19: all.iter().map(|row| row.patch_19).sum(),
        xdelta: all.iter().map(|row| row.xdelta).sum(),
        method: String::new(),
    });
    let worst = |of: fn(&Measured) -> Row| {
        all.iter().map(|row| of(row).bytes as f64 / row.patch_3.bytes as f64).fold(0.0, f64::max)
    };
    let saved = |pairs: Row| saved_percent(plain + plain_alone, [pairs, alone].into_iter().sum());
    println!(
        "with {:.1} MB of objects without a baseline: {:.1} % saved as sent (target 93), \
         {:.1} % with pairs in long blocks",
        plain_alone as f64 * 1e-6,
        saved(sent),
        saved(ours)
    );
    println!(
        "{}",
        json!({ "bench": "delta", "level": level, "pairs": all.len(),
            "bytes_ratio": ours.bytes as f64 / patch_3.bytes as f64, "bytes_ratio_worst": worst(|row| row.ours),
            "sent_ratio": sent.bytes as f64 / patch_3.bytes as f64, "sent_ratio_worst": worst(|row| row.sent),
            "speed_ratio_warm": patch_3.encode_s / ours.encode_s,
            "speed_ratio_cold": patch_3.encode_s / (ours.encode_s + ours.index_s),
            "reduction_percent": saved_percent(plain, ours), "set_reduction_percent": saved(sent),
            "decode_mb_per_s": plain as f64 * 1e-6 / ours.decode_s,
            "sent_decode_mb_per_s": plain as f64 * 1e-6 / sent.decode_s })
    );
}
