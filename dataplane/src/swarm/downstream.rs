//! The end of a link that serves. It queues the requested items, has a few of them loaded ahead, and sends each on one
//! lane.
use std::collections::VecDeque;

use dwcp_abi::wire::swarm::{Begin, Frame, Item, LINK_LANES_MAX, PIPELINE_MAX, RequestFrame};
use dwcp_pieces::Encoding;
use dwcp_swarm::Member;

use super::link::{BATCH_BYTES, Link};
use super::stream::LinkError;

pub(super) struct Downstream {
    pub(super) link: Link,
    pub(super) member: Member,
    /// The link of an audit bypasses the core.
    pub(super) is_audit: bool,
    /// The encoding of the latest request for a fresh piece, which applies to all that are outstanding.
    pub(super) fresh_encoding: Encoding,
    queue: VecDeque<Upload>,
    sending: [Option<Sending>; LINK_LANES_MAX],
    /// Bytes sent, scaled by the part's weight. It orders the links of different parts to one peer.
    pub(super) virtual_time: u64,
    /// The serial number at the latest batch. It orders the links of one part.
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
    Loaded(Vec<u8>),
}

struct Sending {
    item: Item,
    bytes: Vec<u8>,
    sent: usize,
}

impl Downstream {
    pub(super) fn new(link: Link, member: Member, is_audit: bool) -> Self {
        Self {
            link,
            member,
            is_audit,
            fresh_encoding: Encoding::Plain,
            queue: VecDeque::new(),
            sending: Default::default(),
            virtual_time: 0,
            served_at: 0,
            blocked_ticks: 0,
        }
    }

    /// Appends the requests that have arrived. Returns whether more may be waiting.
    pub(super) fn receive(&mut self, now: std::time::Instant, requests: &mut Vec<RequestFrame>) -> bool {
        self.link.receive(now, |_, frame| {
            match frame {
                Frame::Keepalive(_) => {}
                Frame::Request(request) => requests.push(request),
                Frame::Join(_) | Frame::Notice(_) | Frame::Begin(_) | Frame::Data(_) | Frame::Probed(_) => {
                    return Err(LinkError::Violation("the pulling side sent a frame of the serving side"));
                }
            }
            Ok(())
        })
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
        self.sending.iter_mut().for_each(|slot| drop(slot.take_if(|sending| sending.item == item)));
    }

    /// The number of items that are in memory or being loaded.
    pub(super) fn buffered(&self) -> usize {
        let started = self.queue.iter().filter(|upload| !matches!(upload.state, State::Waiting(_)));
        started.count() + self.sending.iter().flatten().count()
    }

    /// Marks the first waiting item as being loaded, if fewer than `slots` items are buffered.
    pub(super) fn start_load(&mut self, slots: usize, serial: u64) -> Option<(Item, Encoding)> {
        let buffered = self.buffered();
        let slots = slots.min(self.link.lanes.len() + READ_AHEAD);
        let upload = self.queue.iter_mut().find(|upload| matches!(upload.state, State::Waiting(_)))?;
        let State::Waiting(encoding) = upload.state else { return None };
        (buffered < slots).then(|| {
            upload.state = State::Loading { serial };
            (upload.item, encoding)
        })
    }

    /// Ends a load of this link, with the bytes if it succeeded. Returns its item, or `None` if it is another link's.
    pub(super) fn end_load(&mut self, serial: u64, bytes: &mut Option<Vec<u8>>) -> Option<Item> {
        let is_it = |upload: &Upload| matches!(upload.state, State::Loading { serial: own } if own == serial);
        let position = self.queue.iter().position(is_it)?;
        let item = self.queue[position].item;
        match bytes.take() {
            Some(bytes) => self.queue[position].state = State::Loaded(bytes),
            None => drop(self.queue.remove(position)),
        }
        Some(item)
    }

    /// Whether loaded data waits to be sent.
    pub(super) fn has_data(&self) -> bool {
        self.sending.iter().any(Option::is_some) || self.next_loaded(0).is_some()
    }

    /// The first lane that can take a batch now.
    pub(super) fn ready_lane(&self) -> Option<usize> {
        let lanes = || (0..self.link.lanes.len()).filter(|&lane| self.link.lanes[lane].stream.is_drained());
        // Finishing an item comes before starting one, which matters if a rate limit is the bottleneck.
        let busy = lanes().find(|&lane| self.sending[lane].is_some());
        busy.or_else(|| lanes().find(|&lane| self.next_loaded(lane).is_some()))
    }

    /// Sends one batch, and returns its size.
    pub(super) fn send_batch(&mut self, lane: usize) -> usize {
        if self.sending[lane].is_none()
            && let Some(position) = self.next_loaded(lane)
            && let Some(Upload { item, state: State::Loaded(bytes) }) = self.queue.remove(position)
        {
            self.link.lanes[lane].send(&Frame::Begin(Begin { item, length: bytes.len() as u32 }));
            self.sending[lane] = Some(Sending { item, bytes, sent: 0 });
        }
        let Some(sending) = &mut self.sending[lane] else { return 0 };
        let length = (sending.bytes.len() - sending.sent).min(BATCH_BYTES);
        if let Err(error) = self.link.lanes[lane].send_data(&sending.bytes[sending.sent..][..length]) {
            self.link.fail(error);
        }
        sending.sent += length;
        self.sending[lane].take_if(|sending| sending.sent == sending.bytes.len());
        length
    }

    /// Segments must arrive in order, so they use only the first lane and do not overtake each other.
    fn next_loaded(&self, lane: usize) -> Option<usize> {
        self.queue.iter().enumerate().position(|(position, upload)| {
            matches!(upload.state, State::Loaded(_))
                && (upload.item.piece().is_some() || lane == 0 && position == 0)
        })
    }
}

/// Twice the pipeline, because cancelled pieces stay queued while they are loaded.
const QUEUE_LENGTH_MAX: usize = 2 * PIPELINE_MAX as usize;
/// The number of items that a link loads beyond one per lane.
const READ_AHEAD: usize = 4;
