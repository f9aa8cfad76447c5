//! Raft (Ongaro and Ousterhout, USENIX ATC 2014, with pre-vote from section 9.6 of Ongaro's thesis) over the shared
//! mempool. It tolerates only crash faults. A majority commits an entry in one round trip from the leader.
//!
//! Raft is built on the shared core instead of a library, so it uses the same protocol switching, checkpoints,
//! exactly-once execution and simulator as the other protocols.
//!
//! Invariants, and the modules that enforce them:
//! - A replica votes once per term, even across restarts, and only for a candidate whose log is at least as up to date
//!   as its own: [`election`].
//! - A leader only appends to its log, and a follower's log matches the leader's up to the slot that it acknowledges:
//!   [`replication`].
//! - A leader commits only a prefix that a majority stores and that ends with an entry of its own term.
//! - A replica that lost its records neither votes nor counts towards a majority until the epoch ends.
//!
//! Membership changes only between epochs, so two configurations never overlap.
mod election;
mod log;
pub(crate) mod messages;
mod replication;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::core::{COUNT_MAX, Core, Status};
use crate::io::{Corrupt, Key, Output};
use crate::replica::Protocol;
use crate::types::{Digest, ReplicaId, Time, domain};
use crate::wire::{Reader, Wire};
use log::Log;
use messages::{Entry, Message, TermRecord};
use replication::Follower;

/// Raft protocol state.
#[derive(Debug)]
pub(crate) struct Raft {
    term: u64,
    voted: Option<ReplicaId>,
    role: Role,
    /// This term's leader, if known.
    leader: Option<ReplicaId>,
    log: Log,
    commit: u64,
    /// The highest slot delivered to the ledger.
    delivered: u64,
    /// When the election timer expires.
    election_deadline: Time,
    /// When the last message from a leader arrived.
    last_seen: Time,
    /// Election timeouts since this replica last committed an entry as leader.
    failed_elections: u32,
    /// When this leader appended each uncommitted entry, for metrics.
    since: BTreeMap<u64, Time>,
}

#[derive(Debug)]
enum Role {
    Follower,
    /// Collecting votes or pre-votes.
    Candidate {
        pre_vote: bool,
        votes: Vec<ReplicaId>,
    },
    Leader {
        followers: BTreeMap<ReplicaId, Follower>,
        heartbeat_at: Time,
    },
}

/// Record kinds.
const RECORD_TERM: u8 = 1;
const RECORD_ENTRY: u8 = 2;

impl Protocol for Raft {
    type Message = Message;

    fn new(core: &mut Core, records: &[(Key, Vec<u8>)]) -> Result<Self, Corrupt> {
        let stable = core.checkpoints.stable_position();
        let mut term = TermRecord { term: 0, voted: None };
        let mut entries = BTreeMap::new();
        for (key, value) in records {
            match key {
                Key::Protocol { kind: RECORD_TERM, .. } => {
                    term = TermRecord::decoded(value)?;
                    if term.term > COUNT_MAX {
                        return Err(Corrupt);
                    }
                }
                Key::Protocol { kind: RECORD_ENTRY, number } => {
                    entries.insert(*number, Entry::decoded(value)?);
                }
                Key::StableCheckpoint
                | Key::Batch { .. }
                | Key::Protocol { .. }
                | Key::Epoch
                | Key::Origin { .. }
                | Key::Link { .. } => {}
            }
        }
        let mut raft = Self {
            term: term.term,
            voted: term.voted,
            role: Role::Follower,
            leader: None,
            log: Log::new(stable, entries),
            commit: stable,
            delivered: stable,
            election_deadline: 0,
            last_seen: 0,
            failed_elections: 0,
            since: BTreeMap::new(),
        };
        raft.reset_election_timer(core);
        Ok(raft)
    }

    fn handle_message(&mut self, core: &mut Core, from: ReplicaId, message: Message) {
        if !core.config.committee.contains(from) || message.term() > COUNT_MAX {
            return core.count_rejected();
        }
        match message {
            Message::AppendEntries(append) => self.handle_append(core, from, append),
            Message::AppendResponse(response) => self.handle_append_response(core, from, &response),
            Message::RequestVote(request) => self.handle_request_vote(core, from, &request),
            Message::VoteResponse(voted) => self.handle_vote_response(core, from, &voted),
        }
    }

