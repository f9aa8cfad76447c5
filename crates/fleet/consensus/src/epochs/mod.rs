//! Reconfiguration: runs one single-protocol replica per epoch and handles the transitions.
//!
//! The executed commands determine the position at which an epoch ends: either enough members have proposed the same
//! new configuration, or the committee's term is over. The checkpoint at that position includes the next configuration,
//! so a quorum of the old committee signs the state and the configuration together. No later position is executed.
//! Accepted transactions that were not applied are resubmitted, and deduplication carries over. Every signature is
//! bound to its epoch's configuration and initial state, which prevents replay.
//!
//! There is no timeout or unilateral fallback: if the old members cannot agree, no new epoch starts.
mod catch_up;
mod messages;
mod records;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;

use crate::batch::Batch;
use crate::config::Config;
use crate::core::executed_log::Head;
use crate::core::{ENVELOPE_BYTES, MESSAGE_BYTES_MAX, mutant};
use crate::crypto::Crypto;
use crate::epoch_config::{EpochConfig, ProtocolKind};
use crate::factory::Parts;
use crate::io::{
    Began, Corrupt, Ended, Input, Key, Output, RejectReason, Replica, StableCheckpoint, Start, Stats,
};
use crate::shared_bytes::Bytes;
use crate::types::{Digest, ReplicaId, Time, TransactionId};
use crate::wire::{Reader, Wire};
use catch_up::Transfer;
use messages::Message;

pub use messages::Anchor;
#[cfg(feature = "mutations")]
pub use messages::falsify_origin;
#[cfg(feature = "mutations")]
pub(crate) use messages::forged_epoch_end;

/// The driver's factory for each epoch's settings, keys and replica.
pub trait ReplicaFactory: Debug {
    /// Settings for an epoch: [`Config::for_epoch`] plus the driver's overrides. Returns `None` if the epoch
    /// configuration is invalid.
    fn config(&self, epoch_config: &EpochConfig, binding: Digest) -> Option<Config>;

    /// This replica's keys, and those of the members.
    fn crypto(&self, epoch_config: &EpochConfig) -> Box<dyn Crypto>;

    /// Starts the epoch's replica.
    ///
    /// # Errors
    /// As [`start`](crate::start()).
    fn replica(&self, kind: ProtocolKind, parts: Parts, now: Time) -> Result<Box<dyn Replica>, Corrupt> {
        crate::factory::start(kind, parts, now)
    }
}

/// Arguments of [`Epochs::start`].
#[derive(Debug)]
pub struct EpochParts {
    /// This replica's ID in every epoch.
    pub me: ReplicaId,
    /// Settings and keys of each epoch.
    pub maker: Box<dyn ReplicaFactory>,
    /// The starting point if the replica is new or has lost its records.
    pub anchor: Anchor,
    /// The records found on disk.
    pub start: Start,
}

/// A replica that continues across epochs.
#[derive(Debug)]
pub struct Epochs {
    me: ReplicaId,
    maker: Box<dyn ReplicaFactory>,
    now: Time,
    outputs: VecDeque<Output>,
    anchor: Anchor,
    /// This epoch's initial state, served to peers that need it.
    origin: Option<Arc<[u8]>>,
    /// `None` until the initial state is available, or if this replica is not a member.
    replica: Option<Box<dyn Replica>>,
    config: Config,
    crypto: Box<dyn Crypto>,
    /// The last checkpoint of each finished epoch.
    links: BTreeMap<u64, StableCheckpoint>,
    transfer: Option<Transfer>,
    /// This epoch's last checkpoint and its arrival time. It is set only while the replica has not reached that
    /// checkpoint.
    behind: Option<(StableCheckpoint, Time)>,
    /// Records of this epoch that are on disk.
    keys: BTreeSet<Key>,
    /// When each peer was last sent an epoch end or a request for one.
    last_notified: BTreeMap<ReplicaId, Time>,
    left: Vec<(TransactionId, Vec<u8>)>,
    /// Batches of the previous epoch, for peers that are still in it. Dropped at this epoch's first stable checkpoint.
    previous_batches: Vec<Batch>,
    lost: bool,
    /// Messages rejected by this layer.
    refused: u64,
    /// Counters accumulated in earlier epochs.
    earlier: Stats,
    /// Per peer: the start of the current retry interval, and the bytes served on request during it.
    served: BTreeMap<ReplicaId, (Time, usize)>,
    #[cfg(feature = "mutations")]
    mutation: Option<crate::mutation::Mutation>,
}

