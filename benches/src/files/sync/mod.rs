//! `bench sync`: `dwcp sync -a` with temporary nodes against `rsync -a`, from disk to disk. Remote rows use a real sshd
//! on an emulated link, and include the login. Arguments select the rows whose label contains all of them.
//!
//! DWCP flushes what it writes and rsync does not, so each row also compares with rsync followed by syncfs(2).
//! `DWCP_BENCH_FILES` and `DWCP_BENCH_MIB` set the size of the tree and of the large file.
mod peers;
mod reuse;
mod rivals;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::emulated_link::SECOND;
use dwcp_benches::measure::median;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::ssh_server::SshServer;
use dwcp_benches::{reference_program, setting};
use dwcp_wan::{Emulator, LinkSpec};

fn main() -> Result<()> {
    if Command::new("rsync").arg("--version").output().is_err() {
        println!("bench sync: skipped: rsync is not installed");
        return Ok(());
    }
    let words: Vec<String> = std::env::args().skip(1).collect();
    let is_selected = |label: &str| words.iter().all(|word| label.contains(word));
    let scratch = Scratch::on_disk()?;
    println!(
        "| Route | Work | DWCP | rsync | Speed | Speed, if rsync flushes | Speed against the reference | Floor | Goal | Load |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    for Row { route, work, floor, goal } in ROWS {
        let label = format!("{} | {}", route.name, work.name());
        if !is_selected(&label) {
            continue;
        }
        let Some(bench) = Bench::new(&scratch, route)? else { continue };
        let Times { ours, theirs, theirs_flushed, reference_ratio } = bench.measure(work)?;
        let reference = reference_ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"));
        let speeds = format!("{:.2} | {:.2} | {reference}", theirs / ours, theirs_flushed / ours);
        println!("| {label} | {ours:.3} s | {theirs:.3} s | {speeds} | {floor} | {goal} | {} |", load());
        bench.close()?;
    }
    if is_selected("peers") {
        peers::run(&scratch)?;
    }
    reuse::run(is_selected)?;
    rivals::run(is_selected)?;
    if is_selected("memory") {
        let bench = Bench::new(&scratch, &LOCAL)?.context("a local copy needs no server")?;
        let source = Work::Unchanged.create(&scratch)?;
        for tool in [Tool::Dwcp, Tool::Rsync] {
            let destination = scratch.fresh("to")?;
            bench.run(tool, &source, &destination)?;
            let (bytes, processes) = peak_use(&mut bench.command(tool, &source, &destination))?;
            println!(
                "memory of a local run without changes, {tool:?}: {:.1} MiB in {processes} processes",
                bytes as f64 / MIB as f64
            );
        }
        println!("memory: the floor is 40 MiB, and the goal 16 MiB");
    }
    Ok(())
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

#[derive(Debug, Clone, Copy)]
enum Tool {
    Dwcp,
    /// The `dwcp` in `DWCP_BENCH_REFERENCE`.
    Reference,
    Rsync,
}

/// One line of the table. The targets are speeds relative to rsync without a flush.
struct Row {
    route: &'static Route,
    work: Work,
    floor: f64,
    goal: f64,
}

/// Median times in seconds.
struct Times {
    ours: f64,
    theirs: f64,
    theirs_flushed: f64,
    /// The median of the reference's time divided by ours in the same round.
    reference_ratio: Option<f64>,
}

struct Bench<'a> {
    scratch: &'a Scratch,
    remote: Option<(SshServer, Emulator)>,
}

impl<'a> Bench<'a> {
    /// Returns `None`, after printing the reason, if this machine cannot provide the route.
    fn new(scratch: &'a Scratch, route: &Route) -> Result<Option<Self>> {
        let Some(link) = route.link else { return Ok(Some(Self { scratch, remote: None })) };
        if let Some(reason) = dwcp_wan::unavailable() {
            println!("bench sync: skipped: {reason}");
            return Ok(None);
        }
        let emulator = Emulator::start(&LinkSpec::both_ways(link)?)?;
        if route.is_filtered {
            // The kernel chooses the far node's port from this range. sshd's port is below it.
            emulator.second().ip("rule add ipproto tcp sport 32768-65534 blackhole")?;
        }
        let Some(server) = SshServer::start_at(emulator.second(), scratch)? else {
            println!("bench sync: skipped: sshd is not installed");
            return Ok(None);
        };
        Ok(Some(Self { scratch, remote: Some((server, emulator)) }))
    }

