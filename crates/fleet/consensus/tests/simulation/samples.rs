//! Compares ProBFT's sampling with the bounds in the paper (Avelãs et al., PODC 2024): how often replicas decide with
//! silent or Byzantine members, and the message count relative to PBFT.
use dwcp_consensus::{
    ByzantineBehaviour, Committee, Crypto, MILLISECOND, ProtocolKind, ReplicaId, Sampling, SamplingRule,
};

use crate::keys::{SignedStatements, SimulatedKeys};
use crate::rng::Rng;
use crate::scenario::{Fault, Scenario};
use crate::trust::quiet;
use crate::world::World;

/// The number of simulated views per table row.
const VIEWS: u64 = 2000;

/// The sample of a member's vote in a phase. A view has two phases.
fn recipients(sampling: &Sampling, committee: &Committee, voter: usize, phase: u64) -> Vec<ReplicaId> {
    let keys = SimulatedKeys::new(ReplicaId(voter as u16), SignedStatements::default());
    let (output, _) = keys.random(&phase.to_le_bytes());
    sampling.draw(&output, committee)
}

/// How many votes each member gets in a phase.
fn votes(
    sampling: &Sampling,
    committee: &Committee,
    voters: impl Iterator<Item = usize>,
    phase: u64,
) -> Vec<usize> {
    let mut votes = vec![0; committee.members().len()];
    let received = voters.flat_map(|voter| recipients(sampling, committee, voter, phase));
    received.for_each(|recipient| votes[usize::from(recipient.0)] += 1);
    votes
}

/// The fraction of correct members that do not decide, and the fraction of views in which at least one does not.
fn misses(sampling: &Sampling, committee: &Committee, silent: usize) -> (f64, f64) {
    let correct = silent..committee.members().len();
    let (mut missed, mut incomplete) = (0, 0);
    for view in 0..VIEWS {
        // Only prepared members send commit votes.
        let prepared = votes(sampling, committee, correct.clone(), 2 * view);
        let voters = correct.clone().filter(|at| prepared[*at] >= sampling.quorum);
        let commits = votes(sampling, committee, voters, 2 * view + 1);
        let without = commits[silent..].iter().filter(|count| **count < sampling.quorum).count();
        missed += without;
        incomplete += usize::from(without > 0);
    }
    (missed as f64 / (VIEWS as usize * correct.len()) as f64, incomplete as f64 / VIEWS as f64)
}

/// The Chernoff bound on a member receiving less than a quorum of the `correct` votes, each of which reaches it with
/// probability `sample / members`.
fn chernoff(sampling: &Sampling, members: usize, correct: usize) -> f64 {
    let mean = (correct * sampling.sample) as f64 / members as f64;
    let short = (1.0 - (sampling.quorum as f64 - 1.0) / mean).max(0.0);
    (-short * short * mean / 2.0).exp()
}

#[test]
fn samples_decide_within_the_chernoff_bound() {
    println!("{VIEWS} views each, a third silent; members that do not decide");
    println!("members silent quorum sample     measured  bound for two phases  not all  votes to PBFT's");
    for (members, silent) in [(31, 10), (64, 21), (100, 33), (100, 20), (128, 42)] {
        let sampling = Sampling::of(members, &SamplingRule::default()).expect("sampled");
        let committee = Committee::of_all(members as u16).expect("valid");
        let (missed, incomplete) = misses(&sampling, &committee, silent);
        let bound = (2.0 * chernoff(&sampling, members, members - silent)).min(1.0);
        let messages = (members - 1) + 2 * members * sampling.sample;
        let share = messages as f64 / (2 * members * (members - 1)) as f64;
        println!(
            "{members:7} {silent:6} {:6} {:6}  {missed:11.5}  {bound:20.5}  {incomplete:7.3}  {share:15.2}",
            sampling.quorum, sampling.sample
        );
        assert!(missed <= bound, "{members}: {missed} of the members do not decide, the bound is {bound}");
        assert!(missed < 0.01, "{members}: {missed}");
    }
}

/// The outcome of views in which the leader sends conflicting subblocks to the two halves of the correct members. The
/// other Byzantine members vote for both, and cannot predict the samples.
#[derive(Default)]
struct EquivocationOutcome {
    /// Correct members that did not detect the equivocation, because no vote from the other half reached them.
    deceived: usize,
    /// Views in which both subblocks were decided.
    split: usize,
}