/// Maximum number of stored epoch ends. A replica that misses more epochs must be admitted again.
const LINKS_MAX: usize = 256;
/// The envelope's plane byte for epoch messages. The core uses 0 and the protocol uses 1.
const PLANE: u8 = 2;

impl Epochs {
    /// Starts a replica from its on-disk records. Outputs may be pending immediately.
    ///
    /// # Errors
    /// [`Corrupt`] if a record is corrupt. Start the replica again with [`Start::Lost`].
    pub fn start(parts: EpochParts, now: Time) -> Result<Self, Corrupt> {
        let EpochParts { me, maker, anchor, start } = parts;
        let (stored, inner) = records::split_by_layer(start)?;
        let anchor = stored.record.map_or(anchor, |record| record.anchor);
        let binding = anchor.epoch_config.binding(&anchor.origin);
        let config = maker.config(&anchor.epoch_config, binding).ok_or(Corrupt)?;
        let mut epochs = Self {
            me,
            now,
            outputs: VecDeque::new(),
            origin: stored.origin,
            replica: None,
            crypto: maker.crypto(&anchor.epoch_config),
            config,
            maker,
            anchor,
            links: stored.links,
            transfer: None,
            behind: None,
            keys: stored.keys,
            last_notified: BTreeMap::new(),
            left: Vec::new(),
            previous_batches: Vec::new(),
            lost: stored.lost,
            refused: 0,
            earlier: Stats::default(),
            served: BTreeMap::new(),
            #[cfg(feature = "mutations")]
            mutation: None,
        };
        epochs.check_origin()?;
        if stored.is_new {
            epochs.persist_epoch();
        }
        epochs.begin(inner)?;
        Ok(epochs)
    }

    /// Switches a deliberate bug on.
    #[cfg(feature = "mutations")]
    pub fn mutate(&mut self, mutation: Option<crate::mutation::Mutation>) {
        self.mutation = mutation;
    }

    /// The current epoch's configuration.
    #[must_use]
    pub fn epoch_config(&self) -> &EpochConfig {
        &self.anchor.epoch_config
    }

    /// The current epoch's starting point, which a new member needs in order to join.
    #[must_use]
    pub fn anchor(&self) -> &Anchor {
        &self.anchor
    }

