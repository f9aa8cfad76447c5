//! Runs many seeds, each with its own scenario. A failing seed prints the command that replays it.
use std::panic::catch_unwind;

use dwcp_consensus::{Mutation, ProtocolKind};

use crate::number;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::world::{Summary, World};

/// A family of scenarios.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sweep {
    Pbft,
    Bullshark,
    /// Epoch changes proposed by the members: protocol switches and membership changes.
    Epochs,
    TPbft,
    ProBft,
    /// ProBFT with a realistic cluster size and no Byzantine members, so probable results must be correct.
    Forecasts,
    Raft,
    /// Epoch changes among all protocols, with only crash faults.
    CrashEpochs,
    /// 64 to 100 members.
    Many,
}

impl Sweep {
    const ALL: [Self; 9] = [
        Self::Pbft,
        Self::Bullshark,
        Self::Epochs,
        Self::TPbft,
        Self::ProBft,
        Self::Forecasts,
        Self::Raft,
        Self::CrashEpochs,
        Self::Many,
    ];

    /// This sweep's seeds per [`SEEDS`]. Expensive sweeps run fewer.
    fn share(self) -> u64 {
        match self {
            Self::Pbft | Self::Bullshark | Self::ProBft | Self::Raft => SEEDS,
            Self::Epochs | Self::TPbft | Self::CrashEpochs => 200,
            Self::Forecasts => 10,
            Self::Many => 2,
        }
    }

    /// The number of seeds to run, scaled from the environment's value or the default.
    fn seeds(self) -> u64 {
        match number("DWCP_CONSENSUS_SEEDS", number("DWCP_SEEDS", SEEDS)) {
            u64::MAX => u64::MAX,
            asked => asked.saturating_mul(self.share()).div_ceil(SEEDS),
        }
    }

    fn scenario(self, rng: &mut Rng) -> Scenario {
        match self {
            Self::Pbft => Scenario::new(ProtocolKind::Pbft, rng),
            Self::Bullshark => Scenario::new(ProtocolKind::Bullshark, rng),
            Self::Epochs => {
                let first = rng.pick(&[ProtocolKind::Pbft, ProtocolKind::Bullshark, ProtocolKind::ProBft]);
                Scenario::new(first, rng).with_switches(rng).with_few_samples(rng)
            }
            Self::CrashEpochs => {
                let first = rng.pick(&[ProtocolKind::Raft, ProtocolKind::ProBft]);
                Scenario::new(first, rng).without_byzantine(rng).with_switches(rng).with_few_samples(rng)
            }
            Self::Raft => Scenario::new(ProtocolKind::Raft, rng).without_byzantine(rng),
            Self::Forecasts => Scenario::new(ProtocolKind::ProBft, rng).with_crashing_leaders(rng),
            Self::ProBft => Scenario::new(ProtocolKind::ProBft, rng).with_samples(rng),
            Self::TPbft => Scenario::new(ProtocolKind::TPbft, rng).with_rotation(rng),
            Self::Many => {
                let protocols =
                    [ProtocolKind::Pbft, ProtocolKind::Bullshark, ProtocolKind::ProBft, ProtocolKind::TPbft];
                Scenario::new(rng.pick(&protocols), rng).with_many_members(rng)
            }
        }
    }
}

/// The default number of seeds for a sweep with a full share.
const SEEDS: u64 = 250;
/// One in this many seeds runs twice, to check that runs are deterministic.
const REPLAYED: u64 = 50;

pub(crate) fn run(sweep: Sweep, seed: u64, mutation: Option<Mutation>) -> Summary {
    let mut rng = Rng::new(seed);
    let mut scenario = sweep.scenario(&mut rng);
    scenario.mutation = mutation;
    World::new(scenario, rng).run()
}

fn run_with_replay_check(sweep: Sweep, seed: u64) -> Summary {
    let summary = run(sweep, seed, None);
    if seed.is_multiple_of(REPLAYED) {
        assert_eq!(summary, run(sweep, seed, None), "a seed replays exactly");
    }
    summary
}

fn sweep(protocol: Sweep) {
    let seeds = protocol.seeds();
    // The first seed is scaled like the number of seeds, so that consecutive ranges leave no gaps.
    let first = number("DWCP_FIRST_SEED", 0).saturating_mul(protocol.share()) / SEEDS;
    let mut failed = Vec::new();
    let mut total = Summary::default();
    for seed in first..first.saturating_add(seeds) {
        if seeds == u64::MAX && seed.is_multiple_of(1000) {
            println!("{protocol:?}, at seed {seed}: {} failed", failed.len());
        }
        match catch_unwind(|| run_with_replay_check(protocol, seed)) {
            Ok(summary) => total.add(&summary),
            Err(_) => {
                println!(
                    "DWCP_CONSENSUS_PROTOCOL={protocol:?} DWCP_CONSENSUS_SEED={seed} cargo test -p dwcp-consensus --test simulation replay -- --nocapture"
                );
                failed.push(seed);
            }
        }
    }
    println!("{protocol:?}, {seeds} seeds: {total:?}");
    assert!(failed.is_empty(), "{} of {seeds} seeds failed: {failed:?}", failed.len());
}

#[test]
fn pbft_is_safe_and_live() {
    sweep(Sweep::Pbft);
}

#[test]
fn bullshark_is_safe_and_live() {
    sweep(Sweep::Bullshark);
}

#[test]
fn epochs_lose_and_repeat_nothing() {
    sweep(Sweep::Epochs);
}

#[test]
fn t_pbft_is_safe_and_live() {
    sweep(Sweep::TPbft);
}

#[test]
fn probft_is_safe_and_live() {
    sweep(Sweep::ProBft);
}

#[test]
fn probable_results_match_the_final_order() {
    sweep(Sweep::Forecasts);
}

#[test]
fn raft_is_safe_and_live() {
    sweep(Sweep::Raft);
}

#[test]
fn epochs_of_all_protocols_lose_and_repeat_nothing() {
    sweep(Sweep::CrashEpochs);
}

#[test]
fn large_clusters_are_safe_and_live() {
    sweep(Sweep::Many);
}

/// In these scenarios, the disks need longer for a commit than the configured leader timeout.
#[test]
fn slow_disks_do_not_cause_a_view_change_after_every_block() {
    for (sweep, seed) in [(Sweep::CrashEpochs, 1_900_292_973), (Sweep::ProBft, 2_375_366_058)] {
        let summary = run(sweep, seed, None);
        // The count is the sum over about ten replicas.
        assert!(summary.leaders_given_up < 2 * summary.position, "{summary:?}");
    }
}

#[test]
fn replay() {
    let seed = number("DWCP_CONSENSUS_SEED", 1);
    let protocol = std::env::var("DWCP_CONSENSUS_PROTOCOL").unwrap_or_default();
    let protocol = Sweep::ALL.into_iter().find(|kind| format!("{kind:?}") == protocol).unwrap_or(Sweep::Pbft);
    println!("{:?}", protocol.scenario(&mut Rng::new(seed)));
    let first = run(protocol, seed, None);
    println!("{first:?}");
    assert_eq!(first, run(protocol, seed, None), "a seed replays exactly");
}
