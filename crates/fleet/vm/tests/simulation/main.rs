//! Runs the shipped decisions against two model hosts, and cuts, kills or fails them at every step.
mod model;

use dwcp_testkit::data::Random;
use dwcp_vm::decide::{Goal, Outcome, State};
use dwcp_vm::record::Role;
use model::{Command, Fault, World};

/// The guests and standbys with which a command may start.
fn beginnings() -> Vec<World> {
    let mut worlds = Vec::new();
    for state in [State::Running, State::Off] {
        let fresh = World::new(state);
        let mut with_standby = fresh.clone();
        with_standby.run(Command::new(0, Goal::Sync)).unwrap();
        let mut returned = fresh.clone();
        returned.run(Command::new(0, Goal::Move)).unwrap();
        returned.run(Command::new(1, Goal::Move)).unwrap();
        worlds.extend([fresh, with_standby, returned]);
    }
    worlds
}

/// Calls `then` with each world in which one fault has met one command, and with the command's result.
fn with_each_fault(world: &World, goal: Goal, mut then: impl FnMut(World, Fault, Option<Outcome>)) {
    for fault in Fault::ALL {
        for moment in 0.. {
            let mut world = world.clone();
            let result = world.run(Command { faults: vec![(moment, fault)], ..Command::new(0, goal) });
            if world.faults_left > 0 {
                assert!(moment > 0);
                break;
            }
            then(world, fault, result.ok());
        }
    }
}

/// One undisturbed rerun must reach the goal. It may first have to report that the guest was booted again.
fn finish(mut world: World, goal: Goal) {
    let result = world.run(Command::new(0, goal));
    let result = result.or_else(|problem| {
        assert!(
            ["did not reach", "QEMU has crashed"].iter().any(|part| problem.message.contains(part)),
            "{problem:?}\n{}",
            world.trace()
        );
        world.run(Command::new(0, goal))
    });
    assert!(result.is_ok(), "{result:?}\n{}", world.trace());
    world.assert_at_rest(usize::from(goal == Goal::Move));
}

#[test]
fn a_rerun_finishes_after_any_fault_at_any_step() {
    let mut cases = 0;
    for world in beginnings() {
        for goal in [Goal::Sync, Goal::Move] {
            with_each_fault(&world, goal, |world, fault, outcome| {
                assert!(
                    fault != Fault::Cut || outcome.is_some() || world.logins == 0,
                    "it has not finished unaided\n{}",
                    world.trace()
                );
                if fault == Fault::Interrupt && outcome.is_none() {
                    world.assert_left_at_source();
                }
                if world.crashes > 0 {
                    assert!(
                        outcome.is_none() && world.trace().contains("QEMU has crashed"),
                        "{}",
                        world.trace()
                    );
                    assert_eq!(world.hosts[0].domain.unwrap().state, State::Running, "{}", world.trace());
                }
                cases += 1;
                finish(world, goal);
            });
        }
    }
    assert!(cases > 1000, "{cases}");
}

#[test]
fn a_rerun_finishes_after_a_kill_and_any_fault_in_the_first_rerun() {
    with_each_fault(&beginnings()[1], Goal::Move, |world, fault, _| {
        if fault == Fault::Kill {
            with_each_fault(&world, Goal::Move, |world, _, _| finish(world, Goal::Move));
        }
    });
}

#[test]
fn the_standby_starts_whenever_the_source_dies_and_is_never_overwritten() {
    for world in &beginnings()[1..3] {
        for goal in [Goal::Sync, Goal::Move] {
            with_each_fault(world, goal, |mut world, fault, _| {
                if fault != Fault::NearReboots {
                    return;
                }
                world.start_after_disaster(1).unwrap();
                let before = world.hosts[1].clone();
                for goal in [Goal::Sync, Goal::Move] {
                    // The command is refused, unless it only notes that the move has taken place.
                    let result = world.run(Command { overwrites: true, ..Command::new(0, goal) });
                    assert!(!matches!(result, Ok(Outcome::Synced { .. })), "{}", world.trace());
                    assert_eq!(
                        (&world.hosts[1].record, world.hosts[1].domain),
                        (&before.record, before.domain),
                        "{}",
                        world.trace()
                    );
                    let is_retired =
                        world.hosts[0].record.as_ref().is_some_and(|record| record.role == Role::Standby);
                    assert!(result.is_err() || is_retired, "{}", world.trace());
                }
            });
        }
    }
}

#[test]
fn the_source_takes_its_guest_back_if_the_destination_dies_before_it_runs() {
    with_each_fault(&beginnings()[1], Goal::Move, |mut world, fault, _| {
        let is_leaving =
            world.hosts[0].record.as_ref().is_some_and(|record| matches!(record.role, Role::Leaving(_)));
        if fault == Fault::Kill
            && is_leaving
            && world.hosts[1].domain.is_none_or(|domain| domain.state != State::Running)
        {
            let acknowledged = world.acknowledged;
            world.reboot(1);
            world.start_after_disaster(0).unwrap();
            assert!(world.acknowledged >= acknowledged, "{}", world.trace());
        }
    });
}

#[test]
fn a_primary_drops_its_note_of_a_standby_that_has_gone() {
    let mut world = beginnings().remove(1);
    assert_eq!(world.hosts[0].record.as_ref().unwrap().standbys.len(), 1);
    world.hosts[1].record.as_mut().unwrap().history = vec![7];
    assert!(world.run(Command::new(0, Goal::Sync)).unwrap_err().is_refusal);
    assert_eq!(world.hosts[0].record.as_ref().unwrap().standbys, []);
}

#[test]
fn a_dry_run_changes_nothing() {
    with_each_fault(&beginnings()[4], Goal::Move, |mut world, _, _| {
        // Only the guest's own writes continue.
        let state = |world: &World| {
            world.hosts.clone().map(|host| {
                (host.record, host.domain, host.disks.map(|disk| (disk.stage, disk.overlay.is_some())))
            })
        };
        let before = state(&world);
        drop(world.run(Command { is_dry_run: true, ..Command::new(0, Goal::Move) }));
        assert_eq!(state(&world), before);
    });
}

#[test]
fn random_commands_at_both_hosts_with_random_faults_keep_the_promises() {
    let first: u64 = std::env::var("DWCP_FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    for seed in first..first + 2000 {
        let mut random = Random::new(seed);
        let mut world = World::new(if seed % 4 == 0 { State::Off } else { State::Running });
        world.note(format!("seed {seed}"));
        for _ in 0..8 {
            let mut fault = || (random.below(45), Fault::ALL[random.below(Fault::ALL.len() as u64) as usize]);
            let faults = vec![fault(), fault()];
            let goal = [Goal::Sync, Goal::Move, Goal::Move][random.below(3) as usize];
            drop(world.run(Command { faults, ..Command::new(random.below(2) as usize, goal) }));
        }
        // One host finishes what it has begun, and then one of them can move the guest.
        let results = [0, 1, 0, 1].map(|near| (near, world.run(Command::new(near, Goal::Move))));
        let last = results.iter().rfind(|(_, result)| result.is_ok());
        assert!(matches!(last, Some((1, Ok(Outcome::Moved { .. })))), "{results:?}\n{}", world.trace());
        world.assert_at_rest(0);
    }
}
