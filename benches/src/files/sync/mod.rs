//! `bench sync`: `dwcp sync -a` with temporary nodes against rsync and syq, from disk to disk. Remote rows use a real
//! sshd, and all but `updates` include the login. Arguments select the rows whose label contains all of them.
//! Each label starts with the name of its table: `copies`, `moves`, `peers`, `reuse`, `rivals`, `updates`, `snapshots`,
//! `growth` or `memory`.
//!
//! DWCP flushes what it writes and its rivals do not, so each tool is also timed with a following `sync -f`.
//! `DWCP_BENCH_FILES` and `DWCP_BENCH_MIB` set the size of the tree and of the large file. `DWCP_BENCH_TREE` names a real
//! tree, by default `/usr/include`.
mod growth;
mod peers;
mod reuse;
mod rivals;
mod route;
mod snapshots;
mod updates;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_testkit::Process;
use dwcp_testkit::bench::{Scratch, payload};
use dwcp_testkit::process::family;

use self::route::{Bench, FILTERED, FLUSHED, LAN, LOCAL, Route, WAN};
use crate::harness::measure::{in_mib, run_command, same_trees, status_bytes};
use crate::runner::{Build, Runner, Scenario, Stats, at_least, at_most, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let scratch = Scratch::on_disk()?;
    for row in &ROWS {
        let label = format!("{}, {}", row.route.name, row.work.name());
        if runner.selects(&format!("copies {label}")) {
            runner.attempt(&label, || compare(runner, &label, row, &scratch));
        }
    }
    for route in [&LOCAL, &LAN] {
        let label = format!("{}, a move of {} files", route.name, file_count());
        if runner.selects(&format!("moves {label}")) {
            runner.attempt(&label, || compare_moves(runner, &label, route, &scratch));
        }
    }
    if runner.selects("peers") {
        runner.table("One large file through the same sshd");
        runner.attempt("peers", || peers::run(runner, &scratch));
    }
    reuse::run(runner);
    rivals::run(runner);
    updates::run(runner);
    snapshots::run(runner);
    growth::run(runner);
    if runner.selects("memory") {
        memory(runner, &scratch)?;
    }
    Ok(())
}

fn compare(runner: &Runner, label: &str, row: &Row, scratch: &Scratch) -> Result<()> {
    let bench = Bench::new(scratch, row.route)?;
    let source = row.work.create(scratch)?;
    let destination = scratch.path().join("to");
    let copy = |mut command: Command| {
        scratch.fresh("to")?;
        if row.work == Work::Unchanged {
            run_command(&mut cp(&source, &destination))?;
        }
        let stats = bench.time_with_flush(&mut command, &destination)?;
        same_trees(&source, &destination).map(|()| stats)
    };
    let dwcp_or_rsync = |build: Option<&Build>| copy(bench.command(build, &source, &destination)?);
    let is_bulk_on_lan = row.work == Work::LargeFile && row.route.name == LAN.name;
    let scenario = against_rsync(label, &dwcp_or_rsync)
        .rival("syq", || copy(bench.syq(scratch, &source, &destination)?))
        .rounds(3)
        .speed("speed against rsync", "s", "rsync")
        .target(at_least(row.floor).goal(row.goal))
        .speed("against syq", "s", "syq")
        .target(is_bulk_on_lan.then_some(at_least(0.95).goal(1.05)))
        .speed("against the best, with sync -f", FLUSHED, Scenario::RIVALS);
    runner.run(scenario);
    Ok(())
}

fn compare_moves(runner: &Runner, label: &str, route: &Route, scratch: &Scratch) -> Result<()> {
    let bench = Bench::new(scratch, route)?;
    let original = Work::NewFiles.create(scratch)?;
    let run = |build: Option<&Build>| {
        let (source, destination) = (scratch.fresh("outbox")?, scratch.fresh("to")?);
        run_command(&mut cp(&original, &source))?;
        let mut command = bench.command(build, &source, &destination)?;
        let stats = bench.time_with_flush(command.arg("--remove-source-files"), &destination)?;
        ensure!(payload::files(&source)?.is_empty(), "the move has left sources behind");
        same_trees(&original, &destination).map(|()| stats)
    };
    let scenario = against_rsync(label, &run).rounds(5).speed("speed against rsync", "s", "rsync");
    runner.run(scenario.target(at_least(1.0).goal(2.0)));
    Ok(())
}

