//! Gossip for clusters that are too large for all-to-all exchanges. A few *hubs* talk to each other, and every other
//! node, a *spoke*, talks to one hub at a time.
//!
//! Each node writes only its own row of keys and values, so there are no conflicts and no timestamps. A connection
//! replicates a [`Feed`] in each direction: a spoke sends its own row; a hub sends the other hubs its own row and those of
//! its spokes; and a hub sends its spokes all rows. Heartbeats are not passed on. A row changes only when its node
//! falls silent or returns, so the traffic of an idle spoke does not depend on the number of nodes.
mod feed;
mod message;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::{NodeId, RejectReason};
use feed::{Feed, Liveness, Row};
use message::Header;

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
}

/// A node with which this one has exchanged messages.
#[derive(Debug, Default)]
struct Neighbour {
    /// The rows of its feed.
    rows: BTreeMap<NodeId, Row>,
    incarnation: u64,
    heard_ns: u64,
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
}

impl Star {
    /// Creates a node without neighbours. `incarnation` must be random.
    #[must_use]
    pub fn new(me: NodeId, incarnation: u64) -> Self {
        let (members, hubs, neighbours, direct, merged) = Default::default();
        Self { me, incarnation, members, hubs, neighbours, direct, merged, is_busy: false }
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

    /// Replaces this node's row.
    pub fn set_own<'a>(&mut self, entries: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
        let entries = entries.map(|(key, value)| (Arc::from(key), Arc::from(value))).collect();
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
        for neighbour in self.neighbours.values_mut() {
            if !neighbour.is_silent && now_ns.saturating_sub(neighbour.heard_ns) > SILENT_AFTER_NS {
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

    fn messages(&mut self, now_ns: u64, to: NodeId) -> Vec<(NodeId, Vec<u8>)> {
        let Some(&is_hub) = self.members.get(&to) else { return Vec::new() };
        let feed = if is_hub { &self.direct } else { &self.merged };
        let neighbour = self.neighbours.entry(to).or_default();
        let (count, bytes) =
            if is_hub || neighbour.is_busy { (BURST_MAX, MESSAGE_BYTES) } else { (1, IDLE_BYTES) };
        let mut messages = Vec::new();
        while messages.is_empty() || messages.len() < count && neighbour.sent < feed.end() {
            let (items, end) = feed.encode_after(neighbour.sent, bytes, now_ns);
            let header = Header {
                incarnation: self.incarnation,
                peer_incarnation: neighbour.incarnation,
                received: neighbour.received,
                has_gap: core::mem::take(&mut neighbour.has_gap),
                is_busy: self.is_busy || !neighbour.is_complete,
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
        let is_hub = *self.members.get(&from).filter(|_| from != self.me).ok_or(RejectReason::NotMember)?;
        let (header, items) = message::decode(bytes).map_err(RejectReason::Malformed)?;
        let neighbour = self.neighbours.entry(from).or_default();
        let mut affected = neighbour.handle_header(now_ns, &header, self.incarnation);
        let mut result = Ok(());
        // After a lost message, the items are sent again with it.
        for (node, item) in items.into_iter().filter(|_| header.from <= neighbour.received) {
            if !self.members.contains_key(&node) {
                neighbour.has_unknown_rows = true;
            } else if node != self.me && (is_hub || node == from) {
                // A spoke can write only its own row.
                result = result.and(neighbour.rows.entry(node).or_default().apply(now_ns, &item));
                affected.insert(node);
            }
        }
        neighbour.advance(&header);
        affected.into_iter().for_each(|node| self.merge(node));
        result
    }

    /// Takes a node's row from the neighbour that has heard of it last.
    fn merge(&mut self, node: NodeId) {
        // The hubs get each other's rows directly. Another hub's copy would be from the node's time as a spoke.
        let is_direct = self.is_hub(self.me) && self.is_hub(node);
        let hubs = self.hubs.iter().filter(|_| !is_direct).filter_map(|hub| self.neighbours.get(hub));
        let own_link = self.neighbours.get(&node);
        let sources = hubs.chain(own_link);
        // Of several equally recent rows, the last one wins, which is the one from the node itself.
        let best = sources.filter_map(|source| source.row(node)).max_by_key(|(_, liveness)| *liveness);
        if let Some((row, liveness)) = best.filter(|(_, liveness)| *liveness != Liveness::Unknown) {
            self.merged.set(node, row, liveness);
        }
        if let Some((row, liveness)) = own_link.filter(|_| !self.is_hub(node)).and_then(|it| it.row(node)) {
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
        }
        if header.has_gap {
            let is_for_this_process = header.peer_incarnation == own_incarnation;
            self.sent = if is_for_this_process { header.received.min(self.sent) } else { 0 };
        }
        self.is_busy = header.is_busy;
        self.heard_ns = now_ns;
        let was_silent = core::mem::take(&mut self.is_silent);
        if has_restarted || was_silent { self.rows.keys().copied().collect() } else { BTreeSet::new() }
    }

    fn advance(&mut self, header: &Header) {
        self.has_gap = header.from > self.received;
        if !self.has_gap {
            self.received = header.to;
            self.is_complete |= !header.has_more;
        }
    }
}

/// Two rounds may be late before a neighbour counts as silent.
const SILENT_AFTER_NS: u64 = 3_000_000_000;
/// A message ends with the item that exceeds this size.
const MESSAGE_BYTES: usize = 40 << 10;
const BURST_MAX: usize = 8;
/// The changes that an idle spoke gets per round. It must acknowledge each TCP segment, so this also limits what it sends.
const IDLE_BYTES: usize = 6 << 10;
