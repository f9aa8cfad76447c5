//! Anti-entropy for a [`Store`]. In every interval, a replica sends its own causal context to each member, and receives
//! the writes that it is missing. Each node serves its own writes. The writes of an unreachable node are relayed by the
//! member that has reported the most of them.
//!
//! Messages may be lost or reordered, because the next round repairs any gap. If two replicas have seen the same writes
//! but their checksums differ, they compare all entries of that writer.
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::message::{NODES_MAX, SECTIONS_MAX};
use crate::store::{counter_key, read_part};
use crate::{
    Clock, Dot, Full, Input, Message, NodeContext, NodeId, Now, Offer, Output, RejectReason, Section,
    Settings, Source, Spans, Stamp, Stats, Store, SyncRequest, SyncResponse, mutant,
};

/// One node's replica. After each input or write, drain [`Self::poll_output`].
#[derive(Debug, Clone)]
pub struct Replica {
    settings: Settings,
    store: Store,
    /// The HLC that orders writes.
    clock: Clock,
    /// Generates the timestamps of dots.
    dot_clock: Clock,
    /// The start of this incarnation. The node does not remember its writes from before it.
    incarnation: Stamp,
    peers: BTreeMap<NodeId, Peer>,
    /// For each writer that a peer has seen more of: the highest reported timestamp, and that peer.
    relay_candidates: BTreeMap<NodeId, (Stamp, NodeId)>,
    /// When a new write of each node last arrived.
    changed_ns: BTreeMap<NodeId, u64>,
    outputs: VecDeque<Output>,
    next_ns: u64,
    /// The ID of the last request, or 0 if there was none.
    last_request_id: u32,
    stats: Stats,
}

#[derive(Debug, Clone, Default)]
struct Peer {
    /// The ID of the outstanding request.
    waits_for: Option<u32>,
    /// When the current round started. `None` once it has completed.
    round_started_ns: Option<u64>,
    /// Requests sent in the current round.
    requests: u32,
    /// The nodes whose writes this peer is asked to relay.
    relays: BTreeSet<NodeId>,
    /// The writers being compared in full with this peer, each with the ranges compared so far.
    full_syncs: BTreeMap<NodeId, Spans>,
}

impl Replica {
    /// Creates a replica with an empty store and no peers.
    #[must_use]
    pub fn new(settings: Settings, now: Now) -> Self {
        let clock = Clock::new(now.wall_ms);
        #[cfg_attr(not(feature = "mutations"), expect(unused_mut, reason = "only deliberate bugs change it"))]
        let mut store = Store::new(settings.limits);
        #[cfg(feature = "mutations")]
        {
            store.mutation = settings.mutation;
        }
        Self {
            store,
            incarnation: clock.last(),
            dot_clock: clock.clone(),
            clock,
            peers: BTreeMap::new(),
            relay_candidates: BTreeMap::new(),
            changed_ns: BTreeMap::new(),
            outputs: VecDeque::new(),
            next_ns: now.monotonic_ns,
            last_request_id: 0,
            stats: Stats::default(),
            settings,
        }
    }

    /// The local store.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// When a new write of `node` last arrived, on the monotonic clock.
    #[must_use]
    pub fn changed_ns(&self, node: NodeId) -> Option<u64> {
        self.changed_ns.get(&node).copied()
    }

    /// Whether the wall clock has gone back so far that other nodes reject this replica's timestamps. They cannot
    /// decrease, so the driver must replace the replica, as after a restart.
    #[must_use]
    pub fn is_ahead_of(&self, now: Now) -> bool {
        self.clock.last().max(self.dot_clock.last()).ms()
            > now.wall_ms.saturating_add(self.settings.skew_max_ms)
    }

    /// Sets the anti-entropy interval, starting with the next round.
    pub fn set_interval(&mut self, interval_ns: u64) {
        self.settings.interval_ns = interval_ns;
    }

    /// Sets a key, replacing all values that this node has seen. Among concurrent writes, the latest wins.
    ///
    /// # Errors
    /// [`Full`] if the write would exceed the limits.
    pub fn put(&mut self, now: Now, key: &[u8], value: &[u8]) -> Result<(), Full> {
        self.write(now, key, Some(value))
    }

