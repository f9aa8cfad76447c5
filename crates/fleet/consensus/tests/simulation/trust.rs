//! Tests that a T-PBFT committee sends fewer messages and soon drops failing members. The network has no faults, so the
//! results reflect only the protocol.
use dwcp_consensus::{ByzantineBehaviour, EpochConfig, MILLISECOND, ProtocolKind, ReplicaId, Rotation};

use crate::rng::Rng;
use crate::scenario::{Fault, Scenario};
use crate::world::World;

/// A scenario without faults.
pub(crate) fn quiet(protocol: ProtocolKind, replicas: u16, rotation: Option<Rotation>) -> Scenario {
    Scenario {
        replicas,
        rotation,
        byzantine: Vec::new(),
        amnesiac: Vec::new(),
        delay_min: 9 * MILLISECOND,
        delay_max: 11 * MILLISECOND,
        dropped: 0,
        duplicated: 0,
        stragglers: 0,
        cuts: 0,
        crashes: 0,
        disk_delay_max: 0,
        skew: 0,
        calm: 0,
        clients: 1,
        transactions: 24,
        pause: 150 * MILLISECOND,
        repeats: 0,
        checkpoint_interval: 4,
        leader_timeout: 1000 * MILLISECOND,
        batches_in_flight: 8,
        block_batches: 4,
        ..Scenario::new(protocol, &mut Rng::new(1))
    }
}

/// Protocol messages per position: PBFT with 100 voters, against a committee of 10 with 90 followers. In theory these
/// are 2n(n-1) = 19,800 and 2c(c-1) = 180.
#[test]
fn committee_sends_far_fewer_messages_than_100_voters() {
    let run = |protocol, rotation| {
        let mut scenario = quiet(protocol, 100, rotation);
        scenario.transactions = 12;
        World::new(scenario, Rng::new(2)).run()
    };
    let all = run(ProtocolKind::Pbft, None);
    let some = run(ProtocolKind::TPbft, Some(Rotation { positions: 1000, seats: 10 }));
    let each = |summary: &crate::world::Summary| summary.votes as f64 / summary.position as f64;
    println!("messages for each position: {:.0} among 100, {:.0} with a committee", each(&all), each(&some));
    assert!(each(&all) > 18_000.0, "{all:?}");
    // Without loss: 180 within the committee, plus two responses to each of the 90 followers.
    assert!(each(&some) < each(&all) / 40.0, "{some:?}");
}

/// A silent or equivocating member is excluded from later committees, starting with the next epoch and until its
/// ratings have decayed.
#[test]
fn failing_members_are_dropped_at_the_next_epoch() {
    let silent = ByzantineBehaviour { silent: true, ..ByzantineBehaviour::default() };
    let equivocating = ByzantineBehaviour {
        equivocates: true,
        echoes: true,
        half: 0b0101_0101_0101,
        ..ByzantineBehaviour::default()
    };
    let mut seen = 0;
    for (name, behaviour) in [("silent", silent), ("equivocating", equivocating)] {
        for faulty in 0..4 {
            let mut scenario = quiet(ProtocolKind::TPbft, 10, Some(Rotation { positions: 12, seats: 7 }));
            scenario.byzantine = vec![(faulty, Fault::Byzantine(behaviour))];
            scenario.transactions = 60;
            let (summary, epoch_configs) = World::new(scenario, Rng::new(3)).run_and_list_plans();
            let sits = |epoch_config: &&EpochConfig| epoch_config.committee.contains(&ReplicaId(faulty));
            let Some(first) = epoch_configs.iter().find(sits).map(|epoch_config| epoch_config.epoch) else {
                continue;
            };
            assert!(
                epoch_configs.last().is_some_and(|epoch_config| epoch_config.epoch > first),
                "{summary:?}"
            );
            let after = first + 1..=first + 3;
            let after = epoch_configs.iter().filter(|epoch_config| after.contains(&epoch_config.epoch));
            let sat: Vec<_> = after.filter(sits).map(|epoch_config| epoch_config.epoch).collect();
            assert!(
                sat.is_empty(),
                "the {name} replica {faulty} sat in {first} and {sat:?} of {}",
                epoch_configs.len()
            );
            seen += 1;
        }
    }
    assert!(seen > 4, "faulty members were in a committee in {seen} of 8 runs");
}

/// An inactive member must not cost a timeout in each round that it leads.
#[test]
fn bullshark_with_a_dead_member_does_not_wait_for_it() {
    let silent = ByzantineBehaviour { silent: true, ..ByzantineBehaviour::default() };
    let mut scenario = quiet(ProtocolKind::Bullshark, 4, None);
    scenario.byzantine = vec![(2, Fault::Byzantine(silent))];
    scenario.transactions = 60;
    scenario.pause = 200 * MILLISECOND;
    (scenario.delay_min, scenario.delay_max) = (MILLISECOND, 2 * MILLISECOND);
    let summary = World::new(scenario, Rng::new(4)).run();
    let each = summary.waited / summary.transactions as u64 / MILLISECOND;
    println!("a transaction takes {each} ms: {summary:?}");
    // Measured from the last submission. A quarter of the submissions go to the dead member and are retried after two
    // seconds.
    assert!(each < 200, "{each} ms");
}