    /// The tools take turns, so that a change of the load affects both.
    fn measure(&self, work: Work) -> Result<Times> {
        let source = work.create(self.scratch)?;
        let copy = |tool| -> Result<[f64; 2]> {
            let destination = self.scratch.fresh("to")?;
            if work == Work::Unchanged {
                ensure!(
                    Command::new("cp").arg("-aT").arg(&source).arg(&destination).status()?.success(),
                    "cp failed"
                );
            }
            flush(&destination)?;
            let started = Instant::now();
            self.run(tool, &source, &destination)?;
            let unflushed = started.elapsed();
            flush(&destination)?;
            let flushed = started.elapsed();
            let is_equal = Command::new("diff").arg("-rq").arg(&source).arg(&destination).status()?.success();
            ensure!(is_equal, "the copy of {tool:?} differs");
            Ok([unflushed, flushed].map(|time| time.as_secs_f64()))
        };
        let has_reference = reference_program("dwcp").is_some();
        let mut rounds = Vec::new();
        let mut ratios = Vec::new();
        for round in 0..setting("DWCP_BENCH_ROUNDS", 3) {
            // A run pays for the files that the previous one left, so the two builds take turns at running first.
            let reference_if =
                |parity| (has_reference && round % 2 == parity).then(|| copy(Tool::Reference)).transpose();
            let before = reference_if(1)?;
            let ours = copy(Tool::Dwcp)?;
            let after = reference_if(0)?;
            ratios.extend(before.or(after).map(|reference| reference[0] / ours[0]));
            rounds.push([ours, copy(Tool::Rsync)?]);
        }
        let reference_ratio = has_reference.then(|| median(ratios));
        let median_of =
            |tool: usize, time: usize| median(rounds.iter().map(|round| round[tool][time]).collect());
        Ok(Times {
            ours: median_of(0, 0),
            theirs: median_of(1, 0),
            theirs_flushed: median_of(1, 1),
            reference_ratio,
        })
    }

    fn run(&self, tool: Tool, source: &Path, destination: &Path) -> Result<()> {
        self.run_command(&mut self.command(tool, source, destination))
    }

    /// Runs a command at the near end of the route.
    fn run_command(&self, command: &mut Command) -> Result<()> {
        let output = match &self.remote {
            Some((_, emulator)) => emulator.first().run(|| command.output())?,
            None => command.output()?,
        };
        ensure!(output.status.success(), "{command:?}: {output:?}");
        Ok(())
    }

    fn command(&self, tool: Tool, source: &Path, destination: &Path) -> Command {
        self.command_for(tool, &source.join(""), destination)
    }

    /// As [`Bench::command`], for a source that need not be a directory.
    fn command_for(&self, tool: Tool, source: &Path, destination: &Path) -> Command {
        let dwcp = match tool {
            Tool::Dwcp => Some(dwcp_benches::full_node::host().programs.join("dwcp")),
            Tool::Reference => reference_program("dwcp"),
            Tool::Rsync => None,
        };
        let mut command = Command::new(dwcp.as_deref().unwrap_or(Path::new("rsync")));
        if let Some(program) = dwcp {
            command.arg("sync").arg("--dwcp-path").arg(program);
        }
        command.arg("-a").arg(source).stdin(Stdio::null());
        match &self.remote {
            Some((server, _)) => {
                command.arg("-e").arg(format!("ssh {}", server.client_options().join(" ")));
                command.arg(format!("root@{SECOND}:{}", destination.display()))
            }
            None => command.arg(destination),
        };
        command
    }

    /// Returns whether the results are valid, which they are not if the emulator fell behind.
    fn close(self) -> Result<bool> {
        let Some((server, emulator)) = self.remote else { return Ok(true) };
        drop(server);
        let Some(reason) = emulator.stop()?.void() else { return Ok(true) };
        println!("bench sync: {reason}");
        Ok(false)
    }
}

fn flush(directory: &Path) -> Result<()> {
    Ok(nix::unistd::syncfs(File::open(directory)?)?)
}

/// Runs a command, and samples its process tree. Returns the peaks of its private and shared memory in bytes, without
/// mapped files, and of its number of processes.
fn peak_use(command: &mut Command) -> Result<(u64, usize)> {
    let mut child = command.spawn()?;
    let mut peak = (0, 0);
    while child.try_wait()?.is_none() {
        let tree = process_tree(child.id());
        let bytes = tree.iter().map(|pid| memory_bytes(*pid)).sum();
        peak = (peak.0.max(bytes), peak.1.max(tree.len()));
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(peak)
}

fn process_tree(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let children: String =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    let descendants =
        children.split_whitespace().filter_map(|child| child.parse().ok()).flat_map(process_tree);
    descendants.chain([pid]).collect()
}

/// Zero if the process has exited.
fn memory_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let values =
        status.lines().filter_map(|line| line.strip_prefix("RssAnon:").or(line.strip_prefix("RssShmem:")));
    values.filter_map(|value| value.trim_end_matches("kB").trim().parse::<u64>().ok()).sum::<u64>() << 10
}

fn file_count() -> u64 {
    setting("DWCP_BENCH_FILES", 20_000)
}

fn large_mib() -> u64 {
    setting("DWCP_BENCH_MIB", 300)
}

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
