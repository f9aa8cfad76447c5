//! Bullshark (Spiegelman et al., CCS 2022; the partially synchronous version of arXiv 2209.05633) over the shared
//! mempool, with Narwhal's certified DAG (Danezis et al., EuroSys 2022). Every member proposes in every round, and each
//! replica derives the order from the DAG without further messages.
//!
//! Invariants, and the modules that enforce them:
//! - An author has at most one certified vertex per round. A member votes for one header per author and round, even
//!   across restarts: [`vertices`] persists votes and headers before it sends them.
//! - A replica that has a vertex also has its causal history. A vertex enters the [`dag`] only after its parents, down
//!   to the oldest round that a future leader can order.
//! - All replicas commit the same leaders in the same order. A committed leader has `f + 1` supporters in the next
//!   round, and every later quorum of parents includes one of them, so every later leader has a path to it
//!   ([`commit`]).
//! - The vertices ordered with a leader depend only on its causal history and the retained rounds, which all replicas
//!   share.
//! - Memory is bounded. A member that is more than `dag_rounds_max` rounds above its stable checkpoint proposes only
//!   once per maximum leader timeout. At twice that distance it stops proposing. It must not stop at the first limit:
//!   if no leader has been committed yet, only further rounds can commit one.
mod commit;
mod dag;
pub(crate) mod messages;
mod sync;
mod vertices;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::core::{Core, Status};
use crate::crypto::Signature;
use crate::io::{Corrupt, Key, Output};
use crate::replica::Protocol;
use crate::types::{Digest, ReplicaId, Time};
use crate::votes::Votes;
use crate::wire::Wire;
use dag::Dag;
use messages::{Header, Message, OrderState, Vertex, VoteRecord};

/// Bullshark protocol state.
#[derive(Debug, Default)]
pub(crate) struct Bullshark {
    dag: Dag,
    /// This replica's latest header.
    own: Option<Own>,
    /// The round of that header, or 0 before the first.
    round: u64,
    /// The highest complete round, and when it became complete.
    complete_since: Option<(u64, Time)>,
    proposed_at: Time,
    /// When this replica's previous vertex was certified, or 0 before the first.
    certified_at: Time,
    /// Creation times of this replica's unordered headers, by round.
    own_since: BTreeMap<u64, Time>,
    /// The last vote for each author. Later votes must be for a higher round.
    voted: BTreeMap<ReplicaId, VoteRecord>,
    /// The latest header of each author that is waiting for its parents.
    held: BTreeMap<ReplicaId, (Header, Signature)>,
    /// Certified vertices that wait for their parents.
    waiting: BTreeMap<(u64, ReplicaId), Vertex>,
    /// The last committed leader's round.
    committed: u64,
    /// The number of committed leaders.
    position: u64,
    /// Rounds of the committed leaders above the stable checkpoint, by position.
    leaders: BTreeMap<u64, u64>,
    /// The round of the leader at the stable checkpoint.
    stable_round: u64,
    /// Bitmask of the ordered vertices in each round.
    ordered: BTreeMap<u64, u128>,
    /// Unordered vertices that contain batches.
    pending: BTreeSet<(u64, ReplicaId)>,
    /// During recovery from lost records: the round that each peer first reported.
    peer_rounds: BTreeMap<ReplicaId, u64>,
    attempts: usize,
}

#[derive(Debug)]
struct Own {
    header: Header,
    digest: Digest,
    /// This replica's vote for its header.
    signature: Signature,
    votes: Votes,
    certified: bool,
}

/// Record kinds.
const RECORD_HEADER: u8 = 1;
const RECORD_VOTE: u8 = 2;
const RECORD_VERTEX: u8 = 3;

impl Protocol for Bullshark {
    type Message = Message;

    fn new(core: &mut Core, records: &[(Key, Vec<u8>)]) -> Result<Self, Corrupt> {
        let mut bullshark = Self { proposed_at: core.now, ..Self::default() };
        bullshark.resume(core, records)?;
        Ok(bullshark)
    }

    fn handle_message(&mut self, core: &mut Core, from: ReplicaId, message: Message) {
        match message {
            Message::Propose(propose) => self.handle_header(core, from, propose.header, propose.signature),
            Message::Vote(vote) => self.handle_vote(core, from, vote),
            Message::Vertex(vertex) => self.handle_vertex(core, vertex),
            Message::Fetch(request) => self.handle_fetch(core, from, request),
        }
    }

    fn handle_status(&mut self, core: &mut Core, from: ReplicaId, status: &Status) {
        self.handle_recovery_status(core, from, status);
        self.send_missing(core, from, status);
    }

    fn advance(&mut self, core: &mut Core) {
        self.commit(core);
        while self.propose(core) {
            self.commit(core);
        }
    }

