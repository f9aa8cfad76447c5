//! Benchmarks of codecs and deltas.
mod codecs;
mod delta;
mod first;
mod versions;

use anyhow::{Result, ensure};
use dwcp_testkit::bench::corpus;

use crate::runner::{Benchmark, Runner, Skipped};

pub(crate) const BENCHMARKS: &[Benchmark] = &[
    Benchmark { name: "codecs", run: codecs::run },
    Benchmark { name: "delta", run: delta::run },
    Benchmark { name: "first", run: first::run },
    Benchmark { name: "versions", run: versions::run },
];

/// Loads the entries of the data set whose name contains the first word.
fn load<T>(runner: &Runner, entries: fn(&str) -> Result<Option<Vec<T>>>) -> Result<Vec<T>> {
    let only = runner.words.first().map_or("", String::as_str);
    let entries = entries(only)?.ok_or_else(|| Skipped(corpus::MISSING.to_owned()))?;
    ensure!(!entries.is_empty(), "no name in the data set contains '{only}'");
    Ok(entries)
}
