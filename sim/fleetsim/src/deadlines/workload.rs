//! The orders of a campaign.
use dwcp_api::Priority;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand_distr::Exp1;

use super::star::bound_s;
use super::testbed::{Shape, WARM_UP_S};
use crate::Site;

pub(super) struct Arrival {
    pub(super) at_s: f64,
    pub(super) shape: Shape,
    pub(super) deadline_s: Option<f64>,
    pub(super) priority: Priority,
}

/// Poisson arrivals. Each order has a random source and some of the other sites as receivers, and three of four have a deadline.
pub(super) fn arrivals(sites: &[Site], count: usize, random: &mut StdRng) -> Vec<Arrival> {
    let mut at_s = WARM_UP_S as f64;
    let arrival = |_| {
        at_s += GAP_S * random.sample::<f64, _>(Exp1);
        let mut members: Vec<usize> = (0..sites.len()).collect();
        members.shuffle(random);
        members.truncate(random.random_range(2..=sites.len()));
        let participants: Vec<Site> = members.iter().map(|&site| sites[site]).collect();
        let mut log_uniform =
            |range: std::ops::Range<f64>| random.random_range(range.start.ln()..range.end.ln()).exp();
        let (duration_s, slack) = (log_uniform(DURATION_S), log_uniform(SLACK));
        let bytes = (duration_s / bound_s(&participants, 1)) as u64;
        Arrival {
            at_s,
            shape: Shape { name: random.random(), sites: members, bytes },
            deadline_s: random.random_bool(0.75).then_some(at_s + slack * duration_s),
            priority: [Priority::Low, Priority::Normal, Priority::High][random.random_range(0..3)],
        }
    };
    (0..count).map(arrival).collect()
}

/// No deadline is further from its arrival.
pub(super) const DUE_MAX_S: f64 = DURATION_S.end * SLACK.end;
/// The mean time between two orders. Orders are short, because each virtual second costs CPU time in every core.
const GAP_S: f64 = 80.0;
/// The bound of an order at the mean capacities, and its deadline as a multiple of that.
const DURATION_S: std::ops::Range<f64> = 24.0..180.0;
const SLACK: std::ops::Range<f64> = 1.5..8.0;
