//! Shares scarce buffers among peers. A peer holds a buffer until it has sent the announced task or read the outgoing
//! one, and it may be arbitrarily slow. No peer therefore gets all buffers while others are connected: the last free
//! buffer is reserved for a peer that has none. If slow peers hold all buffers, one is reclaimed from the peer with the
//! most. As long as there are no more peers than buffers, each peer can thus make progress regardless of the others. No
//! buffer is reclaimed from a peer that is making progress.
use alloc::vec::Vec;

use super::peers::PeerTable;
use crate::io::{BufferId, PeerId};

/// The buffers of one direction, and how many each peer holds.
#[derive(Debug)]
pub(super) struct BufferPool {
    /// Buffers are reused last-in, first-out, because the last one is still in the CPU cache.
    free: Vec<BufferId>,
    /// Only peers that hold a buffer are listed, so the list never outgrows its initial capacity.
    held: Vec<(PeerId, usize)>,
    /// Buffers that are lent to the driver, which has not collected them yet.
    set_aside: Vec<BufferId>,
    /// The number of lent buffers, including those that are set aside.
    lent: usize,
    /// The number that the driver wants.
    lent_max: usize,
}

impl BufferPool {
    pub(super) fn new(buffers: &[BufferId]) -> Self {
        Self {
            free: buffers.to_vec(),
            held: Vec::with_capacity(buffers.len()),
            set_aside: Vec::with_capacity(buffers.len()),
            lent: 0,
            lent_max: 0,
        }
    }

    pub(super) fn free(&self) -> usize {
        self.free.len()
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.free.is_empty()
    }

    pub(super) fn held_by(&self, peer: PeerId) -> usize {
        self.held.iter().find(|(holder, _)| *holder == peer).map_or(0, |&(_, count)| count)
    }

    /// Whether a peer that is charged with `held` buffers may take another. If it is the only connected peer, it may
    /// take all buffers.
    pub(super) fn may_take(&self, peer: PeerId, held: usize, peers: &PeerTable) -> bool {
        let Some(left) = self.free.len().checked_sub(1) else { return false };
        held <= left * HELD_PER_FREE_MAX
            || !peers.iter().any(|(other, state)| other != peer && !state.lanes.is_empty())
    }

    pub(super) fn take(&mut self, peer: PeerId) -> Option<BufferId> {
        let buffer = self.free.pop()?;
        match self.held.iter_mut().find(|(holder, _)| *holder == peer) {
            Some((_, count)) => *count += 1,
            None => self.held.push((peer, 1)),
        }
        Some(buffer)
    }

    pub(super) fn release(&mut self, peer: PeerId, buffer: BufferId) {
        self.free.push(buffer);
        // Busy lanes would take the buffer again before the driver could borrow it.
        self.set_one_aside();
        self.held.retain_mut(|(holder, count)| {
            *count -= usize::from(*holder == peer);
            *count > 0
        });
    }

    pub(super) fn lent(&self) -> usize {
        self.lent
    }

    pub(super) fn lend(&mut self, lent_max: usize) -> Option<BufferId> {
        self.lent_max = lent_max;
        self.set_one_aside();
        self.set_aside.pop()
    }

    pub(super) fn take_back(&mut self, buffer: BufferId) {
        self.lent -= 1;
        self.free.push(buffer);
    }

    fn set_one_aside(&mut self) {
        if self.lent < self.lent_max
            && let Some(buffer) = self.free.pop()
        {
            self.lent += 1;
            self.set_aside.push(buffer);
        }
    }

    /// Takes a buffer that counts against no peer.
    pub(super) fn take_uncharged(&mut self) -> Option<BufferId> {
        self.free.pop()
    }

    pub(super) fn release_uncharged(&mut self, buffer: Option<BufferId>) {
        self.free.extend(buffer);
    }
}

/// A peer may hold at most this many buffers for each one that remains free.
const HELD_PER_FREE_MAX: usize = 4;
pub(super) const BUFFER_HOGGED: &str = "the lane held a buffer for too long while other peers waited";
