//! Safety checks for every run. All correct replicas apply the submitted transactions once and in the same order, no
//! correct replica signs conflicting statements, and no acknowledged transaction is lost.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_consensus::{
    Apply, BatchId, Began, Digest, EpochConfig, Probable, ProtocolKind, ReplicaId, TransactionId,
    term_voted_in,
};

use crate::history::{Registers, execute};
use crate::keys::payload;

/// The combined observations of all correct replicas.
#[derive(Debug, Default)]
pub(crate) struct Check {
    /// The total order: the batches applied at each position.
    order: BTreeMap<u64, Vec<(Digest, Vec<u32>)>>,
    /// The number of batches at each position that a replica has completed.
    lengths: BTreeMap<u64, usize>,
    /// Application state after a checkpoint's position.
    states: BTreeMap<u64, Vec<u8>>,
    applied: BTreeSet<TransactionId>,
    pub(crate) submitted: BTreeSet<TransactionId>,
    votes: BTreeMap<(ReplicaId, u8, [u8; 48]), [u8; 32]>,
    /// The candidate that each replica voted for, by epoch and Raft term. Raft votes are not signed.
    elections: BTreeMap<(ReplicaId, u64, u64), ReplicaId>,
    /// The batches that correct replicas reported as probable, by position.
    probable: BTreeMap<u64, Vec<BatchId>>,
    pub(crate) forecasts: u64,
    pub(crate) false_forecasts: u64,
    /// The configuration and starting position of each epoch.
    epochs: BTreeMap<u64, (EpochConfig, u64)>,
}

/// The application state of one incarnation of a replica.
#[derive(Debug, Default, Clone)]
pub(crate) struct Application {
    position: u64,
    subblocks: usize,
    hash: [u8; 32],
    count: u64,
    registers: Registers,
}

impl Application {
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    pub(crate) fn state(&self) -> Vec<u8> {
        let numbers = [self.count].into_iter().chain(self.registers);
        self.hash.into_iter().chain(numbers.flat_map(u64::to_le_bytes)).collect()
    }

    fn restore(&mut self, position: u64, state: Option<&[u8]>) {
        *self = Self { position, ..Self::default() };
        if let Some(state) = state {
            let (hash, numbers) = state.split_at(32);
            self.hash.copy_from_slice(hash);
            let mut numbers =
                numbers.chunks(8).map(|bytes| u64::from_le_bytes(bytes.try_into().expect("8 bytes")));
            self.count = numbers.next().expect("a count");
            self.registers.fill_with(|| numbers.next().expect("a register"));
        }
    }
}

/// Statement kinds that a replica may sign only once per pair of numbers: checkpoint, prepare, commit, header,
/// subblock, subblock prepare and subblock commit.
const EXCLUSIVE: [u8; 7] = [2, 3, 4, 7, 8, 9, 10];

impl Check {
    /// Records a statement signed by a correct replica.
    pub(crate) fn signed(&mut self, replica: ReplicaId, statement: &[u8; 81]) {
        if !EXCLUSIVE.contains(&statement[0]) {
            return;
        }
        let about: [u8; 48] = statement[1..49].try_into().expect("48 bytes");
        let digest: [u8; 32] = statement[49..].try_into().expect("32 bytes");
        let earlier = *self.votes.entry((replica, statement[0], about)).or_insert(digest);
        assert_eq!(earlier, digest, "{replica:?} signed two statements of kind {}", statement[0]);
    }

    /// Records a message sent by a correct replica.
    pub(crate) fn sent(&mut self, from: ReplicaId, to: ReplicaId, bytes: &[u8]) {
        let epoch = bytes.first_chunk().map_or(0, |epoch| u64::from_le_bytes(*epoch));
        let is_raft = self
            .epochs
            .get(&epoch)
            .is_some_and(|(epoch_config, _)| epoch_config.protocol == ProtocolKind::Raft);
        if let Some(term) = is_raft.then(|| term_voted_in(bytes)).flatten() {
            let earlier = *self.elections.entry((from, epoch, term)).or_insert(to);
            assert_eq!(earlier, to, "{from:?} voted for two leaders of term {term}");
        }
    }

    /// Checks that all correct replicas start the same epoch at the same position.
    pub(crate) fn began(&mut self, began: &Began) {
        let this = (began.epoch_config.clone(), began.position);
        let known = self.epochs.entry(began.epoch_config.epoch).or_insert_with(|| this.clone());
        assert_eq!(*known, this, "two epochs {}", began.epoch_config.epoch);
    }

    pub(crate) fn epoch_configs(&self) -> Vec<EpochConfig> {
        self.epochs.values().map(|(epoch_config, _)| epoch_config.clone()).collect()
    }

