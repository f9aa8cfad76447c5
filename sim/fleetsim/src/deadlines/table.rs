//! The simulator's rows of `cargo xtask bench fleet`.
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use dwcp_orchestration::calendar::{Calendar, Demand};
use dwcp_orchestration::quote::quote;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::world::{World, demand};
use crate::fluid::network::Connection;
use crate::fluid::swarm::{Shape, Timing};
use crate::{Conditions, Star, Tally, Variation};

/// One measure and its targets.
#[derive(Debug, Clone)]
pub struct Row {
    /// What was measured.
    pub measure: String,
    /// The result.
    pub value: f64,
    /// The best possible result, if there is one.
    pub bound: Option<f64>,
    /// The worst acceptable result.
    pub floor: String,
    /// The result that is aimed at.
    pub goal: String,
    /// Whether the result is acceptable.
    pub meets_floor: bool,
}

impl Row {
    /// A row in which less is better.
    pub fn at_most(measure: &str, value: f64, floor: f64, goal: f64) -> Self {
        Self { meets_floor: value <= floor, ..Self::at_least(measure, value, floor, &goal.to_string()) }
    }

    /// A row in which more is better.
    pub fn at_least(measure: &str, value: f64, floor: f64, goal: &str) -> Self {
        let (measure, meets_floor) = (measure.into(), value >= floor);
        Self { measure, value, bound: None, floor: floor.to_string(), goal: goal.into(), meets_floor }
    }

    /// Sets the best possible result.
    #[must_use]
    pub fn with_bound(self, bound: f64) -> Self {
        Self { bound: Some(bound), ..self }
    }
}

/// Runs all simulations. The campaigns also run on the capacity traces below `traces`, if it is given.
///
/// # Errors
/// If `traces` cannot be read or holds no capacity trace.
pub fn table(traces: Option<&Path>) -> io::Result<Vec<Row>> {
    let recorded = traces.map(Variation::from_traces).transpose()?;
    let mut rows = vec![
        Row::at_most(
            "200 GB to 12 sites with mixed links, over the bound",
            mean_time_over_bound(12, SEEDS),
            1.25,
            1.1,
        )
        .with_bound(1.0),
        Row::at_most(
            "200 GB to 100 sites with mixed links, over the bound",
            mean_time_over_bound(100, LARGE_SEEDS),
            1.35,
            1.15,
        )
        .with_bound(1.0),
    ];
    for (links, variation) in [("generated", Some(Variation::Generated)), ("recorded", recorded)] {
        let Some(tally) = variation.map(|variation| campaigns(&variation)) else { continue };
        rows.extend([
            Row::at_least(&format!("promises kept, {links} capacities"), tally.kept_ratio(), 0.95, "0.99")
                .with_bound(1.0),
            Row::at_least(
                &format!("admitted over perfect foresight, {links} capacities"),
                tally.admitted_ratio(),
                0.55,
                "0.75",
            )
            .with_bound(1.0),
            Row::at_least(
                &format!("ends within the first interval, {links} capacities"),
                tally.coverage(),
                0.88,
                "0.93-0.97",
            ),
        ]);
    }
    rows.push(Row::at_most(
        "median error of the first ETA, steady links",
        campaigns(&Variation::Steady).median_error(),
        0.15,
        0.05,
    ));
    rows.push(Row::at_most("seconds for a quote with 100 sites and 500 orders", quote_seconds(), 2.0, 0.3));
    Ok(rows)
}

/// The mean over `seeds` of the time that [`Star::mixed`] takes, over its bound.
pub fn mean_time_over_bound(receivers: usize, seeds: Range<u64>) -> f64 {
    let ratio = |seed| {
        let outcome = Star::mixed(receivers, seed).run(&Conditions { seed, ..Conditions::default() });
        outcome.seconds / outcome.bound_seconds
    };
    seeds.clone().map(ratio).sum::<f64>() / seeds.count() as f64
}

/// The wall time of the most expensive kind of quote: a refusal, which searches for the earliest deadline. 100 sites
/// run 500 orders with 1 to 99 receivers, and three of four are promised.
pub fn quote_seconds() -> f64 {
    let mut random = StdRng::seed_from_u64(SEEDS.start);
    let connections = Star::mixed(99, SEEDS.start).sites.into_iter().map(Connection::steady).collect();
    let mut world = World::new(connections, Timing { step_ns: 1, rtt_ns: 0 });
    let everywhere = Shape { seed: 0, sites: (0..100).collect(), bytes: 200_000_000_000, pieces: 1 };
    let candidate = Demand { deadline_ms: Some(60_000), ..demand(0, &everywhere) };
    world.probe(&candidate);
    let order = |id: u64| {
        let mut sites = everywhere.sites.clone();
        sites.shuffle(&mut random);
        sites.truncate(random.random_range(2..=100));
        let shape = Shape { sites, bytes: random.random_range(1..100) * 1_000_000_000, ..everywhere };
        Demand {
            deadline_ms: Some(id * 10_000_000),
            is_promised: !id.is_multiple_of(4),
            ..demand(id, &shape)
        }
    };
    let (running, members): (Vec<Demand>, _) = ((1..=500).map(order).collect(), world.members());
    let start = Instant::now();
    let quote = quote(&Calendar::new(0, &members), &running, &candidate);
    assert!(quote.earliest_ms.is_some(), "{quote:?}");
    start.elapsed().as_secs_f64()
}

fn campaigns(variation: &Variation) -> Tally {
    let mut tally = Tally::default();
    SEEDS.for_each(|seed| tally.run(variation, CAMPAIGN_ORDERS, seed));
    tally
}

/// The planner's and the calendar's constants were fitted on seeds below 100.
const SEEDS: Range<u64> = 1000..1010;
const LARGE_SEEDS: Range<u64> = 1000..1003;
const CAMPAIGN_ORDERS: usize = 40;
