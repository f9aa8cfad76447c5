//! A non-voter's side of excerpts: applies a voter's changes, and accepts the result only if enough of the voters that
//! it already knows have signed it. Each accepted excerpt names the voters for the next one.
use std::collections::BTreeSet;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{ClusterFollow, ExcerptProof, ExcerptVersion};
use dwcp_consensus::Anchor;

use super::receipt::Receipt;
use super::request::Extension;
use super::{ANCHOR_KEY, CLUSTER, Excerpt, Scope, Signers, parent, partial, signatures, statement};
use crate::encoding::to_vec;
use crate::escrow::SEALED_BYTES;
use crate::history::is_older;
use crate::state_machine::State;
use crate::store::read_anchor;

/// The excerpt that a member has accepted.
#[derive(Debug, Clone)]
pub(crate) struct Receiver {
    cluster: [u8; 32],
    fingerprint: [u8; 32],
    pub(crate) anchor: Anchor,
    pub(crate) excerpt: Excerpt,
    version: ExcerptVersion,
    /// The evidence of `excerpt`, without sealed keys.
    pub(crate) receipt: Option<Receipt>,
    /// False before the first excerpt and after a refused one, because changes are then not enough.
    is_base: bool,
    /// The excerpt with the changes that have no proof yet.
    pending: Excerpt,
    pending_bytes: usize,
}

/// Why an excerpt was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExcerptError {
    #[error("it sent records that this version cannot read; upgrade this node")]
    Malformed,
    #[error("it sent records that are older than those of this node")]
    Outdated,
    #[error("it sent records that too few voters have signed")]
    NotAgreed,
}

impl Receiver {
    /// A receiver without an excerpt, which trusts the voters of `anchor`.
    pub(crate) fn new(cluster: [u8; 32], fingerprint: [u8; 32], anchor: Anchor) -> Self {
        Self {
            cluster,
            fingerprint,
            version: ExcerptVersion { epoch: anchor.epoch_config.epoch, revision: 0 },
            anchor,
            excerpt: Excerpt::default(),
            receipt: None,
            is_base: false,
            pending: Excerpt::default(),
            pending_bytes: 0,
        }
    }

    /// Continues from an excerpt on this node's disk. The proof only has to detect damage, so any keys count.
    pub(crate) fn restore(&mut self, excerpt: Excerpt, proof: &[u8]) -> Result<State, ExcerptError> {
        let proof = ExcerptProof::decode(proof).map_err(|_| ExcerptError::Malformed)?;
        let keys = signatures(&proof).map(|(key, _)| *key).collect();
        self.accept(excerpt, &proof, &Signers { keys, needed: 1 })
    }

    /// Accepts a non-voter's full excerpt if the voter with this public key has signed it. Returns its state and its anchor.
    pub(crate) fn verify(
        cluster: &[u8; 32],
        holder: &[u8; 32],
        key: [u8; 32],
        excerpt: &Excerpt,
        proof: &[u8],
    ) -> Result<(State, Anchor), ExcerptError> {
        let proof = ExcerptProof::decode(proof).map_err(|_| ExcerptError::Malformed)?;
        if excerpt.scope() == Scope::Partial {
            return Err(ExcerptError::Malformed);
        }
        let mut receiver = Self::new(*cluster, *holder, anchor_of(excerpt)?);
        let state = receiver.accept(excerpt.clone(), &proof, &Signers { keys: [key].into(), needed: 1 })?;
        Ok((state, receiver.anchor))
    }

    /// Starts a connection, and returns the body of its `Follow` frame. It has an [`Extension`] if there is a `scope`.
    pub(crate) fn begin(&mut self, scope: Option<Scope>) -> Vec<u8> {
        self.pending = self.excerpt.clone();
        self.pending_bytes = 0;
        let signers = Signers::of(&self.anchor.epoch_config);
        let held = self.is_base.then(|| self.excerpt.scope());
        let content_id =
            (held == Some(Scope::Partial)).then(|| partial::content_id(&self.excerpt, &self.fingerprint));
        let extension = scope.into_iter().flat_map(|scope| Extension { scope, content_id }.encode());
        let keys: Vec<u8> = signers.keys.into_iter().flatten().chain(extension).collect();
        let needed = signers.needed as u16;
        to_vec(&ClusterFollow {
            version: self.version,
            has_excerpt: held == Some(Scope::Full),
            needed,
            keys: &keys,
        })
    }

    /// Handles an `Excerpt` frame.
    pub(crate) fn handle_changes(&mut self, body: &[u8]) -> Result<(), ExcerptError> {
        self.pending_bytes += body.len();
        if self.pending_bytes > PENDING_BYTES_MAX {
            return Err(ExcerptError::Malformed);
        }
        self.pending.apply_frame(body).ok_or(ExcerptError::Malformed)
    }

    /// Handles a `Proof` frame, and returns the state of the new excerpt.
    pub(crate) fn handle_proof(&mut self, body: &[u8]) -> Result<State, ExcerptError> {
        self.is_base = false;
        self.pending_bytes = 0;
        let proof = ExcerptProof::decode(body).map_err(|_| ExcerptError::Malformed)?;
        self.accept(self.pending.clone(), &proof, &Signers::of(&self.anchor.epoch_config))
    }

    fn accept(
        &mut self,
        excerpt: Excerpt,
        proof: &ExcerptProof<'_>,
        signers: &Signers,
    ) -> Result<State, ExcerptError> {
        if is_older(proof.version, self.version) {
            return Err(ExcerptError::Outdated);
        }
        let leaf = excerpt.leaf(&self.fingerprint);
        let tree = proof.path.as_chunks().0.iter().fold(leaf, |node, sibling| parent(&node, sibling));
        let statement = statement(&self.cluster, excerpt.scope(), &excerpt.root(proof.version, &tree));
        let known = signatures(proof).filter(|(key, _)| signers.keys.contains(*key));
        let valid = known.filter(|(key, signature)| statement.is_signed_by(key, signature));
        if valid.map(|(key, _)| key).collect::<BTreeSet<_>>().len() < signers.needed {
            return Err(ExcerptError::NotAgreed);
        }
        let entries = excerpt.sections.iter().flat_map(|section| &section.entries);
        let records: Vec<&[u8]> =
            entries.filter(|(key, _)| *key != ANCHOR_KEY).map(|(_, it)| &*it.value).collect();
        let state = State::from_snapshot(&records.concat()).map_err(|_| ExcerptError::Malformed)?;
        self.anchor = anchor_of(&excerpt)?;
        self.receipt = Some(Receipt {
            version: proof.version,
            tree,
            common: excerpt.common_digests(),
            sealed_keys: [0; SEALED_BYTES],
            proof: to_vec(proof),
        });
        self.excerpt = excerpt;
        self.version = proof.version;
        self.is_base = true;
        Ok(state)
    }
}

fn anchor_of(excerpt: &Excerpt) -> Result<Anchor, ExcerptError> {
    let entry = excerpt.sections[CLUSTER].entries.get(ANCHOR_KEY);
    entry.and_then(|entry| read_anchor(&entry.value)).ok_or(ExcerptError::Malformed)
}

/// No excerpt is larger than the whole state.
const PENDING_BYTES_MAX: usize = crate::state_machine::SNAPSHOT_BYTES_MAX;