    /// Checks a batch applied by a correct replica. Returns the transactions applied for the first time, with their
    /// results.
    pub(crate) fn applied(
        &mut self,
        application: &mut Application,
        apply: &Apply,
    ) -> Vec<(TransactionId, u64)> {
        self.leave(application, apply.position);
        let subblocks = self.order.entry(apply.position).or_default();
        let subblock = (apply.batch.name().digest, apply.skipped.clone());
        let first = subblocks.len() == application.subblocks;
        if first {
            assert!(
                !self.lengths.contains_key(&apply.position),
                "more at {} than others had",
                apply.position
            );
            subblocks.push(subblock);
        } else {
            assert_eq!(subblocks[application.subblocks], subblock, "two orders at {}", apply.position);
        }
        application.subblocks += 1;
        let mut new = Vec::new();
        for (transaction, bytes) in apply.transactions() {
            assert_eq!(bytes, payload(transaction), "the payload differs from the submitted one");
            assert!(self.submitted.contains(&transaction), "{transaction:?} was never submitted");
            let answer = execute(&mut application.registers, transaction);
            if first {
                assert!(self.applied.insert(transaction), "{transaction:?} applied twice");
                new.push((transaction, answer));
            }
            let input = [&application.hash[..], bytes].concat();
            application.hash = *blake3::hash(&input).as_bytes();
            application.count += 1;
        }
        new
    }

    /// Records a correct replica's probable result at `index`. Counts disagreements; the caller decides whether they
    /// are allowed.
    pub(crate) fn forecast(&mut self, probable: &Probable, index: &mut (u64, usize)) {
        if index.0 != probable.position {
            *index = (probable.position, 0);
        }
        self.forecasts += 1;
        let known = self.probable.entry(probable.position).or_default();
        let mut differs = false;
        for batch in &probable.batches {
            match known.get(index.1) {
                Some(other) => differs |= other != batch,
                None => known.push(*batch),
            }
            index.1 += 1;
        }
        if differs {
            println!("position {}: {:?} forecast to end in {:?}", probable.position, probable.batches, known);
        }
        self.false_forecasts += u64::from(differs);
    }

    /// The number of positions whose final order does not start with the probable one.
    pub(crate) fn broken_forecasts(&self) -> usize {
        let broken = self.probable.iter().filter(|(position, forecast)| {
            let Some(order) = self.order.get(position) else { return false };
            let digests: Vec<_> = order.iter().map(|(digest, _)| *digest).collect();
            // A batch that appears in two subblocks counts at its first occurrence.
            let mut kept: Vec<Digest> = Vec::new();
            for name in forecast.iter().filter(|name| digests.contains(&name.digest)) {
                if !kept.contains(&name.digest) {
                    kept.push(name.digest);
                }
            }
            let broken = !digests.starts_with(&kept);
            if broken {
                println!("position {position}: forecast {forecast:?}, ordered {digests:?}");
            }
            broken
        });
        broken.count()
    }

    /// Advances a replica to `position`, checking that it completed all earlier positions.
    fn leave(&mut self, application: &mut Application, position: u64) {
        assert!(position >= application.position, "{position} after {}", application.position);
        while application.position < position {
            let subblocks = application.subblocks;
            if application.position > 0 {
                let length = *self.lengths.entry(application.position).or_insert(subblocks);
                assert_eq!(length, subblocks, "{} is left incomplete", application.position);
            }
            application.position += 1;
            application.subblocks = 0;
        }
    }

    /// A correct replica's state at a checkpoint.
    pub(crate) fn snapshot(&mut self, application: &mut Application, position: u64) -> Vec<u8> {
        self.leave(application, position);
        let state = application.state();
        let known = self.states.entry(position).or_insert_with(|| state.clone());
        assert_eq!(*known, state, "two states at {position}");
        state
    }

    /// Checks and restores the snapshot that a correct replica received.
    pub(crate) fn restored(&mut self, application: &mut Application, position: u64, state: Option<&[u8]>) {
        let known = self.states.get(&position).map(Vec::as_slice);
        assert_eq!(known, state, "a state at {position} that no correct replica had");
        application.restore(position, state);
        // The snapshot includes every batch of its position.
        application.subblocks = self.order.get(&position).map_or(0, Vec::len);
    }

    pub(crate) fn is_applied(&self, transaction: TransactionId) -> bool {
        self.applied.contains(&transaction)
    }

    /// The highest position at which anything was applied.
    pub(crate) fn highest(&self) -> u64 {
        self.order.last_key_value().map_or(0, |(position, _)| *position)
    }
}
