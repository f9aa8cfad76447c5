//! Checks the results in docs/benchmarks/consensus.md that need too many machines or too much time to measure directly:
//! committee sizes, long RTTs, crashed and Byzantine leaders, and an hour of Bullshark. The tests run in virtual time,
//! so they are deterministic.
use dwcp_consensus::{
    Began, ByzantineBehaviour, Config, EpochConfig, Key, MILLISECOND, Member, ProtocolKind, ReplicaId,
    Rotation, Stage, Time,
};

use crate::cluster::{Cluster, Conditions, quantile};
use crate::scenario::SECOND;

fn epoch_config(protocol: ProtocolKind, members: u16, seats: Option<u16>) -> EpochConfig {
    let member =
        |number| Member { replica: ReplicaId(number), keys: Default::default(), about: [][..].into() };
    let rotation = seats.map(|seats| Rotation { positions: 1 << 40, seats });
    EpochConfig::new(0, protocol, (0..members).map(member).collect(), rotation).expect("valid")
}

const QUIET: Conditions = Conditions {
    delay: MILLISECOND,
    client_delay: 0,
    byzantine: (0, HONEST),
    in_flight: 0,
    payload_bytes: 512,
};
const HONEST: ByzantineBehaviour = ByzantineBehaviour {
    silent: false,
    withholds_from: 0,
    equivocates: false,
    half: 0,
    corrupts: false,
    echoes: false,
    accomplices: 0,
    fabricates: false,
    poisons: false,
    replays: false,
    forges_commands: false,
};

fn milliseconds(time: Time) -> f64 {
    time as f64 / MILLISECOND as f64
}

/// Transactions per second on the slowest of the given machines, under saturating load.
fn rate(cluster: &mut Cluster, among: &[ReplicaId], warm: Time, window: Time) -> f64 {
    let slowest = |cluster: &Cluster| {
        let applied = among.iter().map(|member| cluster.machines[usize::from(member.0)].applied);
        applied.min().unwrap_or(0)
    };
    cluster.run(cluster.now + warm);
    let before = slowest(cluster);
    cluster.run(cluster.now + window);
    (slowest(cluster) - before) as f64 * 1e9 / window as f64
}

/// One position per hundred transactions of 256 bytes, as in the papers.
fn small_blocks(config: &mut Config) {
    config.batch_bytes_max = 100 * (256 + 20) + 14;
    config.block_batches_max = 1;
}

/// Compares PBFT with all members voting, a committee drawn by trust, and a fixed committee as the control. Batches,
/// machines and CPU costs are the same.
#[test]
fn a_committee_of_ten_orders_faster_than_all_members() {
    println!("members  who votes                tx/s  ratio");
    for (members, in_flight, window) in [(16, 400, SECOND), (100, 100, SECOND / 2)] {
        let conditions = Conditions { in_flight, payload_bytes: 256, ..QUIET };
        let mut rates = Vec::new();
        let fixed = {
            let mut epoch_config = epoch_config(ProtocolKind::Pbft, members, None);
            epoch_config.committee.truncate(10);
            epoch_config
        };
        let all = epoch_config(ProtocolKind::Pbft, members, None);
        let trusted = epoch_config(ProtocolKind::TPbft, members, Some(10));
        for (name, epoch_config) in
            [("all (PBFT)", all), ("10, drawn by trust", trusted), ("10, always the same", fixed)]
        {
            let mut cluster = Cluster::new(&epoch_config, conditions, small_blocks);
            rates.push(rate(&mut cluster, &epoch_config.committee, window, window));
            let rate = rates[rates.len() - 1];
            println!("{members:7}  {name:20} {rate:8.0}  {:5.2}", rate / rates[0]);
        }
        assert!(rates[1] >= 1.26 * rates[0], "{rates:?}");
        assert!(
            (0.8..1.25).contains(&(rates[1] / rates[2])),
            "the size of the committee is what matters: {rates:?}"
        );
    }
}

