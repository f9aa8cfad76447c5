//! Flow control for bulk messages, which the device receives directly into buffers of the pool. The protocol is in
//! [`dwcp_abi::wire::rdma`]. This module does no I/O, and validates the peer's messages.
use std::collections::VecDeque;

use dwcp_abi::wire::rdma::{BULK_BYTES_MAX, BULK_WINDOW_MAX};

use super::slots::Violation;
use crate::buffers::{BufferId, Span};

/// The sender's requests for buffers, and the answers that it has not used yet.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    unanswered: usize,
    granted: usize,
    denied: usize,
}

impl Requests {
    /// Counts another request if fewer than `window` are unanswered or unused, and returns whether it did.
    pub(crate) fn add_up_to(&mut self, window: usize) -> bool {
        let has_room = self.unanswered + self.granted + self.denied < window.min(BULK_WINDOW_MAX);
        self.unanswered += usize::from(has_room);
        has_room
    }

    pub(crate) fn on_grant(&mut self) -> Result<(), Violation> {
        self.granted += 1;
        self.on_answer()
    }

    pub(crate) fn on_denial(&mut self) -> Result<(), Violation> {
        self.denied += 1;
        self.on_answer()
    }

    pub(crate) fn has_answers(&self) -> bool {
        self.granted + self.denied > 0
    }

    pub(crate) fn take_grant(&mut self) -> bool {
        take_one(&mut self.granted)
    }

    pub(crate) fn take_denial(&mut self) -> bool {
        take_one(&mut self.denied)
    }

    pub(crate) fn forget_denials(&mut self) {
        self.denied = 0;
    }

    fn on_answer(&mut self) -> Result<(), Violation> {
        take_one(&mut self.unanswered).then_some(()).ok_or(Violation::Unrequested)
    }
}

fn take_one(count: &mut usize) -> bool {
    let had_one = *count > 0;
    *count -= usize::from(had_one);
    had_one
}

/// The buffers that the receiver has granted. All queues start with the oldest.
#[derive(Debug)]
pub(crate) struct Grants {
    unanswered: usize,
    /// The device may write to these.
    posted: VecDeque<Span>,
    /// The unread bytes of the messages that have arrived.
    filled: VecDeque<Span>,
    /// For each announced message, the total of slots that precede it in the stream.
    positions: VecDeque<u32>,
}

impl Grants {
    pub(crate) fn new() -> Self {
        Self {
            unanswered: 0,
            posted: VecDeque::with_capacity(BULK_WINDOW_MAX),
            filled: VecDeque::with_capacity(BULK_WINDOW_MAX),
            positions: VecDeque::with_capacity(BULK_WINDOW_MAX),
        }
    }

    pub(crate) fn buffers(&self) -> usize {
        self.posted.len() + self.filled.len()
    }

    pub(crate) fn has_request(&self) -> bool {
        self.unanswered > 0
    }

    pub(crate) fn on_request(&mut self) -> Result<(), Violation> {
        if self.unanswered == BULK_WINDOW_MAX {
            return Err(Violation::Requests);
        }
        self.unanswered += 1;
        Ok(())
    }

    /// Records the answer to a request: the span that was posted, or `None` for a denial.
    pub(crate) fn answer(&mut self, posted: Option<Span>) {
        self.unanswered -= 1;
        self.posted.extend(posted);
    }

    /// The announcement and the message use different queue pairs, so either may arrive first.
    pub(crate) fn on_announcement(&mut self, position: u32) -> Result<(), Violation> {
        if self.positions.len() == self.buffers() {
            return Err(Violation::Ungranted);
        }
        self.positions.push_back(position);
        Ok(())
    }

    /// Returns the bytes that the device has written.
    pub(crate) fn on_message(&mut self, length: u32) -> Result<Span, Violation> {
        if length > BULK_BYTES_MAX {
            return Err(Violation::Ungranted);
        }
        let message = Span { length, ..self.posted.pop_front().ok_or(Violation::Ungranted)? };
        self.filled.push_back(message);
        Ok(message)
    }

    /// Whether the stream continues with a bulk message after this total of slots.
    pub(crate) fn is_next(&self, position: u32) -> bool {
        self.positions.front() == Some(&position)
    }

    pub(crate) fn front(&self) -> Option<Span> {
        self.filled.front().copied()
    }

    /// Consumes bytes of the first message, and returns its buffer if none are left.
    pub(crate) fn consume(&mut self, bytes: u32) -> Option<BufferId> {
        let message = self.filled.front_mut()?;
        message.start += bytes;
        message.length -= bytes;
        if message.length > 0 {
            return None;
        }
        self.positions.pop_front();
        self.filled.pop_front().map(|message| message.buffer)
    }

    /// Removes the spans that were posted. The queue pair must have been destroyed.
    pub(crate) fn drain_posted(&mut self) -> impl Iterator<Item = Span> {
        self.posted.drain(..)
    }

    pub(crate) fn drain_filled(&mut self) -> impl Iterator<Item = Span> {
        self.filled.drain(..)
    }
}
