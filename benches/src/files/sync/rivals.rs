//! The `rivals` rows: a first copy in memory, beside the command that an expert would type instead. That is `cp -a` on
//! one host, and a pipe of tar, zstd and ssh between two. `DWCP_BENCH_TREE` names the source tree, by default
//! `/usr/include`.
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use dwcp_testkit::Need;
use dwcp_testkit::bench::Scratch;

use super::{Bench, LOCAL, MIB, Route, cp};
use crate::harness::link::SECOND;
use crate::harness::measure::{run_command, same_trees};
use crate::runner::{Runner, Scenario, at_least, require, setting};

pub(super) fn run(runner: &Runner) {
    runner.table("First copies in memory");
    for (name, route, data) in ROWS.into_iter().filter(|row| runner.selects(&format!("rivals {}", row.0))) {
        runner.attempt(name, || {
            route.link.map_or(Ok(()), |_| require(Need::Program("zstd")))?;
            let scratch = Scratch::new()?;
            let bench = Bench::new(&scratch, route)?;
            let source = data.create(&scratch)?;
            let to = scratch.path().join("to");
            let copy = |mut command: Command| {
                scratch.fresh("to")?;
                let stats = bench.time_with_flush(&mut command, &to)?;
                same_trees(&source, &to).map(|()| stats)
            };
            let scenario = Scenario::new(format!("{name}, {}", route.name))
                .dwcp("dwcp", |build| copy(bench.command(Some(build), &source, &to)?))
                .rival(if route.link.is_some() { "tar" } else { "cp -a" }, || {
                    copy(rival(&bench, &source, &to))
                });
            let target = route.link.map(|_| at_least(0.95).goal(1.2));
            // The warm-up makes a virtual machine's host provide the memory for the new files.
            runner.run(scenario.rounds(9).warm_up().speed("speed", "s", Scenario::RIVALS).target(target));
            Ok(())
        });
    }
}

#[derive(Clone, Copy)]
enum Data {
    LargeFile,
    Tree,
}

impl Data {
    fn create(self, scratch: &Scratch) -> Result<PathBuf> {
        let directory = scratch.fresh("from")?;
        match self {
            Self::LargeFile => drop(scratch.file("from/file", setting("DWCP_BENCH_MIB", 1024) * MIB)?),
            Self::Tree => {
                let tree = std::env::var_os("DWCP_BENCH_TREE").unwrap_or_else(|| "/usr/include".into());
                run_command(&mut cp(Path::new(&tree), &directory))?;
            }
        }
        Ok(directory)
    }
}

fn rival(bench: &Bench, source: &Path, destination: &Path) -> Command {
    let Some((server, _)) = &bench.remote else { return cp(source, destination) };
    let mut command = Command::new("sh");
    command.args(["-c", r#"tar -c . | zstd -T0 | ssh "$@""#, "sh"]).current_dir(source);
    command.args(server.client_options()).arg(format!("root@{SECOND}"));
    command.arg(format!("zstd -d | tar -x -C {}", destination.display()));
    command
}

const OFFICE: Route =
    Route { name: "100 Mbit/s 30 ms", link: Some("rate=100mbit,delay=15ms"), is_filtered: false };
const ROWS: [(&str, &Route, Data); 3] =
    [("cp-file", &LOCAL, Data::LargeFile), ("cp-tree", &LOCAL, Data::Tree), ("tar", &OFFICE, Data::Tree)];
