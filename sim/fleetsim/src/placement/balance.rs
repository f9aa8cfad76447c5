//! Measures how well the members spread copies over their pools if nothing fails.
use dwcp_api::{RebalanceStrategy, Spread};
use dwcp_member::fleet::reports;
use dwcp_member::ports::Replica as _;
use dwcp_orchestration::placement::{self, COPIES, CopyRecord, DATASETS, Entry, Rule, hex};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::pool::{ALL_PIECES, Copy, Pool, root};
use super::{Command, NewSet, Simulation, TB, pool_sizes};

/// The size of a scenario. The time that a run takes grows with both values.
#[derive(Debug, Clone, Copy)]
pub struct Scale {
    /// The number of members.
    pub members: usize,
    /// The pools have one to one and a half times this size.
    pub pool_bytes: u64,
}

/// The result of a rebalance.
#[derive(Debug, Clone, Copy)]
pub struct Rebalance {
    /// The difference between the fullest and the emptiest pool afterwards, in percentage points.
    pub spread_points: f64,
    /// The bytes moved, over the bytes by which pools exceeded the mean fill.
    pub moved_over_excess: f64,
}

/// Adds four empty pools to eight unevenly filled ones, and runs one `least-loaded` rebalance to its end. Each data set
/// has two copies on different sites, and 1 to 2 % of the size of the smallest pool.
pub fn rebalance(seed: u64) -> Rebalance {
    rebalance_at(seed, BENCHMARK)
}

/// Like [`rebalance`], at another scale. The last third of the pools are the empty ones.
pub fn rebalance_at(seed: u64, scale: Scale) -> Rebalance {
    let Scale { members, pool_bytes } = scale;
    let sizes = pool_sizes(seed, members, pool_bytes);
    let mut simulation = Simulation::new(seed, &sizes);
    fill_unevenly(&mut simulation, members * 2 / 3);
    let used_bytes: u64 = simulation.pools().iter().map(Pool::used_bytes).sum();
    let mean_fill = used_bytes as f64 / sizes.iter().sum::<u64>() as f64;
    let excess = |pool: &Pool| (pool.fill() - mean_fill).max(0.0) * pool.size_bytes as f64;
    let excess_bytes: f64 = simulation.pools().iter().map(excess).sum();
    simulation.run(3);
    let result = simulation.command(0, Command::Rebalance(RebalanceStrategy::LeastLoaded));
    assert!(matches!(result, Some(Ok(()))), "a rebalance without faults has failed: {result:?}");
    simulation.settle();
    assert_no_violation(&simulation);
    let fills: Vec<f64> = simulation.pools().iter().map(Pool::fill).collect();
    let spread = fills.iter().copied().fold(0.0, f64::max) - fills.iter().copied().fold(1.0, f64::min);
    let moved_bytes = simulation.storage.borrow().received_bytes;
    Rebalance { spread_points: 100.0 * spread, moved_over_excess: moved_bytes as f64 / excess_bytes }
}

/// Fills each of the first `count` pools to between 40 and 85 %.
fn fill_unevenly(simulation: &mut Simulation, count: usize) {
    let wanted: Vec<f64> = (0..count).map(|_| simulation.world.random.random_range(0.4..0.85)).collect();
    for number in 0.. {
        let mut open: Vec<usize> =
            (0..count).filter(|&it| simulation.pools()[it].fill() < wanted[it]).collect();
        let world = &mut simulation.world;
        let Some(&first) = open.choose(&mut world.random) else { break };
        let members = &world.cluster.roster().members;
        open.retain(|&other| members[other].site != members[first].site);
        let Some(&second) = open.choose(&mut world.random) else { break };
        let rule = Rule {
            name: format!("set-{number}"),
            author: hex(&world.nodes[0].host.fingerprint()),
            holders: "all".to_owned(),
            copies: 2,
            spread: placement::Spread::Site,
            bytes: world.random.random_range(TB / 100..TB / 50),
            files: 1,
            ..Rule::default()
        };
        preload(simulation, &rule, &[first, second]);
    }
}

/// Creates a data set whose copies exist already. A store would choose the least loaded pools instead.
fn preload(simulation: &mut Simulation, rule: &Rule, holders: &[usize]) {
    let manifest = hex(&root(&rule.name));
    let entry = Entry {
        rule: rule.clone(),
        manifest: Some(manifest.clone()),
        removed_ms: None,
        amendment: None,
        is_from_rescan: false,
    };
    simulation.put(0, DATASETS, &rule.id(), &entry);
    let record = CopyRecord { manifest, ..CopyRecord::default() };
    for &holder in holders {
        let verified_ms = Some(simulation.world.nodes[holder].unix_ms());
        let copy = Copy { pieces: ALL_PIECES, verified_ms, ..Copy::empty(rule.clone()) };
        simulation.storage.borrow_mut().pools[holder].copies.insert(rule.directory(), copy);
        simulation.put(holder, COPIES, &rule.id(), &record);
    }
}

/// The share of copies that are verified on the first member chosen. Twelve members store 150 data sets without
/// faults, five each second, until the pools are about 70 % full.
pub fn success(seed: u64) -> f64 {
    success_at(seed, BENCHMARK)
}

/// Like [`success`], at another scale. The number of data sets is in proportion to the pools' capacity.
pub fn success_at(seed: u64, scale: Scale) -> f64 {
    let Scale { members, pool_bytes } = scale;
    let mut simulation = Simulation::new(seed, &pool_sizes(seed, members, pool_bytes));
    simulation.run(3);
    let mut requested = 0;
    for number in 0..members as u64 * pool_bytes / CAPACITY_PER_SET_BYTES {
        if number % 5 == 0 {
            simulation.run(1);
        }
        let random = &mut simulation.world.random;
        let bytes = random.random_range(TB / 100..TB * 6 / 100);
        let copies = random.random_range(1..=3);
        let author = random.random_range(0..members);
        let set =
            NewSet { name: format!("set-{number}"), bytes, copies, spread: Spread::Site, holders: "all" };
        simulation.begin(author, Command::Store(set));
        requested += u64::from(copies);
    }
    simulation.settle();
    assert_no_violation(&simulation);
    let mut placed = 0;
    let mut attempted = 0;
    for fleet in (0..members).filter_map(|member| simulation.world.fleet(member)) {
        let counts = reports::summary(fleet).copies.placements;
        placed += counts.placed;
        attempted += counts.placed + counts.late + counts.refused + counts.failed;
    }
    let on_disk: usize = simulation.rules().iter().map(|rule| simulation.holders(rule).len()).sum();
    assert!(placed <= on_disk as u64, "the members count {placed} new copies, but the disks have {on_disk}");
    // A command that fails early counts no attempt, and a repair counts a second one.
    placed as f64 / requested.max(attempted) as f64
}

fn assert_no_violation(simulation: &Simulation) {
    let violations = &simulation.report().violations;
    assert!(violations.is_empty(), "a run without faults has broken an invariant: {violations:?}");
}

const BENCHMARK: Scale = Scale { members: 12, pool_bytes: TB };
const CAPACITY_PER_SET_BYTES: u64 = 12 * TB / 150;
