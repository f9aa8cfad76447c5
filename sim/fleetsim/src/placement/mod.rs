//! Simulates placement with the real holders, catalog, access checks and rebalance planner. Members act on stale views,
//! and each of their steps takes time. Consensus is modelled as one atomic store that can lose its quorum.
mod faults;
mod records;
mod world;

use dwcp_orchestration::placement::{Spread, Strategy};
use rand::RngExt;

pub use faults::faults;
use world::{Request, TB, World};

/// The result of a rebalance.
#[derive(Debug, Clone, Copy)]
pub struct Rebalance {
    /// The difference between the fullest and the emptiest pool afterwards, in percentage points.
    pub spread_points: f64,
    /// The bytes moved, over the bytes by which pools exceeded the mean fill.
    pub moved_over_excess: f64,
}

/// The violations of placement's invariants in one run, and how much happened in it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Safety {
    /// Deletions and removals of members that took the last intact copy of a data set.
    pub last_copies_lost: u64,
    /// Bytes sent to a member that the data set's rule does not allow to have them.
    pub bytes_without_right: u64,
    /// Deletions after which the remaining copies did not satisfy the rule.
    pub deletions_below_rule: u64,
    /// Copies that took a pool beyond its size.
    pub overfilled_pools: u64,
    /// Data sets whose intact copies did not satisfy their rule some time after the last fault.
    pub unrepaired: u64,
    /// All deletions of surplus copies.
    pub deletions: u64,
}

/// Adds four empty pools to eight unevenly filled ones, and runs one `least-loaded` rebalance to its end. Each data set
/// has two copies on different sites, and 1 to 2 % of the size of the smallest pool.
pub fn rebalance(seed: u64) -> Rebalance {
    let mut world = World::new(seed, 12);
    let mut wanted: Vec<f64> = (0..8).map(|_| world.random.random_range(0.4..0.85)).collect();
    wanted.resize(12, 0.0);
    loop {
        let mut open: Vec<usize> = (0..12).filter(|&member| world.fill(member) < wanted[member]).collect();
        let Some(first) = world.take_random(&mut open) else { break };
        open.retain(|&member| world.members[member].site != world.members[first].site);
        let Some(second) = world.take_random(&mut open) else { break };
        let bytes = world.random.random_range(TB / 100..TB / 50);
        world.preload(&Request { bytes, copies: 2, spread: Spread::Site, holders: "all" }, &[first, second]);
    }
    let sum = |of: &dyn Fn(usize) -> f64| (0..12).map(of).sum::<f64>();
    let size = |member: usize| world.members[member].pool_bytes as f64;
    let mean = sum(&|member| world.fill(member) * size(member)) / sum(&size);
    let excess = sum(&|member| (world.fill(member) - mean).max(0.0) * size(member));
    world.tick();
    world.rebalance(0, Strategy::LeastLoaded);
    world.settle();
    let fills = || (0..12).map(|member| world.fill(member));
    let spread = fills().fold(0.0, f64::max) - fills().fold(1.0, f64::min);
    Rebalance { spread_points: 100.0 * spread, moved_over_excess: world.bytes_moved as f64 / excess }
}

/// The share of copies that are verified on the first member chosen. Twelve members store 150 data sets without
/// faults, five each second, until the pools are about 70 % full.
pub fn success(seed: u64) -> f64 {
    let mut world = World::new(seed, 12);
    let (mut asked, mut chosen) = (0, Vec::new());
    for number in 0..150 {
        if number % 5 == 0 {
            world.tick();
        }
        let (bytes, copies) =
            (world.random.random_range(TB / 100..TB * 6 / 100), world.random.random_range(1..=3));
        let author = world.random.random_range(0..12);
        let (id, targets) =
            world.store(author, &Request { bytes, copies, spread: Spread::Site, holders: "all" });
        asked += usize::from(copies);
        chosen.extend(targets.into_iter().map(|target| (id.clone(), target)));
    }
    world.settle();
    let placed = chosen.iter().filter(|choice| world.members[choice.1].disk.contains_key(&choice.0));
    placed.count() as f64 / asked as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rebalance_evens_out_the_fill_and_moves_little_more_than_the_excess() {
        let result = rebalance(1);
        assert!(result.spread_points <= 10.0 && result.moved_over_excess <= 1.3, "{result:?}");
    }

    #[test]
    fn copies_are_placed_on_the_first_choice() {
        let rate = success(1);
        assert!(rate >= 0.99, "{rate}");
    }

    /// `DWCP_PLACEMENT_SEEDS` raises the number of runs, and `DWCP_FIRST_SEED` sets the first seed.
    #[test]
    fn faults_break_no_invariant() {
        let seeds = std::env::var("DWCP_PLACEMENT_SEEDS").map_or(4, |count| count.parse().unwrap());
        let first: u64 = std::env::var("DWCP_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
        for seed in first..first + seeds {
            let safety = faults(seed);
            assert_eq!(safety, Safety { deletions: safety.deletions, ..Safety::default() }, "seed {seed}");
            assert!(safety.deletions >= 5, "seed {seed}: {safety:?}");
        }
    }
}
