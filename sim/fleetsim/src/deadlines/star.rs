//! One order from one site to all others, over steady links.
use dwcp_api::Priority;
use dwcp_member::fleet::commands;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::testbed::{OPERATOR, Shape, Testbed};
use crate::Site;
use crate::fluid::{Connection, Timing};

/// One order and its sites.
#[derive(Debug, Clone)]
pub struct Star {
    /// The source, then the receivers.
    pub sites: Vec<Site>,
    /// The RTT between any two sites.
    pub rtt_s: f64,
    /// The size of one copy.
    pub bytes: u64,
}

/// What happens besides the order.
#[derive(Debug, Clone, Default)]
pub struct Conditions {
    /// The seed of the delays and of the choice of pieces.
    pub seed: u64,
    /// Whether the order has a distant deadline. It is then quoted first, which probes the links.
    pub has_deadline: bool,
    /// A site that stops permanently, and the time at which it does.
    pub killed: Option<(usize, f64)>,
}

/// The result of one order. Times count from its submission.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The end of the last receiver that was not killed.
    pub seconds: f64,
    /// The time that no schedule can beat.
    pub bound_seconds: f64,
    /// The bytes that the source has sent.
    pub source_bytes: f64,
    /// The end of each site; infinite if it never completed.
    pub site_seconds: Vec<f64>,
}

/// Simulates an order without a deadline on a fleet whose links were never measured.
pub fn predict(star: &Star) -> Outcome {
    star.run(&Conditions::default())
}

impl Star {
    /// 10 GB from a source with 1 Gbit/s to `receivers` sites with mixed links.
    pub fn mixed(receivers: usize, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let sites = std::iter::once(Site::new(GIGABIT, GIGABIT))
            .chain((0..receivers).map(|_| mixed_site(&mut random)));
        Self { sites: sites.collect(), rtt_s: 0.04, bytes: 10_000_000_000 }
    }

    /// Simulates the order, which an operator submits at the source.
    pub fn run(&self, conditions: &Conditions) -> Outcome {
        let bound_seconds = bound_s(&self.sites, self.bytes);
        let limit_s = 60.0 + BOUNDS_MAX * bound_seconds;
        let step_ms =
            [250, 100, 50, 20].into_iter().find(|&ms| ms as f64 * STEPS_MIN <= 1000.0 * bound_seconds);
        let timing = Timing { step_ms: step_ms.unwrap_or(10), rtt_ms: (self.rtt_s * 1000.0).round() as u64 };
        let connections = self.sites.iter().copied().map(Connection::steady).collect();
        let mut testbed = Testbed::new(conditions.seed, connections, timing);
        let shape = Shape { name: 0, sites: (0..self.sites.len()).collect(), bytes: self.bytes };
        let request = shape.request(Priority::Normal, conditions.has_deadline.then_some(limit_s));
        if conditions.has_deadline {
            let request = request.clone();
            let quote =
                testbed.world.command(SOURCE, async move |fleet| commands::quote(fleet, &request).await);
            quote.expect("no source crashes").expect("the order is valid");
        }
        let start_s = testbed.now_s();
        let mut survivors = shape.sites;
        if let Some((site, at_s)) = conditions.killed {
            testbed.world.schedule((at_s * 1000.0) as u64, move |world| world.crash(site));
            survivors.remove(site);
        }
        let answer = testbed
            .world
            .command(SOURCE, async move |fleet| commands::create(fleet, &request, None, OPERATOR).await);
        let key = testbed.key(SOURCE, answer.expect("no source crashes").expect("the order is accepted").id);
        while testbed.last_end_ms(key, &survivors).is_none() && testbed.now_s() < start_s + limit_s {
            testbed.world.run(1);
        }
        let seconds = |at_ms: Option<u64>| at_ms.map_or(f64::INFINITY, |ms| ms as f64 / 1000.0 - start_s);
        let site_seconds = |site| seconds(testbed.delivery(key, site).completed_ms);
        Outcome {
            seconds: seconds(testbed.last_end_ms(key, &survivors)),
            bound_seconds,
            // The sum of many fractions of a byte has a rounding error.
            source_bytes: testbed.delivery(key, SOURCE).sent_bytes.round(),
            site_seconds: (0..self.sites.len()).map(site_seconds).collect(),
        }
    }
}

/// The longest of the times that the source's uplink, the slowest downlink and the sum of all uplinks need.
pub(super) fn bound_s(sites: &[Site], bytes: u64) -> f64 {
    let (source, receivers) = (sites[0], &sites[1..]);
    let slowest = receivers.iter().map(|site| site.downlink_bytes_per_s).fold(f64::INFINITY, f64::min);
    let forwarded: f64 =
        receivers.iter().filter(|site| site.forwards).map(|site| site.uplink_bytes_per_s).sum();
    let pooled = (source.uplink_bytes_per_s + forwarded) / receivers.len() as f64;
    bytes as f64 / source.uplink_bytes_per_s.min(slowest).min(pooled)
}

/// An uplink of 100 Mbit/s to 2 Gbit/s, and a downlink of 1 or 2 Gbit/s that is at least as fast.
pub(super) fn mixed_site(random: &mut StdRng) -> Site {
    let uplink: f64 = [0.1, 0.25, 0.5, 1.0, 2.0][random.random_range(0..5)];
    Site::new(uplink * GIGABIT, uplink.max([1.0, 2.0][random.random_range(0..2)]) * GIGABIT)
}

const SOURCE: usize = 0;
const GIGABIT: f64 = 125e6;
const STEPS_MIN: f64 = 4000.0;
/// A run is abandoned after this multiple of its bound.
const BOUNDS_MAX: f64 = 10.0;
