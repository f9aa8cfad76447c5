//! Catch-up across epochs. A lagging replica receives the last checkpoint of its epoch, then fetches the next epoch's
//! initial state from a member. A quorum has signed the checkpoint, which contains the digest of that state.
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Epochs;
use super::messages::{Message, OriginPart, OriginRequest};
use crate::core::checkpoint::{BACKOFF_DOUBLINGS_MAX, PART_BYTES};
use crate::core::{Core, CoreMessage, SERVED_BYTES_MAX, mutant};
use crate::io::{Input, Key, Output, StableCheckpoint, Start};
use crate::types::{Digest, ReplicaId, Time, domain};
use crate::wire::Wire;

/// A transfer of the epoch's initial state.
#[derive(Debug)]
pub(super) struct Transfer {
    bytes: Vec<u8>,
    attempts: usize,
    requested_at: Time,
    /// Whether the request for the next part has already been retried.
    is_retried: bool,
}

/// The number of retry intervals for which a replica tries to reach a known epoch end by executing blocks. After that,
/// it skips ahead.
const EPOCH_END_RETRIES: u64 = 8;

impl Epochs {
    /// Sends a peer in an earlier epoch the last checkpoint of that epoch.
    pub(super) fn send_epoch_end(&mut self, to: ReplicaId, epoch: u64) {
        if let Some(link) = self.links.get(&epoch).cloned()
            && self.try_pass_rate_limit(to)
        {
            self.send_in_epoch(epoch, to, &Message::Link(link));
        }
    }

    /// Requests this epoch's last checkpoint from a peer in a later epoch.
    pub(super) fn request_epoch_end(&mut self, of: ReplicaId) {
        if self.try_pass_rate_limit(of) {
            self.send(of, &Message::QueryEpoch(0));
        }
    }

    /// Rate-limits epoch messages per peer. Returns whether one may be sent now.
    fn try_pass_rate_limit(&mut self, to: ReplicaId) -> bool {
        let now = self.now;
        let allowed = self
            .last_notified
            .get(&to)
            .is_none_or(|last_notified| *last_notified + self.config.retry / 4 <= now);
        if allowed {
            self.last_notified.insert(to, now);
        }
        allowed
    }

    /// Labels the message with the peer's epoch, because the peer would ignore any other.
    fn send_in_epoch(&mut self, epoch: u64, to: ReplicaId, message: &Message) {
        let mut bytes = Vec::new();
        epoch.write(&mut bytes);
        super::PLANE.write(&mut bytes);
        message.write(&mut bytes);
        self.outputs.push_back(Output::Send { to, bytes: bytes.into() });
    }

    pub(super) fn handle_epoch_message(&mut self, from: ReplicaId, epoch: u64, message: Message) {
        match message {
            Message::Link(link) if epoch == self.epoch() => self.handle_link(from, link),
            Message::FetchOrigin(_) | Message::QueryEpoch(_) if epoch < self.epoch() => {
                self.send_epoch_end(from, epoch)
            }
            Message::FetchOrigin(request) => self.handle_fetch_origin(from, &request),
            Message::Origin(part) if epoch == self.epoch() => self.handle_origin_part(from, &part),
            Message::Link(_) | Message::Origin(_) | Message::QueryEpoch(_) => {}
        }
    }

    /// Handles this epoch's last checkpoint, sent by a peer.
    fn handle_link(&mut self, from: ReplicaId, link: StableCheckpoint) {
        if self.behind.is_some() {
            return;
        }
        let verifier = Core::new(self.config.clone(), self.maker.crypto(&self.anchor.epoch_config), None);
        let proven = verifier.is_stable(&link) || mutant!(self, EndUnproven);
        if link.successor.is_none() || !proven {
            self.refused += 1;
            return;
        }
        if self.replica.is_none() {
            return self.enter(link, None);
        }
        self.behind = Some((link.clone(), self.now));
        // If the replica already has the same state, the certificate is enough to end the epoch.
        let mut bytes = self.epoch().encoded();
        bytes.push(0);
        CoreMessage::Stable(link).write(&mut bytes);
        self.handle_inner(Input::Message { from, bytes: &bytes.into() });
    }

