//! One order from one site to all others, over steady links.
use dwcp_orchestration::calendar::Demand;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::{World, demand};
use crate::Site;
use crate::fluid::network::Connection;
use crate::fluid::swarm::{Shape, Timing};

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
    /// The seed of the plan and of the choice of pieces.
    pub seed: u64,
    /// Whether the order has a deadline, for which the links are probed first.
    pub has_deadline: bool,
    /// A site that stops permanently, and the time at which it does.
    pub killed: Option<(usize, f64)>,
}

/// The result of one order.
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
    /// 200 GB from a source with 1 Gbit/s to `receivers` sites with mixed links.
    pub fn mixed(receivers: usize, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let sites = std::iter::once(Site::new(GIGABIT, GIGABIT))
            .chain((0..receivers).map(|_| mixed_site(&mut random)));
        Self { sites: sites.collect(), rtt_s: 0.04, bytes: 200_000_000_000 }
    }

    /// Simulates the order.
    pub fn run(&self, conditions: &Conditions) -> Outcome {
        let bound_seconds = bound_s(&self.sites, self.bytes);
        let step_ms =
            [250, 100, 50, 20].into_iter().find(|&ms| ms as f64 * STEPS_MIN <= 1000.0 * bound_seconds);
        let timing = Timing { step_ns: step_ms.unwrap_or(10) * 1_000_000, rtt_ns: (self.rtt_s * 1e9) as u64 };
        let mut connections: Vec<Connection> = self.sites.iter().copied().map(Connection::steady).collect();
        if let Some((site, at_s)) = conditions.killed {
            connections[site].outages.push(at_s..f64::INFINITY);
        }
        let mut world = World::new(connections, timing);
        let sites = (0..self.sites.len()).collect();
        let shape = Shape { seed: conditions.seed, sites, bytes: self.bytes, pieces: PIECES };
        world
            .probe(&Demand { deadline_ms: conditions.has_deadline.then_some(u64::MAX), ..demand(1, &shape) });
        world.start(&shape, demand(1, &shape));
        let is_killed = |site| conditions.killed.is_some_and(|(killed, _)| killed == site);
        let last_end_s = |world: &World| {
            let survivors = world.orders[0].swarm.parts.iter().filter(|part| !is_killed(part.site));
            survivors.map(|part| part.completed_s.unwrap_or(f64::INFINITY)).fold(0.0, f64::max)
        };
        while last_end_s(&world).is_infinite() && world.now_s() < 60.0 + BOUNDS_MAX * bound_seconds {
            world.step();
        }
        let parts = &world.orders[0].swarm.parts;
        Outcome {
            seconds: last_end_s(&world),
            bound_seconds,
            source_bytes: parts[0].sent_bytes,
            site_seconds: parts.iter().map(|part| part.completed_s.unwrap_or(f64::INFINITY)).collect(),
        }
    }
}

/// The longest of the times that the source's uplink, the slowest downlink and the sum of all uplinks need.
pub(crate) fn bound_s(sites: &[Site], bytes: u64) -> f64 {
    let (source, receivers) = (sites[0], &sites[1..]);
    let slowest = receivers.iter().map(|site| site.downlink_bytes_per_s).fold(f64::INFINITY, f64::min);
    let forwarded: f64 =
        receivers.iter().filter(|site| site.forwards).map(|site| site.uplink_bytes_per_s).sum();
    let pooled = (source.uplink_bytes_per_s + forwarded) / receivers.len() as f64;
    bytes as f64 / source.uplink_bytes_per_s.min(slowest).min(pooled)
}

/// An uplink of 100 Mbit/s to 2 Gbit/s, and a downlink of 1 or 2 Gbit/s that is at least as fast.
pub(crate) fn mixed_site(random: &mut StdRng) -> Site {
    let uplink: f64 = [0.1, 0.25, 0.5, 1.0, 2.0][random.random_range(0..5)];
    Site::new(uplink * GIGABIT, uplink.max([1.0, 2.0][random.random_range(0..2)]) * GIGABIT)
}

const GIGABIT: f64 = 125e6;
/// A large order has more and smaller pieces, with which it ends sooner.
const PIECES: u32 = 1024;
const STEPS_MIN: f64 = 4000.0;
/// A run is abandoned after this multiple of its bound.
const BOUNDS_MAX: f64 = 10.0;
