//! A receiver's links to its upstream members.
use std::collections::{BTreeMap, BTreeSet};

use dwcp_abi::wire::swarm::{Frame, Item, LinkKind, Notice, Request, RequestFrame};
use dwcp_order_storage::{Encoding, PIECE_BYTES_MAX};
use dwcp_swarm::{Input, Member, PARTNERS_MAX, Swarm, Time};

use super::partner::Partners;
use crate::pacing::token_bucket::TokenBucket;
use crate::shared::PieceBuffer;
use crate::swarm::context::Context;
use crate::swarm::link::{LinkError, PeerLink};
use crate::swarm::storage::Storage;
use crate::swarm::upstream::{Puller, Upstream};

pub(super) struct Pulling {
    kind: LinkKind,
    order: [u8; 16],
    links: BTreeMap<Member, Upstream>,
    /// Items of the current batch, until the core has them verified.
    arrived: Vec<Arrival>,
    /// The latest fresh piece. The source sends them in order, so it predicts the encoding of the next ones.
    last_fresh: u32,
    /// Recent pieces that were requested again without a delta.
    retried: BTreeSet<u32>,
    pub(super) lease: TokenBucket,
    pub(super) piece_bytes: usize,
    window: Option<u32>,
    pub(super) has_one_partner: bool,
}

struct Arrival {
    from: Member,
    item: Item,
    bytes: PieceBuffer,
}

/// Passes the events of one link to the core.
struct Feed<'a> {
    core: &'a mut Swarm,
    time: Time,
    from: Member,
    rtt_us: u32,
    arrived: &'a mut Vec<Arrival>,
    received_bytes: usize,
    has_progressed: bool,
}

impl Pulling {
    pub(super) fn new(order: [u8; 16]) -> Self {
        Self {
            kind: LinkKind::Leaf,
            order,
            links: BTreeMap::new(),
            arrived: Vec::new(),
            last_fresh: 0,
            retried: BTreeSet::new(),
            lease: TokenBucket::default(),
            piece_bytes: PIECE_BYTES_MAX as usize,
            window: None,
            has_one_partner: false,
        }
    }

    /// The source learns the kind from a link's first frame, so a change needs new links.
    pub(super) fn set_kind(&mut self, kind: LinkKind) {
        if std::mem::replace(&mut self.kind, kind) != kind {
            self.links().for_each(|link| link.fail(LinkError::Replaced));
        }
    }

    pub(super) fn links(&mut self) -> impl Iterator<Item = &mut PeerLink> {
        self.links.values_mut().map(|upstream| &mut upstream.link)
    }

    pub(super) fn is_connected(&self, member: Member) -> bool {
        self.links.get(&member).is_some_and(|upstream| upstream.link.is_established())
    }

    /// A receiver has about eight lanes however few partners it has, because one TCP connection does not fill a long or
    /// lossy path. If it has only one possible partner, it starts with as many lanes as a transfer.
    pub(super) fn connect(&mut self, to: Member, partners: &Partners, cx: &mut Context) {
        let peer = &partners.get(to).name;
        let unjoined = cx.preconnected.take(peer).unwrap_or_else(|| PeerLink::unjoined(peer.clone(), cx));
        let mut link = unjoined.join(self.kind, self.order, 0);
        link.want_lanes(match partners.participant_count() {
            0 | 1 => cx.config.transport.initial_streams.into(),
            others => PARTNERS_MAX / others,
        });
        self.links.insert(to, Upstream::new(link));
    }

    pub(super) fn disconnect(&mut self, to: Member) {
        self.links.remove(&to);
    }

    pub(super) fn request(&mut self, to: Member, request: Request, storage: &Storage) {
        let piece = match request {
            Request::Piece(piece) => Some(piece),
            Request::Fresh => Some(self.last_fresh),
            _ => None,
        };
        let accepts_delta = piece.is_some_and(|piece| storage.encoding(piece) == Encoding::Delta);
        let frame = Frame::Request(RequestFrame { request, accepts_delta });
        let Some(upstream) = self.links.get_mut(&to) else { return };
        // The source times these reports to compare its receivers. If there is only one, a report is not worth its own packet.
        if self.has_one_partner && matches!(request, Request::Have { .. }) {
            upstream.link.defer(&frame);
        } else {
            upstream.link.send(&frame);
        }
    }

