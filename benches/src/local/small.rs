//! `bench small`: sends 10,000 small files (133 MB) from tmpfs to tmpfs on the other node, and compares both sides'
//! total CPU time with `cp -r` (target: at most 1.6 times) and the rsync daemon.
use anyhow::Result;
use dwcp_testkit::bench::{Scratch, payload};

use crate::harness::dataplane::Cipher::{self, Plaintext, Tls};
use crate::harness::dataplane::PairOptions;
use crate::harness::pair::Pair;
use crate::harness::rivals;
use crate::runner::{Build, Runner, Scenario, at_most};

const FILES: u64 = 10_000;
const BYTES_MEAN: u64 = 13_300;
/// The cipher, the lanes and the workers.
const SETTINGS: [(Cipher, u16, u16); 4] =
    [(Plaintext, 1, 1), (Plaintext, 4, 1), (Plaintext, 4, 2), (Tls, 4, 1)];

pub(super) fn run(runner: &Runner) -> Result<()> {
    let scratch = Scratch::new()?;
    let (warm, _) = scratch.tree("warm", 300, BYTES_MEAN)?;
    let (source, bytes) = scratch.tree("source", FILES, BYTES_MEAN)?;
    scratch.keep_free(4 * bytes)?;
    let send = |build: &Build, options| {
        let mut pair = Pair::on_loopback(build, &scratch, options)?;
        pair.send(&warm)?;
        let cost = pair.send(&source)?;
        payload::same_files(&source, &pair.copy_of(&source), [4242])?;
        Ok(cost.stats(bytes))
    };
    let mut scenario = Scenario::new(format!("{FILES} files, {} MB", bytes / 1_000_000))
        .rounds(5)
        .warm_up()
        .rival("cp -r", || rivals::cp(&source, &scratch.fresh("to")?, bytes))
        .rival("rsync daemon", || rivals::rsync(&source, &scratch.fresh("to")?, bytes))
        .ratio("time / cp", "s", "cp")
        .ratio("CPU / cp", "CPU s", "cp")
        .target(at_most(1.6));
    for (cipher, lanes, workers) in SETTINGS {
        let options = PairOptions::short_path(cipher, lanes, workers);
        if runner.selects(&options.label()) {
            scenario = scenario.dwcp(&options.label(), move |build| send(build, options));
        }
    }
    runner.run(scenario);
    Ok(())
}
