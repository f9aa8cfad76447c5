//! The `snapshots` rows: a nightly backup in which 1 % of the files have changed, including the removal of the oldest
//! snapshot, and the cost of schedules that are not due. `DWCP_BENCH_FILES` sets the size of the tree.
use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::{Scratch, payload};
use dwcp_testkit::{Node, data};
use serde_json::json;

use super::route::{Bench, VETH, WAN, full_path};
use super::updates::Nodes;
use crate::harness::link::SECOND;
use crate::harness::measure::{family_cpu_s, run_command, same_trees};
use crate::runner::{Runner, Scenario, Stats, at_least, at_most, setting, stat, tool};

pub(super) fn run(runner: &Runner) {
    if runner.selects("snapshots night") {
        runner.table("A night's snapshot");
        runner.attempt("night", || nights(runner));
    }
    if runner.selects("snapshots idle") {
        runner.table("Schedules that are not due");
        runner.attempt("idle", || idle(runner));
    }
}

fn nights(runner: &Runner) -> Result<()> {
    let scratch = Scratch::on_disk()?;
    let count = setting("DWCP_BENCH_FILES", 100_000);
    let root = scratch.tree("from", count, FILE_BYTES_MEAN)?.0;
    let source = Source { files: payload::files(&root)?, root, night: Cell::new(0) };
    let bench = Bench::new(&scratch, &WAN)?;

    let series = scratch.fresh("pulled")?;
    let mut pull = bench.pull_command(Some(runner.build()), &source.root, &series)?;
    pull.args(["--retain", RULES]);
    let mut over_ssh = Backup { command: pull, newest: series.join("latest/"), series, night: 0 };

    let home = scratch.child()?;
    let nodes = Nodes::start(runner.build(), &bench, &home)?;
    let (from, to) = (source.root.join(""), format!("receiver:{}/series", Node::EXPORT));
    let entry =
        json!({"name": "nightly", "every": "300d", "sources": [from], "destination": to, "retain": RULES});
    nodes.sender.try_configure(&json!({"schedules": [entry]}))?;
    let mut run = nodes.sender.dwcp();
    run.args(["schedules", "run", "nightly"]);
    let series = nodes.receiver.incoming().join("series");
    let mut scheduled = Backup { command: run, newest: series.join("latest/"), series, night: 0 };

    let mut rival = None;
    let scenario = Scenario::new(format!("{}, {count} files", WAN.name))
        .own("dwcp sync over ssh", || over_ssh.night(&bench, &source))
        .own("dwcp schedules run", || scheduled.night(&bench, &source))
        .rival("rsnapshot", || match &mut rival {
            Some(backup) => Backup::night(backup, &bench, &source),
            None => rival.insert(rsnapshot(&bench, &scratch, &source.root)?).night(&bench, &source),
        })
        .rounds(3)
        .speed("speed against rsnapshot", "s", "rsnapshot");
    runner.run(scenario.target(at_least(1.5).goal(3.0)));
    Ok(())
}

/// The tree that all contenders back up.
struct Source {
    root: PathBuf,
    files: Vec<PathBuf>,
    /// The last night whose changes it has.
    night: Cell<usize>,
}

impl Source {
    /// Rewrites every hundredth file, unless another contender has reached this night first.
    fn advance_to(&self, night: usize) -> Result<()> {
        if self.night.replace(night) == night {
            return Ok(());
        }
        for (index, file) in self.files.iter().enumerate().skip(night).step_by(100) {
            // Another size lets rsync see a change within the same second.
            data::write_file(file, file.metadata()?.len() + 1, (night * self.files.len() + index) as u64)?;
        }
        Ok(())
    }
}

/// One contender's command and snapshots.
struct Backup {
    command: Command,
    series: PathBuf,
    /// The copy of the source in the newest snapshot.
    newest: PathBuf,
    night: usize,
}

