//! The `updates` rows: the destination has yesterday's version of the source. Both tools use one ssh login that is
//! already open, so the times are those of the tools. Each [`Mode`] has a table.
mod versions;

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::{Node, Setup};

use self::versions::{Change, LARGE_STEP, SMALL_STEP};
use super::route::{Bench, DSL, FLUSHED, LAN, Route, WAN};
use super::{against_rsync, cp};
use crate::harness::full_node::{FullNode, unpin};
use crate::harness::link::{FIRST, SECOND};
use crate::harness::measure::{run_command, same_trees};
use crate::runner::{Build, Runner, at_least, stat};

struct Row {
    name: &'static str,
    route: &'static Route,
    change: Change,
    options: &'static [&'static str],
}

#[derive(Clone, Copy)]
enum Mode {
    Push,
    Pull,
    /// DWCP sends between two running nodes, and rsync pushes.
    Service,
    /// Each tool pushes twice, and its second run is timed.
    Repeated,
}

pub(super) fn run(runner: &Runner) {
    for (mode, name, title) in MODES {
        runner.table(title);
        let mut speeds = Vec::new();
        let rows = if matches!(mode, Mode::Repeated) { &REPEATED_ROWS[..] } else { &ROWS };
        for row in rows.iter().filter(|row| runner.selects(&format!("updates {name} {}", row.name))) {
            runner.attempt(row.name, || {
                speeds.extend(compare(runner, row, mode)?);
                Ok(())
            });
        }
        // A mean of fewer rows could not be compared with the target.
        if speeds.len() == ROWS.len() {
            let mean = speeds.iter().product::<f64>().powf(1.0 / speeds.len() as f64);
            runner.record("geometric mean", stat(SPEED, mean).target(at_least(1.6).goal(2.5)));
        }
    }
}

/// Returns DWCP's speed against rsync, unless a run has failed or is void.
fn compare(runner: &Runner, row: &Row, mode: Mode) -> Result<Option<f64>> {
    let scratch = Scratch::on_disk()?;
    let (old, source) = (scratch.fresh("old")?, scratch.fresh("new")?);
    row.change.create(&old, &source)?;
    let bench = Bench::new(&scratch, row.route)?.sharing_login(&scratch)?;
    let update = |build: Option<&Build>| {
        // Each run has another destination and other nodes, so that it finds nothing that an earlier run has stored.
        let home = scratch.child()?;
        let nodes = match (mode, build) {
            (Mode::Service, Some(build)) => Some(Nodes::start(build, &bench, &home)?),
            (Mode::Service, None) | (Mode::Push | Mode::Pull | Mode::Repeated, _) => None,
        };
        let destination = match &nodes {
            Some(nodes) => nodes.receiver.incoming().join("to"),
            None => home.path().join("to"),
        };
        run_command(&mut cp(&old, &destination))?;
        let mut command = match (&nodes, mode) {
            (Some(nodes), _) => nodes.command(&source),
            (None, Mode::Pull) => bench.pull_command(build, &source, &destination)?,
            (None, Mode::Push | Mode::Service | Mode::Repeated) => {
                bench.command(build, &source, &destination)?
            }
        };
        if matches!(mode, Mode::Repeated) {
            run_command(bench.command(build, &source, &destination)?.args(row.options))?;
        }
        let stats = bench.time_with_flush(command.args(row.options), &destination)?;
        same_trees(&source, &destination).map(|()| stats)
    };
    let scenario = against_rsync(row.name, &update)
        .rounds(3)
        .speed(SPEED, "s", "rsync")
        .target(at_least(1.0).goal(1.5))
        .speed("the same, with sync -f", FLUSHED, "rsync");
    Ok(runner.run(scenario).valid("dwcp", SPEED))
}

/// A node with the default settings at each end of the link.
pub(super) struct Nodes {
    pub(super) sender: FullNode,
    pub(super) receiver: FullNode,
}

impl Nodes {
    pub(super) fn start(build: &Build, bench: &Bench, home: &Scratch) -> Result<Self> {
        let [near, far] = bench.remote.as_ref().context("these routes are remote")?.network.ends();
        let start = |name, end, address| -> Result<FullNode> {
            let node = FullNode::start_in(build, end, address, Setup::new(name, &home.fresh(name)?))?;
            unpin(node.supervisor())?;
            Ok(node)
        };
        let (sender, receiver) = (start("sender", near, FIRST)?, start("receiver", far, SECOND)?);
        receiver.set_peers(&[(&sender, "")])?;
        sender.set_peers(&[(&receiver, receiver.listen())])?;
        Ok(Self { sender, receiver })
    }

    /// `dwcp sync` hands a transfer for a configured peer to the service, and has the same options as rsync.
    fn command(&self, source: &Path) -> Command {
        let mut command = self.sender.dwcp();
        command.args(["sync", "-a"]).arg(source.join("")).arg(format!("receiver:{}/to/", Node::EXPORT));
        command
    }
}

const SPEED: &str = "speed against rsync";
const MODES: [(Mode, &str, &str); 4] = [
    (Mode::Push, "push", "Updates that are pushed"),
    (Mode::Pull, "pull", "Updates that are pulled"),
    (Mode::Service, "service", "Updates between running nodes"),
    (Mode::Repeated, "repeated", "Runs that find nothing changed since the previous one"),
];
const MIRROR: &[&str] = &["-z", "--delete"];
const ROWS: [Row; 15] = [
    Row { name: "build-small-step", route: &DSL, change: Change::Build(SMALL_STEP), options: MIRROR },
    Row { name: "build-large-step", route: &DSL, change: Change::Build(LARGE_STEP), options: MIRROR },
    Row { name: "build-wan", route: &WAN, change: Change::Build(SMALL_STEP), options: MIRROR },
    Row { name: "archive", route: &DSL, change: Change::Archive(SMALL_STEP), options: &[] },
    Row { name: "database-dsl", route: &DSL, change: Change::Database, options: &["-z"] },
    Row { name: "database-lan", route: &LAN, change: Change::Database, options: &[] },
    Row { name: "logs-grown", route: &DSL, change: Change::Logs, options: &["-z"] },
    Row { name: "logs-append", route: &LAN, change: Change::Logs, options: &["--append-verify"] },
    Row { name: "edits-small", route: &DSL, change: edits(400, 60_000), options: &[] },
    Row { name: "edits-medium", route: &DSL, change: edits(100, 400_000), options: &[] },
    Row { name: "edits-inplace", route: &LAN, change: edits(40, 8_000_000), options: &["--inplace"] },
    Row { name: "edits-backups", route: &LAN, change: edits(8000, 3000), options: &["--backup-dir=../kept"] },
    Row { name: "same-attributes", route: &LAN, change: Change::SameAttributes, options: &["-AX"] },
    Row { name: "same-checksum", route: &LAN, change: Change::SameTree, options: &["-c"] },
    Row { name: "same-wan", route: &WAN, change: Change::SameTree, options: &["--delete"] },
];
const REPEATED_ROWS: [Row; 3] = [
    Row { name: "same-wan", route: &WAN, change: Change::SameTree, options: &["--delete"] },
    Row { name: "many-files", route: &WAN, change: edits(20_000, 1000), options: &["--delete"] },
    Row { name: "large-files", route: &WAN, change: edits(1000, 300_000), options: &["--delete"] },
];

const fn edits(files: u64, bytes_mean: u64) -> Change {
    Change::Edits { files, bytes_mean }
}
