//! The life cycle of a subblock: announcement, prepare votes and commit votes.
use alloc::vec::Vec;

use super::messages::{
    Accepted, Announce, Claim, Equivocation, OwnMessage, Proven, SUBBLOCKS_MAX, SubblockId, SubblockRecord,
    SubblockVote,
};
use super::sampled_votes::{SampledVotes, Subject};
use super::{EARLY_MAX, ProBft, RECORD_SUBBLOCK};
use crate::core::{Core, Kind, mutant};
use crate::crypto::Signature;
use crate::io::{Key, Output, Probable, Reached, Stage};
use crate::pbft::messages::Block;
use crate::pbft::normal::is_valid;
use crate::types::{Digest, ReplicaId, Time};
use crate::wire::Wire;

#[derive(Debug, Default)]
pub(super) struct Subblock {
    /// The most recently accepted announcement.
    pub(super) accepted: Option<Accepted>,
    pub(super) block: Option<Block>,
    pub(super) prepared: Option<Proven>,
    pub(super) prepared_block: Option<Block>,
    /// Votes of the current view.
    prepares: SampledVotes,
    commits: SampledVotes,
    /// The votes that decided it in this view.
    pub(super) decided: Option<Proven>,
    pub(super) since: Time,
}

impl Subblock {
    pub(super) fn resumed(record: SubblockRecord) -> Self {
        Self {
            accepted: record.accepted,
            block: record.block,
            prepared: record.prepared,
            prepared_block: record.prepared_block,
            ..Self::default()
        }
    }

    pub(super) fn accepted_in(&self, view: u64) -> Option<&Accepted> {
        self.accepted.as_ref().filter(|accepted| accepted.view == view)
    }

    pub(super) fn clear_votes(&mut self) {
        self.prepares.clear();
        self.commits.clear();
        self.decided = None;
    }
}

impl ProBft {
    /// As leader, announces the carried-over subblocks, then new subblocks of waiting batches.
    pub(super) fn announce(&mut self, core: &mut Core) {
        if !self.pbft.leads(core) || !self.is_open() {
            return;
        }
        let range = self.pbft.next_slot();
        if range > self.pbft.delivered() + 2 || !self.pbft.is_open(core, range) {
            return;
        }
        // A carried-over subblock may have been decided in an earlier view, so it must keep its place.
        while let Some(entry) = self.queue.first_entry()
            && entry.key().range <= range
        {
            let (subblock_id, block) = entry.remove_entry();
            self.announce_subblock(core, subblock_id, block);
        }
        while let Some(index) = self.next_index(core, range) {
            let batches = core.take_unproposed(subblock_batches_max(core));
            if batches.is_empty() {
                return;
            }
            self.announce_subblock(core, SubblockId { range, index }, Block { batches });
        }
    }

    /// The next free index of a range in this view, or `None` if the range is full.
    fn next_index(&self, core: &Core, range: u64) -> Option<u16> {
        let last = self.range(range).map(|(subblock_id, _)| subblock_id.index).last();
        Some(last.map_or(0, |last| last + 1)).filter(|index| *index < subblocks_max(core))
    }

    /// Subblocks of a range that were accepted in this view.
    pub(super) fn range(&self, range: u64) -> impl Iterator<Item = (SubblockId, &Block)> {
        let subblock_ids = SubblockId { range, index: 0 }..SubblockId { range: range + 1, index: 0 };
        let accepted = self
            .subblocks
            .range(subblock_ids)
            .filter(|(_, subblock)| subblock.accepted_in(self.view).is_some());
        accepted.filter_map(|(subblock_id, subblock)| Some((*subblock_id, subblock.block.as_ref()?)))
    }

    fn announce_subblock(&mut self, core: &mut Core, subblock_id: SubblockId, block: Block) {
        let (view, digest) = (self.view, block.digest());
        if self.subblocks.get(&subblock_id).is_some_and(|subblock| subblock.accepted_in(view).is_some()) {
            return;
        }
        let signature =
            core.crypto.sign(&core.statement(Kind::Subblock, [view, subblock_id.number()], &digest));
        // `accept` persists the subblock before it is sent.
        self.accept(core, subblock_id, Accepted { view, digest, signature }, block.clone());
        core.broadcast_protocol(&OwnMessage::Announce(Announce { view, subblock_id, block, signature }));
        self.check(core, subblock_id);
    }

    pub(super) fn handle_announce(&mut self, core: &mut Core, from: ReplicaId, announce: Announce) {
        let Announce { view, subblock_id, .. } = announce;
        if from != core.config.committee.leader(view) || subblock_id.index >= subblocks_max(core) {
            return core.count_rejected();
        }
        // An announcement can be checked only once its view has begun, its carried-over subblocks are known, and its range is
        // near. Until then it waits in a bounded queue.
        let is_early = view > self.view
            || (view == self.view && self.carried.is_none())
            || subblock_id.range > self.pbft.delivered() + super::RANGES_MAX;
        if is_early && subblock_id.range > self.pbft.delivered() {
            if self.early.len() >= EARLY_MAX {
                self.early.pop_front();
            }
            return self.early.push_back(announce);
        }
        if view == self.view && self.is_open() && self.is_in_reach(core, subblock_id) {
            self.take_announcement(core, from, announce);
        }
    }

