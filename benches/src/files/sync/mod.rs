//! `bench sync`: `dwcp sync -a` with temporary nodes against rsync and syq, from disk to disk. Remote rows use a real
//! sshd on an emulated link, and include the login. Arguments select the rows whose label contains all of them.
//! Each label starts with the name of its table: `copies`, `moves`, `peers`, `reuse`, `rivals` or `memory`.
//!
//! DWCP flushes what it writes and its rivals do not, so each tool is also timed with a following `sync -f`.
//! `DWCP_BENCH_FILES` and `DWCP_BENCH_MIB` set the size of the tree and of the large file.
mod peers;
mod reuse;
mod rivals;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::Process;
use dwcp_testkit::bench::{Scratch, SshServer, payload};
use dwcp_testkit::process::family;
use dwcp_wan::Emulator;

use crate::harness::link::{self, SECOND};
use crate::harness::measure::{in_mib, run_command, same_trees, status_bytes, timed};
use crate::harness::rivals::ssh_server;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, at_most, setting, stat, tool};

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

struct Route {
    name: &'static str,
    /// The emulator's specification of each direction; `None` for a local copy.
    link: Option<&'static str>,
    /// A firewall drops everything except ssh.
    is_filtered: bool,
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

/// A running route.
struct Bench {
    remote: Option<(SshServer, Emulator)>,
}

impl Bench {
    fn new(scratch: &Scratch, route: &Route) -> Result<Self> {
        let Some(spec) = route.link else { return Ok(Self { remote: None }) };
        let wan = link::emulate(spec)?;
        if route.is_filtered {
            // The kernel chooses the far node's port from this range. sshd's port is below it.
            wan.second().ip("rule add ipproto tcp sport 32768-65534 blackhole")?;
        }
        Ok(Self { remote: Some((ssh_server(wan.second(), scratch)?, wan)) })
    }

    /// Runs a command at the near end of the route.
    fn time(&self, command: &mut Command) -> Result<Stats> {
        let Some((_, wan)) = &self.remote else { return Ok(stat("s", run_command(command)?)) };
        let counted = link::count(wan, || wan.first().run(|| run_command(command)))?;
        Ok(stat("s", counted.result)
            .void(wan.snapshot().void())
            .and("MB on the wire", counted.wire_bytes as f64 / 1e6))
    }

    /// Like [`Self::time`], and adds the time until a following flush of the destination's file system has ended.
    fn time_with_flush(&self, command: &mut Command, destination: &Path) -> Result<Stats> {
        // The timed flush must not include the writes that prepared this run.
        flush(destination)?;
        let stats = self.time(command)?;
        let flush_s = timed(|| flush(destination))?;
        Ok(stats.and_sum(FLUSHED, "s", flush_s))
    }

    /// The command `dwcp sync -a` of a build, or else `rsync -a`. It copies the content of a directory.
    fn command(&self, build: Option<&Build>, source: &Path, destination: &Path) -> Result<Command> {
        let dwcp = build.map(|build| build.programs.join("dwcp"));
        let mut command = dwcp.as_ref().map_or_else(|| tool("rsync"), |program| Ok(Command::new(program)))?;
        if let Some(program) = dwcp {
            command.arg("sync").arg("--dwcp-path").arg(program);
        }
        Ok(self.with_rsync_arguments(command, source, destination))
    }

    /// The same copy with `syq rsync -a`. Both ends run the installed program, so syq downloads nothing.
    fn syq(&self, scratch: &Scratch, source: &Path, destination: &Path) -> Result<Command> {
        let mut command = tool("syq")?;
        command.args(["rsync", "--syq-no-bootstrap", "--rsync-path"]).arg(full_path("syq")?);
        // syq remembers its tuning for each address, and all emulated links have the same one.
        let state = scratch.fresh("syq")?;
        command.env("XDG_CACHE_HOME", &state).env("XDG_CONFIG_HOME", &state).env("SYQ_NO_UPDATE_CHECK", "1");
        Ok(self.with_rsync_arguments(command, source, destination))
    }

    fn with_rsync_arguments(&self, mut command: Command, source: &Path, destination: &Path) -> Command {
        command.arg("-a").arg(if source.is_dir() { source.join("") } else { source.to_owned() });
        match &self.remote {
            Some((server, _)) => {
                command.arg("-e").arg(format!("ssh {}", server.client_options().join(" ")));
                command.arg(format!("root@{SECOND}:{}", destination.display()))
            }
            None => command.arg(destination),
        };
        command
    }
}

/// The location of an installed program. The far end needs it, because it has sshd's `PATH`.
fn full_path(program: &str) -> Result<PathBuf> {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&directories).map(|directory| directory.join(program));
    candidates.find(|file| file.is_file()).with_context(|| format!("{program} is not in PATH"))
}

fn cp(source: &Path, destination: &Path) -> Command {
    let mut command = Command::new("cp");
    command.arg("-a").arg(source.join(".")).arg(destination);
    command
}

/// Calls syncfs(2), as `sync -f` does.
fn flush(directory: &Path) -> Result<()> {
    Ok(nix::unistd::syncfs(File::open(directory)?)?)
}

fn file_count() -> u64 {
    setting("DWCP_BENCH_FILES", 20_000)
}

fn large_mib() -> u64 {
    setting("DWCP_BENCH_MIB", 300)
}

const FLUSHED: &str = "s with sync -f";
const MIB: u64 = 1 << 20;
const LOCAL: Route = Route { name: "local", link: None, is_filtered: false };
const LAN: Route = Route { name: "1 Gbit/s 1 ms", link: Some("rate=1gbit,delay=500us"), is_filtered: false };
const WAN: Route =
    Route { name: "500 Mbit/s 80 ms", link: Some("rate=500mbit,delay=40ms"), is_filtered: false };
const FILTERED: Route = Route { name: "500 Mbit/s 80 ms, only ssh", is_filtered: true, ..WAN };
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
