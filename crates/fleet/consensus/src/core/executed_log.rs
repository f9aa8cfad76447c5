//! The execution record: a hash chain of the total order, and the sets of executed batches and transactions. It ensures
//! that each transaction is applied once. It is identical on all correct replicas at the same position, and is part of
//! every snapshot.
//!
//! The core adds ordered blocks. The ledger stores no payloads.
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::batch::{Batch, BatchId, Run};
use crate::batch_ref::BatchRef;
use crate::core::commands::{CommandState, REPLICA_CLIENTS_FIRST};
use crate::epoch_config::EpochConfig;
use crate::types::{Digest, ReplicaId, TransactionId, domain};
use crate::wire::{Reader, Wire, WireError, wire_struct};

/// The execution record, and the ordered blocks that await execution.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    position: u64,
    chain: Digest,
    authors: BTreeMap<ReplicaId, Window>,
    sessions: Sessions,
    ordered: BTreeMap<u64, Ordered>,
    /// The state produced by replica commands.
    pub(crate) command_state: CommandState,
}

/// A block that is ordered and not yet executed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ordered {
    pub(crate) batches: Vec<BatchRef>,
    /// The protocol state after this position, if it is a checkpoint.
    pub(crate) order_state: Vec<u8>,
    /// How many of the batches are executed.
    pub(crate) done: usize,
}

wire_struct! {
    /// The ledger's part of a snapshot.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Head {
        pub(crate) position: u64,
        pub(crate) chain: Digest,
        authors: Vec<(ReplicaId, Window)>,
        sessions: Vec<Session>,
        command_state: CommandState,
        /// Length of the protocol state that follows.
        pub(crate) order_state_length: u32,
    }
}

wire_struct! {
    /// A client's deduplication state.
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Session list 65536 {
        client: u64,
        window: Window,
        /// The authors whose batches contained this client's transactions, each with the last such position.
        last_seen: Vec<(ReplicaId, u64)>,
    }
}

impl Head {
    /// The members' trust ratings.
    pub(crate) fn trust(&self) -> &crate::epoch_config::trust::Trust {
        &self.command_state.trust
    }

    #[cfg(feature = "mutations")]
    pub(crate) fn forget_sessions(&mut self) {
        self.sessions.clear();
    }

    #[cfg(not(feature = "mutations"))]
    pub(crate) fn forget_sessions(&mut self) {}
}

impl Ledger {
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// The highest sequence of an author that was executed.
    pub(crate) fn author_high(&self, author: ReplicaId) -> u64 {
        self.authors.get(&author).map_or(0, |window| window.high)
    }

    /// Whether the batch has been executed or is too old to be executed.
    pub(crate) fn is_done(&self, name: &BatchId) -> bool {
        self.authors.get(&name.author).is_some_and(|window| window.contains(name.sequence))
    }

    pub(crate) fn is_repeated(&self, transaction: TransactionId) -> bool {
        self.sessions
            .clients
            .get(&transaction.client)
            .is_some_and(|session| session.window.contains(transaction.sequence))
    }

    /// Adds a block at a position, unless that position is already ordered or executed.
    pub(crate) fn order(&mut self, position: u64, ordered: Ordered) {
        if position > self.position {
            self.ordered.entry(position).or_insert(ordered);
        }
    }

    /// The block to execute next.
    pub(crate) fn next(&self) -> Option<&Ordered> {
        self.ordered.get(&(self.position + 1))
    }

    /// Advances past the next batch of the next block.
    pub(crate) fn pass_batch(&mut self) {
        if let Some(ordered) = self.ordered.get_mut(&(self.position + 1)) {
            ordered.done += 1;
        }
    }

    /// Marks the next batch as executed. Returns the indices of its duplicate transactions.
    pub(crate) fn execute_batch(&mut self, batch: &Batch, clients_max: usize) -> Vec<u32> {
        let name = batch.name();
        let window = self.authors.entry(name.author).or_default();
        let fresh = window.insert(name.sequence);
        debug_assert!(fresh, "a batch is executed once");
        let position = self.position + 1;
        let mut repeated = Vec::new();
        let mut index = 0;
        for run in batch.runs() {
            self.sessions.take(name.author, position, run, clients_max, |nth| repeated.push(index + nth));
            index += run.count;
        }
        self.pass_batch();
        repeated
    }

