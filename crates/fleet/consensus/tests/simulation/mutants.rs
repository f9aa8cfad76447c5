//! Mutation testing: the sweeps must detect each deliberate protocol bug.
use std::panic::{catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::thread;

use dwcp_consensus::Mutation;

use crate::sweep::{Sweep, run};

/// Seeds after which a bug counts as missed.
const SEEDS: u64 = 600;

/// Returns a seed that detects the bug, or `None` if none within the limit does. `hint`, a seed known to detect it, is
/// tried first.
fn found_by(protocol: Sweep, mutation: Mutation, hint: u64) -> Option<u64> {
    let seeds = crate::number("DWCP_CONSENSUS_MUTANT_SEEDS", SEEDS);
    let finds = move |seed: &u64| catch_unwind(|| run(protocol, *seed, Some(mutation))).is_err();
    let search = move || std::iter::once(hint).chain(0..seeds).find(finds);
    let thread = thread::Builder::new().name(SILENT.into()).spawn(search).expect("a thread");
    thread.join().expect("failures are caught")
}

/// Panics in threads with this name are expected, so they are not printed.
const SILENT: &str = "mutant";

fn silence_expected_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default_hook = take_hook();
        set_hook(Box::new(move |panic| {
            if thread::current().name() != Some(SILENT) {
                default_hook(panic);
            }
        }));
    });
}

fn all_are_found(protocol: Sweep, mutations: &[(Mutation, u64)]) {
    silence_expected_panics();
    let found = mutations.iter().map(|(mutation, hint)| (*mutation, found_by(protocol, *mutation, *hint)));
    let found: Vec<_> = found.collect();
    println!("{protocol:?}, seed that found the bug: {found:?}");
    let missed: Vec<_> = found.iter().filter(|(_, seed)| seed.is_none()).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn bugs_in_pbft_are_found() {
    let bugs = [
        (Mutation::UncertifiedBatches, 2),
        (Mutation::AppliesRepeated, 0),
        (Mutation::CheckpointUncompared, 7),
        (Mutation::PrepareQuorumSmall, 0),
        (Mutation::CommitQuorumSmall, 12),
        (Mutation::VotesUnpersisted, 21),
        (Mutation::PreparedUnpersisted, 25),
        (Mutation::LostVotesAtOnce, 119),
        (Mutation::ViewChangeForgets, 7),
        (Mutation::PreparedUnchecked, 17),
        (Mutation::LowestViewWins, 1243),
        (Mutation::NewViewDropsLast, 35),
    ];
    all_are_found(Sweep::Pbft, &bugs);
}

/// `ParentsUncounted`, `CommitSupportSmall`, `LeaderPathUnchecked` and `LeadersSkipped` need DAGs that sweeps rarely
/// generate, so unit tests of the commit rule cover them. The state transfer tests cover `SnapshotUnchecked`.
#[test]
fn bugs_in_bullshark_are_found() {
    let bugs = [
        (Mutation::HeaderUnpersisted, 4),
        (Mutation::VotesUnpersisted, 100),
        (Mutation::VotesTwice, 0),
        (Mutation::HeaderQuorumSmall, 0),
        (Mutation::ParentsUnawaited, 2),
        (Mutation::VerticesUnchecked, 0),
        (Mutation::LostVotesAtOnce, 52),
    ];
    all_are_found(Sweep::Bullshark, &bugs);
}

/// A unit test covers `OriginUnchecked`, because few runs fetch an initial state from a peer.
#[test]
fn bugs_between_epochs_are_found() {
    let bugs = [
        (Mutation::EndIgnored, 0),
        (Mutation::EpochUnbound, 0),
        (Mutation::SessionsForgotten, 0),
        (Mutation::EndUnproven, 5),
    ];
    all_are_found(Sweep::Epochs, &bugs);
}

#[test]
fn bugs_in_t_pbft_are_found() {
    let bugs = [(Mutation::TrustsItself, 0), (Mutation::SessionsForgotten, 2)];
    all_are_found(Sweep::TPbft, &bugs);
}

#[test]
fn bugs_in_probft_are_found() {
    let bugs = [
        (Mutation::SubblockUnpersisted, 511),
        (Mutation::RandomProofUnchecked, 0),
        (Mutation::SampleUnchecked, 0),
        (Mutation::SampledQuorumSmall, 0),
    ];
    all_are_found(Sweep::ProBft, &bugs);
    all_are_found(Sweep::Forecasts, &[(Mutation::ReportsNothing, 0)]);
}

/// The failover tests cover `VotesUnpersisted`.
#[test]
fn bugs_in_raft_are_found() {
    let bugs = [
        (Mutation::PreparedUnpersisted, 4),
        (Mutation::CommitQuorumSmall, 4),
        (Mutation::ElectsAnybody, 8),
        (Mutation::AppendsBlindly, 0),
    ];
    all_are_found(Sweep::Raft, &bugs);
}
