//! Gossip for clusters that are too large for all-to-all exchanges. A few *hubs* talk to each other, and every other
//! node, a *spoke*, talks to one hub at a time.
//!
//! Each node writes only its own row of keys and values, so there are no conflicts and no timestamps. A connection
//! replicates a [`Feed`] in each direction: a spoke sends its own row; a hub sends the other hubs its own row and those of
//! its spokes; and a hub sends a spoke the rows of its [`Subscription`], or all rows if it has none. Heartbeats are not passed
//! on. A row changes only when its node falls silent or returns, so an idle spoke's traffic does not depend on the number of nodes.
mod clock;
mod feed;
mod message;
mod subscription;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::{NodeId, RejectReason};
use clock::ClockFilter;
use feed::{Feed, Liveness, Row};
use message::{Header, Item};
use subscription::Subscription;

/// One node's state. The driver calls [`Self::round`] at least once a second.
#[derive(Debug)]
pub struct Star {
    me: NodeId,
    /// Distinguishes this process from earlier ones, whose feeds had other positions.
    incarnation: u64,
    /// All nodes, and whether each is a hub.
    members: BTreeMap<NodeId, bool>,
    hubs: Vec<NodeId>,
    neighbours: BTreeMap<NodeId, Neighbour>,
    /// This node's row, and the rows of its spokes.
    direct: Feed,
    /// The most recent row of each node.
    merged: Feed,
    /// Whether this node needs the rows of others promptly.
    is_busy: bool,
    subscription: Option<Subscription>,
    /// Counts the changes of this node's subscription.
    generation: u64,
    /// Selects the keys that subscribers get.
    is_essential: fn(&[u8]) -> bool,
    wall_ms: Option<u64>,
    last_round_ns: Option<u64>,
}

/// A node with which this one has exchanged messages.
#[derive(Debug, Default)]
struct Neighbour {
    /// The rows of its feed.
    rows: BTreeMap<NodeId, Row>,
    incarnation: u64,
    heard_ns: u64,
    /// By how much this node's rounds have been late since then.
    excused_ns: u64,
    is_silent: bool,
    /// The position in its feed up to which this node has everything.
    received: u64,
    /// Whether it must send its feed again from `received`.
    has_gap: bool,
    /// Whether this node has once reached the end of its feed.
    is_complete: bool,
    /// Whether it has sent a row of a node that this one did not know yet.
    has_unknown_rows: bool,
    /// The position up to which this node has sent its own feed.
    sent: u64,
    is_busy: bool,
    subscription: Option<Subscription>,
    /// How often this node has started its feed again for the neighbour. It is added to this node's incarnation.
    restarts: u64,
    /// Whether its feed is still that of this node's previous subscription.
    is_outdated: bool,
    /// Whether it should get a message before the next round, because one of the two is catching up.
    is_reply_due: bool,
    clock: ClockFilter,
}

impl Star {
    /// Creates a node without neighbours. `incarnation` must be random.
    #[must_use]
    pub fn new(me: NodeId, incarnation: u64) -> Self {
        let (members, hubs, neighbours, direct, merged) = Default::default();
        Self {
            me,
            incarnation,
            members,
            hubs,
            neighbours,
            direct,
            merged,
            is_busy: false,
            subscription: None,
            generation: 0,
            is_essential: |_| true,
            wall_ms: None,
            last_round_ns: None,
        }
    }

    /// Limits the keys that this hub sends to the spokes that have a subscription.
    #[must_use]
    pub fn with_essential_keys(self, is_essential: fn(&[u8]) -> bool) -> Self {
        Self { is_essential, ..self }
    }

    /// Whether a message is for a [`Star`] instead of a [`Replica`](crate::Replica).
    #[must_use]
    pub fn is_message(bytes: &[u8]) -> bool {
        bytes.first() == Some(&message::VERSION)
    }

