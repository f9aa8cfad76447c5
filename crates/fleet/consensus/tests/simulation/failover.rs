//! Raft failover time with three replicas, a fault-free network and default settings. Also tests that a vote survives a
//! restart.
use std::collections::BTreeMap;
use std::sync::Arc;

use dwcp_consensus::{
    Bytes, Config, Digest, EpochConfig, Input, MILLISECOND, Member, Mutation, Output, Parts, ProtocolKind,
    Replica, ReplicaId, Start, Time, TransactionId, start, start_mutant, term_voted_in,
};

use crate::keys::{SignedStatements, SimulatedKeys, payload};

/// One of three members.
fn parts(number: u16, start: Start) -> Parts {
    let member =
        |number| Member { replica: ReplicaId(number), keys: Default::default(), about: Arc::from([]) };
    let epoch_config =
        EpochConfig::new(0, ProtocolKind::Raft, (0..3).map(member).collect(), None).expect("valid");
    let me = ReplicaId(number);
    let config = Config::for_epoch(me, &epoch_config, Digest::default(), Digest::default()).expect("valid");
    Parts {
        config,
        crypto: Box::new(SimulatedKeys::new(me, SignedStatements::default())),
        start,
        origin: None,
    }
}

#[derive(Default)]
struct Three {
    now: Time,
    replicas: Vec<Option<Box<dyn Replica>>>,
    /// By time of arrival.
    messages: BTreeMap<(Time, u64), Envelope>,
    count: u64,
    /// When a batch was last applied.
    applied: Time,
    received: [u64; 3],
    submitted: u64,
}

/// Sender, recipient and message.
type Envelope = (ReplicaId, ReplicaId, Bytes);

const DELAY: Time = MILLISECOND;

impl Three {
    fn new() -> Self {
        let replica =
            |number| Some(start(ProtocolKind::Raft, parts(number, Start::Fresh), 0).expect("starts"));
        let replicas = (0..3).map(replica).collect();
        Self { replicas, received: [0; 3], ..Self::default() }
    }

    fn drain(&mut self, at: usize) {
        let Some(replica) = self.replicas[at].as_mut() else { return };
        while let Some(output) = replica.poll_output() {
            match output {
                Output::Send { to, bytes } => {
                    self.count += 1;
                    // Count `AppendEntries` messages, which only a leader sends.
                    self.received[at] += u64::from(bytes[8..10] == [1, 0]);
                    self.messages.insert((self.now + DELAY, self.count), (ReplicaId(at as u16), to, bytes));
                }
                Output::Apply(_) => self.applied = self.now,
                Output::TakeSnapshot { position } => {
                    replica.handle(self.now, Input::Snapshot { position, state: [0; 8][..].into() });
                }
                _ => {}
            }
        }
    }

    fn run(&mut self, until: Time) {
        while self.now < until {
            self.now += MILLISECOND;
            while let Some(first) = self.messages.first_entry().filter(|first| first.key().0 <= self.now) {
                let (from, to, bytes) = first.remove();
                let at = usize::from(to.0);
                if let Some(replica) = self.replicas[at].as_mut() {
                    replica.handle(self.now, Input::Message { from, bytes: &bytes });
                }
                self.drain(at);
            }
            for at in 0..3 {
                let Some(replica) = self.replicas[at].as_mut() else { continue };
                if (self.now / MILLISECOND).is_multiple_of(20) {
                    self.submitted += 1;
                    let transaction = TransactionId { client: at as u64 + 1, sequence: self.submitted };
                    replica.handle(self.now, Input::Submit { transaction, payload: &payload(transaction) });
                }
                if replica.poll_timeout() <= self.now {
                    replica.handle(self.now, Input::Tick);
                }
                self.drain(at);
            }
        }
    }

    fn leader(&mut self) -> usize {
        self.received = [0; 3];
        self.run(self.now + 300 * MILLISECOND);
        (0..3).max_by_key(|at| self.received[*at]).expect("three")
    }
}

#[test]
fn a_dead_raft_leader_is_replaced_within_two_election_timeouts() {
    let timeout = Config::new(ReplicaId(0), 3, Digest::default()).expect("valid").leader_timeout;
    let mut gaps = Vec::new();
    for round in 0..40_u64 {
        let mut three = Three::new();
        three.run((3000 + 37 * round) * MILLISECOND);
        let leader = three.leader();
        three.replicas[leader] = None;
        let (died, before) = (three.now, three.applied);
        assert!(before + 100 * MILLISECOND > died, "the cluster makes progress before the leader stops");
        let end = died + 4 * timeout;
        // Let the messages that were in flight at the crash arrive.
        three.run(died + 50 * MILLISECOND);
        let mut last = three.applied;
        while three.applied == last && three.now < end {
            last = three.applied;
            let next = three.now + MILLISECOND;
            three.run(next);
        }
        gaps.push((three.applied - died) / MILLISECOND);
    }
    gaps.sort_unstable();
    println!("ms without a leader: min {}, median {}, max {}", gaps[0], gaps[20], gaps[39]);
    assert!(gaps[39] * MILLISECOND < 2 * timeout, "{gaps:?}");
}

/// Two candidates request a vote in the same term, and the voter restarts in between. Returns the number of votes
/// granted.
fn votes_in_a_term(mutation: Option<Mutation>) -> usize {
    let mut records = BTreeMap::new();
    let mut granted = 0;
    // Epoch 0, protocol plane, `RequestVote`: term 1, not a pre-vote, empty log.
    let request = [&[0; 8][..], &[1, 2], &1_u64.to_le_bytes(), &[0], &[0; 16]].concat().into();
    for candidate in [0, 1].map(ReplicaId) {
        let kept = Start::Resume(records.clone().into_iter().collect());
        let mut replica = start_mutant(ProtocolKind::Raft, parts(2, kept), 0, mutation).expect("starts");
        replica.handle(1, Input::Message { from: candidate, bytes: &request });
        while let Some(output) = replica.poll_output() {
            match output {
                Output::Persist { key, value } => drop(records.insert(key, value.to_vec())),
                Output::Send { bytes, .. } => granted += usize::from(term_voted_in(&bytes) == Some(1)),
                _ => {}
            }
        }
    }
    granted
}

/// The sweeps rarely hit this bug, because pre-vote narrows the window for a second vote to one message delay.
#[test]
fn raft_vote_survives_a_restart() {
    assert_eq!(votes_in_a_term(None), 1);
    assert_eq!(votes_in_a_term(Some(Mutation::VotesUnpersisted)), 2, "the mutant is detected");
}
