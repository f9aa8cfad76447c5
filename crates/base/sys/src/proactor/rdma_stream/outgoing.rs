//! The sending half of an RDMA stream. A send goes into a buffer that the peer has granted, or else into its slots.
//!
//! The device reads a send's memory until the peer has acknowledged it. If a spare buffer can take that memory over,
//! the operation completes as soon as it is posted, so that the caller can keep a long path full.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use dwcp_abi::wire::rdma::{BULK_BYTES_MAX, BULK_WINDOW_MAX, Immediate};
use nix::errno::Errno;

use super::send_queue::SendQueue;
use crate::buffers::Span;
use crate::proactor::op_table::OpTable;
use crate::proactor::operations::{Contents, Key, Operation};
use crate::proactor::rdma_pacer::Pacer;
use crate::rdma::grants::Requests;
use crate::rdma::slots::{Fragment, Window};
use crate::rdma::{LocalBytes, Regions, Shape, Write};

pub(super) struct Outgoing {
    pub(super) window: Window,
    pub(super) requests: Requests,
    pub(super) pacer: Pacer,
    /// When [`Self::advance`] has more to do, even without a completion.
    pub(super) due: Option<Instant>,
    has_bulk_pair: bool,
    /// Oldest first.
    sends: VecDeque<Sending>,
    /// The lengths of the unacknowledged bulk messages, oldest first.
    messages: VecDeque<u32>,
    /// When a send last waited for a grant, or a bulk message was last in flight.
    last_bulk: Instant,
}

#[derive(Clone, Copy)]
struct Sending {
    /// `None` after the operation has completed. The span is then in a spare buffer.
    key: Option<Key>,
    span: Span,
    method: Method,
    posted: u32,
    confirmed: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Slots,
    Bulk,
}

impl Outgoing {
    pub(super) fn new(shape: &Shape) -> Self {
        Self {
            window: Window::new(shape.their_slots, shape.their_slot_bytes),
            requests: Requests::default(),
            pacer: Pacer::default(),
            due: None,
            has_bulk_pair: shape.has_bulk_pair,
            sends: VecDeque::with_capacity(BULK_WINDOW_MAX),
            messages: VecDeque::with_capacity(BULK_WINDOW_MAX),
            last_bulk: Instant::now(),
        }
    }

    pub(super) fn push(&mut self, key: Key, operation: &Operation) {
        let is_bulk = self.has_bulk_pair
            && operation.contents == Contents::Discarded
            && (BULK_BYTES_MIN..=BULK_BYTES_MAX).contains(&operation.span.length);
        let method = if is_bulk { Method::Bulk } else { Method::Slots };
        self.sends.push_back(Sending {
            key: Some(key),
            span: operation.span,
            method,
            posted: 0,
            confirmed: 0,
        });
    }

    /// The operations that have not completed.
    pub(super) fn operations(&self) -> impl Iterator<Item = Key> {
        self.sends.iter().filter_map(|send| send.key)
    }

    /// Posts as much as the send queue, the peer's credit and the rate allow.
    pub(super) fn advance(
        &mut self,
        table: &mut OpTable,
        queue: &mut SendQueue,
        regions: &mut Regions,
        now: Instant,
    ) -> Result<(), Errno> {
        for index in 0..self.sends.len() {
            let mut send = self.sends[index];
            if send.posted == send.span.length {
                continue;
            }
            let Some(bytes) = queue.locate(&table.pool, regions, send.span)? else { break };
            if send.method == Method::Bulk {
                self.post_message(queue, &mut send, bytes, now)?;
            }
            if send.method == Method::Slots {
                self.post_writes(queue, &mut send, bytes, now)?;
            }
            self.sends[index] = send;
            if send.posted < send.span.length {
                break;
            }
        }
        self.complete_posted(table);
        self.return_unused_grants(queue, now)
    }

    /// Posts a send as one bulk message, or changes its method, or leaves it waiting.
    fn post_message(
        &mut self,
        queue: &mut SendQueue,
        send: &mut Sending,
        bytes: LocalBytes,
        now: Instant,
    ) -> Result<(), Errno> {
        let Some(allowance) = self.allowance(now) else { return Ok(()) };
        if allowance < bytes.length {
            // At this rate, a whole message would be too large a burst.
            send.method = Method::Slots;
            return Ok(());
        }
        self.last_bulk = now;
        if !self.may_post_message(queue) {
            return Ok(());
        }
        if self.requests.take_grant() {
            self.announce_and_send(queue, bytes)?;
            self.pacer.on_write(bytes.length, now);
            send.posted = bytes.length;
        } else if self.requests.take_denial() {
            send.method = Method::Slots;
        }
        // An answer takes an RTT, and the messages in flight are those of the last RTT. Requesting one more than
        // that lets the window grow until it fills the path.
        while queue.accepts_data() && self.requests.add_up_to(self.messages.len() + 1) {
            queue.post_control(Immediate::BulkRequest)?;
        }
        Ok(())
    }

