//! `bench memory`: the peak memory and speed of two default dataplanes with a large file, many small files and many
//! lanes. Target: under 256 MiB each. A new version of a file of half the size is then sent as a delta over 1 Gbit/s.
//! For that transfer, the target allows another 32 MiB per worker plus a fifth of the file's size.
//!
//! `DWCP_BENCH_FILES` sets the number of small files, which total 133 MB. An argument selects the rows that contain it.
//! A million files (`DWCP_BENCH_FILES=1000000 cargo xtask bench memory "files, 1 workers"`) need 10 GB of memory.
use std::path::Path;

use anyhow::Result;
use dwcp_testkit::bench::{Scratch, payload};

use crate::harness::dataplane::PairOptions;
use crate::harness::link;
use crate::harness::measure::in_mib;
use crate::harness::pair::Pair;
use crate::runner::{Build, Runner, Scenario, Stats, at_most, setting};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let scratch = Scratch::new()?;
    let large = scratch.file("large", setting("DWCP_BENCH_MIB", 2048) << 20)?;
    let files = setting("DWCP_BENCH_FILES", 10_000).max(1);
    let (small, _) = scratch.tree("small", files, SMALL_BYTES / files)?;
    for (workers, lanes) in [(1, 0), (2, 0), (2, 200)] {
        let options = PairOptions { workers, lanes, ..PairOptions::default() };
        let lanes = if lanes == 0 { "as many lanes as usual".into() } else { format!("{lanes} lanes") };
        // The peak of a row includes that of the selected rows before it, so each new pair sends their sources first.
        let mut earlier: Vec<&Path> = Vec::new();
        for (count, what, source) in [(1, "file", &large), (files, "files", &small)] {
            let label = format!("{count} {what}, {workers} workers, {lanes}");
            if !runner.selects(&label) {
                continue;
            }
            runner.run(Scenario::new(label).dwcp("dwcp", |build| {
                let mut pair = Pair::on_loopback(build, &scratch, options)?;
                earlier.iter().try_for_each(|source| pair.send(source).map(drop))?;
                let seconds = pair.send(source)?.wall_s;
                let memory = pair.peak_memory(Some(at_most(TARGET_MIB)))?;
                Ok(memory.and("s", seconds).and("files/s", count as f64 / seconds))
            }));
            earlier.push(source);
        }
    }
    if runner.selects(NEXT_VERSION) {
        runner.run(Scenario::new(NEXT_VERSION).dwcp("dwcp", |build| next_version(build, &scratch)));
    }
    Ok(())
}

/// Each new version inserts 1 MiB after every 100 MiB, which shifts all later data.
fn next_version(build: &Build, scratch: &Scratch) -> Result<Stats> {
    let wan = link::emulate(link::GIGABIT)?;
    // The baseline store skips a file of more than 2 GiB, which the large file would be after its first insertions.
    let bytes = (setting("DWCP_BENCH_MIB", 2048) << 20) / 2;
    let source = &scratch.file("large", bytes)?;
    let change = || payload::insert(source, (1..).map(|part| part * (100 << 20)), 1 << 20);
    let mut pair = Pair::across(build, scratch, &wan)?;
    // On a path this fast, the sender stores a file only if it has had an earlier version.
    pair.send(source)?;
    change()?;
    pair.send(source)?;
    pair.await_baselines(1)?;
    change()?;
    let counted = link::count(&wan, || pair.send(source))?;
    pair.verify(source)?;
    let target = at_most(TARGET_MIB + 32.0 + in_mib(source.metadata()?.len()) / 5.0);
    Ok(pair.peak_memory(Some(target))?.and("s", counted.seconds).and("MiB sent", in_mib(counted.there.bytes)))
}

const NEXT_VERSION: &str = "next version of the file, 1 workers";
const TARGET_MIB: f64 = 256.0;
const SMALL_BYTES: u64 = 133_000_000;
