//! State transfer: a lagging replica fetches a snapshot in parts from one of its signers. It does not trust the sender,
//! and verifies the digest of the complete snapshot.
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::CheckpointEvent;
use crate::batch::BatchId;
use crate::core::{Core, CoreMessage, mutant};
use crate::io::StableCheckpoint;
use crate::types::{Digest, ReplicaId, Time, domain};
use crate::wire::wire_struct;

/// A state transfer in progress.
#[derive(Debug)]
pub(super) struct Transfer {
    target: StableCheckpoint,
    attempts: usize,
    bytes: Vec<u8>,
    requested_at: Time,
    /// Whether the request for the next part has already been retried.
    is_retried: bool,
}

wire_struct! {
    /// Requests a part of a snapshot.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct SnapshotRequest {
        position: u64,
        offset: u32,
    }
}

wire_struct! {
    /// A part of a snapshot. Only the complete snapshot can be verified.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct SnapshotPart {
        position: u64,
        offset: u32,
        total: u32,
        bytes: Arc<[u8]>,
    }
}

/// Size of one part in bytes.
pub(crate) const PART_BYTES: usize = 256 << 10;

impl Core {
    pub(super) fn begin_transfer(&mut self, target: StableCheckpoint) {
        if self.checkpoints.transfer.as_ref().is_some_and(|transfer| transfer.target == target) {
            return;
        }
        let (bytes, is_retried) = Default::default();
        self.checkpoints.transfer =
            Some(Transfer { target, attempts: 0, bytes, requested_at: 0, is_retried });
        self.request_part();
    }

    fn server(&self) -> Option<ReplicaId> {
        let me = self.config.me;
        let transfer = self.checkpoints.transfer.as_ref()?;
        let signers = transfer.target.certificate.signatures.iter().map(|signed| signed.signer);
        let servers: Vec<_> = signers.filter(|peer| *peer != me).collect();
        servers.get((usize::from(me.0) + transfer.attempts) % servers.len().max(1)).copied()
    }

    fn request_part(&mut self) {
        let Some(server) = self.server() else { return };
        let now = self.now;
        let Some(transfer) = self.checkpoints.transfer.as_mut() else { return };
        transfer.requested_at = now;
        let request =
            SnapshotRequest { position: transfer.target.position, offset: transfer.bytes.len() as u32 };
        self.send(server, &CoreMessage::FetchSnapshot(request));
    }

    pub(crate) fn handle_fetch_snapshot(&mut self, from: ReplicaId, request: &SnapshotRequest) {
        let Some((stable, snapshot)) = self.checkpoints.stable.clone() else { return };
        if stable.position > request.position {
            return self.send(from, &CoreMessage::Stable(stable));
        }
        let offset = request.offset as usize;
        if stable.position < request.position || offset > snapshot.len() {
            return;
        }
        let bytes = &snapshot[offset..snapshot.len().min(offset + PART_BYTES)];
        if self.try_charge_serve_budget(from, bytes.len()) {
            let total = snapshot.len() as u32;
            let part = SnapshotPart {
                position: request.position,
                offset: request.offset,
                total,
                bytes: bytes.into(),
            };
            self.send(from, &CoreMessage::Snapshot(part));
        }
    }

    pub(crate) fn handle_snapshot_part(&mut self, from: ReplicaId, part: &SnapshotPart) {
        if self.server() != Some(from) {
            return;
        }
        let snapshot_bytes_max = self.config.snapshot_bytes_max;
        let Some(transfer) = self.checkpoints.transfer.as_mut() else { return };
        let expected =
            part.position == transfer.target.position && part.offset as usize == transfer.bytes.len();
        // A duplicate, or a late part of an earlier snapshot, is no fault of the server.
        if !expected {
            return;
        }
        transfer.bytes.extend_from_slice(&part.bytes);
        transfer.is_retried = false;
        let (have, total) = (transfer.bytes.len(), part.total as usize);
        // The server is faulty if it exceeds a limit, or if it sends empty parts, with which it could stall the transfer.
        if total > snapshot_bytes_max || have > total || (part.bytes.is_empty() && have < total) {
            self.count_rejected();
            return self.try_next_server();
        }
        if have < total {
            return self.request_part();
        }
        // One server has supplied all parts, so only the checkpoint's digest shows that they are correct.
        let digest = Digest::of(domain::SNAPSHOT, &transfer.bytes);
        if digest != transfer.target.digest && !mutant!(self, SnapshotUnchecked) {
            self.count_rejected();
            return self.try_next_server();
        }
        self.finish_transfer();
    }

    /// A server that stops after some parts has probably used up its serve budget, so retry it once before switching.
    fn retry_part(&mut self) {
        match &mut self.checkpoints.transfer {
            Some(transfer) if !transfer.bytes.is_empty() && !transfer.is_retried => {
                transfer.is_retried = true;
                self.request_part();
            }
            _ => self.try_next_server(),
        }
    }

    fn try_next_server(&mut self) {
        if let Some(transfer) = self.checkpoints.transfer.as_mut() {
            transfer.attempts += 1;
            transfer.bytes.clear();
        }
        self.request_part();
    }

    fn finish_transfer(&mut self) {
        let Some(transfer) = self.checkpoints.transfer.take() else { return };
        let snapshot: Arc<[u8]> = transfer.bytes.into();
        self.stats.transfers += 1;
        let Ok(order_state) = self.install(&snapshot) else {
            // A quorum signed a snapshot that does not decode.
            self.stats.conflicts += 1;
            return;
        };
        let (author, sequence) = (self.config.me, self.ledger.author_high(self.config.me));
        self.detect_stale_restore(&BatchId { author, sequence, digest: Digest::default() });
        if let Some(successor) = transfer.target.successor.clone() {
            self.checkpoints.last = Some((transfer.target.position, successor));
            return self.become_stable(transfer.target, snapshot);
        }
        self.become_stable(transfer.target, snapshot);
        self.forget_done_batches();
        let position = self.ledger.position();
        self.checkpoints.events.push(CheckpointEvent::Restored(position, order_state));
    }

    /// Retries a request that has timed out.
    pub(super) fn retry_transfer(&mut self) {
        // Back off exponentially, because the RTT may exceed the retry interval.
        let timeout = |transfer: &Transfer| self.config.retry << transfer.attempts.min(BACKOFF_DOUBLINGS_MAX);
        let is_late = |transfer: &Transfer| transfer.requested_at + timeout(transfer) <= self.now;
        if self.checkpoints.transfer.as_ref().is_some_and(is_late) {
            self.retry_part();
        }
    }
}

/// Maximum number of times the state transfer timeout doubles.
pub(crate) const BACKOFF_DOUBLINGS_MAX: usize = 5;

#[cfg(feature = "mutations")]
impl SnapshotPart {
    /// Returns a corrupted part of the same length.
    pub(crate) fn falsified(mut self) -> Self {
        let mut bytes = self.bytes.to_vec();
        if let Some(last) = bytes.last_mut() {
            *last ^= 1;
        }
        self.bytes = bytes.into();
        self
    }
}

#[cfg(test)]
#[path = "transfer_tests.rs"]
mod tests;
