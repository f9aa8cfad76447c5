//! A part's links to its downstream members. The workers pace them, by the part's weight and cap.
use std::time::Instant;

use dwcp_abi::wire::swarm::{Frame, Item, Notice, Request, RequestFrame};
use dwcp_order_storage::{Encoding, Error};
use dwcp_swarm::{Input, Member};

use super::partner::Partners;
use crate::shared::{PartShare, PieceBuffer};
use crate::swarm::context::Context;
use crate::swarm::downstream::Downstream;
use crate::swarm::link::{LinkError, PeerLink};
use crate::swarm::storage::Storage;

#[derive(Default)]
pub(in crate::swarm) struct Serving {
    links: Vec<Downstream>,
    /// Whether the request that the core is handling permits a delta.
    accepts_delta: bool,
    /// Reads in progress, including those of links that have been closed.
    loading: usize,
    /// The leased limit on all links together, in bytes per second.
    pub(super) cap: Option<u64>,
    pub(super) weight: u8,
    ticks: u32,
    pub(super) blocked_links: u16,
}

impl Serving {
    pub(super) fn links(&mut self) -> impl Iterator<Item = &mut PeerLink> {
        self.links.iter_mut().map(|downstream| &mut downstream.link)
    }

    pub(in crate::swarm) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Whether no requested piece waits for a lane, and at least half of the lanes are idle.
    pub(super) fn is_drained(&self) -> bool {
        self.links.iter().all(Downstream::is_drained)
    }

    /// Whether the hashed pieces that fit into memory cannot cover the round trips of a segment on any link.
    pub(super) fn are_paths_long(&self) -> bool {
        self.links.iter().all(|downstream| downstream.link.rtt_us() >= LONG_RTT_US)
    }

    pub(super) fn are_paths_fast(&self, cx: &Context) -> bool {
        let mut peers = self.links.iter().map(|downstream| cx.node.peer_id(&downstream.link.peer));
        peers.all(|peer| cx.node.pacing().is_fast(peer))
    }

    /// Whether the member has a link, and may still request something on it.
    pub(super) fn is_connected(&self, member: Member) -> bool {
        self.links.iter().any(|downstream| downstream.member == member && !downstream.is_complete)
    }

    /// Whether that is true of any member.
    pub(super) fn is_needed(&self) -> bool {
        self.links.iter().any(|downstream| !downstream.is_complete)
    }

    /// The number of items that are in memory or being loaded.
    pub(in crate::swarm) fn buffered(&self) -> usize {
        self.links.iter().map(Downstream::buffered).sum::<usize>().max(self.loading)
    }

    /// A member has one link for pulling and one for an audit. Returns whether it had such a link before.
    pub(super) fn add(&mut self, link: PeerLink, member: Member, is_audit: bool) -> bool {
        let count = self.links.len();
        self.links.retain(|downstream| downstream.member != member || downstream.is_audit != is_audit);
        self.links.push(Downstream::new(link, member, is_audit));
        self.links.len() == count
    }

