//! `bench delta`: encodes the version pairs of the data set against their baselines, and compares the result
//! with `zstd --patch-from` in the same process. It measures one thread's CPU time, so machine load has little effect.
//! An argument selects the pairs whose name contains it. `DWCP_BENCH_SLOW=1` adds one run each of `zstd -19
//! --patch-from` and, if installed, xdelta3; these take minutes for the whole set.
//!
//! The row `long blocks` is the codec's best case. The row `as sent` counts what a worker sends, in chunks with their
//! headers. For that row archives are unpacked, as on paths below 120 Mbit/s, unless `DWCP_BENCH_ARCHIVES=0`.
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
mod ours;
mod rivals;
mod sent;

use std::hint::black_box;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::corpus::{self, Versions};

use crate::harness::measure::thread_cpu_s;
use crate::runner::{Outcome, Runner, Scenario, Stats, at_least, once, setting, stat};

/// Size and time of one method on one pair.
#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    bytes: usize,
    encode_s: f64,
    /// Additional time if the index is not cached.
    index_s: f64,
    decode_s: f64,
    note: String,
}

pub(super) fn run(runner: &Runner) -> Result<()> {
    let level = u8::try_from(setting("DWCP_BENCH_LEVEL", 3))?;
    let pairs = super::pairs(runner)?;
    let outcomes: Vec<Outcome> = pairs.iter().map(|pair| runner.run(compare(pair, level))).collect();

    let singles = corpus::singles(runner.words.first().map_or("", String::as_str))?.unwrap_or_default();
    let singles_sent = singles.iter().map(|(_, plain)| sent::alone(plain, level)).sum::<Result<usize>>()?;
    let singles_plain: usize = singles.iter().map(|(_, plain)| plain.len()).sum();
    let plain: usize = pairs.iter().map(|pair| pair.target.len()).sum();
    let sum = |label, column| outcomes.iter().map(|outcome| outcome.value(label, column)).sum::<f64>();
    let mut all = scenario("all");
    for label in
        [BASE, LONG, SENT, FAST, SLOW[0], SLOW[1]].into_iter().filter(|label| !sum(label, "bytes").is_nan())
    {
        let encode_s = sum(label, "encode s");
        let row = Row {
            bytes: sum(label, "bytes") as usize,
            encode_s,
            index_s: sum(label, "cold s") - encode_s,
            decode_s: sum(label, "decode s"),
            note: String::new(),
        };
        all = all.own(label, move || Ok(row.stats(plain)));
    }
    runner.run(all);

    runner.details("The whole set, including the objects without a baseline");
    for label in [SENT, LONG] {
        let share = (sum(label, "bytes") + singles_sent as f64) / (plain + singles_plain) as f64;
        runner.record(label, stat("% saved", 100.0 - 100.0 * share).target(at_least(93.0)));
    }
    identical(runner, pairs.iter().max_by_key(|pair| pair.target.len()).context("there is no pair")?, level);
    runner.details("Two threads");
    // Small pairs finish too quickly to measure with two threads.
    for pair in pairs.iter().filter(|pair| pair.target.len() >= 20 << 20) {
        runner.record(&pair.name, stat("speed / one thread", ours::two_thread_speedup(pair, level)?));
    }
    Ok(())
}

fn scenario<'a>(name: &str) -> Scenario<'a> {
    Scenario::new(name).ratio("size", "bytes", BASE).speed("speed", "encode s", BASE).speed(
        "cold speed",
        "cold s",
        BASE,
    )
}

fn compare(pair: &Versions, level: u8) -> Scenario<'_> {
    let scenario = scenario(&pair.name)
        .rounds(3)
        .rival(BASE, repeated(pair, |pair| rivals::patch_from(pair, 3)))
        .own(LONG, repeated(pair, move |pair| ours::measure(pair, level)))
        .own(SENT, repeated(pair, move |pair| sent::measure(pair, level)))
        .rival(FAST, repeated(pair, |pair| rivals::patch_from(pair, 1)));
    if setting("DWCP_BENCH_SLOW", 0) == 0 {
        return scenario;
    }
    scenario
        .rival(SLOW[0], once(repeated(pair, |pair| rivals::patch_from(pair, 19))))
        .rival(SLOW[1], once(repeated(pair, rivals::xdelta)))
}

/// Checks that a method gives the same size in every round.
fn repeated(pair: &Versions, method: impl Fn(&Versions) -> Result<Row>) -> impl FnMut() -> Result<Stats> {
    let mut bytes = None;
    move || {
        let row = method(pair)?;
        ensure!(*bytes.get_or_insert(row.bytes) == row.bytes, "the output size is not deterministic");
        Ok(row.stats(pair.target.len()))
    }
}

/// Measures how fast unchanged content is detected, compared with a plain comparison of memory.
fn identical(runner: &Runner, pair: &Versions, level: u8) {
    let bytes = &pair.target[..pair.target.len().min(50_000_000)];
    let copies = Versions { name: pair.name.clone(), target: bytes.to_vec(), baseline: bytes.to_vec() };
    let rate = |seconds: f64| Ok(stat("GB/s", bytes.len() as f64 * 1e-9 / seconds));
    let compare = || {
        let start = thread_cpu_s()?;
        ensure!(black_box(&copies.target) == black_box(&copies.baseline), "copies differ");
        rate(thread_cpu_s()? - start)
    };
    runner.details("Identical content");
    let scenario = Scenario::new(&pair.name)
        .rival("plain comparison", compare)
        .own(LONG, || rate(ours::measure(&copies, level)?.encode_s))
        .own(SENT, || rate(sent::measure(&copies, level)?.encode_s));
    runner.run(scenario.fixed_rounds(5));
}

impl Row {
    fn stats(&self, plain: usize) -> Stats {
        let megabytes = plain as f64 * 1e-6;
        stat("bytes", self.bytes as f64)
            .and("% saved", 100.0 - 100.0 * self.bytes as f64 / plain as f64)
            .and("encode s", self.encode_s)
            .and("cold s", self.encode_s + self.index_s)
            .and("decode s", self.decode_s)
            .and("encode MB/s", megabytes / self.encode_s)
            .and("decode MB/s", megabytes / self.decode_s)
            .note(&self.note)
    }
}

const BASE: &str = "zstd -3";
const FAST: &str = "zstd -1";
const SLOW: [&str; 2] = ["zstd -19", "xdelta3 -9"];
const LONG: &str = "long blocks";
const SENT: &str = "as sent";
