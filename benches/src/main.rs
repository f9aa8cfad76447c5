//! `dwcp-bench NAME [WORD…] [--publish]` runs one benchmark; docs/benchmarks.md is its manual.
//!
//! [`runner`] selects, repeats and reports scenarios, and [`harness`] has the measurements that several benchmarks share.
//! Every other folder is a subject, with one module for each benchmark. `cargo xtask bench` takes the names from their
//! lists. It starts a process for each benchmark, because some change their CPU affinity or their namespaces.
mod api;
mod cluster;
mod compression;
mod files;
mod harness;
mod local;
mod network;
mod runner;
mod scheduling;

use anyhow::{Result, bail};

use crate::runner::Runner;

fn main() -> Result<()> {
    let subjects = [
        api::BENCHMARKS,
        cluster::BENCHMARKS,
        compression::BENCHMARKS,
        files::BENCHMARKS,
        local::BENCHMARKS,
        network::BENCHMARKS,
        scheduling::BENCHMARKS,
    ];
    let benchmarks = || subjects.into_iter().flatten();
    let mut words = std::env::args().skip(1);
    let name = words.next().unwrap_or_default();
    let Some(benchmark) = benchmarks().find(|benchmark| benchmark.name == name) else {
        let names: Vec<&str> = benchmarks().map(|benchmark| benchmark.name).collect();
        bail!("usage: dwcp-bench NAME [WORD…] [--publish]; the names are {}", names.join(", "));
    };
    Runner::execute(benchmark, words.collect())
}
