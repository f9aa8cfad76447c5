//! A replica restored from a stale backup must detect that, and must not vote until its forgotten votes cannot affect
//! safety. Uses four replicas, a fault-free network and default settings.
use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_consensus::{
    Bytes, Config, Digest, EpochConfig, Input, Key, MILLISECOND, Member, Mutation, Output, Parts,
    ProtocolKind, Replica, ReplicaId, Start, Time, TransactionId, start_mutant,
};

use crate::keys::{SignedStatements, SimulatedKeys, payload};

/// The marker record that exists while a replica is recovering.
const LOST: Key = Key::Protocol { kind: 0, number: 0 };
/// The replica that is restored.
const OLD: usize = 3;

type Records = BTreeMap<Key, Vec<u8>>;
/// Sender, recipient and message.
type Envelope = (ReplicaId, ReplicaId, Bytes);

struct Four {
    protocol: ProtocolKind,
    /// The deliberate bug in the restored replica.
    mutation: Option<Mutation>,
    now: Time,
    replicas: Vec<Box<dyn Replica>>,
    records: [Records; 4],
    /// By time of arrival.
    messages: BTreeMap<(Time, u64), Envelope>,
    count: u64,
    submitted: u64,
}

impl Four {
    fn new(protocol: ProtocolKind, mutation: Option<Mutation>) -> Self {
        let replicas = (0..4).map(|number| replica(protocol, number, Start::Fresh, 0, None)).collect();
        let (records, messages) = Default::default();
        Self { protocol, mutation, now: 0, replicas, records, messages, count: 0, submitted: 0 }
    }

    fn drain(&mut self, at: usize) {
        while let Some(output) = self.replicas[at].poll_output() {
            match output {
                Output::Send { to, bytes } => {
                    self.count += 1;
                    let envelope = (ReplicaId(at as u16), to, bytes);
                    self.messages.insert((self.now + MILLISECOND, self.count), envelope);
                }
                Output::Persist { key, value } => drop(self.records[at].insert(key, value.to_vec())),
                Output::Forget { key } => drop(self.records[at].remove(&key)),
                Output::TakeSnapshot { position } => {
                    let state = [0; 8][..].into();
                    self.replicas[at].handle(self.now, Input::Snapshot { position, state });
                }
                _ => {}
            }
        }
    }

    fn run(&mut self, time: Time) {
        let end = self.now + time;
        while self.now < end {
            self.now += MILLISECOND;
            while let Some(first) = self.messages.first_entry().filter(|first| first.key().0 <= self.now) {
                let (from, to, bytes) = first.remove();
                let at = usize::from(to.0);
                self.replicas[at].handle(self.now, Input::Message { from, bytes: &bytes });
                self.drain(at);
            }
            for at in 0..4 {
                if (self.now / MILLISECOND).is_multiple_of(40) {
                    self.submitted += 1;
                    let transaction = TransactionId { client: at as u64 + 1, sequence: self.submitted };
                    let payload = payload(transaction);
                    self.replicas[at].handle(self.now, Input::Submit { transaction, payload: &payload });
                }
                if self.replicas[at].poll_timeout() <= self.now {
                    self.replicas[at].handle(self.now, Input::Tick);
                }
                self.drain(at);
            }
        }
    }

    /// Restarts the restored replica from these records.
    fn restart(&mut self, records: Records) {
        self.records[OLD].clone_from(&records);
        let found = Start::Resume(records.into_iter().collect());
        self.replicas[OLD] = replica(self.protocol, OLD as u16, found, self.now, self.mutation);
        self.drain(OLD);
    }

    fn is_lost(&self) -> bool {
        self.records[OLD].contains_key(&LOST)
    }
}

fn replica(
    protocol: ProtocolKind,
    number: u16,
    found: Start,
    now: Time,
    mutation: Option<Mutation>,
) -> Box<dyn Replica> {
    let member =
        |number| Member { replica: ReplicaId(number), keys: Default::default(), about: Arc::from([]) };
    let epoch_config = EpochConfig::new(0, protocol, (0..4).map(member).collect(), None).expect("valid");
    let me = ReplicaId(number);
    let config = Config::for_epoch(me, &epoch_config, Digest::default(), Digest::default()).expect("valid");
    let crypto = Box::new(SimulatedKeys::new(me, SignedStatements::default()));
    let parts = Parts { config, crypto, start: found, origin: None };
    start_mutant(protocol, parts, now, mutation).expect("starts")
}

#[test]
fn replica_detects_a_stale_backup() {
    for protocol in [ProtocolKind::Pbft, ProtocolKind::Bullshark] {
        // One backup is newer than the last checkpoint; the other is old enough to need a state transfer.
        for age in [200, 10_000] {
            for mutation in [None, Some(Mutation::CopyUnnoticed)] {
                let mut four = Four::new(protocol, mutation);
                four.run(1000 * MILLISECOND);
                let backup = four.records[OLD].clone();
                four.run(age * MILLISECOND);

                four.restart(four.records[OLD].clone());
                four.run(1000 * MILLISECOND);
                assert!(!four.is_lost(), "{protocol:?}: current records were treated as stale");

                four.restart(backup);
                let mut noticed = false;
                for _ in 0..100 {
                    four.run(10 * MILLISECOND);
                    noticed |= four.is_lost();
                }
                assert_eq!(noticed, mutation.is_none(), "{protocol:?}, {age} ms old: it would vote twice");
                if noticed {
                    four.run(30_000 * MILLISECOND);
                    assert!(!four.is_lost(), "{protocol:?}, {age} ms old: it never votes again");
                }
            }
        }
    }
}