    fn post_writes(
        &mut self,
        queue: &mut SendQueue,
        send: &mut Sending,
        bytes: LocalBytes,
        now: Instant,
    ) -> Result<(), Errno> {
        while send.posted < bytes.length && queue.accepts_data() && self.window.free() > 0 {
            let Some(allowance) = self.allowance(now) else { break };
            let wanted = allowance.min(bytes.length - send.posted);
            let Some(Fragment { slot, length }) = self.window.take(wanted) else { break };
            self.pacer.on_write(length, now);
            queue.post(Write {
                bytes: LocalBytes { address: bytes.address + send.posted as usize, length, ..bytes },
                slot,
                immediate: Immediate::Data { slot, length }.to_bits(),
                signalled: send.posted + length == bytes.length,
            })?;
            send.posted += length;
        }
        Ok(())
    }

    /// Completes posted sends in order, as long as spare buffers can take over their memory.
    fn complete_posted(&mut self, table: &mut OpTable) {
        for send in self.sends.iter_mut().take_while(|send| send.posted == send.span.length) {
            let Some(key) = send.key else { continue };
            table.reserve_spare(key);
            let Some(span) = table.detach(key) else { return };
            send.key = None;
            send.span = span;
        }
    }

    /// The peer cannot withdraw a posted buffer, so an idle sender uses up its grants with empty messages.
    fn return_unused_grants(&mut self, queue: &mut SendQueue, now: Instant) -> Result<(), Errno> {
        if self.messages.iter().any(|&length| length > 0) {
            self.last_bulk = now;
        }
        if !self.requests.has_answers() {
            return Ok(());
        }
        let expiry = self.last_bulk + GRANT_IDLE_MAX;
        if now < expiry {
            self.due = Some(self.due.map_or(expiry, |due| due.min(expiry)));
            return Ok(());
        }
        self.requests.forget_denials();
        while self.may_post_message(queue) && self.requests.take_grant() {
            self.announce_and_send(queue, LocalBytes::EMPTY)?;
        }
        Ok(())
    }

    fn may_post_message(&self, queue: &SendQueue) -> bool {
        queue.accepts_data() && self.messages.len() < BULK_WINDOW_MAX
    }

    fn announce_and_send(&mut self, queue: &mut SendQueue, bytes: LocalBytes) -> Result<(), Errno> {
        queue.post_control(Immediate::BulkFollows)?;
        self.messages.push_back(bytes.length);
        queue.verbs.send_bulk(bytes)
    }

    /// The bytes that the rate allows now. If it allows none, this sets the timer.
    fn allowance(&mut self, now: Instant) -> Option<u32> {
        self.pacer.allowance(now).inspect_err(|&due| self.due = Some(due)).ok()
    }

    pub(super) fn on_writes_confirmed(&mut self, table: &mut OpTable, bytes: u32) {
        self.confirm(table, Method::Slots, bytes);
    }

    pub(super) fn on_message_confirmed(&mut self, table: &mut OpTable) {
        let Some(bytes) = self.messages.pop_front() else { return };
        self.confirm(table, Method::Bulk, bytes);
    }

    /// The bytes belong to one send, because the last write of each send is signalled.
    fn confirm(&mut self, table: &mut OpTable, method: Method, bytes: u32) {
        let is_awaited = |send: &&mut Sending| send.method == method && send.confirmed < send.posted;
        if let Some(send) = self.sends.iter_mut().find(is_awaited) {
            send.confirmed += bytes;
        }
        // Sends finish in order, although one queue pair can overtake the other.
        while let Some(&send) = self.sends.front().filter(|send| send.confirmed == send.span.length) {
            self.sends.pop_front();
            send.finish(table, Ok(send.span.length));
        }
    }

    /// Fails all sends. The queue pair must have been destroyed.
    pub(super) fn abort(&mut self, table: &mut OpTable, errno: Errno) {
        self.sends.drain(..).for_each(|send| send.finish(table, Err(errno)));
    }
}

impl Sending {
    fn finish(self, table: &mut OpTable, result: Result<u32, Errno>) {
        match self.key {
            Some(key) => table.finish(key, result),
            None => table.release_detached(self.span),
        }
    }
}

/// Copying a shorter send out of a slot is cheaper than a grant.
const BULK_BYTES_MIN: u32 = 4096;
/// Grants are returned after this idle time. It outlasts the wait for a read from a disk.
const GRANT_IDLE_MAX: Duration = Duration::from_millis(100);
