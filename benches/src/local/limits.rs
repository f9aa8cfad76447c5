//! `bench limits`: how closely a transfer over loopback reaches `transport.pacing_rate` (target: 0.9 to 1.03 of it).
use anyhow::Result;
use dwcp_testkit::bench::Scratch;

use crate::harness::dataplane::{Cipher, PairOptions};
use crate::harness::pair::Pair;
use crate::runner::{Runner, Scenario, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let scratch = Scratch::new()?;
    let seconds = setting("DWCP_BENCH_SECONDS", 5);
    for mbit_per_s in [8, 64, 400] {
        let bytes_per_s = mbit_per_s * 125_000;
        let mut options = PairOptions::short_path(Cipher::Plaintext, 4, 1);
        options.transport.pacing_bytes_per_s = bytes_per_s;
        runner.run(Scenario::new(format!("{mbit_per_s} Mbit/s")).dwcp("dwcp", |build| {
            let mut pair = Pair::on_loopback(build, &scratch, options)?;
            // The first transfer opens the lanes.
            pair.send(&scratch.file("warm", bytes_per_s)?)?;
            let cost = pair.send(&scratch.file("source", seconds * bytes_per_s)?)?;
            pair.end()?;
            Ok(stat("share", seconds as f64 / cost.wall_s))
        }));
    }
    Ok(())
}