    fn take_announcement(&mut self, core: &mut Core, leader: ReplicaId, announce: Announce) {
        let Announce { view, subblock_id, block, signature } = announce;
        let digest = block.digest();
        if let Some(known) =
            self.subblocks.get(&subblock_id).and_then(|subblock| subblock.accepted_in(view)).copied()
        {
            // A second announcement is either a retransmission or a proof that the leader has equivocated.
            return self.compare(core, subblock_id, &known, (digest, signature));
        }
        let statement = core.statement(Kind::Subblock, [view, subblock_id.number()], &digest);
        let sound = !block.batches.is_empty()
            && block.batches.len() <= subblock_batches_max(core)
            && is_valid(core, &block)
            && self.continues(subblock_id, &digest)
            && core.verify(leader, &statement, &signature);
        if !sound {
            return core.count_rejected();
        }
        self.accept(core, subblock_id, Accepted { view, digest, signature }, block);
        self.check(core, subblock_id);
    }

    /// Whether a subblock matches the carried-over subblock with its ID, or comes after all carried-over subblocks of
    /// its range.
    fn continues(&self, subblock_id: SubblockId, digest: &Digest) -> bool {
        let Some(carried) = &self.carried else { return false };
        let rest = subblock_id..SubblockId { range: subblock_id.range + 1, index: 0 };
        match carried.get(&subblock_id) {
            Some(wanted) => wanted == digest,
            None => carried.range(rest).next().is_none(),
        }
    }

    fn accept(&mut self, core: &mut Core, subblock_id: SubblockId, accepted: Accepted, block: Block) {
        let subblock = self.subblocks.entry(subblock_id).or_default();
        subblock.accepted = Some(accepted);
        subblock.block = Some(block);
        subblock.since = core.now;
        if self.pbft.votes(core) {
            if !mutant!(core, SubblockUnpersisted) {
                self.persist(core, subblock_id);
            }
            self.vote(core, Kind::SubblockPrepare, subblock_id, &accepted);
        }
    }

    fn persist(&mut self, core: &mut Core, subblock_id: SubblockId) {
        let Some(subblock) = self.subblocks.get(&subblock_id) else { return };
        let record = SubblockRecord {
            subblock_id,
            accepted: subblock.accepted,
            block: subblock.block.clone(),
            prepared: subblock.prepared.clone(),
            prepared_block: subblock.prepared_block.clone(),
        };
        let number = subblock_id.number();
        self.persisted.insert(number);
        core.put(Output::Persist {
            key: Key::Protocol { kind: RECORD_SUBBLOCK, number },
            value: record.encoded().into(),
        });
    }

    /// Sends a vote to the sample drawn by this replica's VRF output.
    fn vote(&mut self, core: &mut Core, kind: Kind, subblock_id: SubblockId, accepted: &Accepted) {
        let Some(sampling) = self.sampling else { return };
        let Accepted { view, digest, signature: leader } = *accepted;
        let (own, recipients) = Subject { kind, view, subblock_id }.cast(core, &sampling, &digest);
        let vote =
            SubblockVote { view, subblock_id, digest, leader, proof: own.proof, signature: own.signature };
        let message =
            if kind == Kind::SubblockPrepare { OwnMessage::Prepare(vote) } else { OwnMessage::Commit(vote) };
        for recipient in recipients {
            if recipient != core.config.me {
                core.send_protocol(recipient, &message);
            } else if let Some(subblock) = self.subblocks.get_mut(&subblock_id) {
                let votes = if kind == Kind::SubblockPrepare {
                    &mut subblock.prepares
                } else {
                    &mut subblock.commits
                };
                votes.add_own(digest, own);
            }
        }
    }

    pub(super) fn handle_prepare(&mut self, core: &mut Core, from: ReplicaId, vote: &SubblockVote) {
        if self.should_count_vote(core, vote) {
            self.subblocks.entry(vote.subblock_id).or_default().prepares.add(from, vote);
            self.check(core, vote.subblock_id);
        }
    }

    pub(super) fn handle_commit(&mut self, core: &mut Core, from: ReplicaId, vote: &SubblockVote) {
        if self.should_count_vote(core, vote) {
            self.subblocks.entry(vote.subblock_id).or_default().commits.add(from, vote);
            self.check(core, vote.subblock_id);
        }
    }