    /// Sets all nodes, including this one, and whether each is a hub.
    pub fn set_members(&mut self, members: BTreeMap<NodeId, bool>) {
        if members == self.members {
            return;
        }
        let has_changed =
            |node: &NodeId| self.members.get(node).is_some_and(|was| members.get(node) != Some(was));
        let changed: BTreeSet<NodeId> = self.members.keys().copied().filter(has_changed).collect();
        let has_new_role = changed.iter().any(|node| members.contains_key(node));
        self.hubs = members.iter().filter(|(_, is_hub)| **is_hub).map(|(node, _)| *node).collect();
        self.members = members;
        // A node with a new role has another feed. The rows that only it supplied would otherwise stay live.
        let mut orphans = BTreeSet::new();
        for gone in changed.iter().filter_map(|node| self.neighbours.remove(node)) {
            for (node, row) in &gone.rows {
                self.merged.set(*node, row, row.liveness.min(Liveness::SilentSince(gone.heard_ns)));
                orphans.insert(*node);
            }
        }
        for neighbour in self.neighbours.values_mut() {
            // A feed does not report that it has dropped a row, so the row of a node with a new role is read again.
            neighbour.rows.retain(|node, _| !changed.contains(node));
            if core::mem::take(&mut neighbour.has_unknown_rows) || has_new_role {
                neighbour.received = 0;
                neighbour.has_gap = true;
            }
        }
        self.direct.retain(|node| node == self.me || !changed.contains(&node));
        self.merged.retain(|node| node == self.me || !changed.contains(&node));
        orphans.into_iter().for_each(|node| self.merge(node));
    }

    /// Asks the hubs only for the rows of `nodes`, or for all rows. The request is part of the next [`Self::set_own`].
    pub fn subscribe(&mut self, nodes: Option<BTreeSet<NodeId>>) {
        let nodes = nodes.filter(|nodes| nodes.len() <= subscription::NODES_MAX);
        if nodes.as_ref() != self.subscription.as_ref().map(|it| &it.nodes) {
            self.generation += 1;
            self.subscription = nodes.map(|nodes| Subscription { generation: self.generation, nodes });
            self.neighbours.values_mut().for_each(|hub| hub.is_outdated = true);
        }
    }

