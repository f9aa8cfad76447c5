//! Runs whole rollouts on seeded workloads in virtual time, to count false and missed rollbacks. The environment
//! variable `DWCP_ROLLOUT_RUNS` raises the number of runs per case; docs/benchmarks/rollout.md has the results.
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rand_distr::{Distribution as _, StandardNormal};

use super::state::tests::rollout;
use super::{Baseline, Comparison, Controller, Event, GoodputSample, GoodputStrata, Phase, Profile, Tally};

/// What a change does to a transfer.
#[derive(Debug, Clone, Copy)]
struct Effect {
    errors: f64,
    slow: f64,
    goodput: f64,
}

const HARMLESS: Effect = Effect { errors: 0.0, slow: 0.0, goodput: 1.0 };
const MEMBERS: usize = 8;

/// A member's usual behaviour. Members differ widely, and a fifth of them have an unreliable peer.
struct Member {
    log_goodput: f64,
    errors: f64,
}

fn normal(random: &mut StdRng) -> f64 {
    StandardNormal.sample(random)
}

impl Member {
    /// `load` is the logarithm of a factor that affects the goodput of both groups.
    fn transfer(
        &self,
        random: &mut StdRng,
        effect: Effect,
        load: f64,
        tally: &mut Tally,
        samples: &mut GoodputStrata,
    ) {
        let has_failed = random.random_bool(self.errors + effect.errors);
        tally.errors.count(has_failed);
        tally.slow.count(random.random_bool(0.005 + effect.slow));
        if !has_failed {
            let bytes_per_s = effect.goodput * (self.log_goodput + load + 0.7 * normal(random)).exp();
            tally.count_goodput(bytes_per_s);
            samples.count(GoodputSample { peer: String::new(), size_bytes: 1 << 30, bytes_per_s });
        }
    }
}

/// One automatic rollout of the profile `v3`, with a transfer every 30 s somewhere in the fleet. Returns its last phase.
fn run(seed: u64, is_of_nodes: bool, effect: Effect) -> Phase {
    let random = &mut StdRng::seed_from_u64(seed);
    let member = |_| Member {
        log_goodput: 16.0 + normal(random),
        errors: if random.random_bool(0.2) { 0.03 } else { 0.002 },
    };
    let mut members = Vec::from_iter((0..MEMBERS).map(member));
    let mut baselines = Vec::new();
    for member in &mut members {
        let mut tally = Tally::default();
        let mut goodput = GoodputStrata::default();
        (0..300).for_each(|_| member.transfer(random, HARMLESS, 0.0, &mut tally, &mut goodput));
        baselines.push(Baseline { errors: tally.errors, slow: tally.slow, goodput });
        member.log_goodput += 0.1 * normal(random);
    }
    let profile = Profile { is_automatic: true, ..Profile::named("v3").unwrap() };
    let mut state = rollout(profile, if is_of_nodes { MEMBERS } else { 0 });
    let mut now = Duration::ZERO;
    while state.phase == Phase::Running {
        let canaries = Vec::from_iter(state.canaries().iter().map(|name| name.parse::<usize>().unwrap()));
        let (mut controller, mut tallies) = (Controller::new(now), [Comparison::default(); MEMBERS]);
        let mut samples = vec![GoodputStrata::default(); MEMBERS];
        state = loop {
            now += Duration::from_secs(30);
            let load = 0.3 * (now.as_secs_f64() / 86_400.0 * std::f64::consts::TAU).sin();
            let index = random.random_range(0..MEMBERS);
            let is_canary = if is_of_nodes {
                canaries.contains(&index)
            } else {
                random.random_range(0..100) < state.percent()
            };
            let Comparison { canary, control } = &mut tallies[index];
            let (effect, tally) = if is_canary { (effect, canary) } else { (HARMLESS, control) };
            members[index].transfer(random, effect, load, tally, &mut samples[index]);
            if is_of_nodes {
                *tally = tally.relative_to(&baselines[index], &samples[index]);
            }
            let mut sum = Comparison::default();
            for own in &tallies {
                sum.canary = sum.canary + own.canary;
                sum.control = sum.control + own.control;
            }
            let sum = sum.at_step(&state);
            if let Some((action, text)) = controller.poll(now, &state, &sum) {
                break state.apply(action, Event { at_ms: 0, member: String::new(), text }, &sum).unwrap();
            }
        };
    }
    state.phase
}

#[test]
fn harmful_changes_are_rolled_back_and_harmless_ones_are_not() {
    let runs: u64 = std::env::var("DWCP_ROLLOUT_RUNS").map_or(4, |runs| runs.parse().unwrap());
    // Small effects are only reported, because they are near the limit of what the data can show.
    for (name, effect, is_harmful) in [
        ("harmless", HARMLESS, Some(false)),
        ("5 % more errors", Effect { errors: 0.05, ..HARMLESS }, Some(true)),
        ("2 % more errors", Effect { errors: 0.02, ..HARMLESS }, None),
        ("5 % more slow transfers", Effect { slow: 0.05, ..HARMLESS }, Some(true)),
        ("half the goodput", Effect { goodput: 0.5, ..HARMLESS }, Some(true)),
        ("20 % less goodput", Effect { goodput: 0.8, ..HARMLESS }, None),
    ] {
        for is_of_nodes in [false, true] {
            let ends = Vec::from_iter((0..runs).map(|seed| run(seed, is_of_nodes, effect)));
            let share = |phase| ends.iter().filter(|end| **end == phase).count() as f64 / runs as f64;
            let [undone, paused, complete] = [Phase::RolledBack, Phase::Paused, Phase::Complete].map(share);
            println!(
                "{name}, nodes {is_of_nodes}: rolled back {undone}, paused {paused}, complete {complete}"
            );
            match is_harmful {
                Some(true) => assert!(complete <= 0.05 && undone >= 0.5, "{name}"),
                Some(false) => assert!(undone <= 0.05 && complete >= 0.5, "{name}"),
                None => {}
            }
        }
    }
}
