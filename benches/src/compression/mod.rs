//! Benchmarks of codecs and deltas.
mod codecs;
mod delta;
mod first;
mod versions;

use anyhow::{Result, ensure};
use dwcp_testkit::bench::corpus::{self, Object, Versions};

use crate::harness::packages;
use crate::runner::{Benchmark, Runner};

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "codecs", run: codecs::run },
    Benchmark { name: "delta", run: delta::run },
    Benchmark { name: "first", run: first::run },
    Benchmark { name: "versions", run: versions::run },
];

fn pairs(runner: &Runner) -> Result<Vec<Versions>> {
    load(runner, |only| corpus::pairs(only)?.map_or_else(|| packages::pairs(only), Ok))
}

fn objects(runner: &Runner) -> Result<Vec<Object>> {
    load(runner, |only| corpus::objects(only)?.map_or_else(|| packages::objects(only), Ok))
}

/// Loads the entries of the data set whose name contains the first word.
fn load<T>(runner: &Runner, entries: fn(&str) -> Result<Vec<T>>) -> Result<Vec<T>> {
    let only = runner.words.first().map_or("", String::as_str);
    let entries = entries(only)?;
    ensure!(!entries.is_empty(), "no name in the data set contains '{only}'");
    Ok(entries)
}
