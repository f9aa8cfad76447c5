//! The swarm thread's handle to a lane. A worker runs the lane itself, and closes it when the handle is dropped.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use dwcp_abi::wire::swarm::{Frame, Item};
use dwcp_engine::PathId;

use super::context::Context;
use super::recall::PieceTimer;
use super::stream::append_message;
use crate::network::peer::PeerName;
use crate::shared::{
    Inbox, PieceBuffer, PieceCommand, PieceEvent, PieceLaneCounters, PieceLaneUp, SharedState,
};

pub(super) struct Lane {
    up: PieceLaneUp,
    node: Arc<SharedState>,
    /// Distinguishes the lanes of a link.
    pub(super) number: usize,
    /// Whether the other side has sent a frame on it.
    pub(super) is_used: bool,
    pub(super) timer: PieceTimer,
    /// The frames since the last flush.
    frames: Vec<u8>,
    /// Whether one of them must not wait for more frames.
    is_flush_due: bool,
    /// The latest items that the lane was given. The worker has sent all earlier ones.
    recent_items: VecDeque<Item>,
    /// The worker's counters at the last [`Self::take_traffic`].
    counted: Traffic,
    _slot: Arc<()>,
}

/// Bytes that have passed a lane.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Traffic {
    pub(super) received_bytes: u64,
    pub(super) data_received_bytes: u64,
    pub(super) data_sent_bytes: u64,
}

impl Lane {
    pub(super) fn new(up: PieceLaneUp, cx: &Context) -> Self {
        Self {
            up,
            node: Arc::clone(&cx.node),
            number: 0,
            is_used: false,
            timer: PieceTimer::default(),
            frames: Vec::new(),
            is_flush_due: false,
            recent_items: VecDeque::new(),
            counted: Traffic::default(),
            _slot: Arc::clone(&cx.lanes),
        }
    }

    pub(super) fn peer(&self) -> &PeerName {
        &self.up.peer
    }

    pub(super) fn path(&self) -> PathId {
        self.up.path
    }

    pub(super) fn counters(&self) -> &PieceLaneCounters {
        &self.up.counters
    }

    /// Returns the next event, or `None` if the worker has passed on no more.
    pub(super) fn receive(&self) -> Option<PieceEvent> {
        let counters = self.counters();
        let Ok(event) = self.up.events.try_recv() else {
            if counters.is_paused.load(Relaxed) && counters.is_paused.swap(false, Relaxed) {
                self.command(PieceCommand::Resume);
            }
            return None;
        };
        counters.unread_bytes.fetch_sub(event.memory_bytes(), Relaxed);
        Some(event)
    }

    /// The traffic since the previous call.
    pub(super) fn take_traffic(&mut self) -> Traffic {
        let counters = &self.up.counters;
        let now = Traffic {
            received_bytes: counters.received_bytes.load(Relaxed),
            data_received_bytes: counters.data_received_bytes.load(Relaxed),
            data_sent_bytes: counters.data_sent_bytes.load(Relaxed),
        };
        let before = std::mem::replace(&mut self.counted, now);
        Traffic {
            received_bytes: now.received_bytes - before.received_bytes,
            data_received_bytes: now.data_received_bytes - before.data_received_bytes,
            data_sent_bytes: now.data_sent_bytes - before.data_sent_bytes,
        }
    }

    /// Queues a frame until the next [`Self::flush`].
    pub(super) fn send(&mut self, frame: &Frame<'_>) {
        self.defer(frame);
        self.is_flush_due = true;
    }

    /// Queues a frame that travels with the next one from [`Self::send`].
    pub(super) fn defer(&mut self, frame: &Frame<'_>) {
        append_message(&mut self.frames, frame, FIELDS_BYTES_MAX);
    }

    pub(super) fn flush(&mut self) {
        if std::mem::take(&mut self.is_flush_due) {
            let frames = std::mem::take(&mut self.frames);
            self.command(PieceCommand::Frames(frames));
        }
    }

    pub(super) fn send_item(&mut self, item: Item, bytes: PieceBuffer) {
        let unsent_items = self.counters().unsent_items.fetch_add(1, Relaxed);
        self.counters().unsent_bytes.fetch_add(bytes.len(), Relaxed);
        self.recent_items.push_front(item);
        self.recent_items.truncate(unsent_items + 1);
        self.command(PieceCommand::Item(item, bytes));
    }

    /// Stops sending an item, if this lane may still have it.
    pub(super) fn abort(&mut self, item: Item) {
        if let Some(position) = self.recent_items.iter().position(|&recent| recent == item) {
            self.recent_items.remove(position);
            self.command(PieceCommand::Abort(item));
        }
    }

    pub(super) fn command(&self, command: PieceCommand) {
        let counters = Arc::clone(&self.up.counters);
        self.node.post(self.up.worker, Inbox::Pieces { lane: self.up.id, counters, command });
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.command(PieceCommand::Close);
    }
}

/// The largest frame other than [`Frame::Data`].
pub(crate) const FIELDS_BYTES_MAX: usize = 32;