    /// Whether the epoch's replica is running. Transactions are rejected until it has the initial state.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.replica.is_some()
    }

    fn epoch(&self) -> u64 {
        self.anchor.epoch_config.epoch
    }

    fn is_member(&self) -> bool {
        self.anchor.epoch_config.contains(self.me)
    }

    fn check_origin(&mut self) -> Result<(), Corrupt> {
        let Some(origin) = &self.origin else { return Ok(()) };
        let sound = Digest::of(crate::types::domain::SNAPSHOT, origin) == self.anchor.origin;
        if sound || mutant!(self, OriginUnchecked) { Ok(()) } else { Err(Corrupt) }
    }

    /// Starts the epoch's replica, or first fetches the initial state if it is missing.
    fn begin(&mut self, start: Start) -> Result<(), Corrupt> {
        self.emit_began();
        if !self.is_member() {
            return Ok(());
        }
        if self.origin.is_none() && self.anchor.origin != Digest::default() {
            self.begin_transfer();
            return Ok(());
        }
        let start = if self.lost && !self.keys.contains(&crate::core::LOST) { Start::Lost } else { start };
        let (config, crypto) = (self.config.clone(), self.maker.crypto(&self.anchor.epoch_config));
        let parts = Parts { config, crypto, start, origin: self.origin.clone() };
        self.replica = Some(self.maker.replica(self.anchor.epoch_config.protocol, parts, self.now)?);
        self.drain();
        for (transaction, payload) in core::mem::take(&mut self.left) {
            self.handle_inner(Input::Submit { transaction, payload: &payload });
        }
        Ok(())
    }

    fn emit_began(&mut self) {
        let epoch_config = self.anchor.epoch_config.clone();
        let head = self.origin.as_ref().and_then(|origin| Head::read(&mut Reader::new(origin)).ok());
        let standing = if epoch_config.rotation.is_some() {
            head.map(|head| head.trust().standing(&epoch_config))
        } else {
            None
        };
        let millionths =
            |trust: u64| (u128::from(trust) * 1_000_000 / u128::from(crate::epoch_config::trust::ONE)) as u32;
        let (trust, trust_rounds) = standing.map_or((Vec::new(), 0), |standing| {
            let trust = standing.members.iter().map(|(member, trust)| (*member, millionths(*trust)));
            (trust.collect(), standing.settled_after as u32)
        });
        let began =
            Began { epoch_config, position: self.anchor.position, trust, trust_iterations: trust_rounds };
        self.outputs.push_back(Output::Began(began));
    }

    fn handle_inner(&mut self, input: Input<'_>) {
        if let Some(replica) = self.replica.as_mut() {
            replica.handle(self.now, input);
            self.drain();
        }
    }

    /// Forwards the inner replica's outputs, translating its positions and records to those used across epochs.
    fn drain(&mut self) {
        let base = self.anchor.position;
        let mut ended = None;
        while let Some(output) = self.replica.as_mut().and_then(|replica| replica.poll_output()) {
            match output {
                Output::Persist { key, value } => self.persist(key, &value),
                Output::Forget { key } => self.forget(key),
                Output::Apply(mut apply) => {
                    apply.position += base;
                    self.outputs.push_back(Output::Apply(apply));
                }
                Output::TakeSnapshot { position } => {
                    self.outputs.push_back(Output::TakeSnapshot { position: position + base });
                }
                Output::Restore { position, state } => {
                    self.outputs.push_back(Output::Restore { position: position + base, state });
                }
                Output::Probable(mut probable) => {
                    probable.position += base;
                    self.outputs.push_back(Output::Probable(probable));
                }
                Output::Ended(end) => ended = Some(end),
                other @ (Output::Send { .. }
                | Output::Refused { .. }
                | Output::Reached(_)
                | Output::Evidence(_)
                | Output::Began(_)) => {
                    self.outputs.push_back(other);
                }
            }
        }
        if let Some(ended) = ended {
            self.end(ended);
        }
    }

    /// Ends the epoch after this replica has executed its last position and a quorum has certified the same state.
    fn end(&mut self, ended: Ended) {
        let Ended { last, snapshot, unapplied: left, batches } = ended;
        (self.left, self.previous_batches) = (left, batches);
        // Persist the state before any record that makes the old epoch's records obsolete.
        let key = Key::Origin { epoch: self.epoch() + 1 };
        self.outputs.push_back(Output::Persist { key, value: snapshot[..].into() });
        self.enter(last, Some(snapshot));
    }

    /// Enters the epoch that follows a certified last checkpoint.
    fn enter(&mut self, last: StableCheckpoint, origin: Option<Arc<[u8]>>) {
        let Some(epoch_config) = last.successor.clone() else { return };
        let binding = epoch_config.binding(&last.digest);
        let Some(config) = self.maker.config(&epoch_config, binding) else { return };
        let (old, position) = (self.epoch(), self.anchor.position + last.position);
        (self.earlier, self.refused) = (self.stats(), 0);
        self.replica = None;
        (self.behind, self.transfer) = (None, None);
        self.anchor = Anchor { epoch_config, position, origin: last.digest };
        (self.config, self.crypto) = (config, self.maker.crypto(&self.anchor.epoch_config));
        self.outputs
            .push_back(Output::Persist { key: Key::Link { epoch: old }, value: last.encoded().into() });
        self.links.insert(old, last);
        self.persist_epoch();
        self.forget_epoch(old);
        self.origin = origin;
        // A fresh start reads no records from disk, so this is not expected to fail.
        if self.begin(Start::Fresh).is_err() {
            self.refused += 1;
        }
    }

    fn send(&mut self, to: ReplicaId, message: &Message) {
        let mut bytes = Vec::new();
        self.epoch().write(&mut bytes);
        PLANE.write(&mut bytes);
        message.write(&mut bytes);
        self.outputs.push_back(Output::Send { to, bytes: bytes.into() });
    }

    fn handle_bytes(&mut self, from: ReplicaId, bytes: &Bytes) {
        let head =
            if bytes.len() <= MESSAGE_BYTES_MAX { bytes.split_at_checked(ENVELOPE_BYTES) } else { None };
        let Some(((epoch, plane), body)) =
            head.and_then(|(head, body)| Some((<(u64, u8)>::decoded(head).ok()?, body)))
        else {
            self.refused += 1;
            return;
        };
        // These messages let replicas of different epochs catch up, so they are valid in any epoch.
        if plane == PLANE {
            match Message::decoded(body) {
                Ok(message) => self.handle_epoch_message(from, epoch, message),
                Err(_) => self.refused += 1,
            }
            return;
        }
        if epoch < self.epoch() {
            // The sender has missed the end of its epoch. It may also lack a batch that it needs to get there.
            self.send_epoch_end(from, epoch);
            if plane == 0 {
                self.serve_previous_batch(from, epoch, body);
            }
        } else if epoch > self.epoch() {
            // This replica may have missed the end of its own epoch. It follows only a proof of that, and not the sender's claim.
            self.request_epoch_end(from);
        }
        if epoch == self.epoch() || mutant!(self, EpochUnbound) {
            self.handle_inner(Input::Message { from, bytes });
        } else {
            self.refused += 1;
        }
    }
}

