//! The receiving half of an RDMA stream. It grants spare buffers for bulk messages, and delivers those and the contents
//! of the slots in the order in which they were sent.

use dwcp_abi::wire::rdma::{BULK_BYTES_MAX, Immediate};
use nix::errno::Errno;

use super::send_queue::SendQueue;
use crate::buffers::{BufferId, Span};
use crate::proactor::op_table::OpTable;
use crate::proactor::operations::{Contents, Key, Kind, Operation};
use crate::rdma::grants::Grants;
use crate::rdma::slots::Inbox;
use crate::rdma::{Regions, Shape, Verbs};

/// How the last receive on a handle got its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The kernel or the device wrote them to the memory that the operation's span now has.
    Direct,
    /// The proactor copied them into the operation's span.
    Copied,
    /// They are in this span of a spare buffer, which the caller may use until it receives again or removes the handle.
    Borrowed(Span),
}

pub(super) struct Incoming {
    pub(super) inbox: Inbox,
    pub(super) grants: Grants,
    pub(super) operation: Option<Key>,
    pub(super) delivery: Delivery,
}

/// What one stream may grant.
#[derive(Clone, Copy)]
pub(super) struct GrantPolicy {
    pub(super) buffers_max: usize,
    /// The offset of a message in its buffer.
    pub(super) start: u32,
}

impl Incoming {
    pub(super) fn new(shape: &Shape) -> Self {
        let inbox = Inbox::new(shape.own_slots, shape.own_slot_bytes);
        Self { inbox, grants: Grants::new(), operation: None, delivery: Delivery::Copied }
    }

    /// Takes back the buffer that the last receive lent to the caller.
    pub(super) fn end_delivery(&mut self, table: &mut OpTable) {
        if let Delivery::Borrowed(span) = std::mem::replace(&mut self.delivery, Delivery::Copied) {
            table.spares.release(span.buffer);
        }
    }

    /// Returns credit for slots, and answers requests for buffers.
    pub(super) fn reply(
        &mut self,
        table: &mut OpTable,
        queue: &mut SendQueue,
        regions: &mut Regions,
        policy: GrantPolicy,
    ) -> Result<(), Errno> {
        if let Some(total) = self.inbox.pending_credit()
            && queue.accepts_replies()
        {
            queue.post_control(Immediate::Returned { total })?;
            self.inbox.announce();
        }
        while self.grants.has_request() && queue.accepts_replies() && self.buffers() < policy.buffers_max {
            let Some(buffer) = table.spares.take() else {
                if self.buffers() > 0 {
                    // This stream will free one of its own buffers, so the answer can wait.
                    break;
                }
                // Other peers may hold the spares indefinitely, so this one must use the slots.
                self.grants.answer(None);
                queue.post_control(Immediate::BulkDenied)?;
                continue;
            };
            let span = Span { buffer, start: policy.start, length: BULK_BYTES_MAX };
            let located = queue.locate(&table.pool, regions, span);
            let Ok(Some(bytes)) = located else {
                table.spares.release(buffer);
                return located.map(drop);
            };
            table.pool.begin_write(span);
            self.grants.answer(Some(span));
            queue.verbs.receive_bulk(bytes)?;
            queue.post_control(Immediate::BulkGranted)?;
        }
        Ok(())
    }

    fn buffers(&self) -> usize {
        self.grants.buffers() + usize::from(matches!(self.delivery, Delivery::Borrowed(_)))
    }

    /// Gives the pending receive the next bytes of the stream, if they have arrived.
    pub(super) fn deliver(&mut self, table: &mut OpTable, verbs: &dyn Verbs) {
        // An empty message only returns a grant.
        while self.next_message().is_some_and(|message| message.length == 0) {
            release(table, self.grants.consume(0));
        }
        let Some(key) = self.operation else { return };
        let Some(&mut operation) = table.operations.at(key) else { return };
        if let Some(message) = self.next_message() {
            self.operation = None;
            return self.deliver_message(table, key, &operation, message);
        }
        let filled = self.copy_from_slots(table.pool.held_bytes_mut(operation.rest()), verbs);
        if filled > 0 {
            self.operation = None;
            // The operation table restarts the receive if it needs more bytes.
            table.step(key, Ok(filled));
        }
    }

    fn next_message(&self) -> Option<Span> {
        let message = self.grants.front()?;
        self.grants.is_next(self.inbox.taken_total()).then_some(message)
    }

    fn deliver_message(&mut self, table: &mut OpTable, key: Key, operation: &Operation, message: Span) {
        let may_discard = operation.contents == Contents::Discarded && operation.done == 0;
        let rest = operation.rest();
        if may_discard && operation.kind == Kind::Recv {
            // The caller reads the bytes from the spare, so `end_delivery` releases it.
            self.grants.consume(message.length);
            self.delivery = Delivery::Borrowed(message);
            return table.finish(key, Ok(message.length));
        }
        let is_congruent = message.start == rest.start && message.length == rest.length;
        let length = message.length.min(rest.length);
        if may_discard && is_congruent && table.pool.is_large(rest.buffer) {
            table.finish(key, Ok(length));
            table.pool.swap(message.buffer, rest.buffer);
            self.delivery = Delivery::Direct;
        } else {
            table.pool.copy_to_held(Span { length, ..message }, Span { length, ..rest });
            table.step(key, Ok(length));
        }
        release(table, self.grants.consume(length));
    }

    /// Copies up to the next bulk message, and returns the number of bytes.
    fn copy_from_slots(&mut self, to: &mut [u8], verbs: &dyn Verbs) -> u32 {
        let mut filled = 0;
        while filled < to.len()
            && !self.grants.is_next(self.inbox.taken_total())
            && let Some(part) = self.inbox.front()
        {
            let length = (part.length as usize).min(to.len() - filled);
            verbs.copy_out(part.slot, part.start, &mut to[filled..filled + length]);
            self.inbox.take(length as u32);
            filled += length;
        }
        filled as u32
    }

    /// Releases the granted buffers. The queue pair must have been destroyed.
    pub(super) fn release_grants(&mut self, table: &mut OpTable) {
        for span in self.grants.drain_posted() {
            table.pool.end_write(span);
            table.spares.release(span.buffer);
        }
        self.grants.drain_filled().for_each(|span| table.spares.release(span.buffer));
    }
}

fn release(table: &mut OpTable, spare: Option<BufferId>) {
    if let Some(buffer) = spare {
        table.spares.release(buffer);
    }
}
