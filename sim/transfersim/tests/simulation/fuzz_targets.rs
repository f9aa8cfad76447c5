//! Runs the targets of `cargo xtask fuzz` as an ordinary test, on their seeds and on mutations of them.
//! `DWCP_DECODER_ROUNDS` sets the number of rounds.
#[path = "../../../../fuzz/src/targets.rs"]
mod targets;

use dwcp_transfersim::Rng;
use dwcp_transfersim::mutate;
use targets::TARGETS;

#[test]
fn every_target_survives_its_seeds_and_their_mutations() {
    let rounds = std::env::var("DWCP_DECODER_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(300);
    for target in TARGETS {
        let mut rng = Rng::new(9);
        let seeds = (target.seeds)();
        assert!(!seeds.is_empty(), "{}", target.name);
        for seed in &seeds {
            (target.run)(seed);
            for _ in 0..rounds {
                (target.run)(&mutate(&mut rng, seed));
            }
        }
    }
}
