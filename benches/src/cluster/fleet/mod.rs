//! Replicates data to many sites over an emulated star, with DWCP and with other tools, and prints the results beside
//! their targets. docs/benchmarks/fleet.md describes the method and the arguments.
//!
//! `DWCP_BENCH_RECEIVERS`, `DWCP_BENCH_MEMBERS` and `DWCP_BENCH_MTU` set the number of receivers, the size of the idle
//! cluster and the MTU. `DWCP_BENCH_SLOW=1` runs every tool in every row at the full size. The simulator also runs on the
//! capacity traces in the directory `DWCP_BENCH_CAPACITIES`.
mod bittorrent;
mod dwcp;
mod http;
mod idle;
mod lab;
mod pair;
mod rsync;
mod simulator;
mod syncthing;
mod trial;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use self::trial::{Case, Measured, Tool, Trial};
use crate::harness::measure::in_mib;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, at_most, named, setting, stat};

const ROWS: [&str; 15] = [
    "single",
    "tree",
    "update",
    "slow",
    "kill",
    "join",
    "copy",
    "small",
    "veth",
    "release",
    "nat",
    "peak",
    "idle",
    "simulator",
    "agreement",
];
const TOOLS: [(&str, Tool); 4] = [
    ("dwcp", Tool::Dwcp),
    ("rsync", Tool::Rsync),
    ("bittorrent", Tool::BitTorrent),
    ("syncthing", Tool::Syncthing),
];

struct Bench<'a> {
    runner: &'a Runner,
    tools: Vec<&'static (&'static str, Tool)>,
    bytes: u64,
    receivers: usize,
    has_update: bool,
    /// Every tool runs in every row, at the full size.
    is_thorough: bool,
    /// Several rows use the same trial, which runs only once for each build.
    trials: RefCell<BTreeMap<TrialKey, Vec<Measured>>>,
}

type TrialKey = (Case, Tool, PathBuf);

pub(super) fn run(runner: &Runner) -> Result<()> {
    let is_tool = |word: &String| TOOLS.iter().any(|(name, _)| name == word);
    let (tools, rows): (Vec<_>, Vec<_>) = runner.words.iter().cloned().partition(is_tool);
    let rows = named(&rows, &ROWS, |row| row)?;
    let mib = setting("DWCP_BENCH_MIB", 256);
    let receivers = setting("DWCP_BENCH_RECEIVERS", 8) as usize;
    ensure!((8..=4096).contains(&mib), "DWCP_BENCH_MIB must be 8 to 4096");
    ensure!((2..=24).contains(&receivers), "DWCP_BENCH_RECEIVERS must be 2 to 24");
    let bench = Bench {
        runner,
        tools: named(&tools, &TOOLS, |tool| tool.0)?,
        bytes: mib << 20,
        receivers,
        has_update: rows.contains(&&"update"),
        is_thorough: setting("DWCP_BENCH_SLOW", 0) == 1,
        trials: RefCell::default(),
    };
    for row in rows {
        runner.table(&format!("`{row}`"));
        runner.attempt(row, || bench.row(row));
    }
    Ok(())
}