    /// Returns whether more frames may be waiting. The caller then performs the core's outputs.
    pub(super) fn receive(&mut self, core: &mut Swarm, partners: &mut Partners, cx: &mut Context) -> bool {
        self.arrived.clear();
        let mut has_more = false;
        for (&from, upstream) in &mut self.links {
            let rtt_us = if upstream.link.is_established() { 0 } else { upstream.link.rtt_us() };
            let (time, arrived) = (cx.time(), &mut self.arrived);
            let mut feed =
                Feed { core, time, from, rtt_us, arrived, received_bytes: 0, has_progressed: false };
            has_more |= upstream.receive(cx.now, &mut feed);
            let Feed { received_bytes, has_progressed, .. } = feed;
            if has_progressed {
                core.handle(time, Input::Arriving { from, pieces: upstream.arriving() });
                core.handle(time, Input::Progress { from });
            }
            self.lease.charge(received_bytes);
            partners.count_received(from, received_bytes);
            cx.totals.received_bytes += received_bytes as u64;
        }
        has_more
    }

    pub(super) fn verify(&mut self, from: Member, item: Item, storage: &Storage) {
        let position = self.arrived.iter().position(|arrival| arrival.from == from && arrival.item == item);
        let arrival =
            self.arrived.swap_remove(position.expect("the core verifies only items that have just arrived"));
        if let Item::Fresh(piece) = item {
            self.last_fresh = piece;
        }
        storage.verify(from, item, arrival.bytes);
    }

    /// Whether a delta that cannot be decoded may be requested again. A member that answers that request with a delta
    /// again is at fault.
    pub(super) fn accepts_another_encoding(&mut self, item: Item) -> bool {
        let Some(piece) = item.piece() else { return false };
        if self.retried.len() == RETRIED_MAX {
            self.retried.pop_first();
        }
        !self.retried.remove(&piece) && self.retried.insert(piece)
    }

    /// Returns the window for the core if it has changed. Under a lease the window is small, so that bursts stay short.
    pub(super) fn update_window(&mut self, bytes: usize) -> Option<u32> {
        let leased = self.lease.bytes_per_s.map_or(usize::MAX, |rate| rate as usize / 2);
        let is_open = self.lease.balance() >= 0.0;
        let window = if is_open { (bytes.min(leased) / self.piece_bytes).max(WINDOW_MIN) } else { 0 };
        let window = window.min(WINDOW_MAX) as u32;
        (self.window.replace(window) != Some(window)).then_some(window)
    }

    /// Returns an input for each link that it drops.
    pub(super) fn maintain(&mut self, is_allowed: impl Fn(Member) -> bool, cx: &mut Context) -> Vec<Input> {
        let is_lost = |member: &Member, upstream: &mut Upstream| {
            let link = &mut upstream.link;
            !is_allowed(*member)
                || link
                    .maintain(cx)
                    .inspect_err(|error| tracing::debug!(peer = %link.peer, %error, "upstream link lost"))
                    .is_err()
        };
        self.links.extract_if(.., is_lost).map(|(to, _)| Input::Disconnected { to }).collect()
    }

    /// Adds lanes to links whose bandwidth-delay product approaches the kernel's buffer limits.
    pub(super) fn measure(&mut self, partners: &mut Partners) {
        for (&member, upstream) in
            self.links.iter_mut().filter(|(_, upstream)| upstream.link.is_established())
        {
            let partner = partners.get_mut(member);
            partner.rtt_us = upstream.link.rtt_us();
            let in_flight_bytes =
                partner.received.bytes_per_s.saturating_mul(partner.rtt_us.into()) / 1_000_000;
            upstream.link.want_lanes((in_flight_bytes / LANE_WINDOW_BYTES) as usize + 1);
        }
    }
}

impl Puller for Feed<'_> {
    fn expects(&self, item: Item) -> bool {
        self.core.expects(self.from, item)
    }

    fn handle_established(&mut self) {
        self.core.handle(self.time, Input::Connected { to: self.from, rtt: Time::from(self.rtt_us) * 1000 });
    }

    fn handle_notice(&mut self, notice: Notice) {
        self.core.handle(self.time, Input::Notice { from: self.from, notice });
    }

    fn handle_data(&mut self, bytes: usize, is_expected: bool) {
        self.received_bytes += bytes;
        self.has_progressed |= is_expected;
    }

    fn handle_item(&mut self, item: Item, bytes: PieceBuffer) {
        self.arrived.push(Arrival { from: self.from, item, bytes });
        self.core.handle(self.time, Input::Received { from: self.from, item });
    }
}

/// A third of what Linux's default `tcp_wmem` lets one connection have in flight.
const LANE_WINDOW_BYTES: u64 = 1 << 20;
const RETRIED_MAX: usize = 4096;
const WINDOW_MIN: usize = 2;
const WINDOW_MAX: usize = 1024;
