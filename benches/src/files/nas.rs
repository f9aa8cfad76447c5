//! `bench nas`: local copies from and to storage that takes a round trip for each request, with `dwcp sync`, rsync,
//! rclone and fpsync. Arguments select rows by name, and `DWCP_BENCH_DELAY_US` sets the round trip.
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::fuse::Mock;
use dwcp_testkit::{Need, data};

use crate::harness::measure::{run_command, same_trees};
use crate::runner::{Build, Runner, Scenario, Stats, at_least, named, require, setting, stat, tool};

pub(super) fn run(runner: &Runner) -> Result<()> {
    require(Need::Fuse)?;
    // In a private namespace, an interrupted run leaves no mount behind.
    dwcp_testkit::mount::enter_private_namespace()?;
    let scratch = Scratch::new()?;
    for row in named(&runner.words, &ROWS, |row| row.name)? {
        let delete = matches!(row.work, Work::Unchanged | Work::Delete).then_some("--delete");
        let dwcp = |build: &Build| {
            let mut command = Command::new(build.programs.join("dwcp"));
            row.measure(
                command.args(["sync", "-a"]).args(delete).env("DWCP_SOCKET", scratch.path().join("no-node")),
            )
        };
        let fpsync = || {
            // With its default of 2,000 files per job, most workers would be idle. Only `-E` deletes.
            let mut command = tool("fpsync")?;
            command.args(["-n", "32", "-f", "60"]).args((row.work == Work::Delete).then_some("-E"));
            row.measure(command.arg("-t").arg(scratch.fresh("fpsync")?))
        };
        let scenario = Scenario::new(format!("{}, {} files", row.name, row.files))
            .dwcp("dwcp", dwcp)
            .rival("rsync", || row.measure(tool("rsync")?.arg("-a").args(delete)))
            .rival("rclone", || {
                row.measure(tool("rclone")?.args(["sync", "--config=", "--transfers=32", "--checkers=32"]))
            })
            .rival("fpsync", fpsync);
        runner.run(scenario.rounds(1).speed("speed", "s", Scenario::RIVALS).target(at_least(0.7).goal(1.5)));
    }
    Ok(())
}

struct Row {
    name: &'static str,
    work: Work,
    files: usize,
    file_bytes: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Work {
    /// The source is slow. In all other rows, the destination is.
    Read,
    Write,
    Unchanged,
    /// The source has only the first tenth of the destination's files.
    Delete,
}

impl Row {
    /// Appends the operands to a command, runs it on a new mount, and checks the result.
    fn measure(&self, command: &mut Command) -> Result<Stats> {
        let scratch = Scratch::new()?;
        let directory = scratch.path();
        let mock = Mock::mount_network(&directory.join("slow")).context("cannot mount")?;
        let sides = if self.work == Work::Read { ["slow/tree/", "tree/"] } else { ["tree/", "slow/tree/"] };
        let [source, destination] = sides.map(|side| directory.join(side));
        self.prepare(&source, &destination)?;
        mock.set_round_trip(Duration::from_micros(setting("DWCP_BENCH_DELAY_US", 1000)));
        let seconds = run_command(command.args([&source, &destination]))?;
        mock.set_round_trip(Duration::ZERO);
        same_trees(&source, &destination)?;
        Ok(stat("s", seconds))
    }

    fn prepare(&self, source: &Path, destination: &Path) -> Result<()> {
        for number in 0..self.files {
            let directory =
                source.join(format!("{}/{}", number * 10 / self.files, number / FILES_PER_DIRECTORY));
            data::write_file(&directory.join(number.to_string()), self.file_bytes, number as u64)?;
        }
        fs::create_dir(destination)?;
        if matches!(self.work, Work::Unchanged | Work::Delete) {
            run_command(Command::new("cp").arg("-aT").args([source, destination]))?;
        }
        if self.work == Work::Delete {
            (1..10).try_for_each(|tenth| fs::remove_dir_all(source.join(tenth.to_string())))?;
        }
        Ok(())
    }
}

const FILES_PER_DIRECTORY: usize = 20;
const ROWS: [Row; 4] = [
    Row { name: "read", work: Work::Read, files: 2000, file_bytes: 8192 },
    Row { name: "write", work: Work::Write, files: 1000, file_bytes: 8192 },
    Row { name: "unchanged", work: Work::Unchanged, files: 6000, file_bytes: 128 },
    Row { name: "delete", work: Work::Delete, files: 2000, file_bytes: 128 },
];
