//! Shared code of the benchmarks:
//! - [`data`] loads the data sets, and [`scratch`] creates files in memory.
//! - [`measure`] reads CPU time, and [`report`] turns rounds into tables and ratios. [`chart`] draws them.
//! - [`node`] is a dataplane for which the benchmark acts as control. [`loopback_pair`] runs two dataplanes on
//!   loopback. [`wan_pair`] runs two at the ends of an [`emulated_link`], optionally with a [`competing_flow`].
//! - [`full_node`] runs both daemons with `dwcp-testkit`, and [`http`] times requests to them.
//! - [`reference_tools`] runs the tools that DWCP is compared with. [`iperf3`] and [`ssh_server`] run on a link.
//!
//! Each binary of this crate is one benchmark; `cargo xtask bench NAME` builds and runs it. Variants are interleaved
//! over several rounds and compared by their ratio within a round, so machine load affects them all equally.
//! `DWCP_BENCH_ROUNDS` and `DWCP_BENCH_MIB` set the rounds and the volume; `DWCP_BENCH_DATAPLANE` selects another build
//! of the dataplane.
pub mod blocking_copy;
pub mod chart;
pub mod competing_flow;
pub mod data;
mod disk;
pub mod emulated_link;
pub mod full_node;
pub mod http;
pub mod iperf3;
pub mod loopback_pair;
pub mod measure;
pub mod node;
pub mod reference_tools;
pub mod report;
pub mod scratch;
pub mod ssh_server;
pub mod wan_pair;

/// A number from the environment.
#[must_use]
pub fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// A program in the directory `DWCP_BENCH_REFERENCE`, which usually holds the last release.
#[must_use]
pub fn reference_program(name: &str) -> Option<std::path::PathBuf> {
    let directory = std::env::var_os("DWCP_BENCH_REFERENCE")?;
    // The far end of `dwcp sync` starts in another directory.
    std::path::absolute(directory).ok().map(|directory| directory.join(name))
}