impl Backup {
    fn night(&mut self, bench: &Bench, source: &Source) -> Result<Stats> {
        // With a full series, each timed run removes a snapshot.
        for _ in 0..if self.night == 0 { KEPT } else { 0 } {
            bench.time(&mut self.command)?;
        }
        self.night += 1;
        source.advance_to(self.night)?;
        let stats = bench.time_with_flush(&mut self.command, &self.series)?;
        let entries = fs::read_dir(&self.series)?.collect::<Result<Vec<_>, _>>()?;
        let is_tree =
            |entry: &&fs::DirEntry| entry.file_name() != ".dwcp-snapshots" && entry.file_name() != "latest";
        let kept = entries.iter().filter(is_tree).count();
        ensure!(kept == KEPT, "{kept} snapshots remain instead of {KEPT}");
        same_trees(&source.root, &self.newest).map(|()| stats)
    }
}

/// With `link_dest`, rsnapshot walks the tree once, instead of first copying it with `cp -al`.
fn rsnapshot(bench: &Bench, scratch: &Scratch, source: &Path) -> Result<Backup> {
    let mut command = tool("rsnapshot")?;
    let (series, file) = (scratch.fresh("rsnapshot")?, scratch.path().join("rsnapshot.conf"));
    let ssh_options = bench.remote.as_ref().context("the route is remote")?.ssh_options.join(" ");
    let mut text = format!(
        "config_version\t1.2\nsnapshot_root\t{}/\nretain\tdaily\t{KEPT}\nlink_dest\t1\nssh_args\t{ssh_options}\n",
        series.display()
    );
    for program in ["rm", "rsync", "ssh"] {
        text += &format!("cmd_{program}\t{}\n", full_path(program)?.display());
    }
    fs::write(&file, format!("{text}backup\troot@{SECOND}:{}/\tfar/\n", source.display()))?;
    run_command(tool("rsnapshot")?.arg("-c").arg(&file).arg("configtest"))?;
    command.arg("-c").arg(file).arg("daily");
    Ok(Backup {
        command,
        newest: series.join("daily.0/far").join(source.strip_prefix("/")?),
        series,
        night: 0,
    })
}

fn idle(runner: &Runner) -> Result<()> {
    let scratch = Scratch::new()?;
    let bench = Bench::new(&scratch, &VETH)?;
    let nodes = Nodes::start(runner.build(), &bench, &scratch)?;
    let source = scratch.fresh("from")?;
    // No schedule may become due during the measurement.
    let hour = (UNIX_EPOCH.elapsed()?.as_secs() / 3600 + 12) % 24;
    let entry = |number: usize| {
        json!({
            "name": format!("job{number}"), "at": format!("{hour:02}:{:02}", number % 60), "zone": "Europe/Berlin",
            "sources": [source], "destination": format!("receiver:{}/{number}", Node::EXPORT), "retain": RULES,
        })
    };
    for count in [0, 1000] {
        nodes.sender.try_configure(&json!({"schedules": Vec::from_iter((0..count).map(entry))}))?;
        runner.run(Scenario::new(format!("{count} schedules")).own("dwcp", || {
            sleep(SETTLING_TIME);
            let (started, before_s) = (Instant::now(), family_cpu_s(nodes.sender.supervisor()));
            sleep(PERIOD);
            let share =
                (family_cpu_s(nodes.sender.supervisor()) - before_s) / started.elapsed().as_secs_f64();
            let known = nodes.sender.try_json("schedules")?["schedules"].as_array().map_or(0, Vec::len);
            ensure!(known == count, "the node has {known} schedules");
            Ok(stat("% of a core", 100.0 * share).target(at_most(1.0)))
        }));
    }
    Ok(())
}

const KEPT: usize = 2;
const RULES: &str = "last=2";
const FILE_BYTES_MEAN: u64 = 4096;
/// A dataplane measures its receive modes once, 20 s after its first start.
const SETTLING_TIME: Duration = Duration::from_secs(25);
/// A node computes all due times once a minute.
const PERIOD: Duration = Duration::from_secs(60);
