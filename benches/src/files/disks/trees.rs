//! The rows with many small files. Their sizes reach 12 KB, with a mean of 3 KB.
//!
//! No copy is removed before the end of a row, because ext4 without a journal is slow to reuse the inodes of deleted
//! files.
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use dwcp_testkit::bench::payload::{self, same_files};
use dwcp_testkit::bench::{RsyncDaemon, Scratch};
use dwcp_testkit::fuse::{Mock, Quirks};

use super::nodes::{Ends, NodeOptions, Nodes};
use crate::harness::link;
use crate::harness::rivals::rsync_daemon;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, at_most, once, setting, stat};

pub(crate) fn tree(runner: &Runner, scratch: &Scratch) -> Result<()> {
    let (source, _) = scratch.tree("source", files(), BYTES_MEAN)?;
    let rsync = Rsync::start(scratch, Some(link::GIGABIT))?;
    let change = || payload::rewrite_files(&source, (0..files()).step_by(100));
    let theirs = || {
        let to = new_directory();
        let first_s = rsync.send(&source, &to, &[])?;
        // The kernel needs this time to make rsync's files durable, as DWCP's are when its command ends.
        let started = Instant::now();
        nix::unistd::sync();
        let flushed_s = first_s + started.elapsed().as_secs_f64();
        change()?;
        Ok(stat("first s", first_s)
            .and("flushed s", flushed_s)
            .and("1 % changed s", rsync.send(&source, &to, &[])?))
    };
    let ours = |nodes: &mut Nodes| {
        let to = new_directory();
        let first_s = nodes.send(&source, &to, &[])?;
        change()?;
        let changed_s = nodes.send(&source, &to, &["--skip-unchanged"])?;
        same_files(&source, &nodes.export().join(&to).join("source"), (0..files()).step_by(50))?;
        let times = stat("first s", first_s).and("flushed s", first_s).and("1 % changed s", changed_s);
        Ok(times.and("over itself / first", nodes.send(&source, &to, &[])? / first_s).target(at_most(1.5)))
    };
    let scenario = scenario(scratch, theirs, ours)
        .rounds(3)
        .speed("first: speed", "first s", "rsync")
        .target(at_least(1.5))
        .speed("flushed: speed", "flushed s", "rsync")
        .target(at_least(1.0));
    runner.run(scenario.speed("changed: speed", "1 % changed s", "rsync").target(at_least(1.5)));
    Ok(())
}

pub(crate) fn rewrite(runner: &Runner, scratch: &Scratch) -> Result<()> {
    let (source, _) = scratch.tree("source", files(), BYTES_MEAN)?;
    let rsync = Rsync::start(scratch, Some(link::GIGABIT))?;
    let twice = |send: &dyn Fn() -> Result<f64>| -> Result<Stats> {
        let first_s = send()?;
        payload::rewrite_files(&source, 0..files())?;
        Ok(stat("all changed s", send()?).and("first s", first_s))
    };
    let theirs = || twice(&|| rsync.send(&source, "", &[]));
    let ours = |nodes: &mut Nodes| {
        let stats = twice(&|| nodes.send(&source, "", &[]))?;
        same_files(&source, &nodes.export().join("source"), 0..files()).map(|()| stats)
    };
    runner
        .run(scenario(scratch, theirs, ours).speed("speed", "all changed s", "rsync").target(at_least(1.0)));
    Ok(())
}

pub(crate) fn growth(runner: &Runner, scratch: &Scratch) -> Result<()> {
    let (few, _) = scratch.tree("few", files(), BYTES_MEAN)?;
    let (many, _) = scratch.tree("many", 10 * files(), BYTES_MEAN)?;
    let rsync = Rsync::start(scratch, Some(link::GIGABIT))?;
    let times =
        |few_s: f64, many_s: f64| stat("s", few_s).and("tenfold s", many_s).and("growth", many_s / few_s);
    let theirs = || Ok(times(rsync.send(&few, "", &[])?, rsync.send(&many, "", &[])?));
    let ours = |nodes: &mut Nodes| {
        let stats = times(nodes.send(&few, "", &[])?, nodes.send(&many, "", &[])?);
        same_files(&few, &nodes.export().join("few"), (0..files()).step_by(99))?;
        same_files(&many, &nodes.export().join("many"), (0..10 * files()).step_by(99)).map(|()| stats)
    };
    let scenario = scenario(scratch, theirs, ours)
        .speed("speed", "s", "rsync")
        .target(at_least(1.2))
        .speed("tenfold: speed", "tenfold s", "rsync")
        .target(at_least(1.2));
    runner.run(scenario.ratio("growth / rsync", "growth", "rsync").target(at_most(1.0)));
    Ok(())
}

pub(crate) fn slow_fsync(runner: &Runner, scratch: &Scratch) -> Result<()> {
    let mount = |directory: &Path| {
        let quirks = Quirks { fsync_delay: Duration::from_millis(20), ..Quirks::default() };
        Mock::mount(&directory.join("slow"), quirks).context("cannot mount the file system")
    };
    let small = scratch.equal_files("120", 500, 120_000)?;
    let large = scratch.equal_files("140", 500, 140_000)?;
    let theirs = once(|| {
        let rsync = Rsync::start(scratch, None)?;
        let _mock = mount(&rsync.daemon.directory)?;
        Ok(stat("s", rsync.send(&large, "slow/", &["--fsync"])?))
    });
    let start = |build: &Build| {
        let nodes = Nodes::start(build, scratch, &NodeOptions::default())?;
        Ok((mount(&nodes.export())?, nodes))
    };
    let ours = |(mock, nodes): &mut (Mock, Nodes)| {
        let to = format!("slow/{}", new_directory());
        let small_s = nodes.send(&small, &to, &[])?;
        let large_s = nodes.send(&large, &to, &[])?;
        mock.assert_durable();
        same_files(&large, &nodes.export().join(to).join("140"), 0..500)?;
        Ok(stat("s", large_s).and("time / files of 120 KB", large_s / small_s).target(at_most(2.0)))
    };
    let scenario =
        Scenario::new("500 files of 140 KB").rival("rsync --fsync", theirs).dwcp_with("dwcp", start, ours);
    runner.run(scenario.rounds(3).speed("speed", "s", "rsync").target(at_least(1.0)));
    Ok(())
}

fn scenario<'a>(
    scratch: &'a Scratch,
    rsync: impl FnMut() -> Result<Stats> + 'a,
    dwcp: impl Fn(&mut Nodes) -> Result<Stats> + 'a,
) -> Scenario<'a> {
    let options = NodeOptions { link: Some(link::GIGABIT), ..NodeOptions::default() };
    let start = move |build: &Build| Nodes::start(build, scratch, &options);
    Scenario::new(format!("{} files", files())).rival("rsync", rsync).dwcp_with("dwcp", start, dwcp)
}

/// An rsync daemon at the far end of its own link.
struct Rsync {
    daemon: RsyncDaemon,
    ends: Ends,
}

impl Rsync {
    fn start(scratch: &Scratch, spec: Option<&str>) -> Result<Self> {
        let ends = Ends::new(spec)?;
        Ok(Self { daemon: rsync_daemon(&ends.namespaces[1], scratch)?, ends })
    }

    fn send(&self, source: &Path, to: &str, flags: &[&str]) -> Result<f64> {
        self.ends.time(self.daemon.client(source, to).args(flags))
    }
}

fn new_directory() -> String {
    format!("{:x}/", payload::unique().next_u64())
}

fn files() -> u64 {
    setting("DWCP_BENCH_FILES", 50_000)
}

const BYTES_MEAN: u64 = 3000;
