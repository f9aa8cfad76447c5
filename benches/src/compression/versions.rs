//! `bench versions`: sends a new version of a file to a receiver that has the old version, over an emulated link of
//! 100 Mbit/s and 40 ms. The time runs from submission to completion, and is compared with that of `rsync -z` and its
//! daemon. There are two cases, each on new dataplanes with default settings:
//!
//! - *stored*: the sender has sent the old version, and has a copy of it.
//! - *signature*: the old version reached the receiver by other means.
//!
//! The files are the version pairs of the data set, and an argument selects the pairs whose name contains it.
//!
//! Targets, as multiples of rsync's speed over a set: 2 (stored), and 1.2 with no pair below 0.9 (signature).
use std::fs::{self, File};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::bench::corpus::Versions;
use dwcp_testkit::bench::payload::same;

use crate::harness::link;
use crate::harness::measure::run_command;
use crate::harness::pair::Pair;
use crate::harness::rivals::rsync_daemon;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    let mut outcomes = Vec::new();
    for versions in &super::pairs(runner)? {
        let scenario = Scenario::new(&versions.name)
            .dwcp("stored", |build| dwcp(build, versions, Baseline::Stored))
            .dwcp("signature", |build| dwcp(build, versions, Baseline::Signature))
            .rival("rsync -z", || rsync(versions));
        outcomes.push(
            runner.run(scenario.rounds(3).speed("speed", "s", "rsync").target_of("signature", at_least(0.9))),
        );
    }
    let sum = |label, column| outcomes.iter().map(|outcome| outcome.value(label, column)).sum::<f64>();
    let total = |label| stat("s", sum(label, "s")).and("bytes", sum(label, "bytes"));
    let ours = |label| Ok(total(label).and("CPU s", sum(label, "CPU s")));
    let all = Scenario::new("all")
        .own("stored", || ours("stored"))
        .own("signature", || ours("signature"))
        .rival("rsync -z", || Ok(total("rsync -z")))
        .speed("speed", "s", "rsync")
        .target_of("stored", at_least(2.0))
        .target_of("signature", at_least(1.2));
    runner.run(all);
    Ok(())
}

enum Baseline {
    Stored,
    Signature,
}

fn dwcp(build: &Build, versions: &Versions, baseline: Baseline) -> Result<Stats> {
    let scratch = Scratch::new()?;
    let source = scratch.path().join(&versions.name);
    let wan = link::emulate(LINK)?;
    let mut pair = Pair::across(build, &scratch, &wan)?;
    pair.send(&scratch.file("warm", 4_000_000)?)?;
    pair.await_baselines(1)?;
    match baseline {
        Baseline::Stored => {
            fs::write(&source, &versions.baseline)?;
            pair.send(&source)?;
            pair.await_baselines(2)?;
        }
        Baseline::Signature => fs::write(pair.copy_of(&source), &versions.baseline)?,
    }
    fs::write(&source, &versions.target)?;
    sleep(PAUSE);
    let counted = link::count(&wan, || pair.send(&source))?;
    pair.verify(&source)?;
    Ok(stat("s", counted.seconds).and("bytes", counted.there.bytes as f64).and("CPU s", counted.result.cpu_s))
}

fn rsync(versions: &Versions) -> Result<Stats> {
    let scratch = Scratch::new()?;
    let wan = link::emulate(LINK)?;
    let daemon = rsync_daemon(wan.second(), &scratch)?;
    let source = scratch.path().join(&versions.name);
    let destination = daemon.directory.join(&versions.name);
    fs::write(&source, &versions.target)?;
    fs::write(&destination, &versions.baseline)?;
    // Otherwise rsync's quick check may skip a version with the same size and mtime.
    File::options().write(true).open(&destination)?.set_modified(std::time::UNIX_EPOCH)?;
    let counted =
        link::count(&wan, || wan.first().run(|| run_command(daemon.client(&source, "").arg("-z"))))?;
    same(&source, &destination)?;
    Ok(stat("s", counted.seconds).and("bytes", counted.there.bytes as f64))
}

const LINK: &str = "rate=100mbit,delay=20ms";
/// Pause between two versions.
const PAUSE: Duration = Duration::from_millis(500);