    /// Ends the next block, all of whose batches are executed.
    pub(crate) fn finish_block(&mut self) -> Ordered {
        self.position += 1;
        let ordered = self.ordered.remove(&self.position).unwrap_or_default();
        let mut bytes = Vec::new();
        self.chain.write(&mut bytes);
        self.position.write(&mut bytes);
        ordered.batches.iter().for_each(|batch| batch.name.write(&mut bytes));
        self.chain = Digest::of(domain::CHAIN, &bytes);
        ordered
    }

    pub(crate) fn head(&self, order_state_length: usize) -> Head {
        Head {
            position: self.position,
            chain: self.chain,
            authors: self.authors.iter().map(|(author, window)| (*author, *window)).collect(),
            sessions: self.sessions.clients.values().cloned().collect(),
            command_state: self.command_state.clone(),
            order_state_length: order_state_length as u32,
        }
    }

    /// Restores the ledger from a snapshot, keeping blocks ordered after it.
    pub(crate) fn restore(&mut self, head: Head) {
        self.position = head.position;
        self.chain = head.chain;
        self.authors = head.authors.into_iter().collect();
        self.command_state = head.command_state;
        self.sessions = Sessions::of(head.sessions);
        self.ordered.retain(|position, _| *position > head.position);
        self.ordered.values_mut().for_each(|ordered| ordered.done = 0);
    }

    /// Starts an epoch from the previous epoch's last snapshot. Positions and batch sequence numbers restart; client
    /// sequence numbers do not.
    pub(crate) fn begin_epoch(&mut self, head: Head, epoch_config: &EpochConfig) {
        let command_state = head.command_state.inherited(epoch_config);
        // Reset the sessions' last-use positions, because positions restart. Drop the sessions of replica commands,
        // because a replica ID may be reassigned to another member.
        let mut sessions = head.sessions;
        sessions.retain(|session| session.client < REPLICA_CLIENTS_FIRST);
        sessions
            .iter_mut()
            .flat_map(|session| &mut session.last_seen)
            .for_each(|(_, position)| *position = 0);
        self.restore(Head { position: 0, authors: Vec::new(), sessions, command_state, ..head });
    }

    /// A deterministic seed derived from the hash chain.
    pub(crate) fn seed(&self, domain: u8) -> Digest {
        Digest::of(domain, &self.chain.0)
    }

    /// The highest sequence of a client that was applied.
    pub(crate) fn client_high(&self, client: u64) -> u64 {
        self.sessions.clients.get(&client).map_or(0, |session| session.window.high)
    }

    /// Discards the ordered blocks that have not been executed.
    pub(crate) fn forget_ordered(&mut self) {
        self.ordered.clear();
    }
}

/// Client sessions. Each is charged to the members whose batches contained its transactions, so a member that invents
/// clients evicts only its own sessions.
#[derive(Debug, Default)]
struct Sessions {
    clients: BTreeMap<u64, Session>,
    /// Each member's clients as (last position, client), least recently used first.
    by_use: BTreeMap<ReplicaId, BTreeSet<(u64, u64)>>,
    /// The total number of entries in `by_use`.
    held: usize,
}

impl Sessions {
    fn of(sessions: Vec<Session>) -> Self {
        let mut all = Self::default();
        for session in sessions {
            for (author, position) in &session.last_seen {
                all.by_use.entry(*author).or_default().insert((*position, session.client));
            }
            all.held += session.last_seen.len();
            all.clients.insert(session.client, session);
        }
        all
    }

    /// Records a run from one of `author`'s batches, and calls `repeated` for each duplicate.
    fn take(
        &mut self,
        author: ReplicaId,
        position: u64,
        run: &Run,
        clients_max: usize,
        mut repeated: impl FnMut(u32),
    ) {
        let client = run.first.client;
        let fresh = Session { client, window: Window::default(), last_seen: Vec::new() };
        let session = self.clients.entry(client).or_insert(fresh);
        for nth in 0..run.count {
            if !session.window.insert(run.first.sequence + u64::from(nth)) {
                repeated(nth);
            }
        }
        let by_use = self.by_use.entry(author).or_default();
        match session.last_seen.iter_mut().find(|(member, _)| *member == author) {
            Some((_, last)) if *last == position => return,
            Some((_, last)) => {
                by_use.remove(&(*last, client));
                *last = position;
            }
            None => {
                session.last_seen.push((author, position));
                self.held += 1;
            }
        }
        by_use.insert((position, client));
        if self.held > clients_max {
            self.forget_one();
        }
    }

