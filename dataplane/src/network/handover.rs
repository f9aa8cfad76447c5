//! Passes full buffers and packs between the two ends of a lane in one process. Each direction has a few empty buffers,
//! which the sender trades for full ones. Their number limits the data in transit, as a socket's buffer would.
use std::sync::{Arc, OnceLock};

use crossbeam_channel::{Receiver, Sender, bounded};
use dwcp_abi::wire::PackHead;
use dwcp_fstree::ScatteredPack;
use dwcp_sys::buffers::{BufferMemory, Class, Preference};
use dwcp_sys::proactor::{BufferId, Errno, Proactor, Waker};
use dwcp_sys::worker_layout::LARGE_BYTES;

/// One end. None of its operations blocks.
#[derive(Debug)]
pub struct Handover {
    outgoing: Arc<Direction>,
    incoming: Arc<Direction>,
}

/// A pack in the memory that its files were read into.
#[derive(Debug, Clone)]
pub(crate) struct HandedPack {
    pub(crate) head: PackHead,
    pub(crate) entries: Arc<ScatteredPack>,
}

#[derive(Debug)]
struct Direction {
    full: Queue<BufferMemory>,
    empty: Queue<BufferMemory>,
    packs: Queue<HandedPack>,
    sender: OnceLock<Waker>,
}

#[derive(Debug)]
struct Queue<T> {
    input: Sender<T>,
    output: Receiver<T>,
}

impl Handover {
    /// Creates both ends.
    ///
    /// # Errors
    /// The buffers cannot be mapped.
    pub fn pair() -> Result<(Self, Self), Errno> {
        let first = Self { outgoing: Direction::new()?, incoming: Direction::new()? };
        let second = Self { outgoing: Arc::clone(&first.incoming), incoming: Arc::clone(&first.outgoing) };
        Ok((first, second))
    }

    /// Gives the contents of a buffer to the other end. Returns false if that end has not taken enough of the earlier
    /// ones; it then wakes the proactor later.
    pub(crate) fn give(&self, proactor: &mut Proactor, buffer: BufferId) -> bool {
        self.outgoing.sender.get_or_init(|| proactor.waker());
        self.outgoing.empty.trade(proactor, buffer, &self.outgoing.full)
    }

    /// Replaces the contents of a buffer with the oldest ones from the other end. Returns false if there are none.
    pub(crate) fn take(&self, proactor: &mut Proactor, buffer: BufferId) -> bool {
        let is_taken = self.incoming.full.trade(proactor, buffer, &self.incoming.empty);
        self.incoming.wake_sender();
        is_taken
    }

    /// As [`Handover::give`], for a pack.
    pub(crate) fn give_pack(&self, proactor: &Proactor, pack: &HandedPack) -> bool {
        self.outgoing.sender.get_or_init(|| proactor.waker());
        self.outgoing.packs.input.try_send(pack.clone()).is_ok()
    }

    /// The oldest pack from the other end.
    pub(crate) fn take_pack(&self) -> Option<HandedPack> {
        let pack = self.incoming.packs.output.try_recv().ok();
        self.incoming.wake_sender();
        pack
    }
}

impl Direction {
    fn new() -> Result<Arc<Self>, Errno> {
        let empty = Queue::new();
        for memory in BufferMemory::allocate(Class { count: BUFFERS, bytes: LARGE_BYTES }, Preference::Never)?
        {
            empty.push(memory);
        }
        Ok(Arc::new(Self { full: Queue::new(), empty, packs: Queue::new(), sender: OnceLock::new() }))
    }

    fn wake_sender(&self) {
        if let Some(sender) = self.sender.get() {
            sender.wake();
        }
    }
}

impl<T> Queue<T> {
    fn new() -> Self {
        let (input, output) = bounded(BUFFERS as usize);
        Self { input, output }
    }
}

impl Queue<BufferMemory> {
    fn push(&self, memory: BufferMemory) {
        let pushed = self.input.try_send(memory);
        assert!(pushed.is_ok(), "each queue has room for all buffers of its direction");
    }

    /// Gives this queue's oldest memory to a buffer, and the buffer's memory to the `other` queue.
    fn trade(&self, proactor: &mut Proactor, buffer: BufferId, other: &Self) -> bool {
        let Ok(memory) = self.output.try_recv() else { return false };
        other.push(proactor.exchange(buffer, memory));
        true
    }
}

/// Enough to bridge the wake-up of either worker. More buffers would only leave the CPU's cache.
const BUFFERS: u32 = 4;
