//! Builds the DAG: proposes headers, votes for them, certifies them and inserts the vertices.
use alloc::vec::Vec;

use super::messages::{Authors, Header, Message, Propose, Vertex, Vote, VoteRecord};
use super::{Bullshark, Own, RECORD_HEADER, RECORD_VOTE};
use crate::core::{Core, Kind, mutant};
use crate::crypto::Signature;
use crate::io::{Key, Output, Reached, Stage};
use crate::types::{ReplicaId, Time};
use crate::votes::Votes;
use crate::wire::Wire;

impl Bullshark {
    /// Whether there are batches that need more rounds to be ordered.
    pub(super) fn has_work(&self, core: &Core) -> bool {
        !self.pending.is_empty() || core.has_own_unproposed(&|author| self.is_inactive(author))
    }

    /// Whether the author has no vertex in the recent rounds.
    fn is_inactive(&self, author: ReplicaId) -> bool {
        let complete = self.dag.complete_round();
        (complete.saturating_sub(INACTIVE_ROUNDS)..=complete).all(|round| !self.dag.has(round, author))
    }

    pub(super) fn is_pending(&self, vertex: &Vertex) -> bool {
        !vertex.header.batches.is_empty() && !self.is_ordered(vertex.header.round, vertex.header.author)
    }

    /// When the next header is due if no other event occurs.
    pub(super) fn proposes_at(&self, core: &Core) -> Time {
        if !self.votes(core) {
            return Time::MAX;
        }
        let Some((round, since)) = self.complete_since else { return Time::MAX };
        if round < self.round || round >= self.stable_round + 2 * core.config.dag_rounds_max {
            return Time::MAX;
        }
        let leader =
            if self.leader_wait_is_over(core, round) { 0 } else { since + self.leader_timeout(core, round) };
        let pace = if round >= self.stable_round + core.config.dag_rounds_max {
            self.proposed_at + core.config.leader_timeout_max
        } else if self.has_work(core) || self.dag.highest_round() > round {
            // A round has a fixed cost for each member. On a very fast network, limit rounds to the rate at which
            // batches are created.
            self.proposed_at + core.config.batch_delay
        } else {
            self.proposed_at + core.config.idle_delay
        };
        leader.max(pace)
    }

    /// The timeout grows while no leader is committed, because the network delay is unknown.
    fn leader_timeout(&self, core: &Core, round: u64) -> Time {
        let doublings = (round.saturating_sub(self.committed) / 4).min(8);
        (core.config.leader_timeout << doublings).min(core.config.leader_timeout_max)
    }

    /// Whether this replica can leave the round without waiting for the timeout. An even round needs the leader's
    /// vertex. An odd round needs `f + 1` supporters of the previous leader, or a quorum of vertices that do not
    /// support it.
    fn leader_wait_is_over(&self, core: &Core, round: u64) -> bool {
        let committee = &core.config.committee;
        if round == 0 {
            return true;
        }
        if round.is_multiple_of(2) {
            let leader = leader(core, round);
            // Do not wait for an inactive leader: each of its rounds would cost a timeout.
            return self.dag.has(round, leader) || self.is_inactive(leader);
        }
        let author = leader(core, round - 1);
        let supporters = self.dag.supporters(round - 1, author);
        let others = self.dag.count(round) - supporters;
        round == 1 || supporters >= committee.one_correct() || others >= committee.quorum()
    }

    /// Proposes the next header if it is due. Returns whether it did.
    pub(super) fn propose(&mut self, core: &mut Core) -> bool {
        let before = self.dag.complete_round();
        if self.complete_since.is_none_or(|(round, _)| round < before) {
            self.complete_since = Some((before, core.now));
        }
        if before < self.round || self.proposes_at(core) > core.now {
            return false;
        }
        let voted = self.voted.get(&core.config.me).map_or(0, |vote| vote.round);
        let parents = self.dag.authors(before);
        let sound = parents.count() >= core.config.committee.quorum() || before == 0;
        // A header needs a quorum of parents, and must be above every round in which this replica may have proposed before.
        if before < voted || !sound {
            return false;
        }
        let mut batches =
            core.take_own_unproposed(core.config.block_batches_max, &|author| self.is_inactive(author));
        batches.retain(|batch| !core.ledger.is_done(&batch.name));
        let header = Header { author: core.config.me, round: before + 1, batches, parents };
        self.round = header.round;
        self.proposed_at = core.now;
        if !header.batches.is_empty() {
            self.own_since.insert(header.round, core.now);
        }
        if !mutant!(core, HeaderUnpersisted) {
            let key = Key::Protocol { kind: RECORD_HEADER, number: 0 };
            core.put(Output::Persist { key, value: header.encoded().into() });
        }
        self.begin_own(core, header);
        self.send_header(core, None);
        self.certify_own(core);
        true
    }

