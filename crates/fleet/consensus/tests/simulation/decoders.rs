//! Fuzzes real replicas with mutated messages and records. They must not panic or grow without bound, and every message
//! that decodes must re-encode to the same bytes.
use dwcp_consensus::{
    Anchor, Bytes, Config, Digest, EpochConfig, EpochParts, Epochs, Input, Key, Output, ProtocolKind,
    Replica, ReplicaId, Start, Time, reencoded,
};

use crate::node::SimFactory;
use crate::rng::Rng;
use crate::scenario::Scenario;
use crate::world::World;

/// The default number of mutated messages per protocol.
const CHANGES: u64 = 40_000;

/// The protocols to fuzz. T-PBFT uses PBFT's messages.
const PROTOCOLS: [ProtocolKind; 4] =
    [ProtocolKind::Pbft, ProtocolKind::Bullshark, ProtocolKind::ProBft, ProtocolKind::Raft];

/// The corpus: captured messages, and one replica's records.
struct Sample {
    messages: Vec<Bytes>,
    records: Vec<(Key, Vec<u8>)>,
    config: Config,
}

/// Captures messages of every kind from runs with faults.
fn sample(protocol: ProtocolKind) -> Sample {
    let mut messages = Vec::new();
    let mut records = Vec::new();
    for seed in 0..12 {
        let mut rng = Rng::new(seed);
        let mut scenario = Scenario::new(protocol, &mut rng);
        scenario.replicas = 4;
        scenario.byzantine.clear();
        scenario.amnesiac = vec![3];
        scenario.transactions = 20;
        if protocol == ProtocolKind::ProBft {
            scenario = scenario.with_few_samples(&mut rng);
        }
        // The last runs change epochs, so that the corpus includes epoch messages.
        let switches = seed >= 9;
        if switches {
            scenario = scenario.with_switches(&mut rng);
        }
        let mut world = World::new(scenario, rng);
        world.tap = Some(Vec::new());
        let left = world.run_and_capture();
        messages.extend(left.0);
        if !switches {
            records = left.1;
        }
    }
    let mut rng = Rng::new(0);
    let mut scenario = Scenario::new(protocol, &mut rng);
    scenario.replicas = 4;
    let mut config =
        Config::for_epoch(ReplicaId(1), &scenario.epoch_config(), Digest::default(), Digest([9; 32]))
            .expect("a valid epoch configuration");
    config.checkpoint_interval = 4;
    config.sampling = scenario.with_few_samples(&mut rng).sampling;
    Sample { messages, records, config }
}

fn replica(protocol: ProtocolKind, config: &Config, start_with: Start) -> Option<Box<dyn Replica>> {
    let epoch_config = EpochConfig { protocol, ..config.epoch_config.clone() };
    let anchor = Anchor { epoch_config, position: 0, origin: Digest::default() };
    let maker = Box::new(SimFactory::honest(config.clone()));
    let parts = EpochParts { me: config.me, maker, anchor, start: start_with };
    let replica = Epochs::start(parts, 0).ok()?;
    Some(Box::new(replica))
}

/// Mutates a message by flipping bits, changing lengths, truncating, or splicing in another message.
fn change(bytes: &[u8], other: &[u8], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.between(1, 3) {
        let at = rng.below(bytes.len().max(1) as u64) as usize;
        match rng.below(6) {
            0 if !bytes.is_empty() => bytes[at] ^= 1 << rng.below(8),
            1 if !bytes.is_empty() => bytes[at] = rng.pick(&[0, 1, 0x7f, 0x80, 0xff]),
            2 => bytes.truncate(at),
            3 => bytes.insert(at.min(bytes.len()), rng.next_u64() as u8),
            4 if bytes.len() >= at + 4 => {
                let length = rng.pick(&[0_u32, 1, 1024, 1025, 65_537, u32::MAX]);
                bytes[at..at + 4].copy_from_slice(&length.to_le_bytes());
            }
            _ => {
                bytes.truncate(at);
                let from = rng.below(other.len().max(1) as u64) as usize;
                bytes.extend_from_slice(other.get(from..).unwrap_or_default());
            }
        }
    }
    bytes
}

fn drain(replica: &mut dyn Replica, now: Time) {
    while let Some(output) = replica.poll_output() {
        if let Output::TakeSnapshot { position } = output {
            replica.handle(now, Input::Snapshot { position, state: [0; 40][..].into() });
        }
    }
}

fn survives_changed_messages(protocol: ProtocolKind) {
    let sample = sample(protocol);
    let mut kinds: Vec<_> = sample.messages.iter().map(|bytes| (bytes[8], bytes[9])).collect();
    kinds.sort_unstable();
    kinds.dedup();
    println!("{protocol:?}: {} messages of {} kinds", sample.messages.len(), kinds.len());
    let mut rng = Rng::new(crate::number("DWCP_CONSENSUS_SEED", 1));
    let mut replica = replica(protocol, &sample.config, Start::Fresh).expect("a fresh replica starts");
    let (mut decoded, mut now) = (0_u64, 0);
    let changes = crate::number("DWCP_CONSENSUS_CHANGES", CHANGES);
    for _ in 0..changes {
        let pick = |rng: &mut Rng| rng.below(sample.messages.len() as u64) as usize;
        let (message, other) = (&sample.messages[pick(&mut rng)], &sample.messages[pick(&mut rng)]);
        let bytes = if rng.chance(100) { message.clone() } else { change(message, other, &mut rng).into() };
        if let Some(again) = reencoded(protocol, &bytes) {
            assert_eq!(again, *bytes, "one value, one encoding");
            decoded += 1;
        }
        now += rng.below(20_000_000);
        let from = ReplicaId(rng.pick(&[0, 2, 3, 1, 4, u16::MAX]));
        replica.handle(now, Input::Message { from, bytes: &bytes });
        drain(replica.as_mut(), now);
        let stats = replica.stats();
        assert!(stats.log_length <= 2000 && stats.deferred <= 2000 && stats.batches <= 1024, "{stats:?}");
    }
    assert!(decoded > changes / 20, "too few mutated messages decoded: {decoded}");
    assert!(replica.stats().refused > changes / 4);
}

fn survives_changed_records(protocol: ProtocolKind) {
    let sample = sample(protocol);
    let mut rng = Rng::new(crate::number("DWCP_CONSENSUS_SEED", 1));
    assert!(
        replica(protocol, &sample.config, Start::Resume(sample.records.clone())).is_some(),
        "unmodified records are accepted"
    );
    let (mut started, mut corrupt) = (0, 0);
    for _ in 0..crate::number("DWCP_CONSENSUS_CHANGES", CHANGES) / 100 {
        let mut records = sample.records.clone();
        let chosen = rng.below(records.len() as u64) as usize;
        let other = records[rng.below(sample.records.len() as u64) as usize].1.clone();
        records[chosen].1 = change(&records[chosen].1, &other, &mut rng);
        match replica(protocol, &sample.config, Start::Resume(records)) {
            Some(mut replica) => {
                drain(replica.as_mut(), 0);
                started += 1;
            }
            None => corrupt += 1,
        }
    }
    println!("{protocol:?}: {corrupt} corrupt, {started} started");
    assert!(corrupt > started / 4, "corruption is detected");
}

#[test]
fn fuzzed_messages_stay_within_limits() {
    PROTOCOLS.into_iter().for_each(survives_changed_messages);
}

#[test]
fn fuzzed_records_do_not_panic() {
    PROTOCOLS.into_iter().for_each(survives_changed_records);
}
