//! Drawn sequences of commands, in which other programs and faults strike at any moment.
use dwcp_testkit::data::Random;
use dwcp_testkit::guests::sequence::{Actor, Sequence};
use dwcp_vm::decide::{End, Goal, Outcome, State};
use dwcp_vm::record::Role;

use crate::model::{Command, Fault, Flaw, World};

/// Plays the sequence that the tests with libvirt play too. Every second seed adds faults and other commands.
fn play(seed: u64, flaw: Option<Flaw>, trace: Option<Vec<String>>) -> World {
    let sequence = Sequence::draw(seed);
    let mut random = Random::new(!seed);
    let mut world =
        World::new(if sequence.is_running { State::Running } else { State::Off }, sequence.has_chain);
    (world.flaw, world.trace) = (flaw, trace);
    if sequence.has_standby {
        world.run(Command::new(0, Goal::Sync)).unwrap();
    }
    for round in sequence.rounds {
        let near = world.owner();
        let mut command = Command::new(near, if round.is_move { Goal::Move } else { Goal::Sync });
        let length = if round.is_move { MOVE_MOMENTS } else { SYNC_MOMENTS };
        for event in round.events {
            let end = if event.is_far { End::Far } else { End::Near };
            command.faults.push((event.percent * length / 100, Fault::Outside(end, event.actor)));
        }
        if seed % 2 == 1 {
            for _ in 0..=random.below(2) {
                let fault = Fault::OWN[random.below(Fault::OWN.len() as u64) as usize];
                command.faults.push((random.below(length), fault));
            }
        }
        drop(world.run(command));
        if seed % 2 == 1 {
            between_commands(&mut world, &mut random);
        }
    }
    world
}

/// Other programs act, a start of the standby fails, and the timer of the other host elapses.
fn between_commands(world: &mut World, random: &mut Random) {
    for _ in 0..random.below(3) {
        world.act(random.below(2) as usize, Actor::ALL[random.below(Actor::ALL.len() as u64) as usize]);
        world.advance();
    }
    let other = 1 - world.owner();
    if random.below(2) == 0 && world.hosts[other].state().is_none() {
        world.hosts[other].lacks_medium = true;
        world.start_after_disaster(other).unwrap_err();
        world.hosts[other].lacks_medium = false;
    }
    if random.below(2) == 0 {
        drop(world.run(Command::new(other, Goal::Sync)));
    }
}

/// Once nothing disturbs it, and the operator has followed the messages, the guest moves.
fn recover(world: &mut World) -> Option<usize> {
    for _ in 0..5 {
        let near = world.owner();
        if world.hosts[near].saved.is_some() {
            world.act(near, Actor::Start);
        }
        // A guest that was saved during the pause of a migration returns paused.
        if world.hosts[near].record.as_ref().is_some_and(|record| record.role == Role::Primary) {
            world.hosts[near].process.iter_mut().for_each(|process| process.is_paused = false);
        }
        let is_at_rest = world.hosts[near].record.as_ref().is_none_or(|record| !record.has_overlays);
        if is_at_rest {
            world.remove_unused_overlays();
        }
        if let Ok(Outcome::Moved { .. }) = world.run(Command::new(near, Goal::Move)) {
            return Some(1 - near);
        }
    }
    None
}

#[test]
fn at_most_one_copy_runs_and_has_every_write_whatever_else_happens() {
    let setting = |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let first: u64 = setting("DWCP_FIRST_SEED", 0);
    for seed in first..first + setting("DWCP_SEQUENCES", 600) {
        let mut world = play(seed, None, None);
        let owner = recover(&mut world);
        if world.broken.is_some() || owner.is_none() {
            let mut world = play(seed, None, Some(Vec::new()));
            recover(&mut world);
            panic!("seed {seed}: {}\n{}", world.broken.unwrap_or("the guest cannot move"), world.trace());
        }
        world.note(|| format!("seed {seed}"));
        world.assert_at_rest(owner.unwrap());
    }
}

#[test]
fn the_sequences_find_each_fault_of_the_last_release() {
    for (flaw, promise) in Flaw::ALL {
        let found = (0..5000).find(|seed| play(*seed, Some(flaw), None).broken == Some(promise));
        println!("{flaw:?}: seed {found:?}");
        assert!(found.is_some(), "{flaw:?}");
    }
}

#[test]
fn the_drawn_moments_span_a_whole_command() {
    for (goal, length) in [(Goal::Move, MOVE_MOMENTS), (Goal::Sync, SYNC_MOMENTS)] {
        let mut world = World::new(State::Running, false);
        world.run(Command::new(0, Goal::Sync)).unwrap();
        world.run(Command::new(0, goal)).unwrap();
        assert_eq!(world.moments, length);
    }
}

const MOVE_MOMENTS: u64 = 52;
const SYNC_MOMENTS: u64 = 31;