    /// Whether a hub has sent all rows that this spoke asks for.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.neighbours.values().any(|hub| hub.is_complete && !hub.is_outdated && !hub.is_silent)
    }

    /// Sets the wall clock for the next messages in both directions, in milliseconds since the Unix epoch.
    pub fn set_wall_clock(&mut self, wall_ms: u64) {
        self.wall_ms = Some(wall_ms);
    }

    /// The milliseconds by which the wall clock of a live neighbour is ahead of this node's.
    #[must_use]
    pub fn clock_offset_ms(&self, node: NodeId) -> Option<i64> {
        self.neighbours.get(&node).filter(|neighbour| !neighbour.is_silent)?.clock.offset_ms()
    }

    /// Replaces this node's row.
    pub fn set_own<'a>(&mut self, entries: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
        let entries = entries.map(|(key, value)| (Arc::from(key), Arc::from(value)));
        let entries = entries.chain(self.subscription.as_ref().map(Subscription::to_entry)).collect();
        let row = Row { entries, liveness: Liveness::Live };
        self.direct.set(self.me, &row, Liveness::Live);
        self.merged.set(self.me, &row, Liveness::Live);
    }

    /// Says whether this node needs the rows of others promptly. An idle spoke gets changes at a limited rate.
    pub fn set_busy(&mut self, is_busy: bool) {
        self.is_busy = is_busy;
    }

    /// A node's value for a key.
    #[must_use]
    pub fn get(&self, node: NodeId, key: &[u8]) -> Option<&[u8]> {
        self.merged.row(node)?.entries.get(key).map(|value| &**value)
    }

    /// A node's keys and values.
    pub fn entries(&self, node: NodeId) -> impl Iterator<Item = (&[u8], &[u8])> {
        let entries = self.merged.row(node).into_iter().flat_map(|row| &row.entries);
        entries.map(|(key, value)| (&**key, &**value))
    }

    /// The time of a node's last heartbeat, which is `now_ns` until the node is found to be silent.
    #[must_use]
    pub fn heard_ns(&self, node: NodeId, now_ns: u64) -> Option<u64> {
        match self.merged.row(node)?.liveness {
            Liveness::Unknown => None,
            Liveness::SilentSince(since_ns) => Some(since_ns),
            Liveness::Live => Some(now_ns),
        }
    }

    /// Detects silent neighbours, and returns the messages for the `connected` ones. Each gets at least a heartbeat.
    pub fn round(&mut self, now_ns: u64, connected: &[NodeId]) -> Vec<(NodeId, Vec<u8>)> {
        let mut affected = BTreeSet::new();
        // A node that is late may not have read its messages yet (Dadgar et al., "Lifeguard", 2018).
        let late_ns =
            self.last_round_ns.replace(now_ns).map_or(0, |last| now_ns.saturating_sub(last + ROUND_NS));
        for neighbour in self.neighbours.values_mut() {
            neighbour.excused_ns += late_ns;
            if !neighbour.is_silent
                && now_ns.saturating_sub(neighbour.heard_ns + neighbour.excused_ns) > SILENT_AFTER_NS
            {
                neighbour.is_silent = true;
                affected.extend(neighbour.rows.keys());
            }
        }
        affected.into_iter().for_each(|node| self.merge(node));
        connected.iter().flat_map(|to| self.messages(now_ns, *to)).collect()
    }

    /// Returns the messages that pass a spoke's changes on to the `connected` hubs before the next round.
    pub fn flush(&mut self, now_ns: u64, connected: &[NodeId]) -> Vec<(NodeId, Vec<u8>)> {
        let is_behind = |to: &&NodeId| self.neighbours.get(to).is_some_and(|it| it.sent < self.direct.end());
        let hubs: Vec<NodeId> =
            connected.iter().filter(|to| self.is_hub(**to)).filter(is_behind).copied().collect();
        hubs.into_iter().flat_map(|to| self.messages(now_ns, to)).collect()
    }

    /// Returns the answer to a neighbour's message, if waiting for the next round would delay one of the two in catching up.
    pub fn reply(&mut self, now_ns: u64, to: NodeId) -> Vec<(NodeId, Vec<u8>)> {
        let is_due = self.neighbours.get_mut(&to).is_some_and(|it| core::mem::take(&mut it.is_reply_due));
        if is_due { self.messages(now_ns, to) } else { Vec::new() }
    }

    fn messages(&mut self, now_ns: u64, to: NodeId) -> Vec<(NodeId, Vec<u8>)> {
        let Some(&is_hub) = self.members.get(&to) else { return Vec::new() };
        let feed = if is_hub { &self.direct } else { &self.merged };
        let neighbour = self.neighbours.entry(to).or_default();
        // A spoke's subscription is known only once its row has arrived.
        let is_ready = is_hub || neighbour.is_complete;
        let is_prompt = is_hub || is_ready && neighbour.is_busy;
        let (count, bytes) = if is_prompt { (BURST_MAX, MESSAGE_BYTES) } else { (1, IDLE_BYTES) };
        let mut messages = Vec::new();
        while messages.is_empty() || messages.len() < count && neighbour.sent < feed.end() {
            let (mut items, end) = match &neighbour.subscription {
                _ if !is_ready => (Vec::new(), neighbour.sent),
                None => feed.encode(feed.changes_after(neighbour.sent), bytes, now_ns),
                Some(subscription) => {
                    let is_wanted = |key: &[u8]| key != subscription::KEY && (self.is_essential)(key);
                    let changes = feed.changes_of(&subscription.nodes, is_wanted, neighbour.sent);
                    feed.encode(changes, bytes, now_ns)
                }
            };
            if let Some(wall_ms) = self.wall_ms {
                message::write_entry(&mut items, to, clock::KEY, &wall_ms.to_le_bytes());
            }
            let header = Header {
                incarnation: self.incarnation.wrapping_add(neighbour.restarts),
                peer_incarnation: neighbour.incarnation,
                received: neighbour.received,
                has_gap: core::mem::take(&mut neighbour.has_gap),
                is_busy: self.is_busy || !neighbour.is_complete || neighbour.is_outdated,
                has_more: end < feed.end(),
                from: neighbour.sent,
                to: end,
            };
            neighbour.sent = end;
            messages.push((to, [header.encoded(), items].concat()));
        }
        messages
    }

    /// Handles a message from an authenticated node.
    ///
    /// # Errors
    /// [`RejectReason`] if the message or a part of it was ignored.
    pub fn handle_message(&mut self, now_ns: u64, from: NodeId, bytes: &[u8]) -> Result<(), RejectReason> {
        if from == self.me {
            return Err(RejectReason::NotMember);
        }
        let is_hub = *self.members.get(&from).ok_or(RejectReason::NotMember)?;
        let (header, items) = message::decode(bytes).map_err(RejectReason::Malformed)?;
        let neighbour = self.neighbours.entry(from).or_default();
        let mut affected = neighbour.handle_header(now_ns, &header, self.incarnation);
        if let Some(((node, Item::Entry { key: clock::KEY, value }), wall_ms)) =
            items.last().zip(self.wall_ms)
            && *node == self.me
        {
            neighbour.clock.add(value, wall_ms);
        }
        let mut result = Ok(());
        // After a lost message, the items are sent again with it.
        let items = if header.from <= neighbour.received { items } else { Vec::new() };
        for (node, item) in items {
            if !self.members.contains_key(&node) {
                neighbour.has_unknown_rows = true;
            } else if node != self.me && (is_hub || node == from) {
                // A spoke can write only its own row.
                result = result.and(neighbour.rows.entry(node).or_default().apply(now_ns, &item));
                affected.insert(node);
            }
        }
        neighbour.advance(&header);
        if !is_hub && affected.contains(&from) {
            neighbour.follow_subscription(from);
        }
        affected.into_iter().for_each(|node| self.merge(node));
        result
    }

    /// Takes a node's row from the neighbour that has heard of it last.
    fn merge(&mut self, node: NodeId) {
        // The hubs get each other's rows directly. Another hub's copy would be from the node's time as a spoke.
        let is_direct = self.is_hub(self.me) && self.is_hub(node);
        let relaying_hubs = if is_direct { &[] } else { &self.hubs[..] };
        let hubs = relaying_hubs.iter().filter_map(|hub| self.neighbours.get(hub));
        let own_link = self.neighbours.get(&node);
        let sources = hubs.chain(own_link);
        // Of several equally recent rows, the last one wins, which is the one from the node itself.
        let best = sources.filter_map(|source| source.row(node)).max_by_key(|(_, liveness)| *liveness);
        if let Some((row, liveness)) = best.filter(|(_, liveness)| *liveness != Liveness::Unknown) {
            self.merged.set(node, row, liveness);
        }
        if !self.is_hub(node)
            && let Some((row, liveness)) = own_link.and_then(|it| it.row(node))
        {
            self.direct.set(node, row, liveness);
        }
    }

    fn is_hub(&self, node: NodeId) -> bool {
        self.members.get(&node) == Some(&true)
    }
}

