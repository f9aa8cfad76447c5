//! Raft leader election, with pre-vote.
use alloc::collections::BTreeSet;

use super::messages::{Message, RequestVote, VoteResponse};
use super::replication::Follower;
use super::{Raft, Role};
use crate::core::{Core, mutant};
use crate::types::ReplicaId;

impl Raft {
    /// Starts a pre-vote when the election timer expires. A leader steps down if it has lost contact with a majority.
    pub(super) fn check_election_timer(&mut self, core: &mut Core) {
        if !self.votes(core) {
            return;
        }
        if let Role::Leader { followers, .. } = &self.role {
            let election_timeout = self.election_timeout(core);
            let last_seen = |member: &ReplicaId| {
                followers
                    .get(member)
                    .is_none_or(|follower| follower.last_seen + 2 * election_timeout > core.now)
            };
            let reached = core.config.committee.members().iter().filter(|member| last_seen(member)).count();
            if reached < core.config.committee.quorum() {
                self.become_follower(core, None);
            }
        } else if self.election_deadline <= core.now {
            self.failed_elections += 1;
            core.stats.leaders_given_up += 1;
            self.campaign(core, true);
        }
    }

    /// Starts a pre-vote or an election. The pre-vote keeps a partitioned replica from raising the term.
    fn campaign(&mut self, core: &mut Core, pre_vote: bool) {
        let me = core.config.me;
        self.leader = None;
        if !pre_vote {
            (self.term, self.voted) = (self.term + 1, Some(me));
            self.persist_term(core);
        }
        self.reset_election_timer(core);
        self.role = Role::Candidate { pre_vote, votes: alloc::vec![me] };
        let (last, last_term) = self.log.last();
        let term = self.term + u64::from(pre_vote);
        core.broadcast_protocol(&Message::RequestVote(RequestVote { term, pre_vote, last, last_term }));
        self.count(core);
    }

    pub(super) fn handle_request_vote(&mut self, core: &mut Core, from: ReplicaId, request: &RequestVote) {
        let RequestVote { term, pre_vote, last, last_term } = *request;
        if !self.votes(core) {
            return;
        }
        // Ignore a pre-vote while the current leader is alive.
        let has_live_leader = self.leader.is_some() && core.now < self.last_seen + core.config.leader_timeout;
        if pre_vote && (has_live_leader || matches!(self.role, Role::Leader { .. })) {
            return;
        }
        // A pre-vote changes no state, so that a replica which was cut off cannot depose a working leader.
        if !pre_vote && term > self.term {
            self.enter_term(core, term);
        }
        // A leader must have every committed entry (section 5.4.1 of the Raft paper).
        let mine = self.log.last();
        let is_up_to_date = (last_term, last) >= (mine.1, mine.0) || mutant!(core, ElectsAnybody);
        // A replica has one vote in each term, and repeats it if the candidate's request is retransmitted.
        let free = if pre_vote {
            term > self.term
        } else {
            term == self.term && self.voted.is_none_or(|voted| voted == from)
        };
        let granted = is_up_to_date && free;
        if granted && !pre_vote {
            self.voted = Some(from);
            if !mutant!(core, VotesUnpersisted) {
                self.persist_term(core);
            }
            self.reset_election_timer(core);
        }
        // A refusal carries this replica's term, so that a candidate which is behind steps down.
        let term = if granted { term } else { self.term };
        core.send_protocol(from, &Message::VoteResponse(VoteResponse { term, pre_vote, granted }));
    }

    pub(super) fn handle_vote_response(&mut self, core: &mut Core, from: ReplicaId, voted: &VoteResponse) {
        if !voted.granted && voted.term > self.term {
            return self.enter_term(core, voted.term);
        }
        let Role::Candidate { pre_vote, votes } = &mut self.role else { return };
        // A pre-vote is for the next term, which the candidate has not entered yet.
        let for_this = voted.term == self.term + u64::from(*pre_vote) && voted.pre_vote == *pre_vote;
        if voted.granted && for_this && !votes.contains(&from) {
            votes.push(from);
            self.count(core);
        }
    }

    fn count(&mut self, core: &mut Core) {
        let Role::Candidate { pre_vote, votes } = &self.role else { return };
        let quorum = core.config.committee.quorum() - usize::from(mutant!(core, CommitQuorumSmall));
        match (votes.len() >= quorum, *pre_vote) {
            (false, _) => {}
            (true, true) => self.campaign(core, false),
            (true, false) => self.become_leader(core),
        }
    }

    /// Moves to a higher term as a follower.
    pub(super) fn enter_term(&mut self, core: &mut Core, term: u64) {
        (self.term, self.voted) = (term, None);
        if self.votes(core) {
            self.persist_term(core);
        }
        self.become_follower(core, None);
    }

    pub(super) fn become_follower(&mut self, core: &mut Core, leader: Option<ReplicaId>) {
        if matches!(self.role, Role::Leader { .. }) || self.leader != leader {
            self.reset_election_timer(core);
        }
        (self.role, self.leader) = (Role::Follower, leader);
    }

    fn become_leader(&mut self, core: &mut Core) {
        let last = self.log.last().0;
        let now = core.now;
        let follower = |peer| {
            (
                peer,
                Follower {
                    next: last + 1,
                    matched: 0,
                    counts: false,
                    matched_at_heartbeat: 0,
                    last_seen: now,
                },
            )
        };
        let followers = core.config.peers().map(follower).collect();
        self.role = Role::Leader { followers, heartbeat_at: now };
        self.leader = Some(core.config.me);
        let uncommitted = self.log.above(self.commit).flat_map(|(_, entry)| &entry.block.batches);
        let proposed: BTreeSet<_> = uncommitted.map(|batch| batch.name).collect();
        core.mempool.requeue_unless(|name| proposed.contains(name));
        // Entries of earlier terms can be committed only through an entry of this term, so append a no-op.
        self.put(core, crate::pbft::messages::Block::default());
    }
}
