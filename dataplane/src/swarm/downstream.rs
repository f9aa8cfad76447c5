//! The end of a link that serves. It queues the requested items, has a few of them loaded ahead, and gives each to one
//! lane.
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use dwcp_abi::wire::swarm::{Frame, Item, PIPELINE_MAX, RequestFrame};
use dwcp_engine::LaneWait;
use dwcp_order_storage::Encoding;
use dwcp_swarm::Member;

use super::lane::Traffic;
use super::link::{LinkError, LinkReader, PeerLink};
use super::recall::{recall_overdue, update_timers};
use crate::shared::{PieceBuffer, PieceEvent};

pub(super) struct Downstream {
    pub(super) link: PeerLink,
    pub(super) member: Member,
    /// The link of an audit bypasses the core.
    pub(super) is_audit: bool,
    /// The member has every piece, and is about to close the link.
    pub(super) is_complete: bool,
    /// The encoding of the latest request for a fresh piece, which applies to all that are outstanding.
    pub(super) fresh_encoding: Encoding,
    queue: VecDeque<Upload>,
    /// The lane that was given the latest piece.
    last_lane: usize,
    /// The bytes that the workers have sent and the part has not counted yet.
    pub(super) sent_bytes: usize,
    /// The serial number at the latest item. The link that has waited longest loads first.
    pub(super) served_at: u64,
    /// The ticks since the previous report at which the network held data up.
    pub(super) blocked_ticks: u32,
}

struct Upload {
    item: Item,
    state: State,
}

enum State {
    Waiting(Encoding),
    Loading { serial: u64 },
    Loaded(PieceBuffer),
}

struct Reader<'a> {
    requests: &'a mut Vec<RequestFrame>,
    sent_bytes: &'a mut usize,
    queue: &'a mut VecDeque<Upload>,
}

impl Downstream {
    pub(super) fn new(link: PeerLink, member: Member, is_audit: bool) -> Self {
        Self {
            link,
            member,
            is_audit,
            is_complete: false,
            fresh_encoding: Encoding::Plain,
            queue: VecDeque::new(),
            last_lane: 0,
            sent_bytes: 0,
            served_at: 0,
            blocked_ticks: 0,
        }
    }

    /// Appends the requests that have arrived. Returns whether more may be waiting.
    pub(super) fn receive(&mut self, now: Instant, requests: &mut Vec<RequestFrame>) -> bool {
        self.link
            .receive(now, &mut Reader { requests, sent_bytes: &mut self.sent_bytes, queue: &mut self.queue })
    }

    /// Queues an item. Segments overtake pieces, because no later piece can be requested without them.
    pub(super) fn push(&mut self, item: Item, encoding: Encoding) {
        if self.queue.len() >= QUEUE_LENGTH_MAX {
            return self.link.fail(LinkError::Violation("too many requests are outstanding"));
        }
        let is_ahead = |upload: &&Upload| item.piece().is_some() || upload.item.piece().is_none();
        let position = self.queue.iter().take_while(is_ahead).count();
        self.queue.insert(position, Upload { item, state: State::Waiting(encoding) });
    }

    /// A load that is in progress keeps its slot until it ends, so that cancelled requests cannot pile up reads.
    pub(super) fn abort(&mut self, item: Item) {
        self.queue.retain(|upload| upload.item != item || matches!(upload.state, State::Loading { .. }));
        self.link.lanes.iter_mut().for_each(|lane| lane.abort(item));
    }

    /// The number of items that are in memory or being loaded.
    pub(super) fn buffered(&self) -> usize {
        let started = self.queue.iter().filter(|upload| !matches!(upload.state, State::Waiting(_)));
        let on_lanes = self.link.lanes.iter().map(|lane| lane.counters().unsent_items.load(Relaxed));
        started.count() + on_lanes.sum::<usize>()
    }

    /// Marks the first waiting item as being loaded, if fewer than `slots` items are buffered.
    pub(super) fn start_load(&mut self, slots: usize, serial: u64) -> Option<(Item, Encoding)> {
        let buffered = self.buffered();
        let slots = slots.min(self.link.useful_lanes() * 3 / 2 + READ_AHEAD);
        let upload = self.queue.iter_mut().find(|upload| matches!(upload.state, State::Waiting(_)))?;
        let State::Waiting(encoding) = upload.state else { return None };
        (buffered < slots).then(|| {
            upload.state = State::Loading { serial };
            (upload.item, encoding)
        })
    }

