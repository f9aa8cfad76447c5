//! `bench tunnel`: the overhead of a tunnel. It measures the latency of small requests over an emulated 100 Mbit/s, 50
//! ms link, through a tunnel and over a plain connection, both idle and during a bulk transfer. It also measures
//! the goodput of one connection over two long links, and loopback throughput through a tunnel, through two socats, and
//! directly.
//!
//! `DWCP_BENCH_SECONDS` sets the duration of each row on an emulated link, and `DWCP_BENCH_MIB` the volume over
//! loopback. `DWCP_BENCH_LONG_LINKS` replaces the long links. The arguments or `DWCP_BENCH_ONLY` select
//! `latency`, `links` or `loopback`.
mod latency;
mod long_links;
mod throughput;

use anyhow::Result;
use dwcp_testkit::bench::Scratch;

use crate::runner::{Runner, named, setting};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let mut words = runner.words.clone();
    words.extend(std::env::var("DWCP_BENCH_ONLY").ok().filter(|part| !part.is_empty()));
    let scratch = Scratch::new()?;
    let seconds = setting("DWCP_BENCH_SECONDS", 15).clamp(5, 600);
    for &part in named(&words, &["latency", "links", "loopback"], |part| part)? {
        runner.table(&format!("`{part}`"));
        runner.attempt(part, || match part {
            "latency" => latency::run(runner, &scratch, seconds),
            "links" => long_links::run(runner, &scratch, seconds),
            _ => throughput::run(runner, &scratch),
        });
    }
    Ok(())
}