    fn handle_status(&mut self, _core: &mut Core, _from: ReplicaId, _status: &Status) {}

    fn advance(&mut self, core: &mut Core) {
        self.check_election_timer(core);
        self.propose(core);
        self.heartbeat(core);
        self.deliver(core);
    }

    fn retry(&mut self, _core: &mut Core) {}

    fn handle_stable(&mut self, core: &mut Core, position: u64) {
        if let Some(term) = self.log.term(position) {
            self.rebase(core, position, term);
        }
    }

    fn handle_restored(&mut self, core: &mut Core, position: u64, order_state: &[u8]) {
        let term = Reader::new(order_state).take(8).ok().and_then(|bytes| u64::decoded(bytes).ok());
        self.rebase(core, position, term.unwrap_or_default());
        self.commit = self.commit.max(position);
        self.delivered = position;
        self.deliver(core);
    }

    fn mark(&self) -> u64 {
        2 * self.term + u64::from(self.leader.is_some())
    }

    fn collector(&self, _core: &Core) -> Option<ReplicaId> {
        self.leader
    }

    fn is_busy(&self, core: &Core) -> bool {
        self.log.last().0 > self.commit || core.mempool.is_waiting()
    }

    fn timeout(&self, core: &Core) -> Time {
        match &self.role {
            Role::Leader { heartbeat_at, .. } => *heartbeat_at,
            Role::Follower | Role::Candidate { .. } if self.votes(core) => self.election_deadline,
            Role::Follower | Role::Candidate { .. } => Time::MAX,
        }
    }

    fn sizes(&self) -> (usize, usize) {
        (self.log.len(), 0)
    }
}

impl Raft {
    /// Whether this replica may vote and count towards a majority.
    fn votes(&self, core: &Core) -> bool {
        core.is_member() && !core.lost
    }

    /// Restarts the election timer, adding up to 50% of jitter to avoid split votes. The timeout grows after failed
    /// elections, because network and disk latency are unknown.
    fn reset_election_timer(&mut self, core: &Core) {
        let election_timeout = self.election_timeout(core);
        let mut bytes = core.config.me.encoded();
        (self.term, core.now).write(&mut bytes);
        let Digest([a, b, c, d, ..]) = Digest::of(domain::LOTTERY, &bytes);
        let share = u64::from(u32::from_le_bytes([a, b, c, d]));
        self.election_deadline = core.now + election_timeout + (((election_timeout / 2) * share) >> 32);
    }

    fn election_timeout(&self, core: &Core) -> Time {
        (core.config.leader_timeout << (self.failed_elections / 2).min(16))
            .min(core.config.leader_timeout_max)
    }

    fn persist_term(&self, core: &mut Core) {
        let record = TermRecord { term: self.term, voted: self.voted };
        let key = Key::Protocol { kind: RECORD_TERM, number: 0 };
        core.put(Output::Persist { key, value: record.encoded().into() });
    }

    fn persist_entry(&self, core: &mut Core, slot: u64) {
        let Some(entry) = self.log.get(slot) else { return };
        let key = Key::Protocol { kind: RECORD_ENTRY, number: slot };
        core.put(Output::Persist { key, value: entry.encoded().into() });
    }

    fn rebase(&mut self, core: &mut Core, position: u64, term: u64) {
        for number in self.log.rebase(position, term) {
            core.put(Output::Forget { key: Key::Protocol { kind: RECORD_ENTRY, number } });
        }
        self.since = self.since.split_off(&(position + 1));
    }

    /// Hands committed blocks to the ledger.
    fn deliver(&mut self, core: &mut Core) {
        while self.delivered < self.commit
            && let Some(entry) = self.log.get(self.delivered + 1)
        {
            self.delivered += 1;
            core.order(self.delivered, entry.block.batches.clone(), entry.term.encoded());
        }
    }
}
