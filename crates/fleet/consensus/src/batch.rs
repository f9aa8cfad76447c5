//! Batches: groups of transactions that are sent and ordered together. A batch keeps its encoded bytes and exposes
//! transactions as slices, so there is no allocation per transaction. The mempool creates and stores batches; the
//! driver applies them.
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::shared_bytes::{Buffers, Bytes};
use crate::types::{Digest, ReplicaId, TransactionId, domain};
use crate::wire::{Reader, Wire, WireError, wire_struct};

/// A validated batch of transactions from one author.
///
/// ```text
/// author u16 | sequence u64 | count u32 | { client u64 | sequence u64 | length u32 | payload }*
/// ```
#[derive(Debug, Clone)]
pub struct Batch {
    name: BatchId,
    bytes: Bytes,
    runs: Arc<[Run]>,
}

/// Consecutive transactions with the same client, the same length and consecutive sequence numbers. Transaction IDs are
/// processed per run, so the batch is parsed only once. Parsing is slow because each step depends on the previous
/// memory load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) first: TransactionId,
    pub(crate) count: u32,
    /// Length of each payload in bytes.
    pub(crate) length: u32,
}

wire_struct! {
    /// Identifies a batch by author, sequence number and content.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub struct BatchId list 1024 {
        /// The replica that created the batch.
        pub author: ReplicaId,
        /// The author's sequence number, starting at 1.
        pub sequence: u64,
        /// Digest of the encoded batch.
        pub digest: Digest,
    }
}

impl BatchId {
    /// Author and sequence number, without the digest.
    pub(crate) fn key(&self) -> (ReplicaId, u64) {
        (self.author, self.sequence)
    }
}

/// Length of the batch header.
pub(crate) const HEAD_BYTES: usize = 2 + 8 + 4;
/// Length of the message prefix before a batch: epoch, plane, tag and length.
const FRONT_BYTES: usize = 8 + 6;
/// Length of each transaction's header.
pub(crate) const TRANSACTION_HEAD_BYTES: usize = 8 + 8 + 4;

impl Batch {
    /// The batch's ID.
    #[must_use]
    pub fn name(&self) -> &BatchId {
        &self.name
    }

    /// The encoded batch.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The transactions, in order.
    pub fn transactions(&self) -> impl Iterator<Item = (TransactionId, &[u8])> {
        let ids = self.runs.iter().flat_map(|run| (0..run.count).map(move |nth| (run.nth(nth), run.length)));
        let mut end = HEAD_BYTES;
        ids.map(move |(id, length)| {
            let start = end + TRANSACTION_HEAD_BYTES;
            end = start + length as usize;
            (id, &self.bytes[start..end])
        })
    }

    /// The transaction IDs, in order, as runs.
    pub(crate) fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// The message that carries this batch, without the leading epoch.
    pub(crate) fn message(&self) -> Bytes {
        self.bytes.with_prefix(&message_front(self.bytes.len()))
    }

    /// Validates an encoded batch and computes its ID.
    pub(crate) fn parse(bytes: Bytes) -> Result<Self, WireError> {
        // Hash first: the sequential read warms the CPU cache for parsing.
        let digest = Digest::of(domain::BATCH, &bytes);
        let mut input = Reader::new(&bytes);
        let author = ReplicaId::read(&mut input)?;
        let sequence = u64::read(&mut input)?;
        let count = u32::read(&mut input)?;
        let mut runs: Vec<Run> = Vec::new();
        for _ in 0..count {
            let (id, length) = head(&mut input)?;
            input.take(length as usize)?;
            add(&mut runs, id, length);
        }
        if input.left() > 0 {
            return Err(WireError::Trailing);
        }
        if count == 0 || sequence == 0 {
            return Err(WireError::Invalid);
        }
        Ok(Self { name: BatchId { author, sequence, digest }, bytes, runs: runs.into() })
    }
}

impl Run {
    fn is_followed_by(&self, id: TransactionId, length: u32) -> bool {
        length == self.length
            && id.client == self.first.client
            && Some(id.sequence) == self.first.sequence.checked_add(self.count.into())
    }

    fn nth(&self, nth: u32) -> TransactionId {
        TransactionId { sequence: self.first.sequence + u64::from(nth), ..self.first }
    }
}

/// Appends a transaction to the last run, or starts a new run.
fn add(runs: &mut Vec<Run>, id: TransactionId, length: u32) {
    match runs.last_mut() {
        Some(run) if run.is_followed_by(id, length) => run.count += 1,
        _ => runs.push(Run { first: id, count: 1, length }),
    }
}

/// The message prefix of a batch: the core plane, the batch tag and the length.
fn message_front(length: usize) -> [u8; 6] {
    let [a, b, c, d] = (length as u32).to_le_bytes();
    [0, 0, a, b, c, d]
}

