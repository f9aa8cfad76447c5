//! `bench site`: the sets of `bench deadlines`, sent by three nodes behind one uplink, with and without yielding. The row
//! `chart` draws one deadline beside a neighbour's backup as `docs/benchmarks/site.svg`.
use anyhow::Result;
use dwcp_testkit::bench::Scratch;
use serde_json::{Value, json};

use super::set::{End, Set, Shape};
use super::{SETS, count, run_sets, trial};
use crate::harness::link;
use crate::runner::chart::{self, Timeline};
use crate::runner::{Runner, Scenario, Stats, at_most, concurrently, named, stat};

pub(crate) fn run(runner: &Runner) -> Result<()> {
    for row in named(&runner.words, &["sets", "chart"], |row| row)? {
        if *row == "sets" { compare(runner) } else { draw(runner)? }
    }
    Ok(())
}

fn compare(runner: &Runner) {
    let measure = |settings: Value, met_share_min| -> Result<Stats> {
        let runs = run_sets(&runner.build, SETS, |seed| Set {
            settings: settings.clone(),
            ..Set::of_neighbours(seed)
        })?;
        let mean_s = runs.iter().map(|run| run.ended_s).sum::<f64>() / runs.len() as f64;
        Ok(count(&runs, met_share_min).and(ENDED, mean_s))
    };
    let mode = |mode: &str| json!({"ml": {"allocator": {"mode": mode}}});
    let scenario = Scenario::new("sets")
        .own("model", || measure(mode("learned"), Some(MET_SHARE_MIN)))
        .own("heuristic", || measure(mode("heuristic"), Some(MET_SHARE_MIN)))
        .own(NO_YIELDING, || measure(sharing(false), None));
    runner.run(scenario.ratio("time / no yielding", ENDED, NO_YIELDING).target(at_most(1.05).goal(1.02)));
}

fn draw(runner: &Runner) -> Result<()> {
    link::require_emulator()?;
    let rows = [("With yielding", true), ("Without yielding", false)];
    let run = |(_, is_on): &(&str, bool)| {
        let set = Set::of_pair(1, Shape::Neighbours, CHART_MBIT * 1_000_000, CHART_DUE_S, 0.7);
        trial::run(
            &runner.build,
            &Set { end: End::Finished, settings: sharing(*is_on), ..set },
            &Scratch::new()?,
        )
    };
    let runs = concurrently(&rows, 2, |_| 1, run).into_iter().collect::<Result<Vec<_>>>()?;
    let mut timelines = Vec::new();
    runner.table("One deadline beside a backup");
    for ((title, _), run) in rows.into_iter().zip(&runs) {
        let ended_s = run.outcomes[0].ended_s;
        runner.record(
            title,
            stat("due s", CHART_DUE_S).and("ended s", ended_s).and("both ended s", run.ended_s),
        );
        let line =
            |site| run.rates(site, 1.0).into_iter().map(|(at_s, rate)| (at_s + 0.5, rate / 1e6)).collect();
        let due = vec![(CHART_DUE_S, 0.0), (CHART_DUE_S, CHART_MBIT as f64)];
        let lines = [
            ("The node with the deadline", line(2)),
            ("Its neighbour's backup", line(1)),
            ("The deadline", due),
        ];
        timelines.push(Timeline {
            title: format!("{title}: Mbit/s on one uplink"),
            // The space above the lines is for the legend.
            top: 1.7 * CHART_MBIT as f64,
            lines: lines.map(|(label, points)| (label.to_owned(), points)).into(),
        });
    }
    runner.chart(
        "site.svg",
        chart::timelines(runs.iter().map(|run| run.ended_s).fold(0.0, f64::max), &timelines)?,
    );
    Ok(())
}

fn sharing(is_on: bool) -> Value {
    json!({"fleet": {"share_uplink": is_on}})
}

const NO_YIELDING: &str = "no yielding";
const ENDED: &str = "all ended s";
const MET_SHARE_MIN: f64 = 0.8;
const CHART_MBIT: u64 = 8;
const CHART_DUE_S: f64 = 30.0;