    /// Ends a load of this link, with the bytes if it succeeded. Returns its item, or `None` if it is another link's.
    pub(super) fn end_load(&mut self, serial: u64, bytes: &mut Option<PieceBuffer>) -> Option<Item> {
        let is_it = |upload: &Upload| matches!(upload.state, State::Loading { serial: own } if own == serial);
        let position = self.queue.iter().position(is_it)?;
        let item = self.queue[position].item;
        match bytes.take() {
            Some(bytes) => self.queue[position].state = State::Loaded(bytes),
            None => drop(self.queue.remove(position)),
        }
        Some(item)
    }

    pub(super) fn is_drained(&self) -> bool {
        let busy = self.link.lanes.iter().filter(|lane| lane.counters().unsent_items.load(Relaxed) > 0);
        self.queue.iter().all(|upload| upload.item.piece().is_none())
            && 2 * busy.count() <= self.link.useful_lanes()
    }

    /// Whether the network holds the link's data up.
    pub(super) fn is_blocked(&self) -> bool {
        self.link.lanes.iter().any(|lane| lane.counters().is_blocked.load(Relaxed))
    }

    /// Gives loaded items to the lanes that are about to run dry. Returns whether there was any.
    pub(super) fn send(&mut self, now: Instant) -> bool {
        update_timers(&mut self.link, now);
        let mut has_sent = false;
        while let Some(position) = self.next_loaded()
            && let Some(lane) = self.lane_for(self.queue[position].item, now)
            && let Some(Upload { item, state: State::Loaded(bytes) }) = self.queue.remove(position)
        {
            self.link.lanes[lane].send_item(item, bytes);
            if item.piece().is_some() {
                self.link.lanes[lane].timer.start(now);
            }
            has_sent = true;
        }
        if self.queue.is_empty() && self.link.has_several_paths() {
            recall_overdue(&mut self.link, now);
        }
        // The rate controller must know whether a lane without data is starved or is not needed.
        let wait = if self.queue.is_empty() { LaneWait::Work } else { LaneWait::Storage };
        for (index, lane) in self.link.lanes.iter().enumerate() {
            lane.counters().set_wait(if self.link.is_useful(index) { wait } else { LaneWait::Nothing });
        }
        has_sent
    }

    /// Segments must arrive in order, so they do not overtake each other.
    fn next_loaded(&self) -> Option<usize> {
        self.queue.iter().enumerate().position(|(position, upload)| {
            matches!(upload.state, State::Loaded(_)) && (upload.item.piece().is_some() || position == 0)
        })
    }

    /// For the same reason, segments use only the first lane. Pieces take turns, so that all windows grow.
    fn lane_for(&mut self, item: Item, now: Instant) -> Option<usize> {
        if item.piece().is_none() {
            return Some(0);
        }
        let count = self.link.lanes.len();
        let mut in_turn = (1..=count)
            .map(|step| (self.last_lane + step) % count)
            .filter(|&lane| self.link.is_useful(lane) && !self.link.lanes[lane].timer.is_resting(now));
        self.last_lane = in_turn.find(|&lane| self.link.lanes[lane].counters().wants_item())?;
        Some(self.last_lane)
    }
}

impl LinkReader for Reader<'_> {
    fn handle_event(&mut self, _: usize, event: PieceEvent) -> Result<(), LinkError> {
        match event {
            PieceEvent::Frame(Frame::Keepalive(_)) => {}
            PieceEvent::Frame(Frame::Request(request)) => self.requests.push(request),
            // Every request accepts a plain piece.
            PieceEvent::Recalled(item) => {
                self.queue.push_back(Upload { item, state: State::Waiting(Encoding::Plain) })
            }
            PieceEvent::Frame(_) | PieceEvent::Item(..) | PieceEvent::Filler | PieceEvent::Closed(_) => {
                return Err(LinkError::Violation("the pulling side sent something other than requests"));
            }
        }
        Ok(())
    }

    fn handle_traffic(&mut self, _: usize, traffic: Traffic) {
        *self.sent_bytes += traffic.data_sent_bytes as usize;
    }
}

/// Twice the pipeline, because cancelled pieces stay queued while they are loaded.
const QUEUE_LENGTH_MAX: usize = 2 * PIPELINE_MAX as usize;
/// The number of items that a link loads beyond those on its lanes. Half of the lanes may hold two at once.
const READ_AHEAD: usize = 4;