    /// Starts collecting votes for this replica's header, beginning with its own vote.
    pub(super) fn begin_own(&mut self, core: &mut Core, header: Header) {
        let digest = header.digest();
        let me = core.config.me;
        let mut votes = Votes::default();
        let statement = core.statement(Kind::Header, [u64::from(me.0), header.round], &digest);
        let signature = core.crypto.sign(&statement);
        votes.add_own(me, digest, signature);
        self.voted.insert(me, VoteRecord { round: header.round, digest });
        self.own = Some(Own { header, digest, signature, votes, certified: false });
    }

    fn send_header(&self, core: &mut Core, only_to: Option<&[ReplicaId]>) {
        let Some(own) = &self.own else { return };
        let message = Message::Propose(Propose { header: own.header.clone(), signature: own.signature });
        match only_to {
            None => core.broadcast_protocol(&message),
            Some(peers) => peers.iter().for_each(|peer| core.send_protocol(*peer, &message)),
        }
    }

    pub(super) fn repeat_header(&mut self, core: &mut Core) {
        let Some(own) = self.own.as_ref().filter(|own| !own.certified) else { return };
        let me = core.config.me;
        let silent =
            core.config.committee.members().iter().filter(|peer| !own.votes.contains(**peer) && **peer != me);
        let silent: Vec<_> = silent.copied().collect();
        self.send_header(core, Some(&silent));
    }

    /// Votes for a header if it is the author's first in that round, as soon as its parents are in the DAG.
    pub(super) fn handle_header(
        &mut self,
        core: &mut Core,
        from: ReplicaId,
        header: Header,
        signature: Signature,
    ) {
        let in_reach = header.round > self.floor(core) && header.round <= self.round_max(core);
        if header.author != from || !core.config.committee.contains(from) {
            return core.count_rejected();
        }
        if !in_reach || !self.votes(core) {
            return;
        }
        let digest = header.digest();
        let voted = self.voted.get(&from).copied().unwrap_or(VoteRecord { round: 0, digest });
        // The author has retransmitted its header, so the first vote was probably lost.
        if voted.round == header.round && voted.digest == digest {
            return self.send_vote(core, from, voted);
        }
        // Only the last vote for each author is stored. A vote in that round or an earlier one could therefore certify a second
        // header for the same round.
        let is_late = voted.round >= header.round;
        if is_late && !mutant!(core, VotesTwice) {
            return;
        }
        if !is_valid(core, &header) {
            return core.count_rejected();
        }
        // A vote attests that this replica has the header's history. It holds one header for each author until the parents
        // arrive, which bounds the memory.
        if self.missing_parents(core, &header).0 != 0 {
            let round = header.round;
            let newer = self.held.get(&from).is_none_or(|(held, _)| held.round < round);
            if newer {
                self.held.insert(from, (header, signature));
                self.fetch_parents_of(core, round, from, from);
            }
            return;
        }
        let record = VoteRecord { round: header.round, digest };
        self.voted.insert(from, record);
        if !mutant!(core, VotesUnpersisted) {
            let key = Key::Protocol { kind: RECORD_VOTE, number: u64::from(from.0) };
            core.put(Output::Persist { key, value: record.encoded().into() });
        }
        self.send_vote(core, from, record);
    }

    fn send_vote(&self, core: &mut Core, author: ReplicaId, vote: VoteRecord) {
        let VoteRecord { round, digest } = vote;
        let signature =
            core.crypto.sign(&core.statement(Kind::Header, [u64::from(author.0), round], &digest));
        core.send_protocol(author, &Message::Vote(Vote { round, digest, signature }));
    }

    pub(super) fn handle_vote(&mut self, core: &mut Core, from: ReplicaId, vote: Vote) {
        if !core.config.committee.contains(from) {
            return core.count_rejected();
        }
        let Some(own) = self.own.as_mut().filter(|own| own.header.round == vote.round) else { return };
        if own.digest != vote.digest {
            return core.count_rejected();
        }
        own.votes.add(from, vote.digest, vote.signature);
        self.certify_own(core);
    }

