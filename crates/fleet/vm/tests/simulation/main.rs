//! Runs the shipped decisions against two model hosts, and cuts, kills or fails them at every step.
mod model;
mod sequences;

use dwcp_testkit::guests::sequence::Actor;
use dwcp_vm::decide::{End, Goal, Outcome, State};
use dwcp_vm::record::Role;
use model::{Command, Fault, World};

/// The guests and standbys with which a command may start.
fn beginnings() -> Vec<World> {
    let mut worlds = Vec::new();
    for state in [State::Running, State::Off] {
        let fresh = World::new(state, state == State::Off);
        let mut with_standby = fresh.clone();
        with_standby.run(Command::new(0, Goal::Sync)).unwrap();
        let mut returned = fresh.clone();
        returned.run(Command::new(0, Goal::Move)).unwrap();
        returned.run(Command::new(1, Goal::Move)).unwrap();
        worlds.extend([fresh, with_standby, returned]);
    }
    worlds
}

/// Calls `then` with each world in which one of the faults has met one command, and with the command's result.
fn with_each(
    faults: &[Fault],
    world: &World,
    goal: Goal,
    mut then: impl FnMut(World, Fault, Option<Outcome>),
) {
    for &fault in faults {
        for moment in 0.. {
            let mut world = world.clone();
            let result = world.run(Command { faults: vec![(moment, fault)], ..Command::new(0, goal) });
            if world.faults_left > 0 {
                assert!(moment > 0);
                break;
            }
            assert_eq!(world.broken, None, "{}", world.trace());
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
            with_each(&Fault::OWN, &world, goal, |world, fault, outcome| {
                assert!(
                    fault != Fault::Cut || outcome.is_some() || world.logins == 0,
                    "it has not finished unaided\n{}",
                    world.trace()
                );
                if fault == Fault::Interrupt && outcome.is_none() {
                    let [near, far] = &world.hosts;
                    let is_left =
                        near.state() != Some(State::Paused) && near.stored.is_some() && far.state().is_none();
                    assert!(is_left && near.view().overlays.is_empty(), "{}", world.trace());
                }
                if world.crashes > 0 {
                    assert!(
                        outcome.is_none() && world.trace().contains("QEMU has crashed"),
                        "{}",
                        world.trace()
                    );
                    assert_eq!(world.hosts[0].state(), Some(State::Running), "{}", world.trace());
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
    with_each(&[Fault::Kill], &beginnings()[1], Goal::Move, |world, _, _| {
        let faults = [Fault::Kill, Fault::Cut, Fault::NearReboots];
        with_each(&faults, &world, Goal::Move, |world, _, _| finish(world, Goal::Move));
    });
}

#[test]
fn no_other_program_breaks_a_promise_at_any_step() {
    let outside =
        [End::Near, End::Far].map(|end| Actor::ALL.map(|actor| Fault::Outside(end, actor))).concat();
    for world in [1, 4].map(|index| beginnings().remove(index)) {
        for goal in [Goal::Sync, Goal::Move] {
            let mut successes = 0;
            with_each(&outside, &world, goal, |_, _, outcome| successes += u32::from(outcome.is_some()));
            assert!(successes > 400, "{successes}");
        }
    }
}

#[test]
fn the_standby_starts_whenever_the_source_dies_and_is_never_overwritten() {
    for world in &beginnings()[1..3] {
        for goal in [Goal::Sync, Goal::Move] {
            with_each(&[Fault::NearReboots], world, goal, |mut world, _, _| {
                world.start_after_disaster(1).unwrap();
                let before = world.hosts[1].clone();
                // The old copy lacks the new one's writes, and the new one the old one's last.
                world.is_split = true;
                for goal in [Goal::Sync, Goal::Move] {
                    // The command is refused, unless it only notes that the move has taken place.
                    let result = world.run(Command { overwrites: true, ..Command::new(0, goal) });
                    assert!(!matches!(result, Ok(Outcome::Synced { .. })), "{}", world.trace());
                    assert_eq!(
                        (&world.hosts[1].record, world.hosts[1].state()),
                        (&before.record, before.state()),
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
    with_each(&[Fault::Kill], &beginnings()[1], Goal::Move, |mut world, _, _| {
        let is_leaving =
            world.hosts[0].record.as_ref().is_some_and(|record| matches!(record.role, Role::Leaving(_)));
        if is_leaving && world.hosts[1].state() != Some(State::Running) {
            let acknowledged = world.last_write();
            world.reboot(1);
            world.start_after_disaster(0).unwrap();
            assert!(world.last_write() >= acknowledged, "{}", world.trace());
        }
    });
}

#[test]
fn a_start_of_the_standby_that_a_move_has_left_is_a_conflict() {
    let mut world = beginnings().remove(0);
    world.run(Command::new(0, Goal::Move)).unwrap();
    world.is_split = true;
    world.start_after_disaster(0).unwrap();
    assert!(world.run(Command::new(1, Goal::Sync)).unwrap_err().message.contains("CONFLICT"));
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
    with_each(&Fault::OWN, &beginnings()[4], Goal::Move, |mut world, _, _| {
        let before = world.hosts.clone();
        drop(world.run(Command { is_dry_run: true, ..Command::new(0, Goal::Move) }));
        assert_eq!(world.hosts, before);
    });
}