    /// On timeout, stops waiting for the local replica to finish the epoch, or retries the state transfer.
    pub(super) fn catch_up(&mut self) {
        if self.catch_up_at() > self.now {
            return;
        }
        if let Some((link, _)) = self.behind.take() {
            return self.enter(link, None);
        }
        if let Some(transfer) = &mut self.transfer {
            // A server that stops after some parts has probably used up its serve budget, so retry it once before
            // switching.
            transfer.is_retried = !transfer.bytes.is_empty() && !transfer.is_retried;
            if !transfer.is_retried {
                transfer.attempts += 1;
                transfer.bytes.clear();
            }
            self.request_part();
        }
    }

    pub(super) fn catch_up_at(&self) -> Time {
        let behind = self.behind.as_ref().map(|(_, since)| since + EPOCH_END_RETRIES * self.config.retry);
        // Back off exponentially, because the RTT is unknown.
        let timeout = |transfer: &Transfer| self.config.retry << transfer.attempts.min(BACKOFF_DOUBLINGS_MAX);
        let retry_at = self.transfer.as_ref().map(|transfer| transfer.requested_at + timeout(transfer));
        behind.unwrap_or(Time::MAX).min(retry_at.unwrap_or(Time::MAX))
    }

    pub(super) fn begin_transfer(&mut self) {
        let (bytes, is_retried) = Default::default();
        self.transfer = Some(Transfer { bytes, attempts: 0, requested_at: self.now, is_retried });
        self.request_part();
    }

    /// The member that the state is currently fetched from.
    fn server(&self) -> Option<ReplicaId> {
        let transfer = self.transfer.as_ref()?;
        let members: Vec<_> = self.config.peers().collect();
        members.get((usize::from(self.me.0) + transfer.attempts) % members.len().max(1)).copied()
    }

    fn request_part(&mut self) {
        let Some(server) = self.server() else { return };
        let digest = self.anchor.origin;
        let now = self.now;
        let Some(transfer) = self.transfer.as_mut() else { return };
        transfer.requested_at = now;
        let offset = transfer.bytes.len() as u32;
        self.send(server, &Message::FetchOrigin(OriginRequest { digest, offset }));
    }

    fn handle_fetch_origin(&mut self, from: ReplicaId, request: &OriginRequest) {
        if request.digest != self.anchor.origin {
            return;
        }
        let Some(origin) = self.origin.clone() else {
            return;
        };
        let offset = request.offset as usize;
        if offset >= origin.len() || !self.try_charge_serve_budget(from, PART_BYTES) {
            return;
        }
        let bytes: Arc<[u8]> = origin[offset..origin.len().min(offset + PART_BYTES)].into();
        let part =
            OriginPart { digest: request.digest, offset: request.offset, total: origin.len() as u32, bytes };
        self.send(from, &Message::Origin(part));
    }

    /// Serves a batch of the previous epoch to a peer that is still executing its last positions.
    pub(super) fn serve_previous_batch(&mut self, to: ReplicaId, epoch: u64, message: &[u8]) {
        if self.previous_batches.is_empty() {
            return;
        }
        let Ok(CoreMessage::FetchBatch(digest)) = CoreMessage::decoded(message) else { return };
        let batch = self.previous_batches.iter().find(|batch| batch.name().digest == digest).cloned();
        if let Some(batch) = batch.filter(|batch| self.try_charge_serve_budget(to, batch.bytes().len())) {
            let mut bytes = epoch.encoded();
            bytes.push(0);
            CoreMessage::FetchedBatch(batch).write(&mut bytes);
            self.outputs.push_back(Output::Send { to, bytes: bytes.into() });
        }
    }

    /// Charges `bytes` to the peer's serve budget and returns whether they fit.
    fn try_charge_serve_budget(&mut self, to: ReplicaId, bytes: usize) -> bool {
        let (since, served) = self.served.entry(to).or_default();
        if *since + self.config.retry <= self.now {
            (*since, *served) = (self.now, 0);
        }
        *served += bytes;
        *served <= SERVED_BYTES_MAX
    }

