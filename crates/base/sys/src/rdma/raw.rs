//! Creates, connects and destroys the verbs objects of a queue pair, including the slots that the peer writes into.
//! [`super::device`] creates them and [`super::queue_pair`] uses them.
//!
//! It uses basic completion queues, because the extended ones return stale completions on soft-RoCE.
#![expect(unsafe_code, reason = "calls of libibverbs")]

use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::ptr::{self, NonNull};
use std::sync::Arc;

use dwcp_abi::wire::rdma::{BULK_WINDOW_MAX, BulkPair, QueuePairInfo};
use nix::errno::Errno;
use ring::rand::{SecureRandom as _, SystemRandom};

use super::device::set_nonblocking;
use super::ffi::{self, mask};
use super::{Device, RdmaError, SharedReceives, mtu_code, path};
use crate::buffers::{Mapping, Preference};

/// A memory region registered with a device.
pub(super) struct Registration {
    pub(super) device: Arc<Device>,
    region: NonNull<ffi::Region>,
}

// SAFETY: the region is only read, and unregistered once; the library allows that from any thread.
unsafe impl Send for Registration {}
// SAFETY: as above.
unsafe impl Sync for Registration {}

impl Registration {
    /// `access` is one of the `ffi::ACCESS_…` constants. Remote keys can be guessed, so only slots may be remotely
    /// writable.
    pub(super) fn new(device: &Arc<Device>, addresses: &Range<usize>, access: i32) -> Result<Self, Errno> {
        let start = ptr::with_exposed_provenance_mut(addresses.start);
        // SAFETY: the kernel validates and pins the range. The device writes to it only for a posted receive, or if
        // `access` allows remote writes.
        let region = unsafe { (device.library.register)(device.domain(), start, addresses.len(), access) };
        let region = NonNull::new(region).ok_or_else(Errno::last)?;
        Ok(Self { device: Arc::clone(device), region })
    }

    pub(super) fn keys(&self) -> (u32, u32) {
        // SAFETY: the region lives until `self` is dropped.
        let region = unsafe { self.region.as_ref() };
        (region.local_key, region.remote_key)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: the region is deregistered once, before its device is released.
        let failed = unsafe { (self.device.library.unregister)(self.region.as_ptr()) };
        if failed != 0 {
            tracing::warn!(failed, "cannot deregister memory from an RDMA device");
        }
    }
}

/// A queue pair and its resources. `drop` destroys the queue pair, completion queue and channel; the fields are then
/// dropped in this order.
pub(super) struct Raw {
    registration: Registration,
    pub(super) memory: Mapping,
    pub(super) channel: NonNull<ffi::Channel>,
    pub(super) queue: NonNull<ffi::Queue>,
    pub(super) pair: NonNull<ffi::Pair>,
    /// The queue pair for bulk messages, which allows no remote access. It is `None` only during construction.
    pub(super) bulk_pair: Option<NonNull<ffi::Pair>>,
    gid_index: u8,
    pub(super) inline_bytes: u32,
    /// The shared receive queue, or `None` if the queue pair has its own.
    receives: Option<Arc<SharedReceives>>,
    pub(super) device: Arc<Device>,
}

// SAFETY: a queue pair, its queue and channel may be used from any thread, and `&mut self` keeps it to one at a time.
unsafe impl Send for Raw {}

impl std::fmt::Debug for Raw {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Raw").field("number", &self.number()).finish_non_exhaustive()
    }
}