/// Reads a transaction header: the ID and the payload length.
fn head(input: &mut Reader<'_>) -> Result<(TransactionId, u32), WireError> {
    let head: [u8; TRANSACTION_HEAD_BYTES] = Wire::read(input)?;
    let number = |at: usize| u64::from_le_bytes(core::array::from_fn(|byte| head[at + byte]));
    let id = TransactionId { client: number(0), sequence: number(8) };
    Ok((id, u32::from_le_bytes([head[16], head[17], head[18], head[19]])))
}

impl Wire for Batch {
    fn write(&self, out: &mut Vec<u8>) {
        self.bytes.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        Self::parse(Wire::read(input)?)
    }
}

/// An open batch. The buffer reserves space for the message prefix, so it can be sent without a copy.
#[derive(Debug, Default)]
pub(crate) struct Builder {
    bytes: Vec<u8>,
    runs: Vec<Run>,
    count: u32,
    /// Size of the previous batch, used as a capacity hint.
    expected: usize,
    buffers: Buffers,
}

impl Builder {
    pub(crate) fn push(&mut self, id: TransactionId, payload: &[u8]) {
        if self.bytes.is_empty() {
            self.bytes = self.buffers.take(self.expected);
            self.bytes.truncate(0);
            self.bytes.resize(FRONT_BYTES + HEAD_BYTES, 0);
        }
        let mut head = [0; TRANSACTION_HEAD_BYTES];
        head[..8].copy_from_slice(&id.client.to_le_bytes());
        head[8..16].copy_from_slice(&id.sequence.to_le_bytes());
        head[16..].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(&head);
        self.bytes.extend_from_slice(payload);
        add(&mut self.runs, id, payload.len() as u32);
        self.count += 1;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Current encoded size of the batch.
    pub(crate) fn len(&self) -> usize {
        HEAD_BYTES + self.bytes.len().saturating_sub(FRONT_BYTES + HEAD_BYTES)
    }

    /// Closes the batch, which must not be empty. It will be sent in `epoch`.
    pub(crate) fn close(&mut self, epoch: u64, author: ReplicaId, sequence: u64) -> Batch {
        let mut bytes = core::mem::take(&mut self.bytes);
        self.expected = bytes.len();
        let batch = FRONT_BYTES..bytes.len();
        let mut front = epoch.encoded();
        front.extend_from_slice(&message_front(batch.len()));
        (author, (sequence, self.count)).write(&mut front);
        bytes[..front.len()].copy_from_slice(&front);
        self.count = 0;
        let bytes = self.buffers.share(bytes, self.expected).slice(batch);
        let name = BatchId { author, sequence, digest: Digest::of(domain::BATCH, &bytes) };
        let runs = self.runs.as_slice().into();
        self.runs.clear();
        Batch { name, bytes, runs }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_round_trips() {
        let mut builder = Builder::default();
        let names = [1, 2].map(|sequence| TransactionId { client: 9, sequence });
        builder.push(names[0], b"one");
        builder.push(names[1], b"");
        let length = builder.len();
        let batch = builder.close(0, ReplicaId(3), 7);
        assert_eq!(batch.bytes().len(), length);
        assert_eq!(batch.name().key(), (ReplicaId(3), 7));
        let seen: Vec<_> = batch.transactions().collect();
        assert_eq!(seen, [(names[0], &b"one"[..]), (names[1], b"")]);
        assert!(builder.is_empty());
        let parsed = Batch::parse(batch.bytes().clone()).expect("valid");
        assert_eq!((parsed.name(), parsed.runs()), (batch.name(), batch.runs()));
        assert_eq!(
            parsed.runs(),
            [(0, 3), (1, 0)].map(|(at, length)| Run { first: names[at], count: 1, length })
        );
    }

    #[test]
    fn batch_buffer_matches_its_encoded_message() {
        let mut builder = Builder::default();
        builder.push(TransactionId { client: 1, sequence: u64::MAX }, b"payload");
        builder.push(TransactionId { client: 1, sequence: 0 }, b"another");
        let batch = builder.close(5, ReplicaId(2), 1);
        assert_eq!(batch.runs().len(), 2);
        let message = [&[0][..], &crate::core::CoreMessage::Batch(batch.clone()).encoded()].concat();
        assert_eq!(*batch.message(), message);
        assert_eq!(*batch.message().with_prefix(&5_u64.encoded()), [&5_u64.encoded()[..], &message].concat());
    }

    #[test]
    fn empty_and_truncated_batches_are_rejected() {
        let mut builder = Builder::default();
        builder.push(TransactionId { client: 1, sequence: 1 }, b"payload");
        let bytes = builder.close(0, ReplicaId(0), 1).bytes().to_vec();
        for end in 0..bytes.len() {
            assert!(Batch::parse(bytes[..end].into()).is_err(), "{end}");
        }
        let mut none = bytes[..HEAD_BYTES].to_vec();
        none[10..14].fill(0);
        assert_eq!(Batch::parse(none.into()).map(|_| ()), Err(WireError::Invalid));
    }
}