impl Replica for Epochs {
    fn handle(&mut self, now: Time, input: Input<'_>) {
        self.now = self.now.max(now);
        match input {
            Input::Message { from, bytes } => self.handle_bytes(from, bytes),
            Input::Submit { transaction, .. } if self.replica.is_none() => {
                self.outputs.push_back(Output::Refused { transaction, refusal: RejectReason::Busy });
            }
            // Ignore a snapshot requested by the previous epoch's replica.
            Input::Snapshot { position, .. } if position <= self.anchor.position => {}
            Input::Snapshot { position, state } => {
                self.handle_inner(Input::Snapshot { position: position - self.anchor.position, state });
            }
            other @ (Input::Submit { .. } | Input::ProposeEpoch(_) | Input::Tick) => self.handle_inner(other),
        }
        self.catch_up();
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Time {
        let inner = self.replica.as_ref().map_or(Time::MAX, |replica| replica.poll_timeout());
        inner.min(self.catch_up_at())
    }

    fn stats(&self) -> Stats {
        let inner = self.replica.as_ref().map(|replica| replica.stats()).unwrap_or_default();
        let (base, earlier) = (self.anchor.position, &self.earlier);
        Stats {
            epoch: self.epoch(),
            position: inner.position + base,
            stable: inner.stable + base,
            refused: inner.refused + earlier.refused + self.refused,
            leaders_given_up: inner.leaders_given_up + earlier.leaders_given_up,
            transfers: inner.transfers + earlier.transfers,
            conflicts: inner.conflicts + earlier.conflicts,
            ..inner
        }
    }
}
