//! Votes whose samples include this replica. A VRF proof costs about three signature verifications, so votes are
//! verified only when they could form a quorum, and only as many as the quorum needs.
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::messages::{Claim, SubblockId, SubblockVote};
use crate::core::{Core, Kind, mutant};
use crate::crypto::{RandomProof, Signature};
use crate::sampling::{Sampling, input};
use crate::types::{Digest, ReplicaId};
use crate::wire::wire_struct;

wire_struct! {
    /// One vote of a sampled quorum.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct SampledVote list 128 {
        pub(crate) signer: ReplicaId,
        pub(crate) proof: RandomProof,
        pub(crate) signature: Signature,
    }
}

/// The votes of one phase for one subblock in one view.
#[derive(Debug, Default)]
pub(super) struct SampledVotes {
    votes: BTreeMap<ReplicaId, (Digest, SampledVote, bool)>,
}

/// The phase, view and subblock of a vote.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subject {
    pub(super) kind: Kind,
    pub(super) view: u64,
    pub(super) subblock_id: SubblockId,
}

impl Subject {
    fn statement(&self, core: &Core, digest: &Digest) -> [u8; 81] {
        core.statement(self.kind, [self.view, self.subblock_id.number()], digest)
    }

    /// The sample for a member's vote, which does not depend on the digest. `None` if the VRF proof is invalid.
    fn recipients(
        &self,
        core: &Core,
        sampling: &Sampling,
        voter: ReplicaId,
        proof: &RandomProof,
    ) -> Option<Vec<ReplicaId>> {
        let input = input(&self.statement(core, &Digest::default()));
        let output = core.crypto.check_random(voter, &input.0, proof)?;
        Some(sampling.draw(&output, &core.config.committee))
    }

    /// Creates this replica's vote and draws its sample.
    pub(super) fn cast(
        &self,
        core: &Core,
        sampling: &Sampling,
        digest: &Digest,
    ) -> (SampledVote, Vec<ReplicaId>) {
        let input = input(&self.statement(core, &Digest::default()));
        let (output, proof) = core.crypto.random(&input.0);
        let signature = core.crypto.sign(&self.statement(core, digest));
        let vote = SampledVote { signer: core.config.me, proof, signature };
        (vote, sampling.draw(&output, &core.config.committee))
    }

    fn is_good(
        &self,
        core: &Core,
        sampling: &Sampling,
        owner: ReplicaId,
        digest: &Digest,
        vote: &SampledVote,
    ) -> bool {
        let is_recipient =
            |recipients: Vec<ReplicaId>| recipients.contains(&owner) || mutant!(core, SampleUnchecked);
        let drawn = self.recipients(core, sampling, vote.signer, &vote.proof).is_some_and(is_recipient);
        (drawn || mutant!(core, RandomProofUnchecked))
            && core.verify(vote.signer, &self.statement(core, digest), &vote.signature)
    }
}

impl SampledVotes {
    /// Stores a peer's first vote, unverified, and ignores later ones. An invalid vote occupies only its sender's
    /// entry.
    pub(super) fn add(&mut self, from: ReplicaId, vote: &SubblockVote) {
        let sampled = SampledVote { signer: from, proof: vote.proof, signature: vote.signature };
        self.votes.entry(from).or_insert((vote.digest, sampled, false));
    }

    pub(super) fn add_own(&mut self, digest: Digest, vote: SampledVote) {
        self.votes.insert(vote.signer, (digest, vote, true));
    }

    pub(super) fn clear(&mut self) {
        self.votes.clear();
    }

    /// Returns a quorum of valid votes for a digest, if there is one. Drops invalid votes.
    pub(super) fn quorum(
        &mut self,
        core: &Core,
        sampling: &Sampling,
        subject: Subject,
        digest: &Digest,
    ) -> Option<Vec<SampledVote>> {
        let wanted = sampling.quorum - usize::from(mutant!(core, SampledQuorumSmall));
        if self.votes.values().filter(|(other, ..)| other == digest).count() < wanted {
            return None;
        }
        let mut good = Vec::new();
        self.votes.retain(|_, (other, vote, checked)| {
            if other != digest || good.len() == wanted {
                return true;
            }
            *checked = *checked || subject.is_good(core, sampling, core.config.me, digest, vote);
            if *checked {
                good.push(*vote);
            }
            *checked
        });
        (good.len() == wanted).then_some(good)
    }
}

/// Whether `votes` are a valid sampled quorum for `claim`, with `owner` in every sample.
pub(super) fn verifies(
    core: &Core,
    sampling: &Sampling,
    kind: Kind,
    claim: &Claim,
    owner: ReplicaId,
    votes: &[SampledVote],
) -> bool {
    let subject = Subject { kind, view: claim.view, subblock_id: claim.subblock_id };
    let rising = votes.windows(2).all(|pair| pair[0].signer < pair[1].signer);
    let good = |vote: &SampledVote| {
        core.config.committee.contains(vote.signer)
            && subject.is_good(core, sampling, owner, &claim.digest, vote)
    };
    rising && votes.len() >= sampling.quorum && votes.iter().all(good)
}