/// Client latency with 10 ms between machines, at a voter and at a follower, each with a local client and one 10 ms
/// away.
#[test]
fn t_pbft_answers_clients_of_all_members_soon() {
    let epoch_config = epoch_config(ProtocolKind::TPbft, 100, Some(10));
    let (votes, follows): (Vec<_>, Vec<_>) = epoch_config
        .members
        .iter()
        .map(|member| member.replica)
        .partition(|member| epoch_config.committee.contains(member));
    println!("T-PBFT, 10 of 100 vote, 10 ms one way; a client's p50 and p99 in ms");
    for (who, members, client_delay, most) in [
        ("local client of a voter", &votes, 0, 60),
        ("local client of a follower", &follows, 0, 70),
        ("10 ms from a voter", &votes, 10 * MILLISECOND, 80),
        ("10 ms from a follower", &follows, 10 * MILLISECOND, 90),
    ] {
        let conditions = Conditions { delay: 10 * MILLISECOND, client_delay, ..QUIET };
        let mut cluster = Cluster::new(&epoch_config, conditions, |_| {});
        for turn in 0..200 {
            cluster.run(cluster.now + 37 * MILLISECOND);
            cluster.submit(members[turn % members.len()].0.into());
        }
        cluster.run(cluster.now + SECOND);
        let latencies = cluster.machines.iter().flat_map(|machine| machine.latencies.iter().copied());
        let mut latencies: Vec<_> = latencies.collect();
        let (p50, p99) = (quantile(&mut latencies, 500), quantile(&mut latencies, 990));
        println!("  {who:32} {:5.1} {:5.1}", milliseconds(p50), milliseconds(p99));
        assert_eq!(latencies.len(), 200);
        assert!(p50 < most * MILLISECOND, "{who}: {p50}");
        assert!(p99 < (most + 40) * MILLISECOND, "{who}: {p99}, a client waited for a checkpoint");
    }
}

/// A follower finishes an epoch after the voters have moved on. That must not stall its clients, or the next committee
/// if it joins.
#[test]
fn committee_rotation_does_not_stall_clients() {
    let mut epoch_config = epoch_config(ProtocolKind::TPbft, 16, Some(10));
    epoch_config.rotation = Some(Rotation { positions: 64, seats: 10 });
    let mut cluster = Cluster::new(&epoch_config, Conditions { delay: 10 * MILLISECOND, ..QUIET }, |_| {});
    for turn in 0..400 {
        cluster.run(cluster.now + 20 * MILLISECOND);
        cluster.submit(turn % 16);
    }
    cluster.run(cluster.now + 2 * SECOND);
    let epochs = cluster.machines[0].began.len();
    let latencies = cluster.machines.iter().flat_map(|machine| machine.latencies.iter().copied());
    let mut latencies: Vec<_> = latencies.collect();
    let (p50, most) = (quantile(&mut latencies, 500), quantile(&mut latencies, 1000));
    println!(
        "T-PBFT, 10 of 16 vote, {epochs} committees in 8 s, 10 ms one way: p50 {:.0} ms, at most {:.0} ms",
        milliseconds(p50),
        milliseconds(most)
    );
    assert!(epochs > 3 && latencies.len() == 400, "{epochs} epochs, {} answers", latencies.len());
    assert!(most < SECOND, "{most}");
}

/// Protocol messages per position with a hundred members.
#[test]
fn a_committee_of_ten_sends_a_hundredth_of_the_messages() {
    let count = |epoch_config: EpochConfig| {
        let mut cluster = Cluster::new(&epoch_config, QUIET, |_| {});
        for turn in 0..20 {
            cluster.submit(epoch_config.committee[turn % epoch_config.committee.len()].0.into());
            cluster.run(cluster.now + 50 * MILLISECOND);
        }
        let position =
            cluster.stats_of(epoch_config.committee[0].0.into()).expect("the replica is running").position;
        let each = |votes: u64| votes as f64 / position as f64;
        (each(cluster.votes), each(cluster.votes - cluster.votes_to_followers))
    };
    let (all, _) = count(epoch_config(ProtocolKind::Pbft, 100, None));
    let (with_followers, among) = count(epoch_config(ProtocolKind::TPbft, 100, Some(10)));
    let less = |votes: f64| 100.0 * (1.0 - votes / all);
    println!(
        "messages for each position, 100 members: PBFT {all:.0}; T-PBFT {among:.0} among its committee ({:.2} % less)",
        less(among)
    );
    println!(
        "  and {with_followers:.0} with those to the 90 that follow ({:.2} % less)",
        less(with_followers)
    );
    assert!(less(among) >= 99.0 && less(with_followers) >= 98.0);
}

