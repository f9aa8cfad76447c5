//! Client signatures, per transaction or per frame, for the rows that measure the cost of verification.
use std::sync::LazyLock;

use dwcp_consensus::{Batch, SignedBytes, TransactionId, verify_batch};
use ed25519_zebra::{SigningKey, VerificationKey};

use super::PAYLOAD_BYTES;
use super::client::FRAME;
use super::replica::{self, CLIENTS};

/// Length of the signed part of a payload, which precedes the signature.
const SIGNED_BYTES: usize = PAYLOAD_BYTES - 64;

/// The secret and public keys of each replica's clients.
static KEYS: LazyLock<Vec<(SigningKey, [u8; 32])>> = LazyLock::new(|| {
    let key = |number: u64| SigningKey::from(*blake3::hash(&number.to_le_bytes()).as_bytes());
    (0..CLIENTS).map(key).map(|key| (key, VerificationKey::from(&key).into())).collect()
});

fn keys(transaction: TransactionId) -> &'static (SigningKey, [u8; 32]) {
    &KEYS[(transaction.client % CLIENTS) as usize]
}

/// Builds a unique signed transaction.
pub(super) fn signed(replica: u16, number: u64) -> [u8; PAYLOAD_BYTES] {
    let mut payload = [7; PAYLOAD_BYTES];
    payload[..8].copy_from_slice(&number.to_le_bytes());
    let signature = keys(replica::name(replica, number)).0.sign(&payload[..SIGNED_BYTES]);
    payload[SIGNED_BYTES..].copy_from_slice(&signature.to_bytes());
    payload
}

/// Whether every transaction has a valid client signature.
pub(super) fn are_signed<'a>(transactions: impl Iterator<Item = (TransactionId, &'a [u8])>) -> bool {
    let signed = transactions.map(|(transaction, payload)| {
        let (statement, signature) = payload.split_last_chunk()?;
        Some(SignedBytes { key: keys(transaction).1, statement, signature: *signature })
    });
    signed.collect::<Option<Vec<_>>>().is_some_and(|signed| verify_batch(&signed))
}

/// The admission check for another replica's batch.
pub(super) fn admits(batch: &Batch) -> bool {
    are_signed(batch.transactions())
}

/// Encodes transactions as they appear in a batch, including their IDs. This is what a client signs.
pub(super) fn entries(replica: u16, first: u64, payloads: &[u8]) -> Vec<u8> {
    let mut entries = Vec::with_capacity(payloads.len() / PAYLOAD_BYTES * ENTRY_BYTES);
    for (number, payload) in (first..).zip(payloads.chunks(PAYLOAD_BYTES)) {
        let name = replica::name(replica, number);
        entries.extend_from_slice(&name.client.to_le_bytes());
        entries.extend_from_slice(&name.sequence.to_le_bytes());
        entries.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        entries.extend_from_slice(payload);
    }
    entries
}

/// Signs a frame and stores the signature at the end of its last payload. One client signs all frames.
pub(super) fn sign_frame(replica: u16, first: u64, payloads: &mut [u8]) {
    let entries = entries(replica, first, payloads);
    let signature = KEYS[0].0.sign(blake3::hash(&entries[..entries.len() - 64]).as_bytes());
    let end = payloads.len() - 64;
    payloads[end..].copy_from_slice(&signature.to_bytes());
}

/// Whether `entries` consists of whole frames with valid signatures.
pub(super) fn are_signed_frames(entries: &[u8]) -> bool {
    let frames = entries.chunks_exact(FRAME as usize * ENTRY_BYTES);
    if !frames.remainder().is_empty() {
        return false;
    }
    let signed = frames.filter_map(|frame| frame.split_last_chunk::<64>());
    let signed: Vec<_> = signed.map(|(statement, signature)| (blake3::hash(statement), *signature)).collect();
    let signed = signed.iter().map(|(digest, signature)| SignedBytes {
        key: KEYS[0].1,
        statement: digest.as_bytes(),
        signature: *signature,
    });
    verify_batch(&signed.collect::<Vec<_>>())
}

/// The admission check for another replica's batch.
pub(super) fn admits_frames(batch: &Batch) -> bool {
    are_signed_frames(&batch.bytes()[BATCH_HEAD_BYTES..])
}

/// Size of a batch's header, and of a transaction including its header.
const BATCH_HEAD_BYTES: usize = 14;
const ENTRY_BYTES: usize = 20 + PAYLOAD_BYTES;
/// A batch is closed at seven eighths of this size, which it reaches exactly at the end of its sixth frame.
pub(super) const BATCH_BYTES: usize = 466_700;
const _: () = {
    let (full, frames) = (BATCH_BYTES * 7 / 8, BATCH_HEAD_BYTES + 6 * FRAME as usize * ENTRY_BYTES);
    assert!(full <= frames && full > frames - ENTRY_BYTES);
};
