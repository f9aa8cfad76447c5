//! Spare buffers, which the caller lends to the proactor so that no lane waits for the network to release a buffer.
//!
//! The kernel or an RDMA device holds the memory of a zero-copy send for an RTT. The proactor swaps that memory with a
//! spare's, so the caller can reuse its buffer immediately. An RDMA device also receives into spares. If no spare is
//! free, the data is copied instead.

use crate::buffers::BufferId;

/// What a proactor could use spare buffers for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpareDemand {
    /// Nothing, because the backend has no zero-copy send.
    None,
    /// One spare, to find out whether the kernel avoids the copy on some connection.
    Probe,
    /// The kernel avoids the copy on an open connection.
    ZeroCopy,
    /// The proactor has queue pairs.
    Rdma,
}

#[derive(Debug)]
pub(super) struct Spares {
    free: Vec<BufferId>,
    /// Free spares and those in use.
    total: usize,
    /// The number that the caller is willing to lend.
    limit: usize,
}

impl Spares {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self { free: Vec::with_capacity(capacity), total: 0, limit: usize::MAX }
    }

    pub(super) fn total(&self) -> usize {
        self.total
    }

    pub(super) fn free(&self) -> usize {
        self.free.len()
    }

    pub(super) fn add(&mut self, buffer: BufferId) {
        self.total += 1;
        self.free.push(buffer);
    }

    /// Sets the limit, and removes a free spare that exceeds it.
    pub(super) fn remove_above(&mut self, limit: usize) -> Option<BufferId> {
        self.limit = limit;
        let buffer = self.free.pop_if(|_| self.total > limit)?;
        self.total -= 1;
        Some(buffer)
    }

    /// Takes a spare for use. Those above the limit stay free, or a busy stream would never let the caller have them.
    pub(super) fn take(&mut self) -> Option<BufferId> {
        let in_use = self.total - self.free.len();
        self.free.pop_if(|_| in_use < self.limit)
    }

    pub(super) fn release(&mut self, buffer: BufferId) {
        self.free.push(buffer);
    }
}