/// Protocol messages per batch, with one batch every 10 ms: ProBFT's sampled votes plus finalization, against PBFT's
/// all-to-all votes.
#[test]
fn probft_sends_fewer_messages_than_pbft_with_100_members() {
    println!("messages for each batch: members, PBFT, ProBFT");
    for (members, most) in [(7, 1.05), (100, 0.65)] {
        let count = |protocol| {
            let mut cluster = Cluster::new(&epoch_config(protocol, members, None), QUIET, |_| {});
            for turn in 0..40 {
                cluster.submit(turn % usize::from(members));
                cluster.run(cluster.now + 10 * MILLISECOND);
            }
            cluster.run(cluster.now + SECOND);
            assert_eq!(cluster.machines[0].applied, 40);
            cluster.votes as f64 / 40.0
        };
        let [all, samples] = [ProtocolKind::Pbft, ProtocolKind::ProBft].map(count);
        println!("{members:7} {all:7.0} {samples:7.0}  {:.2}", samples / all);
        assert!(samples <= most * all, "{members}: {samples} and {all}");
    }
}

/// Three of ten committee members are silent, and later a fourth stops. T-PBFT has replaced the three by then. The
/// control, a fixed committee, loses its quorum.
#[test]
fn trust_replaces_silent_members() {
    let silent = ByzantineBehaviour { silent: true, ..HONEST };
    let mut trusted = epoch_config(ProtocolKind::TPbft, 16, Some(10));
    trusted.rotation = Some(Rotation { positions: 128, seats: 10 });
    let mut fixed = epoch_config(ProtocolKind::Pbft, 16, None);
    fixed.committee.clone_from(&trusted.committee);
    // Spare the first leader, because another test measures leader failure.
    let away: Vec<ReplicaId> = trusted.committee[1..4].to_vec();
    let byzantine = away.iter().map(|member| 1 << member.0).sum();
    let [submitter, stops] = [0, 5].map(|index| usize::from(trusted.committee[index].0));
    println!("10 of 16 vote, 3 of them silent; then one more stops");
    for (name, epoch_config) in [("drawn by trust", &trusted), ("always the same", &fixed)] {
        let mut cluster =
            Cluster::new(epoch_config, Conditions { byzantine: (byzantine, silent), ..QUIET }, |_| {});
        let mut applied = [0; 2];
        for part in &mut applied {
            let before = cluster.machines[submitter].applied;
            for _ in 0..400 {
                cluster.submit(submitter);
                cluster.run(cluster.now + 10 * MILLISECOND);
            }
            *part = cluster.machines[submitter].applied - before;
            cluster.stop(stops);
        }
        let began = &cluster.machines[submitter].began;
        let sat = |began: &Began| {
            away.iter().filter(|member| began.epoch_config.committee.contains(member)).count()
        };
        let sat: Vec<_> = began.iter().map(sat).collect();
        let rounds = began.iter().map(|began| began.trust_iterations).max().unwrap_or(0);
        println!(
            "  {name}: {applied:?} of 400 ordered in 4 s before and after; silent members by epoch {sat:?}; {rounds} rounds to settle"
        );
        assert!(applied[0] >= 350, "{applied:?}");
        if epoch_config.rotation.is_some() {
            assert!(sat.len() > 3 && sat[1..4] == [0; 3], "out at the next epoch: {sat:?}");
            assert!((1..10).contains(&rounds), "{rounds} rounds");
            assert!(applied[1] >= 200, "{applied:?}");
        } else {
            assert!(applied[1] <= 5, "{applied:?}");
        }
    }
}

/// Latency with 50 ms between machines, with no faults and with a third of the members silent.
#[test]
fn probft_is_certain_within_a_second_over_50_ms() {
    println!("ProBFT, 50 ms one way; p50 and p99 in ms");
    println!("members silent      quorum     probable      certain");
    for (members, silent, turns) in [(7, 0, 100), (7, 2, 100), (100, 0, 12), (100, 33, 12)] {
        let epoch_config = epoch_config(ProtocolKind::ProBft, members, None);
        // Spare the first leader, because another test measures leader failure.
        let byzantine = ((1_u128 << silent) - 1) << 1;
        let behaviour = ByzantineBehaviour { silent: true, ..HONEST };
        let conditions = Conditions { delay: 50 * MILLISECOND, byzantine: (byzantine, behaviour), ..QUIET };
        let mut cluster = Cluster::new(&epoch_config, conditions, |_| {});
        for turn in 0..turns {
            let correct = silent + 1 + turn % (usize::from(members) - silent - 1);
            cluster.submit(correct);
            cluster.run(cluster.now + 400 * MILLISECOND);
        }
        cluster.run(cluster.now + SECOND);
        let reached = cluster.machines.iter().flat_map(|machine| &machine.reached);
        let mut quorum: Vec<_> =
            reached.filter(|reached| reached.stage == Stage::Quorum).map(|reached| reached.took).collect();
        let of = |pick: fn(&crate::cluster::Machine) -> &Vec<Time>| -> Vec<Time> {
            cluster.machines.iter().flat_map(|machine| pick(machine).iter().copied()).collect()
        };
        let mut probable = of(|machine| &machine.forecasts);
        let mut certain = of(|machine| &machine.latencies);
        let show = |values: &mut Vec<Time>| {
            format!("{:.0}, {:.0}", milliseconds(quantile(values, 500)), milliseconds(quantile(values, 990)))
        };
        let (a, b, c) = (show(&mut quorum), show(&mut probable), show(&mut certain));
        println!("{members:7} {silent:6} {a:>11} {b:>12} {c:>12}");
        assert_eq!(certain.len(), turns, "everything submitted is applied");
        assert!(quantile(&mut certain, 990) < SECOND && quantile(&mut quorum, 990) < SECOND / 2);
    }
}