    fn retry(&mut self, core: &mut Core) {
        self.repeat_header(core);
        self.fetch_parents(core);
    }

    fn handle_stable(&mut self, core: &mut Core, position: u64) {
        if let Some(round) = self.leaders.get(&position).copied() {
            self.stable_round = round;
        }
        self.leaders = self.leaders.split_off(&(position + 1));
        self.forget_rounds(core);
    }

    fn handle_restored(&mut self, core: &mut Core, position: u64, order_state: &[u8]) {
        let Ok(state) = OrderState::decoded(order_state) else {
            // A quorum signed a snapshot without a valid Bullshark state.
            core.stats.conflicts += 1;
            return;
        };
        self.position = position;
        self.committed = state.committed;
        self.stable_round = state.committed;
        self.ordered = state.ordered.into_iter().map(|ordered| (ordered.round, ordered.authors)).collect();
        self.leaders.clear();
        self.forget_rounds(core);
        self.pending = self
            .dag
            .above(self.floor(core))
            .filter(|vertex| self.is_pending(vertex))
            .map(Vertex::key)
            .collect();
        core.ledger.forget_ordered();
        self.insert_waiting(core);
        self.requeue_orphaned_batches(core);
        self.commit(core);
    }

    fn mark(&self) -> u64 {
        self.dag.complete_round()
    }

    fn collector(&self, _core: &Core) -> Option<ReplicaId> {
        None
    }

    fn is_busy(&self, core: &Core) -> bool {
        core.mempool.is_busy() || core.lost || self.has_work(core) || !self.waiting.is_empty()
    }

    fn timeout(&self, core: &Core) -> Time {
        self.proposes_at(core)
    }

    fn sizes(&self) -> (usize, usize) {
        (self.dag.rounds(), self.held.len() + self.waiting.len())
    }

    fn vertices(&self) -> usize {
        self.dag.vertices()
    }
}

impl Bullshark {
    /// Whether this replica may vote.
    fn votes(&self, core: &Core) -> bool {
        core.is_member() && !core.lost
    }

    /// No future leader can order this round or an earlier one.
    fn floor(&self, core: &Core) -> u64 {
        self.committed.saturating_sub(core.config.dag_rounds_kept)
    }

    /// The highest round accepted. A replica that is further behind needs a snapshot.
    fn round_max(&self, core: &Core) -> u64 {
        self.stable_round + 2 * core.config.dag_rounds_max + core.config.dag_rounds_kept
    }

    fn vertex_key(round: u64, author: ReplicaId) -> Key {
        Key::Protocol { kind: RECORD_VERTEX, number: round << 16 | u64::from(author.0) }
    }

    /// Garbage-collects the rounds that are needed neither by this replica nor by a replica restored from the stable
    /// checkpoint.
    fn forget_rounds(&mut self, core: &mut Core) {
        let kept = core.config.dag_rounds_kept;
        let end = self.stable_round.min(self.committed).saturating_sub(kept) + 1;
        for (round, author) in self.dag.forget_below(end) {
            core.put(Output::Forget { key: Self::vertex_key(round, author) });
        }
        let floor = self.floor(core);
        self.waiting.retain(|(round, _), _| *round > floor);
        self.held.retain(|_, (header, _)| header.round > floor);
        self.pending = self.pending.split_off(&(floor + 1, ReplicaId(0)));
        self.dag.skip_to(floor);
    }

    fn resume(&mut self, core: &mut Core, records: &[(Key, Vec<u8>)]) -> Result<(), Corrupt> {
        for (key, value) in records {
            match key {
                Key::Protocol { kind: RECORD_HEADER, .. } => {
                    let header = Header::decoded(value)?;
                    self.round = header.round;
                    self.begin_own(core, header);
                }
                Key::Protocol { kind: RECORD_VOTE, number } => {
                    let record = VoteRecord::decoded(value)?;
                    let vote = self.voted.entry(ReplicaId(*number as u16)).or_insert(record);
                    *vote = if vote.round < record.round { record } else { *vote };
                }
                Key::Protocol { kind: RECORD_VERTEX, .. } => {
                    let vertex = Vertex::decoded(value)?;
                    let round = vertex.header.round;
                    self.pending.extend(self.is_pending(&vertex).then(|| vertex.key()));
                    self.dag.insert(vertex);
                    self.dag.note_complete(round, core.config.committee.quorum());
                }
                Key::StableCheckpoint
                | Key::Batch { .. }
                | Key::Protocol { .. }
                | Key::Epoch
                | Key::Origin { .. }
                | Key::Link { .. } => {}
            }
        }
        if let Some(own) = &mut self.own {
            own.certified = self.dag.has(own.header.round, core.config.me);
        }
        Ok(())
    }
}