    /// Appends the requests for the core, queues those of audits, and passes the bytes that were sent to each member to
    /// `count_sent`. Returns whether more frames may be waiting.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        requests: &mut Vec<(Member, RequestFrame)>,
        mut count_sent: impl FnMut(Member, usize),
    ) -> bool {
        let (mut has_more, mut frames) = (false, Vec::new());
        for downstream in &mut self.links {
            has_more |= downstream.receive(now, &mut frames);
            count_sent(downstream.member, std::mem::take(&mut downstream.sent_bytes));
            for frame in frames.drain(..) {
                downstream.is_complete |= frame.request == Request::Complete;
                match frame.request {
                    _ if !downstream.is_audit => requests.push((downstream.member, frame)),
                    Request::Piece(piece) => downstream.push(Item::Piece(piece), Encoding::Plain),
                    _ => downstream.link.fail(LinkError::Violation("an audit may request only pieces")),
                }
            }
        }
        has_more
    }

    /// Must precede passing the request to the core.
    pub(super) fn set_encoding(&mut self, from: Member, frame: &RequestFrame) {
        self.accepts_delta = frame.accepts_delta;
        if frame.request == Request::Fresh
            && let Some(downstream) = self.of(from)
        {
            downstream.fresh_encoding = encoding(frame.accepts_delta);
        }
    }

    pub(super) fn upload(&mut self, to: Member, item: Item) {
        let requested = encoding(self.accepts_delta);
        if let Some(downstream) = self.of(to) {
            downstream.push(
                item,
                if matches!(item, Item::Fresh(_)) { downstream.fresh_encoding } else { requested },
            );
        }
    }

    pub(super) fn notify(&mut self, to: Member, notice: Notice) {
        self.of(to).into_iter().for_each(|downstream| downstream.link.send(&Frame::Notice(notice)));
    }

    pub(super) fn abort(&mut self, to: Member, item: Item) {
        self.of(to).into_iter().for_each(|downstream| downstream.abort(item));
    }

    pub(super) fn evict(&mut self, from: Member) {
        let error = || LinkError::Violation("a request is not valid");
        self.of(from).into_iter().for_each(|downstream| downstream.link.fail(error()));
    }

    /// Starts loads while the part has fewer than `slots` items buffered. The links share the slots equally.
    pub(super) fn load(&mut self, slots: usize, storage: &Storage, cx: &mut Context) {
        let mut free = slots.max(SLOTS_MIN).saturating_sub(self.buffered());
        let each = (slots / self.links.len().max(1)).max(1);
        self.links.sort_unstable_by_key(|downstream| downstream.served_at);
        for downstream in &mut self.links {
            while free > 0 {
                let serial = cx.next_serial();
                let Some((item, encoding)) = downstream.start_load(each, serial) else { break };
                storage.load(serial, item, encoding);
                (self.loading, free) = (self.loading + 1, free - 1);
            }
        }
    }

    pub(super) fn handle_loaded(&mut self, serial: u64, result: Result<PieceBuffer, Error>) {
        self.loading -= 1;
        let is_loaded = result.is_ok();
        let mut bytes = result.inspect_err(|error| tracing::debug!(%error, "cannot serve an item")).ok();
        for downstream in &mut self.links {
            match downstream.end_load(serial, &mut bytes) {
                None => continue,
                Some(_) if is_loaded => {}
                Some(Item::Piece(piece)) => downstream.link.send(&Frame::Notice(Notice::Unavailable(piece))),
                // These requests cannot be declined, so the member must find another partner.
                Some(Item::Segment(_) | Item::Fresh(_)) => downstream.link.fail(LinkError::Unreadable),
            }
            return;
        }
    }

    /// Gives the loaded items to lanes. `part` is the serial number of the part.
    pub(super) fn send(&mut self, part: u64, cx: &mut Context) {
        for downstream in &mut self.links {
            downstream.link.set_share(PartShare { part, weight: self.weight, cap: self.cap });
            // Notices go first.
            downstream.link.flush();
            if downstream.send(cx.now) {
                downstream.served_at = cx.next_serial();
            }
        }
    }

    /// Returns an input for each link of the core that it drops.
    pub(super) fn maintain(&mut self, is_allowed: impl Fn(Member) -> bool, cx: &mut Context) -> Vec<Input> {
        let is_lost = |downstream: &mut Downstream| {
            let link = &mut downstream.link;
            !is_allowed(downstream.member)
                || link
                    .maintain(cx)
                    .inspect_err(|error| tracing::debug!(peer = %link.peer, %error, "downstream link lost"))
                    .is_err()
        };
        let lost = self.links.extract_if(.., is_lost).filter(|downstream| !downstream.is_audit);
        lost.map(|downstream| Input::Left { from: downstream.member }).collect()
    }

    pub(super) fn handle_tick(&mut self) {
        self.ticks += 1;
        for downstream in &mut self.links {
            downstream.blocked_ticks += u32::from(downstream.is_blocked());
        }
    }

    pub(super) fn measure(&mut self, partners: &mut Partners) {
        let ticks = std::mem::take(&mut self.ticks);
        self.blocked_links = 0;
        for downstream in &mut self.links {
            self.blocked_links += u16::from(2 * std::mem::take(&mut downstream.blocked_ticks) > ticks);
            partners.get_mut(downstream.member).rtt_us = downstream.link.rtt_us();
        }
    }

    fn of(&mut self, member: Member) -> Option<&mut Downstream> {
        self.links.iter_mut().find(|downstream| downstream.member == member && !downstream.is_audit)
    }
}

fn encoding(accepts_delta: bool) -> Encoding {
    if accepts_delta { Encoding::Delta } else { Encoding::Plain }
}

/// A segment's first piece leaves two RTTs after it is signed. At 1 Gbit/s, half of the cache then lasts for this RTT.
const LONG_RTT_US: u32 = 80_000;
/// Every part may buffer this many items, even if stalled parts hold the node's budget.
const SLOTS_MIN: usize = 2;
