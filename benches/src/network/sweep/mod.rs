//! `bench sweep`: a first transfer over each of many random links, compared with tuned iperf3 (8 BBR streams). It prints
//! every link, the worst one first, and fails if DWCP reaches 0.9 of iperf3 on fewer than nine links in ten.
//!
//! Arguments are link numbers or ranges such as `7` and `1-40`, or `fat` for 2 Gbit/s and 150 ms. `DWCP_BENCH_SEED`
//! selects another set of links. Links run concurrently while their rates add up to at most `DWCP_BENCH_MBIT`.
mod links;

use std::cell::Cell;

use anyhow::{Context as _, Result};
use dwcp_testkit::Need;
use dwcp_testkit::bench::Scratch;
use dwcp_wan::Emulator;

use self::links::Case;
use crate::harness::iperf3::Iperf3;
use crate::harness::link::{self, resent_percent};
use crate::harness::pair::Pair;
use crate::runner::statistics::median;
use crate::runner::{Build, Outcome, Runner, Scenario, at_least, concurrently, require, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    require(Need::Program("iperf3"))?;
    let mut cases = select(setting("DWCP_BENCH_SEED", 1), runner.words.clone())?;
    // The longest runs start first, so that they overlap with the others.
    cases.sort_by_key(|case| std::cmp::Reverse(case.seconds()));
    let cost = |case: &Case| case.rate_bits_per_s / 1_000_000 + FIXED_COST_MBIT;
    let mut outcomes =
        concurrently(&cases, setting("DWCP_BENCH_MBIT", 1000), cost, |case| compare(runner, case));
    outcomes.sort_by(|one, other| one.value("dwcp", "ratio").total_cmp(&other.value("dwcp", "ratio")));
    runner.details("All links");
    outcomes.iter().for_each(|outcome| runner.add(outcome));

    let ratios: Vec<f64> = outcomes.iter().filter_map(|outcome| outcome.valid("dwcp", "ratio")).collect();
    let reached = ratios.iter().filter(|&&ratio| ratio >= RATIO_MIN).count();
    let share =
        stat("share at 0.9 of iperf3", reached as f64 / ratios.len() as f64).target(at_least(0.9).required());
    runner.table("The links with a valid result");
    runner.record(
        &format!("{} of {} links", ratios.len(), cases.len()),
        share.and("median ratio", median(ratios)),
    );
    Ok(())
}

fn select(seed: u64, mut words: Vec<String>) -> Result<Vec<Case>> {
    if words.is_empty() {
        words.push(DEFAULT_LINKS.to_owned());
    }
    let mut cases = Vec::new();
    for word in words {
        if word == "fat" {
            cases.push(Case::fat(0));
            continue;
        }
        let (first, last) = word.split_once('-').unwrap_or((&word, &word));
        let numbers = first.parse::<u64>().ok().zip(last.parse().ok());
        let (first, last) =
            numbers.with_context(|| format!("'{word}' is not a link number, a range or `fat`"))?;
        cases.extend((first..=last).map(|number| Case::random(seed, number)));
    }
    Ok(cases)
}

/// Measures tuned iperf3, and then a transfer of as many bytes between nodes that have never connected. Each gets a new
/// emulator with the same seed.
fn compare(runner: &Runner, case: &Case) -> Outcome {
    let measure = |send: &dyn Fn(&Emulator) -> Result<(u64, f64)>| {
        let wan = Emulator::start(&case.link()?)?;
        let (bytes, seconds) = send(&wan)?;
        let share = bytes as f64 * 8.0 / seconds / case.rate_bits_per_s as f64;
        Ok(stat("share", share).and("% resent", resent_percent(wan.first(), None)?).void(wan.stop()?.void()))
    };
    let delivered = Cell::new(None);
    let iperf3 =
        |wan: &Emulator| Iperf3::Tuned.run(wan, case.seconds()).inspect(|run| delivered.set(Some(run.0)));
    let dwcp = |build: &Build, wan: &Emulator| {
        let bytes = delivered.get().context("iperf3 has given no size")?;
        let scratch = Scratch::new()?;
        let source = scratch.file("source", bytes)?;
        scratch.keep_free(bytes)?;
        let mut pair = Pair::across(build, &scratch, wan)?;
        let seconds = pair.send(&source)?.wall_s;
        Ok((pair.copy_of(&source).metadata()?.len(), seconds))
    };
    let scenario = Scenario::new(case.to_string())
        .rival("iperf3", || measure(&iperf3))
        .dwcp("dwcp", |build| measure(&|wan| dwcp(build, wan)));
    runner.measure(scenario.ratio("ratio", "share", "iperf3"))
}

const DEFAULT_LINKS: &str = "1-50";
const RATIO_MIN: f64 = 0.9;
/// The CPU that any link needs for its emulator's timers and its processes, as an equivalent rate.
const FIXED_COST_MBIT: u64 = 60;