fn equivocating(sampling: &Sampling, committee: &Committee, byzantine: usize) -> EquivocationOutcome {
    let correct = byzantine..committee.members().len();
    let mut outcome = EquivocationOutcome::default();
    for view in 0..VIEWS {
        let halves = [0, 1].map(|half| correct.clone().filter(move |member| member % 2 == half));
        // A vote carries the leader's signature, so one vote from the other half reveals the equivocation.
        let [first, second] = halves.clone().map(|half| votes(sampling, committee, half, 2 * view));
        let byzantine_prepares = votes(sampling, committee, 0..byzantine, 2 * view);
        let byzantine_commits = votes(sampling, committee, 0..byzantine, 2 * view + 1);
        let decided =
            [(&first, &second), (&second, &first)].into_iter().zip(halves).map(|((own, other), half)| {
                let deceived: Vec<_> = half.filter(|member| other[*member] == 0).collect();
                outcome.deceived += deceived.len();
                let prepared = deceived
                    .iter()
                    .filter(|member| own[**member] + byzantine_prepares[**member] >= sampling.quorum);
                let commits = votes(sampling, committee, prepared.copied(), 2 * view + 1);
                deceived.iter().any(|member| commits[*member] + byzantine_commits[*member] >= sampling.quorum)
            });
        outcome.split += usize::from(decided.filter(|decided| *decided).count() == 2);
    }
    outcome
}

/// The paper guarantees agreement in a view with probability `1 - exp(-Θ(√n))`. With samples of `o * l * √n`, a member
/// misses the votes of all `h` members of the other half with probability below `exp(-o * l * h / √n)`. With the
/// default sample size, misses are too rare to observe, so this test uses small samples.
#[test]
fn undetected_equivocation_stays_within_the_bound() {
    println!("{VIEWS} views each, the leader equivocates; correct members that do not notice");
    println!("members   byz quorum sample     measured        bound  views with two decisions");
    let usual = SamplingRule::default();
    let small = |quorum_per_root| SamplingRule { quorum_per_root, sample_per_quorum: 120, ..usual };
    let rows = [
        (31, 10, usual),
        (100, 33, usual),
        (100, 20, small(50)),
        (100, 20, small(100)),
        (128, 42, small(50)),
    ];
    for (members, byzantine, rule) in rows {
        let sampling = Sampling::of(members, &rule).expect("sampled");
        let committee = Committee::of_all(members as u16).expect("valid");
        let outcome = equivocating(&sampling, &committee, byzantine);
        let correct = members - byzantine;
        let measured = outcome.deceived as f64 / (VIEWS as usize * correct) as f64;
        let bound = (-((correct / 2 * sampling.sample) as f64) / members as f64).exp();
        println!(
            "{members:7} {byzantine:5} {:6} {:6}  {measured:11.6}  {bound:11.2e}  {:24}",
            sampling.quorum, sampling.sample, outcome.split
        );
        assert!(measured <= bound, "{members}: {measured} of the members are deceived, the bound is {bound}");
        assert!(rule != usual || outcome.split == 0, "conflicting subblocks were decided in one view");
    }
}

/// With the paper's sample sizes, most members fail to decide if a third are silent.
#[test]
fn smaller_samples_are_not_enough_with_a_third_silent() {
    let rule = SamplingRule { sample_per_quorum: 170, ..SamplingRule::default() };
    let sampling = Sampling::of(100, &rule).expect("sampled");
    assert_eq!((sampling.quorum, sampling.sample), (20, 34));
    let (missed, _) = misses(&sampling, &Committee::of_all(100).expect("valid"), 33);
    println!("with samples of 34 of 100 members, 33 silent: {missed:.2} do not decide");
    assert!(missed > 0.5, "{missed}");
}

/// With a hundred replicas, a third of them silent, probable results are produced and match the final order.
#[test]
fn a_hundred_members_decide_by_samples_while_a_third_is_silent() {
    let mut scenario: Scenario = quiet(ProtocolKind::ProBft, 100, None);
    let silent = ByzantineBehaviour { silent: true, ..ByzantineBehaviour::default() };
    scenario.byzantine = (67..100).map(|fault| (fault, Fault::Byzantine(silent))).collect();
    (scenario.transactions, scenario.pause, scenario.block_batches) = (12, 5 * MILLISECOND, 64);
    scenario.delay_min = MILLISECOND;
    scenario.delay_max = 2 * MILLISECOND;
    let summary = World::new(scenario, Rng::new(5)).run();
    println!("{summary:?}");
    assert!(summary.forecasts > 60, "most of 67 correct replicas forecast");
    assert_eq!(summary.false_forecasts, 0);
}