impl Raw {
    /// Creates a queue pair in the INIT state with its receive requests posted.
    pub(super) fn new(
        device: &Arc<Device>,
        gid_index: u8,
        receives: Option<Arc<SharedReceives>>,
    ) -> Result<Self, RdmaError> {
        let failed = |call, errno| RdmaError::Call { call, errno };
        let memory = Mapping::anonymous(usize::from(SLOTS) * SLOT_BYTES as usize, Preference::Never)
            .map_err(|errno| failed("cannot map slots", errno))?;
        let start = memory.start() as usize;
        let registration =
            Registration::new(device, &(start..start + memory.length()), ffi::ACCESS_REMOTE_WRITE)
                .map_err(|errno| failed("cannot register the slots' memory", errno))?;
        let library = device.library;
        // SAFETY: the context is open.
        let channel = NonNull::new(unsafe { (library.create_channel)(device.context()) })
            .ok_or_else(|| failed("cannot create a completion channel", Errno::last()))?;
        let entries = (WRITES_MAX + RECEIVES + 2 * BULK_WINDOW_MAX as u32) as i32;
        // SAFETY: context and channel are open.
        let queue = unsafe {
            (library.create_queue)(device.context(), entries, ptr::null_mut(), channel.as_ptr(), 0)
        };
        let Some(queue) = NonNull::new(queue) else {
            let error = failed("cannot create a completion queue", Errno::last());
            // SAFETY: nothing uses the channel.
            unsafe { (library.destroy_channel)(channel.as_ptr()) };
            return Err(error);
        };
        let (pair, inline_bytes) = match create(device, queue, receives.as_deref()) {
            Ok(pair) => pair,
            Err(errno) => {
                // SAFETY: nothing uses the queue.
                unsafe { (library.destroy_queue)(queue.as_ptr()) };
                // SAFETY: nothing uses the channel any more.
                unsafe { (library.destroy_channel)(channel.as_ptr()) };
                return Err(failed("cannot create a queue pair", errno));
            }
        };
        let device = Arc::clone(device);
        if let Some(shared) = &receives {
            shared.join();
        }
        let mut raw = Self {
            registration,
            memory,
            channel,
            queue,
            pair,
            bulk_pair: None,
            gid_index,
            inline_bytes,
            receives,
            device,
        };
        raw.initialise().map_err(|errno| failed("cannot initialise a queue pair", errno))?;
        Ok(raw)
    }

    fn initialise(&mut self) -> Result<(), Errno> {
        set_nonblocking(self.channel_fd())?;
        let mut attributes = ffi::PairAttributes {
            state: ffi::INITIALISED,
            port: self.device.port().port,
            key_index: self.device.options().pkey_index,
            access: ffi::ACCESS_REMOTE_WRITE as u32,
            ..ffi::PairAttributes::default()
        };
        let mask = mask::STATE | mask::KEY_INDEX | mask::PORT | mask::ACCESS;
        self.modify(self.pair, &mut attributes, mask)?;
        let (bulk_pair, _) = create(&self.device, self.queue, None)?;
        self.bulk_pair = Some(bulk_pair);
        attributes.access = 0;
        self.modify(bulk_pair, &mut attributes, mask)?;
        (0..RECEIVES).try_for_each(|_| self.post_receive())
    }

    /// The connection parameters to send to the peer.
    pub(super) fn end(&self, gid: [u8; 16], lid: u16, mtu: u16) -> Result<QueuePairInfo, RdmaError> {
        let mut random = [0; 4];
        SystemRandom::new()
            .fill(&mut random)
            .map_err(|_| RdmaError::Call { call: "no random number for a queue pair", errno: Errno::EIO })?;
        Ok(QueuePairInfo {
            queue_pair: self.number(),
            packet_sequence: u32::from_le_bytes(random) >> 8,
            gid,
            lid,
            mtu,
            memory_address: self.memory.start() as u64,
            memory_key: self.registration.keys().1,
            slots: SLOTS,
            slot_bytes: SLOT_BYTES,
            // SAFETY: the pair lives.
            bulk: self.bulk_pair.map(|pair| BulkPair { queue_pair: unsafe { pair.as_ref() }.number }),
        })
    }

    /// Moves the pairs to ready-to-receive and then ready-to-send. On RoCE this blocks while the kernel resolves the
    /// neighbour, for up to a second.
    pub(super) fn connect(&mut self, ours: &QueuePairInfo, theirs: &QueuePairInfo) -> Result<(), RdmaError> {
        self.connect_pair(self.pair, ours, theirs)?;
        let Some((pair, BulkPair { queue_pair })) = self.bulk_pair.zip(theirs.bulk) else { return Ok(()) };
        self.connect_pair(pair, ours, &QueuePairInfo { queue_pair, ..*theirs })
    }

