//! `bench varying`: DWCP beside one plain TCP connection, on links whose rate or delay changes. A cold transfer, a BBR
//! connection and a CUBIC connection each get the same seconds of their own copy of the link.
//!
//! Arguments select rows by name. `DWCP_LINK_TRACES` names a directory of recordings, each of which adds a row.
//! `DWCP_BENCH_SECONDS` sets the length of a run. The last row is drawn as `docs/benchmarks/varying.svg`.
mod echo;
mod run;

use anyhow::Result;
use dwcp_ratesim::links::{self, Link};
use dwcp_testkit::bench::Scratch;

use self::run::{Run, START_S, STEP_S, Tool};
use crate::harness::link;
use crate::runner::chart::{self, Timeline};
use crate::runner::{Runner, Scenario, concurrently, named, setting};

pub(super) fn run(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    let mut rows = links::recorded()?;
    rows.extend(links::named());
    let seconds = setting("DWCP_BENCH_SECONDS", 30).clamp(3, 600) as f64;
    let scratch = Scratch::new()?;
    for (name, link) in named(&runner.words, &rows, |row| &row.0)? {
        let bytes = link.capacity_bytes(START_S, START_S + seconds) * 1.2;
        let source = scratch.file("source", bytes as u64 + (16 << 20))?;
        // The three senders run at the same time instead of in turn.
        let tools = [Tool::Dwcp(&runner.build, &scratch, &source), Tool::Tcp("bbr"), Tool::Tcp("cubic")];
        let runs = concurrently(&tools, 3, |_| 1, |tool| run::run(link, *tool, seconds));
        let runs = runs.into_iter().collect::<Result<Vec<_>>>()?;
        let scenario = Scenario::new(name)
            .own("dwcp", || Ok(runs[0].stats()))
            .rival("BBR", || Ok(runs[1].stats()))
            .rival("CUBIC", || Ok(runs[2].stats()));
        runner.run(scenario.ratio("speed", "Mbit/s", Scenario::RIVALS).ratio(
            "RTT / BBR",
            "median RTT ms",
            "BBR",
        ));
        runner.chart("varying.svg", draw(name, link, &runs[0], &runs[1], seconds)?);
    }
    Ok(())
}

fn draw(name: &str, link: &Link, ours: &Run, bbr: &Run, seconds: f64) -> Result<String> {
    let capacity_at =
        |at_s: f64| link.capacity_bytes(START_S + at_s - STEP_S, START_S + at_s) * 8e-6 / STEP_S;
    let capacity = ours.goodput.iter().map(|&(at_s, _)| (at_s, capacity_at(at_s))).collect();
    let timeline = |title: String, lines: Vec<Vec<(f64, f64)>>| {
        let highest = lines.iter().flatten().map(|&(_, value)| value).fold(1.0, f64::max);
        let labels = ["DWCP", "One BBR connection", "Capacity"].map(str::to_owned);
        // The space above the lines is for the legend.
        Timeline { title, top: highest * 1.6, lines: labels.into_iter().zip(lines).collect() }
    };
    let goodput = vec![ours.goodput.clone(), bbr.goodput.clone(), capacity];
    let rtts = vec![ours.rtts_ms.clone(), bbr.rtts_ms.clone()];
    let title = format!("Goodput on the link \"{name}\", Mbit/s");
    chart::timelines(
        seconds,
        &[timeline(title, goodput), timeline("RTT beside the sender, ms".to_owned(), rtts)],
    )
}
