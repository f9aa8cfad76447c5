//! DAG catch-up, and recovery of a replica that lost its records.
use alloc::vec::Vec;

use super::messages::{Authors, FetchVertices, Message, VoteRecord};
use super::{Bullshark, RECORD_VOTE};
use crate::core::{Core, Status, mutant};
use crate::io::{Key, Output};
use crate::types::{Digest, ReplicaId};
use crate::wire::Wire;

impl Bullshark {
    /// Requests the missing parents of a waiting vertex or header from `peer`.
    pub(super) fn fetch_parents_of(&self, core: &mut Core, round: u64, author: ReplicaId, peer: ReplicaId) {
        let waiting = self.waiting.get(&(round, author)).map(|vertex| &vertex.header);
        let held = self.held.get(&author).map(|(header, _)| header).filter(|header| header.round == round);
        let Some(header) = waiting.or(held) else { return };
        let mut missing = self.missing_parents(core, header);
        for (_, parent) in self.waiting.keys().filter(|(other, _)| *other == round - 1) {
            missing.0 &= !(1 << parent.0);
        }
        if missing.0 != 0 && peer != core.config.me {
            let request =
                FetchVertices { round: round - 1, authors: missing, complete: self.dag.complete_round() };
            core.send_protocol(peer, &Message::Fetch(request));
        }
    }

    /// Retries the requests for missing parents, using a different peer each time.
    pub(super) fn fetch_parents(&mut self, core: &mut Core) {
        self.attempts += 1;
        let members = core.config.committee.members();
        let peer = members[(usize::from(core.config.me.0) + self.attempts) % members.len()];
        let mut incomplete: Vec<_> = self.waiting.keys().copied().collect();
        incomplete.extend(self.held.iter().map(|(author, (header, _))| (header.round, *author)));
        incomplete.sort_unstable();
        for (round, author) in incomplete.into_iter().take(FETCHED_AT_ONCE_MAX) {
            self.fetch_parents_of(core, round, author, peer);
        }
    }

    pub(super) fn handle_fetch(&mut self, core: &mut Core, from: ReplicaId, request: FetchVertices) {
        self.send_round(core, from, request.round, request.authors);
        let between = request.complete + 1..request.round;
        for round in between.take(ROUNDS_AT_ONCE_MAX as usize) {
            self.send_round(core, from, round, Authors(u128::MAX));
        }
    }

    fn send_round(&self, core: &mut Core, to: ReplicaId, round: u64, authors: Authors) {
        let vertices = self.dag.round(round).filter(|vertex| authors.contains(vertex.header.author));
        for vertex in vertices {
            // A nominal size is enough to limit the cost of one request.
            if core.try_charge_serve_budget(to, VERTEX_BYTES) {
                core.send_protocol(to, &Message::Vertex(vertex.clone()));
            }
        }
    }

    /// Sends a lagging peer its next rounds, and sends every peer this replica's latest vertices.
    pub(super) fn send_missing(&mut self, core: &mut Core, peer: ReplicaId, status: &Status) {
        let complete = self.dag.complete_round();
        if status.mark < complete {
            let share = self.assigned_authors(core);
            for round in status.mark + 1..=complete.min(status.mark + ROUNDS_AT_ONCE_MAX) {
                self.send_round(core, peer, round, share);
            }
        }
        let own = Authors(1 << core.config.me.0);
        for round in status.mark.max(1)..=self.dag.highest_round().min(status.mark + 2) {
            self.send_round(core, peer, round, own);
        }
    }

    /// The authors whose vertices this replica sends to lagging peers. Every member receives a peer's status, so
    /// members split the work to avoid duplicates. The assignment rotates with each retry.
    fn assigned_authors(&self, core: &Core) -> Authors {
        let members = core.config.committee.members();
        let first = usize::from(core.config.me.0) + self.attempts;
        let some =
            members.iter().cycle().skip(first % members.len()).take(SENDERS_PER_VERTEX.min(members.len()));
        Authors(some.fold(0, |set, member| set | 1 << member.0))
    }

    /// Prevents a replica that lost its records from voting in a round in which it may already have voted.
    ///
    /// Every header it voted for had a quorum of parents, and each parent had a quorum of voters that had completed the
    /// round before. Any quorum of peers includes one of those voters. So once this replica has caught up with a
    /// quorum, no forgotten vote is more than two rounds above its complete round.
    pub(super) fn handle_recovery_status(&mut self, core: &mut Core, from: ReplicaId, status: &Status) {
        if !core.lost || !core.is_member() || status.lost || !core.config.committee.contains(from) {
            return;
        }
        self.peer_rounds.entry(from).or_insert(status.mark);
        let complete = self.dag.complete_round();
        let counted = self.peer_rounds.values().filter(|mark| **mark <= complete).count();
        let members = core.config.committee.members().len();
        let enough = core.config.committee.quorum().min(members - 1);
        if counted < enough && !mutant!(core, LostVotesAtOnce) {
            return;
        }
        let round = if mutant!(core, LostVotesAtOnce) { 0 } else { complete + ROUNDS_AFTER_LOSS };
        for member in core.config.committee.members().to_vec() {
            let record = VoteRecord { round, digest: Digest::default() };
            self.voted.insert(member, record);
            let key = Key::Protocol { kind: RECORD_VOTE, number: u64::from(member.0) };
            core.put(Output::Persist { key, value: record.encoded().into() });
        }
        core.recover();
    }
}

/// Maximum number of rounds sent in response to one request or status.
const ROUNDS_AT_ONCE_MAX: u64 = 8;
/// The number of replicas that send each vertex to a lagging peer.
const SENDERS_PER_VERTEX: usize = 8;
/// Maximum number of vertices whose parents are requested per retry.
const FETCHED_AT_ONCE_MAX: usize = 32;
/// Nominal size of a vertex, charged to the peer's serve budget.
const VERTEX_BYTES: usize = 4096;
/// Rounds above a quorum's complete round that may contain a forgotten vote, plus one as a margin.
const ROUNDS_AFTER_LOSS: u64 = 3;