/// The longest stall with a crashed leader and with an equivocating one, at default timeouts.
#[test]
fn a_bad_leader_is_replaced_within_30_seconds() {
    println!("longest stall in ms: crashed leader, equivocating leader");
    for protocol in [ProtocolKind::Pbft, ProtocolKind::TPbft, ProtocolKind::ProBft, ProtocolKind::Bullshark] {
        let seats = (protocol == ProtocolKind::TPbft).then_some(7);
        let epoch_config = epoch_config(protocol, 7, seats);
        let leader = epoch_config.committee[0];
        let equivocating =
            ByzantineBehaviour { equivocates: true, half: 0b010_1010, corrupts: true, ..HONEST };
        let gap = |byzantine: u128| {
            let conditions =
                Conditions { delay: 10 * MILLISECOND, byzantine: (byzantine, equivocating), ..QUIET };
            let mut cluster = Cluster::new(&epoch_config, conditions, |_| {});
            let (mut longest, mut last) = (0, 0);
            for turn in 0..4000_usize {
                if turn == 100 && byzantine == 0 {
                    cluster.stop(leader.0.into());
                }
                let member = epoch_config.committee[1 + turn % 6];
                cluster.submit(member.0.into());
                cluster.run(cluster.now + 10 * MILLISECOND);
                let applied = cluster.machines[usize::from(epoch_config.committee[1].0)].applied_at;
                if applied != last {
                    longest = longest.max(applied - last);
                    last = applied;
                }
            }
            assert!(last + SECOND > cluster.now, "{protocol:?} stalled");
            longest
        };
        let (dead, fault) = (gap(0), gap(1 << leader.0));
        println!("{:<10} {:6.0} {:6.0}", protocol.name(), milliseconds(dead), milliseconds(fault));
        assert!(dead.max(fault) < 30 * SECOND);
    }
}

/// Bullshark's record kind for a certified vertex.
const VERTEX: u8 = 3;

/// Runs Bullshark for an hour, with one of four members isolated for ten minutes.
#[test]
fn a_graph_stays_small_for_an_hour() {
    let epoch_config = epoch_config(ProtocolKind::Bullshark, 4, None);
    let mut cluster = Cluster::new(&epoch_config, Conditions { delay: 10 * MILLISECOND, ..QUIET }, |_| {});
    let (mut rounds, mut vertices, mut batches, mut aside, mut bytes) = (0, 0, 0, 0, 0_usize);
    for second in 0..3600_usize {
        cluster.cut_off = if (1200..1800).contains(&second) { 1 << 3 } else { 0 };
        for at in 0..3 {
            cluster.submit(at);
        }
        cluster.run(cluster.now + SECOND);
        for at in 0..4 {
            let stats = cluster.stats_of(at).expect("the replica is running");
            rounds = rounds.max(stats.log_length);
            batches = batches.max(stats.batches);
            aside = aside.max(stats.deferred);
            let records = &cluster.machines[at].records;
            let is_vertex = |key: &&Key| matches!(key, Key::Protocol { kind: VERTEX, .. });
            vertices = vertices.max(records.keys().filter(is_vertex).count());
            bytes = bytes.max(records.values().sum());
        }
    }
    let [last, away] = [0, 3].map(|at| cluster.stats_of(at).expect("the replica is running"));
    println!(
        "Bullshark, an hour, {} rounds: at most {vertices} vertices of {rounds} rounds, {batches} batches and {aside} early messages held, {} kB with the last snapshot",
        last.mark,
        bytes / 1000
    );
    assert_eq!(last.position, away.position, "the isolated member has caught up");
    assert!(vertices < 1000 && batches < 1000 && aside < 1000);
    assert!(rounds <= vertices, "every stored round has a vertex record");
    assert!(bytes < 1 << 20, "{bytes} bytes are kept");
}
