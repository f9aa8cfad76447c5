//! The orders of a campaign.
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand_distr::Exp1;

use super::star::bound_s;
use crate::Site;
use crate::fluid::swarm::Shape;

pub(crate) struct Arrival {
    pub(crate) at_s: f64,
    pub(crate) shape: Shape,
    pub(crate) deadline_s: Option<f64>,
    pub(crate) weight: u8,
}

/// Poisson arrivals. Each order has a random source and one to eleven receivers, and three of four have a deadline.
pub(crate) fn arrivals(sites: &[Site], count: usize, random: &mut StdRng) -> Vec<Arrival> {
    let mut at_s = 0.0;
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
            shape: Shape { seed: random.random(), sites: members, bytes, pieces: PIECES },
            deadline_s: random.random_bool(0.75).then_some(at_s + slack * duration_s),
            weight: [1, 4, 16][random.random_range(0..3)],
        }
    };
    (0..count).map(arrival).collect()
}

/// No deadline is further from its arrival.
pub(crate) const DUE_MAX_S: f64 = DURATION_S.end * SLACK.end;
const PIECES: u32 = 1024;
/// The mean time between two orders.
const GAP_S: f64 = 400.0;
/// The bound of an order at the mean capacities, and its deadline as a multiple of that.
const DURATION_S: std::ops::Range<f64> = 120.0..900.0;
const SLACK: std::ops::Range<f64> = 1.5..8.0;