    /// Evicts the least recently used session of the member with the most sessions.
    fn forget_one(&mut self) {
        let Some((author, by_use)) = self.by_use.iter_mut().max_by_key(|(_, by_use)| by_use.len()) else {
            return;
        };
        let Some((_, evicted)) = by_use.pop_first() else { return };
        self.held -= 1;
        if let Some(session) = self.clients.get_mut(&evicted) {
            session.last_seen.retain(|(member, _)| member != author);
            if session.last_seen.is_empty() {
                self.clients.remove(&evicted);
            }
        }
    }
}

/// A sliding window over the last 256 sequence numbers. Older numbers count as seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Window {
    high: u64,
    /// Bit `i` is for `high - i`.
    seen: [u64; 4],
}

/// Size of a client's deduplication window. A sequence number this far below the highest counts as applied.
pub const WINDOW: u64 = 256;

impl Window {
    pub(crate) fn contains(&self, number: u64) -> bool {
        if number > self.high {
            return false;
        }
        let back = self.high - number;
        back >= WINDOW || number == 0 || self.seen[(back / 64) as usize] & (1 << (back % 64)) != 0
    }

    /// Marks a number as seen. Returns false if it already was.
    pub(crate) fn insert(&mut self, number: u64) -> bool {
        if self.contains(number) || number == 0 {
            return false;
        }
        if number > self.high {
            self.shift(number - self.high);
            self.high = number;
        }
        let back = self.high - number;
        self.seen[(back / 64) as usize] |= 1 << (back % 64);
        true
    }

    fn shift(&mut self, by: u64) {
        let (words, bits) = ((by / 64) as usize, by % 64);
        let old = self.seen;
        for (index, word) in self.seen.iter_mut().enumerate() {
            let from = |back: usize| index.checked_sub(words + back).map_or(0, |at| old[at]);
            *word = from(0) << bits;
            if bits > 0 {
                *word |= from(1) >> (64 - bits);
            }
        }
    }
}

impl Wire for Window {
    fn write(&self, out: &mut Vec<u8>) {
        self.high.write(out);
        self.seen.iter().for_each(|word| word.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let high = u64::read(input)?;
        let mut seen = [0; 4];
        for word in &mut seen {
            *word = u64::read(input)?;
        }
        Ok(Self { high, seen })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_matches_a_set_model() {
        let mut window = Window::default();
        let mut model = BTreeSet::new();
        let mut state = 1_u64;
        for _ in 0..20_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let number = (window.high + state % 90).saturating_sub(60) + 1;
            let below = number + WINDOW <= window.high;
            let fresh = !below && model.insert(number);
            assert_eq!(window.insert(number), fresh, "{number}");
        }
        assert!(window.insert(window.high + 10_000));
        assert!(!window.insert(window.high - WINDOW), "below the window counts as seen");
        assert!(window.insert(window.high - WINDOW + 1));
    }

    /// Records a client's only transaction and returns whether it was new.
    fn is_new(sessions: &mut Sessions, last_seen: (u16, u64), client: u64, clients_max: usize) -> bool {
        let mut fresh = true;
        let run = Run { first: TransactionId { client, sequence: 1 }, count: 1, length: 0 };
        sessions.take(ReplicaId(last_seen.0), last_seen.1, &run, clients_max, |_| fresh = false);
        fresh
    }

    #[test]
    fn least_recently_used_session_is_evicted() {
        let mut sessions = Sessions::default();
        let mut take = |client, position| is_new(&mut sessions, (0, position), client, 2);
        assert!(take(1, 1) && take(2, 2));
        assert!(!take(1, 3), "known");
        assert!(take(3, 4));
        assert_eq!(sessions.clients.keys().copied().collect::<Vec<_>>(), [1, 3]);
    }

    #[test]
    fn flooding_member_evicts_only_its_own_sessions() {
        let mut sessions = Sessions::default();
        let (honest, byzantine) = (0, 1);
        assert!(is_new(&mut sessions, (honest, 1), 1, 8));
        assert!(
            !is_new(&mut sessions, (byzantine, 2), 1, 8),
            "the transaction is a duplicate for every member"
        );
        for client in 2..100 {
            assert!(is_new(&mut sessions, (byzantine, client + 1), client, 8));
            // A replica restored from a snapshot must evict in the same order.
            let restored = Sessions::of(sessions.clients.values().cloned().collect());
            assert_eq!((restored.held, &restored.by_use), (sessions.held, &sessions.by_use));
        }
        assert!(!is_new(&mut sessions, (honest, 200), 1, 8));
        assert!(is_new(&mut sessions, (byzantine, 201), 2, 8));
        assert_eq!(sessions.clients.len(), 8);
    }
}
