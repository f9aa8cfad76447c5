//! Replicates data to many sites over an emulated star, with DWCP and with other tools, and prints the results beside
//! their targets. docs/benchmarks/fleet.md describes the method and the arguments.
//!
//! `DWCP_BENCH_RECEIVERS`, `DWCP_BENCH_MEMBERS` and `DWCP_BENCH_MTU` set the number of receivers, the size of the idle
//! cluster and the MTU. `DWCP_BENCH_SLOW=1` runs every tool in every row at the full size. The simulator also runs on the
//! capacity traces in the directory `DWCP_BENCH_CAPACITIES`.
mod bittorrent;
mod data;
mod dwcp;
mod http;
mod idle;
mod lab;
mod process;
mod rsync;
mod simulator;
mod syncthing;
mod table;
mod trial;

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;

use crate::trial::{Results, Scenario, Tool, Trial};

/// The words that select rows. None of them is the name of a benchmark, which `cargo xtask bench` would start instead.
const ROWS: [&str; 12] = [
    "single",
    "tree",
    "update",
    "slow",
    "kill",
    "join",
    "copy",
    "nat",
    "peak",
    "idle",
    "simulator",
    "agreement",
];

/// What the arguments and the environment select.
struct Selection {
    rows: Vec<&'static str>,
    tools: Vec<Tool>,
    bytes: u64,
    receivers: usize,
    /// Run every tool in every row, at the full size.
    is_thorough: bool,
}

fn main() -> Result<()> {
    let selection = Selection::parse(&std::env::args().skip(1).collect::<Vec<_>>())?;
    let mut trials = selection.trials();
    let mut has_idle = selection.rows.contains(&"idle") && selection.tools.contains(&Tool::Dwcp);
    if let Some(reason) = dwcp_wan::unavailable().filter(|_| has_idle || !trials.is_empty()) {
        println!("bench fleet: skipped: the rows on the emulator: {reason}");
        trials.clear();
        has_idle = false;
    }
    for tool in &selection.tools {
        if trials.iter().any(|trial| trial.tool == *tool) && !tool.is_installed() {
            println!("bench fleet: skipped: {}: its program is not installed", tool.name());
            trials.retain(|trial| trial.tool != *tool);
        }
    }
    let started = Instant::now();
    let results = run(&trials)?;
    let idle = if has_idle { idle::run()? } else { Vec::new() };
    table::print(&results, &idle, &selection.rows, &selection.tools)?;
    println!(
        "{} receivers, {} MiB; the run took {:.0} s",
        selection.receivers,
        selection.bytes >> 20,
        started.elapsed().as_secs_f64()
    );
    ensure!(
        results.iter().all(|((_, tool), result)| result.is_ok() || !tool.is_dwcp()),
        "a run of DWCP failed"
    );
    Ok(())
}

/// Runs the trials that load one uplink in groups, each on its own star, and then the others one at a time.
fn run(trials: &[Trial]) -> Result<Results> {
    let scratch = Scratch::new()?;
    let (light, heavy): (Vec<&Trial>, Vec<&Trial>) = trials.iter().partition(|trial| trial.is_light());
    let mut results = Results::new();
    // A larger group would saturate the CPUs, which makes its results void.
    let group_size = 2 * std::thread::available_parallelism()?.get();
    for group in light.chunks(group_size) {
        std::thread::scope(|scope| {
            let threads: Vec<_> = group.iter().map(|trial| scope.spawn(|| trial.run(&scratch))).collect();
            results.extend(
                threads.into_iter().flat_map(|thread| thread.join().expect("a trial does not panic")),
            );
        });
    }
    results.extend(heavy.into_iter().flat_map(|trial| trial.run(&scratch)));
    Ok(results)
}

impl Selection {
    fn parse(words: &[String]) -> Result<Self> {
        let (mut rows, mut tools) = (Vec::new(), Vec::new());
        for word in words {
            if let Some(row) = ROWS.into_iter().find(|row| row == word) {
                rows.push(row);
                continue;
            }
            let names = Tool::COMPARED.map(Tool::name).join(", ");
            let tool = Tool::COMPARED.into_iter().find(|tool| tool.name() == word);
            tools.push(tool.with_context(|| {
                format!("unknown word '{word}'; rows: {}; tools: {names}", ROWS.join(", "))
            })?);
        }
        let is_selected = |tool: &Tool| tools.is_empty() || tools.contains(tool);
        let (mib, receivers) = (setting("DWCP_BENCH_MIB", 256), setting("DWCP_BENCH_RECEIVERS", 8));
        ensure!((8..=4096).contains(&mib), "DWCP_BENCH_MIB must be 8 to 4096");
        ensure!((2..=24).contains(&receivers), "DWCP_BENCH_RECEIVERS must be 2 to 24");
        Ok(Self {
            rows: if rows.is_empty() { ROWS.to_vec() } else { rows },
            tools: Tool::COMPARED.into_iter().filter(is_selected).collect(),
            bytes: mib << 20,
            receivers: receivers as usize,
            is_thorough: setting("DWCP_BENCH_SLOW", 0) == 1,
        })
    }

    /// The trials that the selected rows need, including those that a row is compared with.
    fn trials(&self) -> Vec<Trial> {
        let any = |rows: &[&str]| rows.iter().any(|row| self.rows.contains(row));
        let mut wanted = Vec::new();
        if any(&["update"]) {
            wanted.push((Scenario::Pair, Tool::Send));
        }
        for (scenario, _) in Scenario::AGAINST_SEND {
            if any(&["copy"]) && self.tools.contains(&Tool::Dwcp) {
                wanted.extend([(scenario, Tool::Send), (scenario, Tool::Dwcp)]);
            }
        }
        if any(&["nat"]) && self.tools.contains(&Tool::Dwcp) {
            for scenario in [Scenario::Pair, Scenario::DialOut, Scenario::Relayed] {
                let missing = [(scenario, Tool::Send), (scenario, Tool::Dwcp)].into_iter();
                let missing: Vec<_> = missing.filter(|trial| !wanted.contains(trial)).collect();
                wanted.extend(missing);
            }
        }
        for &tool in &self.tools {
            let is_dwcp = tool == Tool::Dwcp;
            let has_faults = is_dwcp || self.is_thorough;
            let needs_single = any(&["single", "update", "peak"])
                || has_faults && any(&["slow", "kill"])
                || is_dwcp && any(&["agreement"]);
            let scenarios = [
                (Scenario::Single, needs_single),
                (Scenario::Tree, any(&["tree"])),
                (Scenario::Slow, has_faults && any(&["slow"])),
                (Scenario::Kill, has_faults && any(&["kill"])),
                (Scenario::Mixed, is_dwcp && any(&["agreement"])),
                (Scenario::Join, is_dwcp && any(&["join"])),
                (Scenario::Large, is_dwcp && any(&["peak"])),
            ];
            wanted.extend(
                scenarios
                    .into_iter()
                    .filter(|(_, is_needed)| *is_needed)
                    .map(|(scenario, _)| (scenario, tool)),
            );
        }
        let trial = |(scenario, tool)| {
            // Fan-out takes N times as long, so a share of the data keeps the run as long as those of the other tools.
            let is_reduced = tool == Tool::Rsync && !self.is_thorough;
            let bytes = if is_reduced { self.bytes / self.receivers as u64 } else { self.bytes };
            let is_updated = matches!((scenario, tool), (Scenario::Single, _) | (Scenario::Pair, Tool::Send));
            let has_update = any(&["update"]) && is_updated;
            Trial { scenario, tool, bytes, receivers: self.receivers, has_update }
        };
        wanted.into_iter().map(trial).collect()
    }
}
