//! The simulator's rows of `cargo xtask bench fleet`.
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use dwcp_orchestration::calendar::{Calendar, Demand, LinkReport, Member, Meter};
use dwcp_orchestration::order::Priority;
use dwcp_orchestration::quote::quote;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{Conditions, Star, Tally};
use crate::Site;
use crate::fluid::Variation;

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
    // The large fleet takes longer than all other rows together.
    let large = std::thread::spawn(|| {
        time_over_bound(&Star { bytes: LARGE_FLEET_BYTES, ..Star::mixed(100, SEEDS.start) }, SEEDS.start)
    });
    let small = mean_time_over_bound(12, SEEDS);
    let mut rows = vec![
        Row::at_most("10 GB to 12 sites with mixed links, over the bound", small, 1.25, 1.1).with_bound(1.0),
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
    let large = large.join().expect("the simulation does not panic");
    let measure = "5 GB to 100 sites with mixed links, over the bound";
    rows.insert(1, Row::at_most(measure, large, 1.35, 1.15).with_bound(1.0));
    rows.push(Row::at_most("seconds for a quote with 100 sites and 500 orders", quote_seconds(), 2.0, 0.3));
    Ok(rows)
}

/// The mean over `seeds` of the time that [`Star::mixed`] takes, over its bound.
pub fn mean_time_over_bound(receivers: usize, seeds: Range<u64>) -> f64 {
    let ratio = |seed| time_over_bound(&Star::mixed(receivers, seed), seed);
    seeds.clone().map(ratio).sum::<f64>() / seeds.count() as f64
}

/// The wall time of the most expensive kind of quote: a refusal, which searches for the earliest deadline. 100 sites
/// run 500 orders with 1 to 99 receivers, and three of four are promised.
pub fn quote_seconds() -> f64 {
    let mut random = StdRng::seed_from_u64(SEEDS.start);
    let sites = Star::mixed(99, SEEDS.start).sites;
    let members: Vec<Member> = sites.iter().enumerate().map(|(index, site)| probed(index, site)).collect();
    let candidate = Demand { deadline_ms: Some(60_000), ..demand(&members, 200_000_000_000) };
    let order = |id: u64| {
        let mut participants = members.clone();
        participants.shuffle(&mut random);
        participants.truncate(random.random_range(2..=100));
        Demand {
            id,
            deadline_ms: Some(id * 10_000_000),
            is_promised: !id.is_multiple_of(4),
            ..demand(&participants, random.random_range(1..100) * 1_000_000_000)
        }
    };
    let running: Vec<Demand> = (1..=500).map(order).collect();
    let start = Instant::now();
    let quote = quote(&Calendar::new(0, &members), &running, &candidate);
    assert!(quote.earliest_ms.is_some(), "{quote:?}");
    start.elapsed().as_secs_f64()
}

fn time_over_bound(star: &Star, seed: u64) -> f64 {
    let outcome = star.run(&Conditions { seed, ..Conditions::default() });
    outcome.seconds / outcome.bound_seconds
}

/// The member at a site whose links have been probed once.
fn probed(index: usize, site: &Site) -> Member {
    let [uplink, downlink] = [site.uplink_bytes_per_s, site.downlink_bytes_per_s].map(|rate| {
        let mut meter = Meter::default();
        meter.handle_probe(0.0, rate);
        meter.report(0.0, None, Vec::new(), 0)
    });
    let report = LinkReport { uplink, downlink, forwards: site.forwards, ..LinkReport::default() };
    Member { name: format!("n{index}"), site: format!("n{index}"), report }
}

/// A new order without a deadline, from the first of `participants` to the others.
fn demand(participants: &[Member], bytes: u64) -> Demand {
    Demand {
        id: 0,
        sources: vec![participants[0].name.clone()],
        bytes_left: participants[1..].iter().map(|member| (member.name.clone(), bytes)).collect(),
        weight: Priority::Normal.weight(),
        deadline_ms: None,
        is_promised: false,
        is_paused: false,
    }
}

fn campaigns(variation: &Variation) -> Tally {
    let mut tally = Tally::default();
    SEEDS.for_each(|seed| tally.run(variation, CAMPAIGN_ORDERS, seed));
    tally
}

/// The planner's and the calendar's constants were fitted on seeds below 100.
const SEEDS: Range<u64> = 1000..1004;
/// It is just large enough for the members to probe their links.
const LARGE_FLEET_BYTES: u64 = 5_000_000_000;
const CAMPAIGN_ORDERS: usize = 16;
