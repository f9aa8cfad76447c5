//! `bench handover`: the time from the submission of an urgent send until it has 90 % of a link that a bulk transfer had
//! filled. The variables of `bench deadlines` apply, but each set draws its own rate.
use anyhow::Result;

use super::run_sets;
use super::set::{End, Set, Shape, uniform_numbers};
use super::trial::Run;
use crate::runner::statistics::{median, percentile};
use crate::runner::{Build, Runner, Scenario, Stats, at_most, named, stat};

pub(crate) fn run(runner: &Runner) -> Result<()> {
    let rows = [("one-node", Shape::OneSender), ("neighbours", Shape::Neighbours)];
    for &(name, shape) in named(&runner.words, &rows, |row| row.0)? {
        runner.run(Scenario::new(name).dwcp("dwcp", |build| measure(build, shape)));
    }
    Ok(())
}

fn measure(build: &Build, shape: Shape) -> Result<Stats> {
    let draw = |seed| {
        let bits_per_s = (1e6 * uniform_numbers(seed)(MBIT.0.ln(), MBIT.1.ln()).exp()) as u64;
        Set { end: End::After(OBSERVED_S), ..Set::of_pair(seed, shape, bits_per_s, DUE_S, NEEDED_SHARE) }
    };
    let runs = run_sets(build, SETS, draw)?;
    let seconds: Vec<f64> = runs.iter().map(handover_s).collect();
    eprintln!("handovers: {seconds:.2?}");
    Ok(stat("median s", median(seconds.clone()))
        .target(at_most(1.0).goal(0.4))
        .and("longest s", percentile(&seconds, 100.0))
        .and("median lost s", median(runs.iter().map(lost_s).collect())))
}

/// How far the winner is behind one that had the whole link from its submission on.
fn lost_s(run: &Run) -> f64 {
    let rate = run.rates(2, LOSS_WINDOW_S).first().map_or(0.0, |(_, rate)| *rate);
    LOSS_WINDOW_S * (1.0 - rate / run.bits_per_s as f64)
}

/// The start of the first window in which the winner has its share, or the length of the observation if there is none.
fn handover_s(run: &Run) -> f64 {
    let has_share = |(_, rate): &(f64, f64)| *rate >= SHARE * run.bits_per_s as f64;
    run.rates(2, WINDOW_S).into_iter().find(has_share).map_or(OBSERVED_S, |(at_s, _)| at_s)
}

const SETS: u64 = 12;
/// The range of the rates, which are log-uniform.
const MBIT: (f64, f64) = (5.0, 40.0);
const DUE_S: f64 = 15.0;
const NEEDED_SHARE: f64 = 0.7;
const OBSERVED_S: f64 = 5.0;
const SHARE: f64 = 0.9;
const LOSS_WINDOW_S: f64 = 4.0;
const WINDOW_S: f64 = 0.5;
