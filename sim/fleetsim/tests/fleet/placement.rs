//! Placement with the members' core. `DWCP_PLACEMENT_SEEDS` sets the number of runs with faults, and `DWCP_FIRST_SEED`
//! the first. A single run prints its trace.
use std::collections::BTreeMap;

use dwcp_api::Spread;
use dwcp_fleetsim::placement::{self, Command, ForgedOrder, NewSet, Safety, Scale, Simulation, TB};
use dwcp_member::fleet::placement::Evacuation;
use dwcp_member::fleet::reports::summary;
use dwcp_orchestration::placement::Rule;

#[test]
fn faults_break_no_invariant() {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("DWCP_FIRST_SEED", 0);
    let count = number("DWCP_PLACEMENT_SEEDS", SEEDS);
    let mut failures = Vec::new();
    let mut seen = BTreeMap::<&str, u64>::new();
    for seed in first..first + count {
        let replay = format!(
            "DWCP_FIRST_SEED={seed} DWCP_PLACEMENT_SEEDS=1 cargo test -p dwcp-fleetsim faults_break -- --nocapture"
        );
        let report = std::panic::catch_unwind(|| placement::run_faults(seed, count == 1))
            .unwrap_or_else(|_| panic!("replay the run with {replay}"));
        if report.safety != (Safety { deletions: report.safety.deletions, ..Safety::default() }) {
            failures.push(format!("{}\n    replay the run with {replay}", report.violations.join("\n")));
        }
        for (situation, times) in
            report.situations.into_iter().chain([("deletions", report.safety.deletions)])
        {
            *seen.entry(situation).or_default() += times;
        }
    }
    println!("{count} runs: {seen:?}");
    assert!(failures.is_empty(), "{} runs have failed:\n{}", failures.len(), failures.join("\n"));
    assert!(seen["deletions"] >= 3 * count, "the runs delete too few copies");
    for situation in ["attacks", "damaged copies", "lost copies", "leaves", "lost quorums", "power cuts"] {
        assert!(count < COVERING_SEEDS || seen.contains_key(situation), "the runs have no {situation}");
    }
}

#[test]
fn a_rebalance_evens_out_the_fill_and_moves_little_more_than_the_excess() {
    let result = placement::rebalance_at(1, Scale { members: 6, pool_bytes: TB / 2 });
    println!("{result:?}");
    assert!(result.spread_points <= 10.0 && result.moved_over_excess <= 1.3, "{result:?}");
}

#[test]
fn copies_are_placed_on_the_first_choice() {
    let rate = placement::success_at(1, Scale { members: 8, pool_bytes: TB * 2 / 5 });
    assert!(rate >= 0.99, "{rate}");
}

/// Five members, of which `n0` has stored a data set for the region `eu`. That excludes [`OUTSIDER`].
fn one_data_set(seed: u64, copies: u8) -> (Simulation, Rule) {
    let mut simulation = Simulation::new(seed, &[TB; 5]);
    simulation.run(3);
    let set =
        NewSet { name: "scan".into(), bytes: TB / 10, copies, spread: Spread::Node, holders: "region=eu" };
    simulation.command(0, Command::Store(set)).unwrap().unwrap();
    simulation.settle();
    let rule = simulation.rules().remove(0);
    assert_eq!(simulation.holders(&rule).len(), usize::from(copies));
    (simulation, rule)
}

fn assert_no_violation(simulation: &Simulation) {
    assert_eq!(simulation.report().violations, [""; 0]);
}

#[test]
fn an_evacuation_does_not_rely_on_a_damaged_witness() {
    // The read-back misses the damage in half of the runs, and only the witness's own verification then finds it.
    for seed in 0..4 {
        let (mut simulation, rule) = one_data_set(seed, 2);
        let [source, witness] = simulation.holders(&rule)[..] else { unreachable!() };
        simulation.damage_copy(witness, &rule, 7);
        simulation.command(0, Command::Evacuate(source, Evacuation::Start)).unwrap().unwrap();
        simulation.run(90);
        assert_no_violation(&simulation);
        let holders = simulation.holders(&rule);
        assert!(holders.len() >= 2 && !holders.contains(&source), "seed {seed}: {holders:?}");
    }
}