    /// Whether to count a vote. A vote for a digest other than the accepted one is checked for leader equivocation.
    fn should_count_vote(&mut self, core: &mut Core, vote: &SubblockVote) -> bool {
        if vote.view != self.view || self.blocked || !self.is_in_reach(core, vote.subblock_id) {
            return false;
        }
        let known = self
            .subblocks
            .get(&vote.subblock_id)
            .and_then(|subblock| subblock.accepted_in(vote.view))
            .copied();
        if let Some(known) = known
            && known.digest != vote.digest
        {
            self.compare(core, vote.subblock_id, &known, (vote.digest, vote.leader));
            return false;
        }
        true
    }

    fn compare(
        &mut self,
        core: &mut Core,
        subblock_id: SubblockId,
        known: &Accepted,
        other: (Digest, Signature),
    ) {
        if known.digest != other.0 {
            let first = (known.digest, known.signature);
            self.handle_equivocation(
                core,
                &Equivocation { view: known.view, subblock_id, first, second: other },
            );
        }
    }

    /// Verifies a proof of leader equivocation, then stops accepting subblocks in this view, broadcasts the proof and
    /// starts a view change.
    pub(super) fn handle_equivocation(&mut self, core: &mut Core, shown: &Equivocation) {
        let Equivocation { view, subblock_id, first, second } = *shown;
        if view != self.view || self.blocked || first.0 == second.0 {
            return;
        }
        let leader = core.config.committee.leader(view);
        let numbers = [view, subblock_id.number()];
        let signed = |(digest, signature): &(Digest, Signature)| {
            core.verify(leader, &core.statement(Kind::Subblock, numbers, digest), signature)
        };
        if !signed(&first) || !signed(&second) {
            return core.count_rejected();
        }
        self.blocked = true;
        core.accuse(leader, Kind::Subblock, numbers, [first, second]);
        core.broadcast_protocol(&OwnMessage::Equivocation(*shown));
        self.pbft.suspect_leader(core);
    }

    /// Checks whether the subblock has a sampled quorum of prepare votes, and then of commit votes.
    pub(super) fn check(&mut self, core: &mut Core, subblock_id: SubblockId) {
        let (Some(sampling), view) = (self.sampling, self.view) else { return };
        if !self.is_open() {
            return;
        }
        let Some(subblock) = self.subblocks.get_mut(&subblock_id) else { return };
        let Some(accepted) = subblock.accepted_in(view).copied() else { return };
        let claim = Claim { subblock_id, view, digest: accepted.digest };
        let owner = core.config.me;
        if subblock.prepared.as_ref().is_none_or(|prepared| prepared.claim.view < view) {
            let subject = Subject { kind: Kind::SubblockPrepare, view, subblock_id };
            if let Some(votes) = subblock.prepares.quorum(core, &sampling, subject, &claim.digest) {
                subblock.prepared = Some(Proven { claim, owner, votes });
                subblock.prepared_block.clone_from(&subblock.block);
                let took = core.now - subblock.since;
                core.put(Output::Reached(Reached { stage: Stage::Quorum, took }));
                if self.pbft.votes(core) {
                    // The proof is stored before the commit vote, because a view change must carry the subblock over even after a restart.
                    self.persist(core, subblock_id);
                    self.vote(core, Kind::SubblockCommit, subblock_id, &accepted);
                }
            }
        }
        let Some(subblock) =
            self.subblocks.get_mut(&subblock_id).filter(|subblock| subblock.decided.is_none())
        else {
            return;
        };
        let subject = Subject { kind: Kind::SubblockCommit, view, subblock_id };
        if let Some(votes) = subblock.commits.quorum(core, &sampling, subject, &claim.digest) {
            subblock.decided = Some(Proven { claim, owner, votes });
            let took = core.now - subblock.since;
            core.put(Output::Reached(Reached { stage: Stage::Probable, took }));
        }
    }

    /// Emits decided subblocks as probable, in order and without gaps.
    pub(super) fn emit_probable(&mut self, core: &mut Core) {
        while self.next_probable.range == self.pbft.delivered() + 1
            && let Some(subblock) = self.subblocks.get(&self.next_probable)
            && let (Some(decided), Some(block)) = (&subblock.decided, &subblock.block)
        {
            let batches: Vec<_> = block.batches.iter().map(|batch| batch.name).collect();
            let here = batches.iter().filter_map(|name| core.mempool.payload(&name.digest));
            let transactions = here.flat_map(|batch| batch.transactions().map(|(id, _)| id)).collect();
            let (position, proof) = (self.next_probable.range, decided.encoded());
            self.next_probable.index += 1;
            core.put(Output::Probable(Probable { position, batches, transactions, proof }));
        }
    }
}

/// Maximum number of subblocks in a range. With [`subblock_batches_max`], it keeps a range within the block size limit,
/// even if its subblocks come from different views.
pub(super) fn subblocks_max(core: &Core) -> u16 {
    core.config.block_batches_max.min(usize::from(SUBBLOCKS_MAX)) as u16
}

/// Maximum number of batches in a subblock.
fn subblock_batches_max(core: &Core) -> usize {
    (core.config.block_batches_max / usize::from(SUBBLOCKS_MAX)).max(1)
}