impl Bench<'_> {
    fn row(&self, name: &str) -> Result<()> {
        let scenarios = match name {
            "single" => vec![self.distribution("one file to all sites", Case::Single)],
            "tree" => vec![self.distribution("a tree to all sites", Case::Tree)],
            "update" => vec![self.update()],
            "slow" => vec![self.fault("one receiver ten times slower", Case::Slow)],
            "kill" => vec![self.fault("one receiver killed half way", Case::Kill)],
            // The rsync processes that moved the data have exited when the memory is read.
            "peak" => vec![
                self.peak("one file", Case::Single, |tool| tool != Tool::Rsync),
                self.peak("a tree of 10 S", Case::Large, |tool| tool == Tool::Dwcp),
            ],
            // The remaining rows measure only DWCP.
            _ if self.tools.iter().all(|(_, tool)| *tool != Tool::Dwcp) => Vec::new(),
            "join" => vec![Scenario::new("from join to first transfer").dwcp("dwcp", |build| {
                Ok(self.time(build, Case::Join, Tool::Dwcp)?.target(at_most(15.0).goal(5.0)))
            })],
            "copy" => vec![
                self.against_send("1 Gbit/s, 100 ms", Case::Long),
                self.against_send("200 Mbit/s, 150 ms, 1 % loss", Case::Lossy),
            ],
            "small" => vec![
                self.small("one tiny file", Case::Tiny, 0.6),
                self.small("small files", Case::Files, 0.85),
            ],
            "nat" => vec![self.routes("copy", Tool::Dwcp), self.routes("send", Tool::Send)],
            "agreement" => {
                vec![self.agreement("equal links", Case::Single), self.agreement("mixed links", Case::Mixed)]
            }
            "veth" => return pair::copies(self.runner, self.bytes),
            "release" => return pair::updates(self.runner),
            "idle" => return idle::run(self.runner),
            _ => return simulator::run(self.runner),
        };
        for scenario in scenarios {
            self.runner.run(scenario);
        }
        Ok(())
    }

    /// T is the physical bound of the time, and S the size of the data.
    fn distribution(&self, name: &str, case: Case) -> Scenario<'_> {
        let measure = move |build: &Build, tool| {
            let run = self.first(build, case, tool)?;
            let time =
                stat("time / T", run.over_bound()).target(at_most(1.35).goal(1.15)).and("s", run.seconds);
            // The bytes depend on timing too, because a starved node makes others repeat their requests.
            Ok(time
                .and("source's bytes / S", run.source_share())
                .target(at_most(1.35).goal(1.1))
                .void(run.void))
        };
        self.with_tools(name, |_| true, measure)
            .speed("speed", "time / T", Scenario::RIVALS)
            .target(at_least(1.0))
    }

    fn update(&self) -> Scenario<'_> {
        let measure = |build: &Build, tool| {
            let run = self
                .trial(build, if tool == Tool::Send { Case::Pair } else { Case::Single }, tool)?
                .remove(1);
            Ok(stat("source's bytes / S", run.source_share())
                .and("time / T", run.over_bound())
                .void(run.void))
        };
        self.with_tools("the next version", |_| true, measure)
            .dwcp("one send", move |build| measure(build, Tool::Send))
            .ratio("time / one send", "time / T", "one send")
            .ratio("bytes / one send", "source's bytes / S", "one send")
            .target(at_most(2.0).goal(1.3))
    }

    fn fault(&self, name: &str, case: Case) -> Scenario<'_> {
        let measure = move |build: &Build, tool| {
            let usual = self.first(build, Case::Single, tool)?;
            let run = self.first(build, case, tool)?;
            let ratio = stat("the others' time / usual", run.seconds / usual.seconds);
            Ok(ratio.target(at_most(1.2).goal(1.05)).void(run.void.or(usual.void)))
        };
        self.with_tools(name, |tool| tool == Tool::Dwcp || self.is_thorough, measure)
    }

    fn peak(&self, name: &str, case: Case, takes_part: fn(Tool) -> bool) -> Scenario<'_> {
        self.with_tools(name, takes_part, move |build, tool| {
            Ok(stat("MiB of a node", in_mib(self.first(build, case, tool)?.peak_bytes))
                .target(at_most(256.0)))
        })
    }

    fn against_send(&self, name: &str, case: Case) -> Scenario<'_> {
        let measure = move |build: &Build, tool| {
            Ok(self.time(build, case, tool)?.and("CPU s", self.first(build, case, tool)?.cpu_s))
        };
        Scenario::new(name)
            .dwcp("send", move |build| measure(build, Tool::Send))
            .dwcp("copy", move |build| measure(build, Tool::Dwcp))
            .speed("speed / send", "s", "send")
            .target(at_least(0.9).goal(1.0))
            .ratio("CPU / send", "CPU s", "send")
            .target(at_most(1.3).goal(1.1))
    }

    /// These runs are short, so they are repeated. `speed_min` is the floor of `copy` relative to `send`.
    fn small(&self, name: &str, case: Case, speed_min: f64) -> Scenario<'_> {
        let measure = move |build: &Build, tool| {
            let run = Trial { case, tool, bytes: self.bytes, receivers: 1, has_update: false }
                .run(build)?
                .remove(0);
            Ok(stat("s", run.seconds).void(run.void).and("CPU s", run.cpu_s))
        };
        Scenario::new(name)
            .rounds(5)
            .dwcp("send", move |build| measure(build, Tool::Send))
            .dwcp("copy", move |build| measure(build, Tool::Dwcp))
            .speed("speed / send", "s", "send")
            .target(at_least(speed_min).goal(1.0))
    }

    fn routes(&self, name: &str, tool: Tool) -> Scenario<'_> {
        Scenario::new(name)
            .dwcp("direct", move |build| self.time(build, Case::Pair, tool))
            .dwcp("one site dials out", move |build| self.time(build, Case::DialOut, tool))
            .dwcp("through a relay", move |build| self.time(build, Case::Relayed, tool))
            .speed("speed / direct", "s", "direct")
            .target_of("one site dials out", at_least(0.9).goal(1.0))
            .target_of("through a relay", at_least(0.8).goal(0.9))
    }

    fn agreement(&self, name: &str, case: Case) -> Scenario<'_> {
        Scenario::new(name).own("dwcp", move || {
            let run = self.first(&self.runner.build, case, Tool::Dwcp)?;
            let error = simulator::predicted_seconds(&run.network, run.bytes) / run.seconds - 1.0;
            Ok(stat("simulator against emulator, %", 100.0 * error.abs())
                .target(at_most(10.0))
                .void(run.void))
        })
    }

    /// A scenario with the selected tools that take part in it.
    fn with_tools<'s>(
        &'s self,
        name: &str,
        takes_part: impl Fn(Tool) -> bool,
        measure: impl Fn(&Build, Tool) -> Result<Stats> + Copy + 's,
    ) -> Scenario<'s> {
        let tools = self.tools.iter().filter(|(_, tool)| takes_part(*tool));
        tools.fold(Scenario::new(name), |scenario, &&(label, tool)| match tool {
            Tool::Dwcp => scenario.dwcp(label, move |build| measure(build, tool)),
            _ => scenario.rival(label, move || measure(&self.runner.build, tool)),
        })
    }

    fn time(&self, build: &Build, case: Case, tool: Tool) -> Result<Stats> {
        self.first(build, case, tool).map(|run| stat("s", run.seconds).void(run.void))
    }

    fn first(&self, build: &Build, case: Case, tool: Tool) -> Result<Measured> {
        Ok(self.trial(build, case, tool)?.remove(0))
    }

    fn trial(&self, build: &Build, case: Case, tool: Tool) -> Result<Vec<Measured>> {
        let key = (case, tool, build.programs.clone());
        if let Some(runs) = self.trials.borrow().get(&key) {
            return Ok(runs.clone());
        }
        // Fan-out takes N times as long, so a share of the data keeps the run as long as those of the other tools.
        let is_reduced = tool == Tool::Rsync && !self.is_thorough;
        let bytes = if is_reduced { self.bytes / self.receivers as u64 } else { self.bytes };
        let has_update =
            self.has_update && matches!((case, tool), (Case::Single, _) | (Case::Pair, Tool::Send));
        let runs = Trial { case, tool, bytes, receivers: self.receivers, has_update }.run(build)?;
        self.trials.borrow_mut().insert(key, runs.clone());
        Ok(runs)
    }
}
