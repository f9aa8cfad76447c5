//! Deterministic simulation of replicas in virtual time. A failing seed prints the command that replays it.
//!
//! `DWCP_CRDT_SEEDS` or `DWCP_SEEDS` sets the number of seeds, starting at `DWCP_FIRST_SEED`.
mod hostile;
mod mutants;
mod oracle;
#[path = "../../../consensus/tests/simulation/rng.rs"]
#[expect(dead_code, reason = "this simulator uses only some of the methods")]
mod rng;
mod star;
mod world;

use std::panic::catch_unwind;

use dwcp_crdt::Mutation;
use world::{Summary, World};

fn number(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(otherwise)
}

fn run(seed: u64, mutation: Option<Mutation>) -> Summary {
    World::new(seed, mutation).run()
}

#[test]
fn replicas_converge_under_faults() {
    let seeds = number("DWCP_CRDT_SEEDS", number("DWCP_SEEDS", 1000));
    let first = number("DWCP_FIRST_SEED", 0);
    let mut failed = Vec::new();
    let mut total = Summary::default();
    for seed in first..first + seeds {
        match catch_unwind(|| run(seed, None)) {
            Ok(summary) => total.add(&summary),
            Err(_) => {
                println!(
                    "DWCP_CRDT_SEED={seed} cargo test -p dwcp-crdt --test simulation replay -- --nocapture"
                );
                failed.push(seed);
            }
        }
    }
    println!("{seeds} histories: {total:?}");
    assert!(failed.is_empty(), "{} of {seeds} seeds failed: {failed:?}", failed.len());
    // Make sure that the histories exercise removals, state loss and full comparisons.
    let least = seeds / 2;
    assert!(total.removals > least && total.state_losses > least && total.compared > least, "{total:?}");
}

/// In these histories, every node that has dropped a replaced write loses its state.
#[test]
fn replicas_converge_if_a_removal_is_lost() {
    for seed in [2_375_366_105, 2_375_367_573, 2_375_372_889] {
        assert!(catch_unwind(|| run(seed, None)).is_ok(), "seed {seed}");
    }
}

#[test]
fn replay() {
    let seed = number("DWCP_CRDT_SEED", 1);
    let first = run(seed, None);
    println!("{first:?}");
    assert_eq!(first, run(seed, None), "a seed replays exactly");
}
