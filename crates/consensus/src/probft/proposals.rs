//! The life cycle of a piece: announcement, prepare votes and commit votes.
use alloc::vec::Vec;

use super::messages::{
    Accepted, Announce, Claim, Equivocation, OwnMessage, PIECES_MAX, PieceId, PieceRecord, PieceVote, Proven,
};
use super::sampled_votes::{SampledVotes, Subject};
use super::{EARLY_MAX, ProBft, RECORD_PIECE};
use crate::core::{Core, Kind, mutant};
use crate::crypto::Signature;
use crate::io::{Key, Output, Probable, Reached, Stage};
use crate::pbft::messages::Block;
use crate::pbft::normal::is_valid;
use crate::types::{Digest, ReplicaId, Time};
use crate::wire::Wire;

#[derive(Debug, Default)]
pub(super) struct Piece {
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

impl Piece {
    pub(super) fn resumed(record: PieceRecord) -> Self {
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
    /// As leader, announces the carried-over pieces, then new pieces of waiting batches.
    pub(super) fn announce(&mut self, core: &mut Core) {
        if !self.pbft.leads(core) || !self.is_open() {
            return;
        }
        let range = self.pbft.next_slot();
        if range > self.pbft.delivered() + 2 || !self.pbft.is_open(core, range) {
            return;
        }
        while let Some(entry) = self.queue.first_entry()
            && entry.key().range <= range
        {
            let (piece_id, block) = entry.remove_entry();
            self.announce_piece(core, piece_id, block);
        }
        while let Some(index) = self.next_index(core, range) {
            let batches = core.take_unproposed(piece_batches_max(core));
            if batches.is_empty() {
                return;
            }
            self.announce_piece(core, PieceId { range, index }, Block { batches });
        }
    }

    /// The next free index of a range in this view, or `None` if the range is full.
    fn next_index(&self, core: &Core, range: u64) -> Option<u16> {
        let last = self.range(range).map(|(piece_id, _)| piece_id.index).last();
        Some(last.map_or(0, |last| last + 1)).filter(|index| *index < pieces_max(core))
    }

    /// Pieces of a range that were accepted in this view.
    pub(super) fn range(&self, range: u64) -> impl Iterator<Item = (PieceId, &Block)> {
        let piece_ids = PieceId { range, index: 0 }..PieceId { range: range + 1, index: 0 };
        let accepted =
            self.pieces.range(piece_ids).filter(|(_, piece)| piece.accepted_in(self.view).is_some());
        accepted.filter_map(|(piece_id, piece)| Some((*piece_id, piece.block.as_ref()?)))
    }

    fn announce_piece(&mut self, core: &mut Core, piece_id: PieceId, block: Block) {
        let (view, digest) = (self.view, block.digest());
        if self.pieces.get(&piece_id).is_some_and(|piece| piece.accepted_in(view).is_some()) {
            return;
        }
        let signature = core.crypto.sign(&core.statement(Kind::Piece, [view, piece_id.number()], &digest));
        // `accept` persists the piece before it is sent.
        self.accept(core, piece_id, Accepted { view, digest, signature }, block.clone());
        core.broadcast_protocol(&OwnMessage::Announce(Announce { view, piece_id, block, signature }));
        self.check(core, piece_id);
    }

    pub(super) fn handle_announce(&mut self, core: &mut Core, from: ReplicaId, announce: Announce) {
        let Announce { view, piece_id, .. } = announce;
        if from != core.config.committee.leader(view) || piece_id.index >= pieces_max(core) {
            return core.count_rejected();
        }
        let is_early = view > self.view
            || (view == self.view && self.carried.is_none())
            || piece_id.range > self.pbft.delivered() + super::RANGES_MAX;
        if is_early && piece_id.range > self.pbft.delivered() {
            if self.early.len() >= EARLY_MAX {
                self.early.pop_front();
            }
            return self.early.push_back(announce);
        }
        if view == self.view && self.is_open() && self.is_in_reach(core, piece_id) {
            self.take_announcement(core, from, announce);
        }
    }

    fn take_announcement(&mut self, core: &mut Core, leader: ReplicaId, announce: Announce) {
        let Announce { view, piece_id, block, signature } = announce;
        let digest = block.digest();
        if let Some(known) = self.pieces.get(&piece_id).and_then(|piece| piece.accepted_in(view)).copied() {
            return self.compare(core, piece_id, &known, (digest, signature));
        }
        let statement = core.statement(Kind::Piece, [view, piece_id.number()], &digest);
        let sound = !block.batches.is_empty()
            && block.batches.len() <= piece_batches_max(core)
            && is_valid(core, &block)
            && self.continues(piece_id, &digest)
            && core.verify(leader, &statement, &signature);
        if !sound {
            return core.count_rejected();
        }
        self.accept(core, piece_id, Accepted { view, digest, signature }, block);
        self.check(core, piece_id);
    }

    /// Whether a piece matches the carried-over piece with its ID, or comes after all carried-over pieces of its range.
    fn continues(&self, piece_id: PieceId, digest: &Digest) -> bool {
        let Some(carried) = &self.carried else { return false };
        let rest = piece_id..PieceId { range: piece_id.range + 1, index: 0 };
        match carried.get(&piece_id) {
            Some(wanted) => wanted == digest,
            None => carried.range(rest).next().is_none(),
        }
    }

    fn accept(&mut self, core: &mut Core, piece_id: PieceId, accepted: Accepted, block: Block) {
        let piece = self.pieces.entry(piece_id).or_default();
        piece.accepted = Some(accepted);
        piece.block = Some(block);
        piece.since = core.now;
        if self.pbft.votes(core) {
            if !mutant!(core, PieceUnpersisted) {
                self.persist(core, piece_id);
            }
            self.vote(core, Kind::PiecePrepare, piece_id, &accepted);
        }
    }

    fn persist(&mut self, core: &mut Core, piece_id: PieceId) {
        let Some(piece) = self.pieces.get(&piece_id) else { return };
        let record = PieceRecord {
            piece_id,
            accepted: piece.accepted,
            block: piece.block.clone(),
            prepared: piece.prepared.clone(),
            prepared_block: piece.prepared_block.clone(),
        };
        let number = piece_id.number();
        self.persisted.insert(number);
        core.put(Output::Persist {
            key: Key::Protocol { kind: RECORD_PIECE, number },
            value: record.encoded().into(),
        });
    }

    /// Sends a vote to the sample drawn by this replica's VRF output.
    fn vote(&mut self, core: &mut Core, kind: Kind, piece_id: PieceId, accepted: &Accepted) {
        let Some(sampling) = self.sampling else { return };
        let Accepted { view, digest, signature: leader } = *accepted;
        let (own, recipients) = Subject { kind, view, piece_id }.cast(core, &sampling, &digest);
        let vote = PieceVote { view, piece_id, digest, leader, proof: own.proof, signature: own.signature };
        let message =
            if kind == Kind::PiecePrepare { OwnMessage::Prepare(vote) } else { OwnMessage::Commit(vote) };
        for recipient in recipients {
            if recipient != core.config.me {
                core.send_protocol(recipient, &message);
            } else if let Some(piece) = self.pieces.get_mut(&piece_id) {
                let votes = if kind == Kind::PiecePrepare { &mut piece.prepares } else { &mut piece.commits };
                votes.add_own(digest, own);
            }
        }
    }

    pub(super) fn handle_prepare(&mut self, core: &mut Core, from: ReplicaId, vote: &PieceVote) {
        if self.should_count_vote(core, vote) {
            self.pieces.entry(vote.piece_id).or_default().prepares.add(from, vote);
            self.check(core, vote.piece_id);
        }
    }

    pub(super) fn handle_commit(&mut self, core: &mut Core, from: ReplicaId, vote: &PieceVote) {
        if self.should_count_vote(core, vote) {
            self.pieces.entry(vote.piece_id).or_default().commits.add(from, vote);
            self.check(core, vote.piece_id);
        }
    }

    /// Whether to count a vote. A vote for a digest other than the accepted one is checked for leader equivocation.
    fn should_count_vote(&mut self, core: &mut Core, vote: &PieceVote) -> bool {
        if vote.view != self.view || self.blocked || !self.is_in_reach(core, vote.piece_id) {
            return false;
        }
        let known = self.pieces.get(&vote.piece_id).and_then(|piece| piece.accepted_in(vote.view)).copied();
        if let Some(known) = known
            && known.digest != vote.digest
        {
            self.compare(core, vote.piece_id, &known, (vote.digest, vote.leader));
            return false;
        }
        true
    }

    fn compare(&mut self, core: &mut Core, piece_id: PieceId, known: &Accepted, other: (Digest, Signature)) {
        if known.digest != other.0 {
            let first = (known.digest, known.signature);
            self.handle_equivocation(
                core,
                &Equivocation { view: known.view, piece_id, first, second: other },
            );
        }
    }

    /// Verifies a proof of leader equivocation, then stops accepting pieces in this view, broadcasts the proof and
    /// starts a view change.
    pub(super) fn handle_equivocation(&mut self, core: &mut Core, shown: &Equivocation) {
        let Equivocation { view, piece_id, first, second } = *shown;
        if view != self.view || self.blocked || first.0 == second.0 {
            return;
        }
        let leader = core.config.committee.leader(view);
        let numbers = [view, piece_id.number()];
        let signed = |(digest, signature): &(Digest, Signature)| {
            core.verify(leader, &core.statement(Kind::Piece, numbers, digest), signature)
        };
        if !signed(&first) || !signed(&second) {
            return core.count_rejected();
        }
        self.blocked = true;
        core.accuse(leader, Kind::Piece, numbers, [first, second]);
        core.broadcast_protocol(&OwnMessage::Equivocation(*shown));
        self.pbft.suspect_leader(core);
    }

    /// Checks whether the piece has a sampled quorum of prepare votes, and then of commit votes.
    pub(super) fn check(&mut self, core: &mut Core, piece_id: PieceId) {
        let (Some(sampling), view) = (self.sampling, self.view) else { return };
        if !self.is_open() {
            return;
        }
        let Some(piece) = self.pieces.get_mut(&piece_id) else { return };
        let Some(accepted) = piece.accepted_in(view).copied() else { return };
        let claim = Claim { piece_id, view, digest: accepted.digest };
        let owner = core.config.me;
        if piece.prepared.as_ref().is_none_or(|prepared| prepared.claim.view < view) {
            let subject = Subject { kind: Kind::PiecePrepare, view, piece_id };
            if let Some(votes) = piece.prepares.quorum(core, &sampling, subject, &claim.digest) {
                piece.prepared = Some(Proven { claim, owner, votes });
                piece.prepared_block.clone_from(&piece.block);
                let took = core.now - piece.since;
                core.put(Output::Reached(Reached { stage: Stage::Quorum, took }));
                if self.pbft.votes(core) {
                    self.persist(core, piece_id);
                    self.vote(core, Kind::PieceCommit, piece_id, &accepted);
                }
            }
        }
        let Some(piece) = self.pieces.get_mut(&piece_id).filter(|piece| piece.decided.is_none()) else {
            return;
        };
        let subject = Subject { kind: Kind::PieceCommit, view, piece_id };
        if let Some(votes) = piece.commits.quorum(core, &sampling, subject, &claim.digest) {
            piece.decided = Some(Proven { claim, owner, votes });
            let took = core.now - piece.since;
            core.put(Output::Reached(Reached { stage: Stage::Probable, took }));
        }
    }

    /// Emits decided pieces as probable, in order and without gaps.
    pub(super) fn emit_probable(&mut self, core: &mut Core) {
        while self.next_probable.range == self.pbft.delivered() + 1
            && let Some(piece) = self.pieces.get(&self.next_probable)
            && let (Some(decided), Some(block)) = (&piece.decided, &piece.block)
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

/// Maximum number of pieces in a range. With [`piece_batches_max`], it keeps a range within the block size limit, even
/// if its pieces come from different views.
pub(super) fn pieces_max(core: &Core) -> u16 {
    core.config.block_batches_max.min(usize::from(PIECES_MAX)) as u16
}

/// Maximum number of batches in a piece.
fn piece_batches_max(core: &Core) -> usize {
    (core.config.block_batches_max / usize::from(PIECES_MAX)).max(1)
}
