//! Gives both ends of a job the identities and the archive for a [proof of delivery](dwcp_proof).
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::JobKey;
use dwcp_fstree::{ProvableFiles, Prover};
use dwcp_proof::{Archive, Terms};

use crate::identity::{Fingerprint, Identity};
use crate::runtime_config::Refusal;
use crate::shared::SharedState;

/// What the receiver of a peer's job signs with.
pub(super) fn prover(node: &SharedState, job: JobKey, destination: &[u8]) -> Result<Prover, Refusal> {
    let (identity, sender) = identities(node, job)?;
    let (archive, peer) = (Archive::of(node.streams.state()), node.peer_name(job.peer).0.to_vec());
    Ok(Prover { identity, terms: terms(sender, job, destination), archive, peer })
}

/// The proof that the sender of a job expects in the receiver's report.
pub(super) struct ExpectedProof {
    files: ProvableFiles,
    receiver: Fingerprint,
    terms: Terms,
    archive: Archive,
    peer: Vec<u8>,
}

impl ExpectedProof {
    pub(super) fn new(
        node: &SharedState,
        job: JobKey,
        destination: &[u8],
        files: ProvableFiles,
    ) -> Result<Self, Refusal> {
        let (identity, receiver) = identities(node, job)?;
        let (archive, peer) = (Archive::of(node.streams.state()), node.peer_name(job.peer).0.to_vec());
        Ok(Self { files, receiver, terms: terms(identity.fingerprint(), job, destination), archive, peer })
    }

    /// Checks the proof, and keeps it. The error becomes a failure of the job.
    pub(super) fn accept(self, report: &[u8]) -> Result<(), String> {
        let accepted = self.files.accept(report, self.receiver, &self.terms);
        let Some(proof) = accepted.map_err(|why| format!("the proof of delivery is rejected: {why}"))? else {
            return Ok(());
        };
        let kept = self.archive.keep_sent(&self.peer, self.terms.transfer, &proof);
        kept.map_err(|error| {
            format!("cannot keep the proof of delivery in the sender's state directory: {error}")
        })
    }
}

fn terms(sender: Fingerprint, job: JobKey, destination: &[u8]) -> Terms {
    Terms { sender, transfer: job.id, destination: String::from_utf8_lossy(destination).into_owned() }
}

/// This node's identity, and the fingerprint of the job's peer.
fn identities(node: &SharedState, job: JobKey) -> Result<(Identity, Fingerprint), Refusal> {
    // A temporary node has a new identity in every run, so its signature would prove nothing.
    let peer = node.identity(job.peer).filter(|_| node.config().temporary.is_none());
    let peer = peer
        .ok_or_else(|| Refusal::new(ErrorCode::Forbidden, "a proof of delivery needs a configured peer"))?;
    let identity = Identity::load_or_create(node.streams.state());
    Ok((identity.map_err(|error| Refusal::new(ErrorCode::Io, error.to_string()))?, peer))
}
