//! Posts the writes of an RDMA stream, and keeps them within the capacity of the device's send queue.

use std::collections::VecDeque;

use dwcp_abi::wire::rdma::Immediate;
use nix::errno::Errno;

use crate::buffers::{Pool, Span};
use crate::rdma::{LocalBytes, Regions, Verbs, Write};

pub(super) struct SendQueue {
    pub(super) verbs: Box<dyn Verbs>,
    writes_max: usize,
    /// Oldest first.
    in_flight: VecDeque<InFlight>,
    /// Writes since the last signalled one.
    unsignalled: usize,
}

struct InFlight {
    /// Payload bytes; 0 for a control message.
    bytes: u32,
    signalled: bool,
}

impl SendQueue {
    pub(super) fn new(verbs: Box<dyn Verbs>) -> Self {
        let writes_max = verbs.shape().writes_max as usize;
        Self { verbs, writes_max, in_flight: VecDeque::with_capacity(writes_max), unsignalled: 0 }
    }

    /// Whether the receiving half may post a write.
    pub(super) fn accepts_replies(&self) -> bool {
        self.in_flight.len() < self.writes_max
    }

    /// Whether the sending half may post a write. One entry is reserved for replies; otherwise both sides could
    /// deadlock.
    pub(super) fn accepts_data(&self) -> bool {
        self.in_flight.len() + 1 < self.writes_max
    }

    /// A span as the device addresses it, or `None` while its memory is being registered.
    pub(super) fn locate(
        &mut self,
        pool: &Pool,
        regions: &mut Regions,
        span: Span,
    ) -> Result<Option<LocalBytes>, Errno> {
        let key = self.verbs.local_key(pool.region_of(span.buffer), regions)?;
        Ok(key.map(|key| LocalBytes { address: pool.start_of(span) as usize, length: span.length, key }))
    }

    /// Posts a write that has only an immediate value.
    pub(super) fn post_control(&mut self, message: Immediate) -> Result<(), Errno> {
        self.post(Write { bytes: LocalBytes::EMPTY, slot: 0, immediate: message.to_bits(), signalled: false })
    }

    /// Signalling costs both the device and the CPU. Apart from the writes that ask for it, only enough are signalled
    /// to keep the queue from filling.
    pub(super) fn post(&mut self, mut write: Write) -> Result<(), Errno> {
        self.unsignalled += 1;
        write.signalled |= self.unsignalled >= (self.writes_max / 4).clamp(1, UNSIGNALLED_MAX);
        if write.signalled {
            self.unsignalled = 0;
        }
        self.verbs.write(write)?;
        self.in_flight.push_back(InFlight { bytes: write.bytes.length, signalled: write.signalled });
        Ok(())
    }

    /// Removes the oldest signalled write and all writes before it, and returns their payload bytes.
    pub(super) fn confirm(&mut self) -> u32 {
        let mut total = 0;
        while let Some(InFlight { bytes, signalled }) = self.in_flight.pop_front() {
            total += bytes;
            if signalled {
                break;
            }
        }
        total
    }
}

/// At least one in this many writes is signalled.
const UNSIGNALLED_MAX: usize = 8;