#[test]
fn a_seed_determines_its_run() {
    let run = || {
        let (mut simulation, rule) = one_data_set(1, 3);
        simulation.lose_copy(simulation.holders(&rule)[0], &rule);
        simulation.run(40);
        simulation.settle();
        assert_eq!(simulation.holders(&rule).len(), 3);
        (simulation.holders(&rule), simulation.world.now_ms(), simulation.world.cluster.revision)
    };
    assert_eq!(run(), run());
}

#[test]
fn a_holder_does_not_forward_its_copy_to_the_source_of_a_forged_order() {
    let (mut simulation, rule) = one_data_set(1, 2);
    let holders = simulation.holders(&rule);
    simulation.forge_order(OUTSIDER, &rule, &ForgedOrder::Supply(holders));
    simulation.run(5);
    assert_no_violation(&simulation);
}

#[test]
fn a_fetch_discloses_nothing_to_a_member_that_claims_a_copy() {
    let (mut simulation, rule) = one_data_set(1, 2);
    simulation.claim_copy(OUTSIDER, &rule);
    simulation.run(35);
    simulation.command(0, Command::Fetch(rule.name.clone())).unwrap().unwrap();
    simulation.run(5);
    assert_no_violation(&simulation);
}

#[test]
fn a_member_does_not_leave_in_reliance_on_a_claimed_copy() {
    // The claim counts only until the holder's routine read-back has failed, which the outsider delays in some runs.
    for seed in 0..4 {
        let (mut simulation, rule) = one_data_set(seed, 1);
        let holder = simulation.holders(&rule)[0];
        simulation.claim_copy(OUTSIDER, &rule);
        simulation.run(35);
        let error = simulation.command(holder, Command::PrepareLeave).unwrap().unwrap_err();
        assert!(error.to_string().contains("last usable copy of scan"), "{error}");
    }
}

#[test]
fn a_member_leaves_directly_after_its_restart() {
    let (mut simulation, rule) = one_data_set(1, 2);
    let holder = simulation.holders(&rule)[0];
    simulation.world.crash(holder);
    simulation.world.start(holder);
    simulation.run(1);
    simulation.command(holder, Command::PrepareLeave).unwrap().unwrap();
    simulation.remove_member(holder);
    simulation.run(5);
    simulation.settle();
    assert_eq!(simulation.holders(&rule).len(), 2);
    assert_no_violation(&simulation);
}

#[test]
fn an_order_from_a_member_without_a_copy_does_not_delay_a_repair() {
    let (mut simulation, rule) = one_data_set(1, 2);
    simulation.world.crash(OUTSIDER);
    simulation.lose_copy(simulation.holders(&rule)[0], &rule);
    simulation.forge_order(OUTSIDER, &rule, &ForgedOrder::Supply(vec![0]));
    // The forged order counts as stalled only after a minute.
    simulation.run(55);
    assert_eq!(simulation.holders(&rule).len(), 2);
}

#[test]
fn a_member_without_a_copy_cannot_occupy_a_pool_again_after_a_stall() {
    let (mut simulation, rule) = one_data_set(1, 2);
    simulation.world.crash(OUTSIDER);
    for seconds in [70, 5] {
        simulation.forge_order(OUTSIDER, &rule, &ForgedOrder::Supply(vec![0]));
        simulation.run(seconds);
    }
    let ledgers = summary(simulation.world.fleet(0).unwrap()).ledgers;
    let forged = ledgers.values().filter(|ledger| ledger.author == "n4");
    assert_eq!(forged.map(|ledger| ledger.state().is_final()).collect::<Vec<_>>(), [true, true]);
}

const OUTSIDER: usize = 4;
const SEEDS: u64 = 2;
/// This many runs have every situation.
const COVERING_SEEDS: u64 = 10;