    /// Removes all values of a key that this node has seen. A concurrent write survives.
    pub fn remove(&mut self, now: Now, key: &[u8]) {
        if self.store.get(key).is_some() {
            // Removals are exempt from the limits.
            let removed = self.write(now, key, None);
            debug_assert!(removed.is_ok());
        }
    }

    /// Increments or decrements a counter.
    ///
    /// # Errors
    /// [`Full`] if the write would exceed the limits.
    pub fn add(&mut self, now: Now, name: &[u8], change: i64) -> Result<(), Full> {
        let key = counter_key(name, self.settings.node, self.incarnation);
        let [mut up, mut down] =
            self.store.get(&key).and_then(|(_, part)| read_part(part)).unwrap_or_default();
        let side = if change < 0 { &mut down } else { &mut up };
        *side = side.saturating_add(change.unsigned_abs());
        let mut part = [0; 16];
        part[..8].copy_from_slice(&up.to_le_bytes());
        part[8..].copy_from_slice(&down.to_le_bytes());
        self.write(now, &key, Some(&part))
    }

    fn write(&mut self, now: Now, key: &[u8], value: Option<&[u8]>) -> Result<(), Full> {
        let dot = Dot { stamp: self.dot_clock.next(now.wall_ms), node: self.settings.node };
        self.store.write(dot, self.clock.next(now.wall_ms), self.incarnation, key, value)
    }

    /// Handles one input.
    ///
    /// # Errors
    /// [`RejectReason`] if a message is rejected. Its valid parts may have been merged, and a later round fetches the
    /// rest.
    pub fn handle(&mut self, now: Now, input: Input<'_>) -> Result<(), RejectReason> {
        let done = match input {
            Input::Members(members) => {
                self.members(now, members);
                Ok(())
            }
            Input::Timeout => {
                self.start_round(now);
                Ok(())
            }
            Input::Message { from, bytes } => self.message(now, from, bytes),
        };
        self.stats.refused += u64::from(done.is_err());
        done
    }

