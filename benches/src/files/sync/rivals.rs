//! The `rivals` rows: a first copy in memory, beside the commands that an expert would type instead. Those are rsync, and
//! `cp -a` on one host or a pipe of tar and ssh between two. The rivals compress on an emulated link.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::{Need, data};

use super::route::{Bench, LAN, LOCAL, Link, OFFICE, Route, VETH};
use super::{MIB, cp, real_tree};
use crate::harness::link::SECOND;
use crate::harness::measure::{run_command, same_trees};
use crate::runner::{Runner, Scenario, at_least, require, setting};

pub(super) fn run(runner: &Runner) {
    runner.table("First copies in memory");
    for (data, route) in ROWS {
        let label = format!("{}, {}", data.name(), route.name);
        if runner.selects(&format!("rivals {label}")) {
            runner.attempt(&label, || compare(runner, &label, data, route));
        }
    }
}

fn compare(runner: &Runner, label: &str, data: Data, route: &Route) -> Result<()> {
    let is_local = route.link == Link::Local;
    let compresses = matches!(route.link, Link::Emulated(_));
    if compresses {
        require(Need::Program("zstd"))?;
    }
    let scratch = Scratch::new()?;
    // This is ssh's fastest cipher on a CPU with AES instructions.
    let bench = Bench::new(&scratch, route)?.with_ssh_option("-caes128-gcm@openssh.com");
    let source = data.create(&scratch)?;
    let to = scratch.path().join("to");
    let copy = |command: &mut Command| {
        scratch.fresh("to")?;
        let stats = bench.time_with_flush(command, &to)?;
        same_trees(&source, &to).map(|()| stats)
    };
    let scenario = Scenario::new(label)
        .dwcp("dwcp", |build| copy(&mut bench.command(Some(build), &source, &to)?))
        .rival("rsync", || copy(bench.command(None, &source, &to)?.args(compresses.then_some("-z"))))
        .rival(if is_local { "cp -a" } else { "tar" }, || copy(&mut cp_or_tar(&bench, route, &source, &to)));
    let target = (!is_local).then_some(at_least(1.0).goal(1.5));
    // The warm-up makes a virtual machine's host provide the memory for the new files.
    runner.run(scenario.rounds(9).warm_up().speed("speed", "s", Scenario::RIVALS).target(target));
    Ok(())
}

#[derive(Clone, Copy)]
enum Data {
    /// It is incompressible.
    LargeFile,
    Tree,
    Log,
}

impl Data {
    const fn name(self) -> &'static str {
        match self {
            Self::LargeFile => "file",
            Self::Tree => "tree",
            Self::Log => "log",
        }
    }

    fn create(self, scratch: &Scratch) -> Result<PathBuf> {
        let directory = scratch.fresh("from")?;
        match self {
            Self::LargeFile => drop(scratch.file("from/file", setting("DWCP_BENCH_MIB", 1024) * MIB)?),
            Self::Tree => drop(run_command(&mut cp(&real_tree(), &directory))?),
            Self::Log => {
                let bytes = setting("DWCP_BENCH_MIB", 300) * MIB;
                fs::write(directory.join("log"), data::text(bytes as usize, data::seed_of("log")))?;
            }
        }
        Ok(directory)
    }
}

fn cp_or_tar(bench: &Bench, route: &Route, source: &Path, destination: &Path) -> Command {
    let Some(remote) = &bench.remote else { return cp(source, destination) };
    let (compress, decompress) =
        if route.link == Link::Veth { ("", "") } else { ("zstd -T0 |", "zstd -d |") };
    let mut command = Command::new("sh");
    command.args(["-c", &format!(r#"tar -c . | {compress} ssh "$@""#), "sh"]).current_dir(source);
    command.args(&remote.ssh_options).arg(format!("root@{SECOND}"));
    command.arg(format!("{decompress} tar -x -C {}", destination.display()));
    command
}

const ROWS: [(Data, &Route); 8] = [
    (Data::LargeFile, &LOCAL),
    (Data::LargeFile, &VETH),
    (Data::Tree, &LOCAL),
    (Data::Tree, &VETH),
    (Data::Tree, &LAN),
    (Data::Tree, &OFFICE),
    (Data::Log, &LAN),
    (Data::Log, &OFFICE),
];
