//! `bench disks`: transfers from disk to disk with `dwcp send` and default settings, beside the rsync daemon. It needs
//! root. The arguments select rows:
//! - `file`, `tmpfs`: one large file over veth, on the disk and in memory. Targets: 1.5 times and once the speed of
//!   `rsync --fsync` in plaintext.
//! - `first`, `cold`, `unprivileged`: the CPU time of that file, if it is cached, if it is not, and without `CAP_LEASE`.
//! - `paced`: as `first`, at 1 Gbit/s.
//! - `small`, `order`: the CPU time of small files and of an order, in memory.
//! - `stages`: the CPU time of each stage, with a chart. `threads`: the busiest thread's share with 16 workers.
//! - `peak`: the memory of a dataplane with two workers.
//! - `veth`: all rows above.
//! - `tree`: small files at 1 Gbit/s and 20 ms. Targets: 1.5 times rsync's speed for a first copy and with 1 %
//!   changed, and at most 1.5 times the time of the first copy to send the tree over itself.
//! - `rewrite`: the same tree after every file has changed.
//! - `growth`: ten times as many files. Targets: 1.2 times rsync's speed, and a time that grows no more than rsync's.
//! - `fsync`: files just above and below the size limit of packs, if `fsync` takes 20 ms. Target: at most twice the
//!   time.
mod data;
mod nodes;
mod stages;
mod trees;

use std::cell::RefCell;

use anyhow::Result;
use dwcp_testkit::Need;
use dwcp_testkit::bench::Scratch;
use serde_json::json;

use self::data::Source;
use self::nodes::{Ends, NodeOptions, Nodes};
use crate::harness::measure::{in_mib, peak_resident_bytes};
use crate::harness::rivals::rsync_daemon;
use crate::runner::{Build, Runner, Scenario, at_least, at_most, named, require, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    require(Need::NetworkNamespaces)?;
    let mut words = runner.words.clone();
    if let Some(at) = words.iter().position(|word| word == "veth") {
        words.splice(at..=at, VETH_ROWS.map(|row| row.0.to_owned()));
    }
    let rows: Vec<_> = VETH_ROWS.into_iter().chain(OTHER_ROWS).collect();
    let rows = named(&words, &rows, |row| row.0)?;
    let memory = Scratch::new()?;
    // The memory holds a source, its copy and a baseline.
    memory.keep_free(3 * data::file_bytes())?;
    for (name, storage, row) in rows {
        let scratch = match storage {
            Storage::Disk => Scratch::on_disk()?,
            Storage::Memory => memory.child()?,
        };
        runner.table(&format!("`{name}`"));
        runner.attempt(name, || row(runner, &scratch));
    }
    Ok(())
}

type Row = fn(&Runner, &Scratch) -> Result<()>;

enum Storage {
    Disk,
    Memory,
}

const VETH_ROWS: [(&str, Storage, Row); 11] = [
    ("file", Storage::Disk, |runner, disk| file(runner, disk, 1.5)),
    ("tmpfs", Storage::Memory, |runner, memory| file(runner, memory, 1.0)),
    ("first", Storage::Disk, |runner, disk| cost(runner, disk, Source::cached_file, |_| {})),
    // At this rate, deltas are worthwhile, so the sender considers storing a baseline.
    ("paced", Storage::Disk, |runner, disk| {
        cost(runner, disk, Source::cached_file, |nodes| {
            nodes.settings = json!({"transport": {"pacing_rate": "1Gbps"}})
        })
    }),
    ("cold", Storage::Disk, |runner, disk| {
        cost(runner, disk, Source::cold_file, |nodes| {
            nodes.settings = json!({"compression": {"enable_delta_encoding": false}})
        })
    }),
    ("unprivileged", Storage::Disk, |runner, disk| {
        cost(runner, disk, Source::cached_file, |nodes| nodes.is_unprivileged = true)
    }),
    ("small", Storage::Memory, |runner, memory| cost(runner, memory, Source::small_files, |_| {})),
    ("order", Storage::Memory, |runner, memory| {
        cost(runner, memory, Source::cached_file, |nodes| nodes.uses_orders = true)
    }),
    ("stages", Storage::Disk, stages::by_stage),
    ("threads", Storage::Memory, stages::by_thread),
    ("peak", Storage::Disk, peak),
];
const OTHER_ROWS: [(&str, Storage, Row); 4] = [
    ("tree", Storage::Disk, trees::tree),
    ("rewrite", Storage::Disk, trees::rewrite),
    ("growth", Storage::Disk, trees::growth),
    ("fsync", Storage::Disk, trees::slow_fsync),
];

/// Each program starts after the other's copy has been removed.
fn file(runner: &Runner, scratch: &Scratch, floor: f64) -> Result<()> {
    let source = Source::cached_file(scratch)?;
    let rsync = || {
        let ends = Ends::new(None)?;
        let home = scratch.child()?;
        let daemon = rsync_daemon(&ends.namespaces[1], &home)?;
        source.prepare()?;
        Ok(stat("s", ends.time(daemon.client(&source.path, "").arg("--fsync"))?))
    };
    let dwcp = |build: &Build| {
        let nodes = Nodes::start(build, scratch, &NodeOptions::default())?;
        source.prepare()?;
        let seconds = nodes.send(&source.path, "", &[])?;
        source.verify(&nodes.export())?;
        Ok(stat("s", seconds))
    };
    let scenario =
        Scenario::new(format!("{} MiB", source.bytes >> 20)).rival("rsync --fsync", rsync).dwcp("dwcp", dwcp);
    runner.run(scenario.rounds(3).speed("speed", "s", "rsync").target(at_least(floor)));
    Ok(())
}

/// Measures the CPU time of new nodes until they are idle.
fn cost(
    runner: &Runner,
    scratch: &Scratch,
    create: fn(&Scratch) -> Result<Source>,
    configure: fn(&mut NodeOptions),
) -> Result<()> {
    let source = create(scratch)?;
    let mut options = NodeOptions::default();
    configure(&mut options);
    let verified = RefCell::new(std::collections::BTreeSet::new());
    runner.run(Scenario::new(format!("{} MiB", source.bytes >> 20)).rounds(3).dwcp("dwcp", |build| {
        let nodes = Nodes::start(build, scratch, &options)?;
        source.prepare()?;
        let usage = nodes.measure(&source.path)?;
        // Reading a copy back takes as long as sending it, so only the first of each build is verified.
        if verified.borrow_mut().insert(build.programs.clone()) {
            source.verify(&nodes.export())?;
        }
        let [sender, receiver] = usage.cpu_s;
        Ok(stat("CPU s", sender + receiver)
            .and("sender", sender)
            .and("receiver", receiver)
            .and("s", usage.wall_s))
    }));
    Ok(())
}

fn peak(runner: &Runner, disk: &Scratch) -> Result<()> {
    let sources = [Source::cold_file(disk)?, Source::small_files(disk)?];
    runner.run(Scenario::new("two workers").dwcp("dwcp", |build| {
        let nodes = Nodes::start(build, disk, &NodeOptions { workers: 2, ..NodeOptions::default() })?;
        for source in &sources {
            source.prepare()?;
            nodes.measure(&source.path)?;
        }
        let [sender, receiver] = nodes.dataplanes().map(|pid| peak_resident_bytes(pid).map(in_mib));
        Ok(stat("sender MiB", sender?)
            .target(at_most(256.0))
            .and("receiver MiB", receiver?)
            .target(at_most(256.0)))
    }));
    Ok(())
}