    fn connect_pair(
        &mut self,
        pair: NonNull<ffi::Pair>,
        ours: &QueuePairInfo,
        theirs: &QueuePairInfo,
    ) -> Result<(), RdmaError> {
        let mut receive = ffi::PairAttributes {
            state: ffi::READY_TO_RECEIVE,
            path_mtu: mtu_code(if theirs.mtu < ours.mtu { theirs } else { ours }),
            remote_pair: theirs.queue_pair,
            receive_sequence: theirs.packet_sequence,
            remote_reads_max: 1,
            not_ready_timer: NOT_READY_TIMER,
            address: path::address(self.device.source(self.gid_index), theirs),
            ..ffi::PairAttributes::default()
        };
        let receive_mask = mask::STATE
            | mask::ADDRESS
            | mask::PATH_MTU
            | mask::REMOTE_PAIR
            | mask::RECEIVE_SEQUENCE
            | mask::REMOTE_READS_MAX
            | mask::NOT_READY_TIMER;
        let unreachable = |errno: Errno| RdmaError::End(errno.desc().to_owned());
        self.modify(pair, &mut receive, receive_mask).map_err(unreachable)?;
        let mut send = ffi::PairAttributes {
            state: ffi::READY_TO_SEND,
            send_sequence: ours.packet_sequence,
            timeout: TIMEOUT,
            retries: RETRIES,
            not_ready_retries: NOT_READY_RETRIES,
            reads_max: 1,
            ..ffi::PairAttributes::default()
        };
        let send_mask = mask::STATE
            | mask::SEND_SEQUENCE
            | mask::TIMEOUT
            | mask::RETRIES
            | mask::NOT_READY_RETRIES
            | mask::READS_MAX;
        self.modify(pair, &mut send, send_mask).map_err(unreachable)
    }

    fn modify(
        &mut self,
        pair: NonNull<ffi::Pair>,
        attributes: &mut ffi::PairAttributes,
        mask: i32,
    ) -> Result<(), Errno> {
        // SAFETY: the pair lives, and the attributes are read during the call.
        let failed = unsafe { (self.device.library.modify_pair)(pair.as_ptr(), &raw mut *attributes, mask) };
        // Drivers return either the error number, or -1 with errno set.
        match failed {
            0 => Ok(()),
            ..0 => Err(Errno::last()),
            errno => Err(Errno::from_raw(errno)),
        }
    }

    /// Posts a receive request for one more write from the peer. It needs no buffer, because an RDMA write carries its
    /// destination address.
    pub(super) fn post_receive(&mut self) -> Result<(), Errno> {
        if let Some(shared) = &self.receives {
            return shared.post();
        }
        let mut request =
            ffi::ReceiveRequest { id: RECEIVE, next: ptr::null_mut(), parts: ptr::null_mut(), part_count: 0 };
        let mut bad = ptr::null_mut();
        let post = self.operations().post_receive.ok_or(Errno::ENOSYS)?;
        // SAFETY: the pair lives, and the request is copied during the call.
        result(unsafe { post(self.pair.as_ptr(), &raw mut request, &raw mut bad) })
    }

    pub(super) fn operations(&self) -> &ffi::Operations {
        // SAFETY: the context is open while the device lives; its table of calls does not change.
        unsafe { &(*self.device.context()).operations }
    }

    fn number(&self) -> u32 {
        // SAFETY: the pair lives.
        unsafe { self.pair.as_ref() }.number
    }