/// Samples the processes of a local run without changes. It counts private and shared memory, but no mapped files.
fn memory(runner: &Runner, scratch: &Scratch) -> Result<()> {
    let bench = Bench::new(scratch, &LOCAL)?;
    let source = Work::Unchanged.create(scratch)?;
    runner.table("The peak memory of a local run without changes");
    runner.run(against_rsync("memory", &|build| {
        let mut command = bench.command(build, &source, &scratch.fresh("to")?)?;
        run_command(&mut command)?;
        let mut child = Process::spawn(&mut command)?;
        let mut bytes = 0;
        let mut processes = 0;
        while child.try_wait()?.is_none() {
            let pids = family(child.id());
            bytes = bytes
                .max(pids.iter().filter_map(|&pid| status_bytes(pid, &["RssAnon", "RssShmem"]).ok()).sum());
            processes = processes.max(pids.len());
            sleep(Duration::from_millis(1));
        }
        Ok(stat("MiB", in_mib(bytes)).target(at_most(40.0).goal(16.0)).and("processes", processes as f64))
    }));
    Ok(())
}

/// For rsync, `copy` gets no build.
fn against_rsync<'a>(name: &str, copy: &'a dyn Fn(Option<&Build>) -> Result<Stats>) -> Scenario<'a> {
    Scenario::new(name).dwcp("dwcp", |build| copy(Some(build))).rival("rsync", || copy(None))
}

#[derive(Clone, Copy, PartialEq)]
enum Work {
    SmallFile,
    Unchanged,
    NewFiles,
    LargeFile,
}

impl Work {
    fn name(self) -> String {
        match self {
            Self::SmallFile => "one small file".to_owned(),
            Self::Unchanged => format!("{} unchanged files", file_count()),
            Self::NewFiles => format!("{} new files", file_count()),
            Self::LargeFile => format!("one large file of {} MiB", large_mib()),
        }
    }

    /// Creates the source directory.
    fn create(self, scratch: &Scratch) -> Result<PathBuf> {
        let bytes = match self {
            Self::Unchanged | Self::NewFiles => return Ok(scratch.tree("from", file_count(), 4096)?.0),
            Self::SmallFile => 1000,
            Self::LargeFile => large_mib() * MIB,
        };
        let directory = scratch.fresh("from")?;
        scratch.file("from/file", bytes)?;
        Ok(directory)
    }
}

/// One line of the table. The targets are speeds relative to rsync without a flush.
struct Row {
    route: &'static Route,
    work: Work,
    floor: f64,
    goal: f64,
}

fn cp(source: &Path, destination: &Path) -> Command {
    let mut command = Command::new("cp");
    command.arg("-a").arg(source.join(".")).arg(destination);
    command
}

fn real_tree() -> PathBuf {
    std::env::var_os("DWCP_BENCH_TREE").unwrap_or_else(|| "/usr/include".into()).into()
}

fn file_count() -> u64 {
    setting("DWCP_BENCH_FILES", 20_000)
}

fn large_mib() -> u64 {
    setting("DWCP_BENCH_MIB", 300)
}

const MIB: u64 = 1 << 20;
const ROWS: [Row; 11] = [
    Row { route: &LOCAL, work: Work::SmallFile, floor: 0.7, goal: 1.0 },
    Row { route: &LOCAL, work: Work::Unchanged, floor: 1.0, goal: 2.0 },
    Row { route: &LOCAL, work: Work::NewFiles, floor: 1.0, goal: 2.0 },
    Row { route: &LOCAL, work: Work::LargeFile, floor: 1.0, goal: 2.0 },
    Row { route: &LAN, work: Work::SmallFile, floor: 0.9, goal: 1.0 },
    Row { route: &LAN, work: Work::Unchanged, floor: 1.0, goal: 2.0 },
    Row { route: &LAN, work: Work::LargeFile, floor: 0.95, goal: 1.0 },
    Row { route: &WAN, work: Work::SmallFile, floor: 0.9, goal: 1.0 },
    Row { route: &WAN, work: Work::NewFiles, floor: 1.5, goal: 2.5 },
    Row { route: &WAN, work: Work::LargeFile, floor: 2.0, goal: 2.2 },
    Row { route: &FILTERED, work: Work::LargeFile, floor: 1.5, goal: 2.0 },
];