    /// Returns the next output. Call until `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// When [`Input::Timeout`] is due, or `None` if there are no peers.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        (!self.peers.is_empty()).then_some(self.next_ns)
    }

    fn members(&mut self, now: Now, members: &[NodeId]) {
        let members = &members[..members.len().min(NODES_MAX)];
        let me = self.settings.node;
        self.peers.retain(|node, _| members.contains(node));
        for node in members.iter().filter(|node| **node != me) {
            self.peers.entry(*node).or_default();
        }
        self.store.set_members(self.peers.keys().copied().chain([me]).collect());
        self.changed_ns.retain(|node, _| self.peers.contains_key(node));
        self.relay_candidates.clear();
        self.next_ns = self.next_ns.min(now.monotonic_ns.saturating_add(self.settings.interval_ns));
    }

    fn start_round(&mut self, now: Now) {
        self.next_ns = now.monotonic_ns.saturating_add(self.settings.interval_ns);
        for (node, (end, relay_peer)) in core::mem::take(&mut self.relay_candidates) {
            if self.store.seen_of(node).end() < end
                && let Some(peer) = self.peers.get_mut(&relay_peer)
            {
                peer.relays.insert(node);
            }
        }
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in peers {
            if let Some(peer) = self.peers.get_mut(&node) {
                self.stats.unanswered += u64::from(peer.round_started_ns.is_some());
                (peer.round_started_ns, peer.requests) = (Some(now.monotonic_ns), 0);
            }
            self.send_request(node);
        }
    }

    /// Sends a member this node's causal context.
    fn send_request(&mut self, to: NodeId) {
        self.last_request_id = self.last_request_id.wrapping_add(1).max(1);
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.requests += 1;
            peer.waits_for = Some(self.last_request_id);
        }
        let Some(peer) = self.peers.get(&to) else { return };
        let me = self.settings.node;
        let context = |node: NodeId| {
            let full_sync = peer.full_syncs.get(&node);
            // Only peers have the writes of this node's earlier incarnations.
            let relay = node == me || full_sync.is_some() || peer.relays.contains(&node);
            NodeContext {
                node,
                source: if relay { Source::Recipient } else { Source::Writer },
                spans: full_sync.cloned().unwrap_or_else(|| self.store.seen_of(node)),
            }
        };
        let seen = core::iter::once(me).chain(self.peers.keys().copied()).map(context).collect();
        let request = Message::SyncRequest(SyncRequest { request_id: self.last_request_id, seen });
        self.outputs.push_back(Output::Send { to, bytes: request.encoded() });
    }

    fn message(&mut self, now: Now, from: NodeId, bytes: &[u8]) -> Result<(), RejectReason> {
        if !self.peers.contains_key(&from) {
            return Err(RejectReason::NotMember);
        }
        let message = Message::decode(bytes).map_err(RejectReason::Malformed)?;
        let latest = Stamp::of_ms(now.wall_ms.saturating_add(self.settings.skew_max_ms + 1));
        if message.end() >= latest && !mutant!(self.settings.mutation, FutureTaken) {
            return Err(RejectReason::Future);
        }
        match message {
            Message::SyncRequest(request) => {
                let me = request.seen.iter().find(|context| context.node == self.settings.node);
                if let Some(me) = me {
                    self.handle_clock_regression(now, &me.spans);
                }
                self.respond(from, &request);
                Ok(())
            }
            Message::SyncResponse(response) => self.handle_response(now, from, response),
        }
    }

    /// Starts a new incarnation if a peer has already seen a timestamp range that contains the start of the current
    /// incarnation. That happens if this node's clock went back while it was down, or if a member is faulty. Peers
    /// would ignore the writes made since then, so they are rewritten with new dots.
    fn handle_clock_regression(&mut self, now: Now, seen: &Spans) {
        if !seen.contains(self.incarnation) {
            return;
        }
        self.dot_clock.observe(seen.end());
        self.incarnation = self.dot_clock.next(now.wall_ms);
        let me = self.settings.node;
        let mine = self.store.dots().filter(|dot| dot.node == me);
        let mine: Vec<_> = mine.filter_map(|dot| self.store.entry(dot).cloned()).collect();
        for entry in mine {
            // The entry was within the limits before.
            let again = self.write(now, &entry.key, entry.value.as_deref());
            debug_assert!(again.is_ok());
        }
    }

    fn respond(&mut self, to: NodeId, request: &SyncRequest) {
        let me = self.settings.node;
        let mut left = self.settings.response_bytes;
        let (mut sections, mut more) = (Vec::new(), false);
        let requested = request.seen.iter().filter(|context| {
            context.node == me
                || context.source == Source::Recipient && !mutant!(self.settings.mutation, NeverRelays)
        });
        let missing = requested.flat_map(|context| {
            let spans = self.store.seen_of(context.node).without(&context.spans);
            spans.into_iter().map(|span| (context.node, span))
        });
        for (node, span) in missing {
            if left < Section::BYTES || sections.len() == SECTIONS_MAX {
                more = true;
                break;
            }
            let section = self.store.section(node, span.0, span.1, left - Section::BYTES);
            let length: usize = section.entries.iter().map(|(_, entry)| entry.encoded_bytes()).sum();
            left = left.saturating_sub(Section::BYTES + length);
            let is_cut = section.to < span.1;
            sections.push(section);
            if is_cut {
                more = true;
                break;
            }
        }
        let offer =
            |(node, spans): (NodeId, &Spans)| Offer { node, end: spans.end(), sum: self.store.sum(node) };
        let offers = self.store.seen().map(offer).collect();
        let response =
            Message::SyncResponse(SyncResponse { request_id: request.request_id, more, offers, sections });
        self.outputs.push_back(Output::Send { to, bytes: response.encoded() });
    }

    fn handle_response(
        &mut self,
        now: Now,
        from: NodeId,
        response: SyncResponse,
    ) -> Result<(), RejectReason> {
        let me = self.settings.node;
        let mut is_full = false;
        for section in response.sections {
            let (node, begin, end) = (section.node, section.from, section.to);
            let latest = section.end();
            // A peer cannot have writes that this node has not made yet.
            let is_wanted =
                if node == me { end <= self.dot_clock.last() } else { self.peers.contains_key(&node) };
            if !is_wanted {
                continue;
            }
            let before = self.store.seen_of(node).end();
            if !mutant!(self.settings.mutation, ClockAlone) {
                self.clock.observe(latest);
            }
            if self.store.merge(section).is_err() {
                is_full = true;
                self.start_full_sync(from, node);
            } else if let Some(peer) = self.peers.get_mut(&from)
                && let Some(compared) = peer.full_syncs.get_mut(&node)
            {
                compared.insert(begin, end);
            }
            if self.store.seen_of(node).end() > before && node != me {
                self.changed_ns.insert(node, now.monotonic_ns);
            }
        }
        if is_full {
            return Err(RejectReason::LimitExceeded);
        }
        let Some(peer) = self.peers.get_mut(&from) else { return Ok(()) };
        // Merge a duplicate or late response, but do not continue the round from it.
        if peer.waits_for != Some(response.request_id) {
            return Ok(());
        }
        peer.waits_for = None;
        if response.more {
            if peer.requests < REQUESTS_MAX {
                self.send_request(from);
            }
            return Ok(());
        }
        let (compared, mut pushed) = (core::mem::take(&mut peer.full_syncs), false);
        peer.relays.clear();
        self.compare(from, &response.offers);
        // If the checksums still differ after a full comparison, the peer has missed a removal.
        for node in compared.into_keys() {
            if self.peers.get(&from).is_some_and(|peer| peer.full_syncs.contains_key(&node)) {
                self.push_all(from, node);
                pushed = true;
            }
        }
        let Some(peer) = self.peers.get_mut(&from) else { return Ok(()) };
        if !peer.full_syncs.is_empty() && !pushed && peer.requests < REQUESTS_MAX {
            self.send_request(from);
            return Ok(());
        }
        self.stats.answered += 1;
        if let Some(round_started_ns) = peer.round_started_ns.take() {
            let took_ns = now.monotonic_ns.saturating_sub(round_started_ns);
            self.outputs.push_back(Output::Synchronised { with: from, took_ns });
        }
        Ok(())
    }

    /// Sends a member all entries of one writer, unsolicited.
    fn push_all(&mut self, to: NodeId, node: NodeId) {
        for (mut from, end) in self.store.seen_of(node).pairs().to_vec() {
            while from < end {
                let section = self.store.section(node, from, end, self.settings.response_bytes);
                from = section.to;
                let response = SyncResponse {
                    request_id: 0,
                    more: false,
                    offers: Vec::new(),
                    sections: alloc::vec![section],
                };
                self.outputs.push_back(Output::Send { to, bytes: Message::SyncResponse(response).encoded() });
            }
        }
    }

    /// Checks a peer's final offers for newer writes to relay and for checksum mismatches.
    fn compare(&mut self, from: NodeId, offers: &[Offer]) {
        for offer in offers {
            if offer.node != self.settings.node && !self.peers.contains_key(&offer.node) {
                continue;
            }
            let end = self.store.seen_of(offer.node).end();
            if offer.end > end {
                let best = self.relay_candidates.entry(offer.node).or_insert((offer.end, from));
                *best = (*best).max((offer.end, from));
            } else if offer.end == end
                && offer.sum != self.store.sum(offer.node)
                && !mutant!(self.settings.mutation, SumsUncompared)
            {
                self.start_full_sync(from, offer.node);
            }
        }
    }

    fn start_full_sync(&mut self, with: NodeId, about: NodeId) {
        if let Some(peer) = self.peers.get_mut(&with) {
            peer.full_syncs.insert(about, Spans::default());
            self.stats.compared += 1;
        }
    }
}

/// Maximum number of requests per peer and round. A full store needs fewer.
const REQUESTS_MAX: u32 = 512;