    pub(super) fn channel_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the channel lives.
        let fd = unsafe { self.channel.as_ref() }.fd;
        // SAFETY: the descriptor is open as long as the channel.
        unsafe { BorrowedFd::borrow_raw(fd) }
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        let library = self.device.library;
        // SAFETY: the pair lives; after this call no device touches memory on its behalf.
        let pair = unsafe { (library.destroy_pair)(self.pair.as_ptr()) };
        // SAFETY: as above.
        let bulk_pair = self.bulk_pair.map_or(0, |pair| unsafe { (library.destroy_pair)(pair.as_ptr()) });
        if let Some(shared) = &self.receives {
            shared.leave();
        }
        // SAFETY: the queue's pairs are gone, and all its events were acknowledged as they were taken.
        let queue = unsafe { (library.destroy_queue)(self.queue.as_ptr()) };
        // SAFETY: the channel's only queue is gone.
        let channel = unsafe { (library.destroy_channel)(self.channel.as_ptr()) };
        if pair != 0 {
            // The device may still write there.
            self.memory.leak();
        }
        if [pair, bulk_pair, queue, channel] != [0; 4] {
            tracing::warn!(pair, bulk_pair, queue, channel, "cannot destroy a queue pair");
        }
    }
}

/// Creates a queue pair and returns it with its inline data limit, the largest of `INLINE_BYTES` that the device
/// grants.
fn create(
    device: &Device,
    queue: NonNull<ffi::Queue>,
    receives: Option<&SharedReceives>,
) -> Result<(NonNull<ffi::Pair>, u32), Errno> {
    let mut errno = Errno::EINVAL;
    for inline_bytes in INLINE_BYTES {
        let mut creation = ffi::PairCreation {
            context: ptr::null_mut(),
            send_queue: queue.as_ptr(),
            receive_queue: queue.as_ptr(),
            shared_receives: receives.map_or(ptr::null_mut(), SharedReceives::queue),
            capabilities: ffi::Capabilities {
                send_requests: WRITES_MAX,
                receive_requests: if receives.is_some() { 0 } else { RECEIVES },
                send_parts: 1,
                receive_parts: 1,
                inline_bytes,
            },
            kind: ffi::RELIABLE_CONNECTION,
            all_signalled: 0,
        };
        // SAFETY: domain and queues live; what was granted is written back during the call.
        let pair = unsafe { (device.library.create_pair)(device.domain(), &raw mut creation) };
        if let Some(pair) = NonNull::new(pair) {
            return Ok((pair, creation.capabilities.inline_bytes.min(inline_bytes)));
        }
        errno = Errno::last();
    }
    Err(errno)
}

pub(super) fn result(failed: i32) -> Result<(), Errno> {
    match failed {
        0 => Ok(()),
        ..0 => Err(Errno::last()),
        errno => Err(Errno::from_raw(errno)),
    }
}

/// Number and size of a queue pair's slots: 2 MiB in total, or 160 µs at 100 Gbit/s. A slot is small enough that an
/// acknowledgement wastes little space, and large enough that a chunk takes few writes.
pub(super) const SLOTS: u16 = 32;
pub(super) const SLOT_BYTES: u32 = 64 * 1024;
/// Maximum number of writes in flight, including credit messages.
pub(super) const WRITES_MAX: u32 = 128;
/// The number of receive requests: one per slot, plus some for credit messages. The peer sends at most one credit
/// message for each quarter of its slots. It may also send a window each of bulk requests, answers and announcements.
pub(super) const RECEIVES: u32 = SLOTS as u32 + 16 + 3 * BULK_WINDOW_MAX as u32;
/// Inline data limits to try, in order, because some devices refuse the first. Small frames (acknowledgements and
/// credits, with their tags) are copied into the request, which saves the device a DMA read.
const INLINE_BYTES: [u32; 3] = [256, 64, 0];
/// Seven attempts of 4.096 µs · 2^16 = 268 ms each, so a dead path fails after about two seconds (InfiniBand
/// Architecture Specification 1.4, 9.9.2.1.1). The retry count is not 7, because soft-RoCE treats that as infinite.
const TIMEOUT: u8 = 16;
const RETRIES: u8 = 6;
/// The peer normally has receives posted. If it does not, six retries 5 ms apart (code 18) are enough.
const NOT_READY_TIMER: u8 = 18;
const NOT_READY_RETRIES: u8 = 6;
/// Ids of requests.
pub(super) const WRITE: u64 = 1;
pub(super) const RECEIVE: u64 = 2;
pub(super) const BULK_SEND: u64 = 3;
pub(super) const BULK_RECEIVE: u64 = 4;