    fn handle_origin_part(&mut self, from: ReplicaId, part: &OriginPart) {
        let expected = self.server() == Some(from) && part.digest == self.anchor.origin;
        let snapshot_bytes_max = self.config.snapshot_bytes_max;
        let skips_check = mutant!(self, OriginUnchecked);
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| {
            expected && part.offset as usize == transfer.bytes.len() && !part.bytes.is_empty()
        }) else {
            return;
        };
        transfer.bytes.extend_from_slice(&part.bytes);
        transfer.is_retried = false;
        let (have, total) = (transfer.bytes.len(), part.total as usize);
        if have < total && total <= snapshot_bytes_max {
            return self.request_part();
        }
        let sound = have == total && Digest::of(domain::SNAPSHOT, &transfer.bytes) == self.anchor.origin;
        // The digest covers only the whole state, so no part of a wrong one can be kept.
        if !sound && !skips_check {
            self.refused += 1;
            transfer.bytes.clear();
            transfer.requested_at = 0;
            return;
        }
        let Some(transfer) = self.transfer.take() else { return };
        let origin: Arc<[u8]> = transfer.bytes.into();
        let key = Key::Origin { epoch: self.epoch() };
        self.outputs.push_back(Output::Persist { key, value: origin[..].into() });
        self.origin = Some(origin);
        if self.begin(Start::Fresh).is_err() {
            // A quorum signed a state that does not decode.
            self.refused += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;

    use super::*;
    use crate::batch::Builder;
    use crate::config::Config;
    use crate::core::ENVELOPE_BYTES;
    use crate::crypto::{AcceptAllCrypto, Crypto};
    use crate::epoch_config::EpochConfig;
    use crate::epochs::{Anchor, EpochParts, ReplicaFactory};
    use crate::io::Replica;
    use crate::mutation::Mutation;
    use crate::types::TransactionId;

    #[derive(Debug)]
    struct TestFactory;

    impl ReplicaFactory for TestFactory {
        fn config(&self, epoch_config: &EpochConfig, binding: Digest) -> Option<Config> {
            Config::for_epoch(ReplicaId(0), epoch_config, binding, Digest::default())
        }

        fn crypto(&self, _epoch_config: &EpochConfig) -> Box<dyn Crypto> {
            Box::new(AcceptAllCrypto)
        }
    }

    fn settings() -> Config {
        Config::new(ReplicaId(0), 4, Digest::default()).expect("valid")
    }

    /// A member that does not have its epoch's initial state.
    fn newcomer(origin: Digest) -> Epochs {
        let anchor = Anchor { epoch_config: settings().epoch_config, position: 0, origin };
        let parts =
            EpochParts { me: ReplicaId(0), maker: Box::new(TestFactory), anchor, start: Start::Fresh };
        Epochs::start(parts, 1).expect("nothing is on its disk")
    }

    /// Whether the newcomer starts with the state that a member sends.
    fn begins(mutation: Option<Mutation>, is_changed: bool) -> bool {
        let mut state = Core::new(settings(), Box::new(AcceptAllCrypto), None).ledger.head(0).encoded();
        state.extend_from_slice(b"the application's");
        let digest = Digest::of(domain::SNAPSHOT, &state);
        if is_changed && let Some(last) = state.last_mut() {
            *last ^= 1;
        }
        let mut epochs = newcomer(digest);
        epochs.mutate(mutation);
        let from = epochs.server().expect("a state transfer has started");
        let part = OriginPart { digest, offset: 0, total: state.len() as u32, bytes: state.into() };
        epochs.handle_epoch_message(from, 0, Message::Origin(part));
        epochs.is_running()
    }

    #[test]
    fn corrupted_initial_state_is_accepted_only_by_the_mutant() {
        assert!(begins(None, false));
        assert!(!begins(None, true));
        assert!(begins(Some(Mutation::OriginUnchecked), true), "the mutant is detected");
    }

    #[test]
    fn peer_in_the_previous_epoch_can_fetch_its_last_batches() {
        let mut builder = Builder::default();
        builder.push(TransactionId { client: 1, sequence: 1 }, b"late");
        let batch = builder.close(0, ReplicaId(2), 1);
        let wanted = batch.name().digest;
        let mut epochs = newcomer(Digest([1; 32]));
        epochs.anchor.epoch_config.epoch = 1;
        epochs.previous_batches.push(batch);
        let request = [&0_u64.encoded()[..], &[0], &CoreMessage::FetchBatch(wanted).encoded()].concat();
        epochs.handle(2, Input::Message { from: ReplicaId(3), bytes: &request.into() });
        let mut responses = Vec::new();
        while let Some(output) = epochs.poll_output() {
            if let Output::Send { to: ReplicaId(3), bytes } = output {
                responses.push(CoreMessage::decoded(&bytes[ENVELOPE_BYTES..]));
            }
        }
        let [Ok(CoreMessage::FetchedBatch(batch))] = &responses[..] else { panic!("{responses:?}") };
        assert_eq!(batch.name().digest, wanted);
    }
}
