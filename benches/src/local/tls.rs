//! `bench tls`: goodput of the same transfer with and without encryption. Target: encryption at most halves it.
use anyhow::Result;
use dwcp_testkit::bench::Scratch;

use crate::harness::dataplane::{Cipher, PairOptions};
use crate::harness::pair::Pair;
use crate::runner::{Build, Runner, Scenario, at_least, setting};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let bytes = setting("DWCP_BENCH_MIB", 1024) << 20;
    let scratch = Scratch::new()?;
    let source = scratch.file("source", bytes)?;
    // The file is sent twice, and the first copy exists until the second is renamed over it.
    scratch.keep_free(3 * bytes)?;
    let send = |build: &Build, cipher| {
        let mut pair = Pair::on_loopback(build, &scratch, PairOptions::short_path(cipher, 4, 1))?;
        // The first transfer opens the lanes and touches the buffers.
        pair.send(&source)?;
        Ok(pair.send(&source)?.stats(bytes))
    };
    let scenario = Scenario::new("4 lanes")
        .dwcp("clear", |build| send(build, Cipher::Plaintext))
        .dwcp("tls", |build| send(build, Cipher::Tls))
        .ratio("CPU / clear", "CPU s", "clear");
    runner.run(scenario.rounds(5).warm_up().speed("speed / clear", "s", "clear").target(at_least(0.5)));
    Ok(())
}