    fn certify_own(&mut self, core: &mut Core) {
        let quorum = core.config.committee.quorum() - usize::from(mutant!(core, HeaderQuorumSmall));
        let Some(own) = self.own.as_mut().filter(|own| !own.certified) else { return };
        let statement =
            core.statement(Kind::Header, [u64::from(core.config.me.0), own.header.round], &own.digest);
        let Some(certificate) = own.votes.certificate(&*core.crypto, quorum, &own.digest, &statement) else {
            return;
        };
        own.certified = true;
        let now = core.now;
        core.put(Output::Reached(Reached { stage: Stage::Quorum, took: now - self.proposed_at }));
        if self.certified_at > 0 {
            core.put(Output::Reached(Reached { stage: Stage::Round, took: now - self.certified_at }));
        }
        self.certified_at = now;
        let vertex = Vertex { header: own.header.clone(), certificate };
        core.broadcast_protocol(&Message::Vertex(vertex.clone()));
        self.insert(core, vertex);
        self.insert_waiting(core);
    }

    pub(super) fn handle_vertex(&mut self, core: &mut Core, vertex: Vertex) {
        let (round, author) = (vertex.header.round, vertex.header.author);
        let known = self.dag.has(round, author) || self.waiting.contains_key(&(round, author));
        if known || round <= self.floor(core) || round > self.round_max(core) {
            return;
        }
        if !self.is_certified(core, &vertex) {
            return core.count_rejected();
        }
        if self.missing_parents(core, &vertex.header).0 == 0 || mutant!(core, ParentsUnawaited) {
            self.insert(core, vertex);
            self.insert_waiting(core);
        } else {
            // The DAG must have the whole history of each vertex, because a commit orders that history.
            self.waiting.insert((round, author), vertex);
            self.fetch_parents_of(core, round, author, author);
        }
    }

    fn is_certified(&self, core: &Core, vertex: &Vertex) -> bool {
        let header = &vertex.header;
        let statement =
            core.statement(Kind::Header, [u64::from(header.author.0), header.round], &header.digest());
        if mutant!(core, HeaderQuorumSmall) {
            return vertex.certificate.signatures.len() + 1 >= core.config.committee.quorum();
        }
        mutant!(core, VerticesUnchecked)
            || vertex.certificate.verifies(&*core.crypto, &core.config.committee, &statement)
    }

    /// The parents that are not in the DAG, ignoring rounds that no future leader can order.
    pub(super) fn missing_parents(&self, core: &Core, header: &Header) -> Authors {
        let before = header.round - 1;
        if before == 0 || before <= self.floor(core) {
            return Authors::default();
        }
        Authors(header.parents.0 & !self.dag.authors(before).0)
    }

    fn insert(&mut self, core: &mut Core, vertex: Vertex) {
        let (round, author) = (vertex.header.round, vertex.header.author);
        core.put(Output::Persist { key: Self::vertex_key(round, author), value: vertex.encoded().into() });
        self.waiting.remove(&(round, author));
        self.pending.extend(self.is_pending(&vertex).then(|| vertex.key()));
        self.dag.insert(vertex);
        self.dag.note_complete(round, core.config.committee.quorum());
    }

    /// Processes the waiting vertices and headers whose parents have arrived: inserts the vertices and votes for the
    /// headers.
    pub(super) fn insert_waiting(&mut self, core: &mut Core) {
        while let Some(key) = self.next_complete(core) {
            if let Some(vertex) = self.waiting.remove(&key) {
                self.insert(core, vertex);
            }
        }
        let ready: Vec<_> = self
            .held
            .iter()
            .filter(|(_, (header, _))| self.missing_parents(core, header).0 == 0)
            .map(|(author, _)| *author)
            .collect();
        for author in ready {
            if let Some((header, signature)) = self.held.remove(&author) {
                self.handle_header(core, author, header, signature);
            }
        }
    }

    fn next_complete(&self, core: &Core) -> Option<(u64, ReplicaId)> {
        let complete =
            self.waiting.iter().find(|(_, vertex)| self.missing_parents(core, &vertex.header).0 == 0);
        complete.map(|(key, _)| *key)
    }
}

/// Rounds without a vertex after which other members may propose an author's batches.
const INACTIVE_ROUNDS: u64 = 4;

/// The leader of an even round.
pub(super) fn leader(core: &Core, round: u64) -> ReplicaId {
    core.config.committee.leader(round / 2)
}

/// Whether a header is valid. Does not check that its parents are in the DAG.
fn is_valid(core: &Core, header: &Header) -> bool {
    let committee = &core.config.committee;
    let members = header.parents.iter().all(|author| committee.contains(author));
    let parents =
        if header.round == 1 { header.parents.0 == 0 } else { header.parents.count() >= committee.quorum() };
    (members && parents || mutant!(core, ParentsUncounted))
        && header.round > 0
        && header.batches.len() <= core.config.block_batches_max
        && header.batches.iter().all(|batch| core.is_certified(batch))
}