impl Neighbour {
    /// A row, with the liveness that follows from this neighbour's own.
    fn row(&self, node: NodeId) -> Option<(&Row, Liveness)> {
        let row = self.rows.get(&node)?;
        let limit = if self.is_silent { Liveness::SilentSince(self.heard_ns) } else { Liveness::Live };
        Some((row, row.liveness.min(limit)))
    }

    /// Returns the nodes whose liveness may have changed.
    fn handle_header(&mut self, now_ns: u64, header: &Header, own_incarnation: u64) -> BTreeSet<NodeId> {
        let has_restarted = header.incarnation != self.incarnation;
        if has_restarted {
            // The new process may never hear of these nodes. Their last values stay useful.
            for row in self.rows.values_mut() {
                row.liveness = row.liveness.min(Liveness::SilentSince(self.heard_ns));
            }
            self.incarnation = header.incarnation;
            self.received = 0;
            self.is_complete = false;
            self.is_outdated = false;
            self.is_reply_due = true;
        }
        if header.has_gap {
            let is_for_this_process = header.peer_incarnation == own_incarnation.wrapping_add(self.restarts);
            self.sent = if is_for_this_process { header.received.min(self.sent) } else { 0 };
            self.is_reply_due |= self.sent == 0;
        }
        self.is_busy = header.is_busy;
        self.heard_ns = now_ns;
        self.excused_ns = 0;
        let was_silent = core::mem::take(&mut self.is_silent);
        if has_restarted || was_silent { self.rows.keys().copied().collect() } else { BTreeSet::new() }
    }

    fn advance(&mut self, header: &Header) {
        self.has_gap = header.from > self.received;
        if !self.has_gap {
            self.received = header.to;
            self.is_reply_due |= !self.is_complete && !header.has_more;
            self.is_complete |= !header.has_more;
        }
    }

    /// Starts the feed again if this spoke asks for other rows. It takes that for a restart, and so notices a lost message.
    fn follow_subscription(&mut self, spoke: NodeId) {
        let subscription = self.rows.get(&spoke).and_then(Subscription::of);
        if subscription != self.subscription {
            self.subscription = subscription;
            self.restarts += 1;
            self.sent = 0;
            self.is_reply_due = true;
        }
    }
}

const ROUND_NS: u64 = 1_000_000_000;
/// Two rounds may be late before a neighbour counts as silent.
const SILENT_AFTER_NS: u64 = 3_000_000_000;
/// A message ends with the item that exceeds this size.
const MESSAGE_BYTES: usize = 40 << 10;
const BURST_MAX: usize = 8;
/// The changes that an idle spoke gets per round. It must acknowledge each TCP segment, so this also limits what it sends.
const IDLE_BYTES: usize = 6 << 10;
