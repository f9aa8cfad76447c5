//! The links: each site's capacities over time, its outages, and the max-min fair rates of the flows that cross them.
use std::io;
use std::ops::Range;
use std::path::Path;

use dwcp_evaluate::allocator::{CapacityTrace, Corpus, STEP_S};
use rand::RngExt;
use rand::rngs::StdRng;
use rand_distr::{Exp1, StandardNormal};

use crate::Site;

/// How capacities change over time.
#[derive(Debug, Clone)]
pub enum Variation {
    /// Not at all.
    Steady,
    /// A seeded process: log-normal noise with a memory of minutes, and occasional periods at half the rate.
    Generated,
    /// Each link follows a random window of a random recorded trace.
    Traces(Vec<CapacityTrace>),
}

/// One site's connection.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) site: Site,
    /// The factors of the uplink and of the downlink in steps of [`STEP_S`]. The last one holds forever.
    factors: [Vec<f64>; 2],
    pub(super) outages: Vec<Range<f64>>,
}

impl Variation {
    /// Reads the capacity traces below `directory`, in any format that `dwcp ml eval` accepts.
    ///
    /// # Errors
    /// If the directory cannot be read or holds no capacity trace.
    pub fn from_traces(directory: &Path) -> io::Result<Self> {
        let corpus = dwcp_evaluate::traces::load(directory).and_then(Corpus::select);
        Ok(Self::Traces(corpus.map_err(io::Error::other)?.0.capacities))
    }

    fn factors(&self, steps: usize, random: &mut StdRng) -> Vec<f64> {
        match self {
            Self::Steady => vec![1.0],
            Self::Traces(traces) => {
                traces[random.random_range(0..traces.len())].window(steps, 0..steps, random)
            }
            Self::Generated => {
                let kept = (-STEP_S / NOISE_MEMORY_S).exp();
                let (mut noise, mut is_low): (f64, bool) = (random.sample(StandardNormal), false);
                let next = |_| {
                    noise =
                        kept * noise + (1.0 - kept * kept).sqrt() * random.sample::<f64, _>(StandardNormal);
                    is_low ^= random.random_bool(STEP_S / if is_low { DIP_S } else { DIP_GAP_S });
                    (NOISE_DEVIATION * noise).exp() * if is_low { 0.5 } else { 1.0 }
                };
                (0..steps).map(next).collect()
            }
        }
    }
}

impl Connection {
    pub(crate) fn steady(site: Site) -> Self {
        Self { site, factors: [vec![1.0], vec![1.0]], outages: Vec::new() }
    }

    /// A connection for `duration_s`. Unless it is steady, it is also down from time to time.
    pub(crate) fn varying(site: Site, variation: &Variation, duration_s: f64, random: &mut StdRng) -> Self {
        let factors = [(); 2].map(|()| variation.factors((duration_s / STEP_S) as usize, random));
        let (mut outages, mut at_s) = (Vec::new(), 0.0);
        while !matches!(variation, Variation::Steady) && at_s < duration_s {
            let start_s = at_s + OUTAGE_GAP_S * random.sample::<f64, _>(Exp1);
            at_s = start_s + random.random_range(OUTAGE_S);
            outages.push(start_s..at_s);
        }
        Self { site, factors, outages }
    }

    /// The uplink and the downlink.
    pub(crate) fn rates(&self, now_s: f64) -> [f64; 2] {
        let factor = |factors: &[f64]| factors[((now_s / STEP_S) as usize).min(factors.len() - 1)];
        if self.outages.iter().any(|outage| outage.contains(&now_s)) {
            return [0.0; 2];
        }
        [
            self.site.uplink_bytes_per_s * factor(&self.factors[0]),
            self.site.downlink_bytes_per_s * factor(&self.factors[1]),
        ]
    }
}

/// The max-min fair rate of each flow, which is the outcome that TCP approaches. A flow lists the positions in
/// `capacities` of the resources that it crosses.
pub(super) fn fair_rates(flows: &[[usize; 4]], mut capacities: Vec<f64>) -> Vec<f64> {
    let mut rates = vec![0.0; flows.len()];
    let mut open: Vec<usize> = (0..flows.len()).collect();
    let mut users = vec![0.0; capacities.len()];
    flows.iter().flatten().for_each(|&resource| users[resource] += 1.0);
    while !open.is_empty() {
        let shares: Vec<f64> =
            capacities.iter().zip(&users).map(|(free, users)| free.max(0.0) / users).collect();
        // A resource is a bottleneck if none of its flows has a smaller share elsewhere.
        let mut is_bottleneck = vec![true; capacities.len()];
        for &flow in &open {
            rates[flow] = flows[flow].iter().map(|&resource| shares[resource]).fold(f64::INFINITY, f64::min);
            flows[flow]
                .iter()
                .for_each(|&resource| is_bottleneck[resource] &= shares[resource] <= rates[flow]);
        }
        open.retain(|&flow| {
            let is_final = flows[flow].iter().any(|&resource| is_bottleneck[resource]);
            for &resource in flows[flow].iter().filter(|_| is_final) {
                capacities[resource] -= rates[flow];
                users[resource] -= 1.0;
            }
            !is_final
        });
    }
    rates
}

const NOISE_DEVIATION: f64 = 0.15;
const NOISE_MEMORY_S: f64 = 300.0;
/// The mean length of a period at half the rate, and the mean time between two.
const DIP_S: f64 = 300.0;
const DIP_GAP_S: f64 = 7200.0;
const OUTAGE_S: Range<f64> = 2.0..24.0;
const OUTAGE_GAP_S: f64 = 48.0 * 60.0;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_takes_what_a_slower_one_leaves() {
        let capacities = vec![90.0, 10.0, 99.0, 99.0, f64::INFINITY, f64::INFINITY];
        assert_eq!(fair_rates(&[[0, 1, 4, 5], [0, 2, 4, 5], [0, 3, 4, 5]], capacities), [10.0, 40.0, 40.0]);
    }
}
