//! Seeded runs. `DWCP_FLEET_SEEDS` sets their number, and `DWCP_FIRST_SEED` the first. A single run prints its trace.
use std::collections::BTreeMap;

use dwcp_fleetsim::releases::{self, Report, previews};

/// Fails with the seeds of each violation, or if the runs lack one of the `situations`, which `seeds` runs must reach.
fn check_seeds(run: fn(u64, bool) -> Report, seeds: u64, situations: &[&str]) {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("DWCP_FIRST_SEED", 0);
    let count = number("DWCP_FLEET_SEEDS", seeds);
    let mut violations = BTreeMap::<&str, (String, Vec<u64>)>::new();
    let mut seen = BTreeMap::<&str, u64>::new();
    for seed in first..first + count {
        let report =
            std::panic::catch_unwind(|| run(seed, count == 1)).unwrap_or_else(|_| panic!("seed {seed}"));
        for (violation, example) in report.violations {
            violations.entry(violation).or_insert((example, Vec::new())).1.push(seed);
        }
        for (situation, times) in report.situations {
            *seen.entry(situation).or_default() += times;
        }
    }
    println!("{count} runs: {seen:?}");
    for (violation, (example, seeds)) in &violations {
        println!(
            "{violation}: {} seeds, such as {:?}\n    {example}",
            seeds.len(),
            &seeds[..seeds.len().min(8)]
        );
    }
    assert!(violations.is_empty(), "replay a run with DWCP_FIRST_SEED=N DWCP_FLEET_SEEDS=1");
    for situation in situations {
        assert!(count < seeds || seen.contains_key(situation), "the runs have no {situation}");
    }
}

#[test]
fn releases_keep_their_invariants() {
    let situations = [
        "returns",
        "halts",
        "lifted halts",
        "passed pauses",
        "holds",
        "undone edits",
        "listed failures",
        "suggested commands",
    ];
    check_seeds(releases::run, 200, &situations);
}

#[test]
fn the_sites_that_change_are_those_of_the_preview() {
    let in_each_state = |action| previews::STATES.map(|state| previews::situation(action, state));
    let drawn: Vec<String> = previews::ACTIONS.into_iter().flat_map(in_each_state).collect();
    let situations = drawn.iter().map(String::as_str).chain(["named switches", "named repairs"]);
    check_seeds(previews::run, drawn.len() as u64, &Vec::from_iter(situations));
}

#[test]
fn a_seed_determines_its_run() {
    for seed in 0..3 {
        assert_eq!(releases::run(seed, false), releases::run(seed, false));
    }
}
