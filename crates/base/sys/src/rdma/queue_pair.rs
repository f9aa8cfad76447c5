//! Implements [`Verbs`] for a connected queue pair on a real device. [`super::device`] creates it.
//!
//! It uses basic completion queues, because the extended ones return stale completions on soft-RoCE.
#![expect(unsafe_code, reason = "calls of libibverbs")]

use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::ptr;
use std::sync::Arc;

use dwcp_abi::wire::rdma::QueuePairInfo;
use nix::errno::Errno;

use super::background::{self, DeferredDrop};
use super::raw::{BULK_RECEIVE, BULK_SEND, Raw, SLOT_BYTES, SLOTS, WRITE, WRITES_MAX, result};
use super::regions::Region;
use super::{LocalBytes, Regions, Shape, Verbs, WorkCompletion, Write, ffi};

/// A pair that is connected.
pub(super) struct Connected {
    raw: DeferredDrop<Raw>,
    theirs: QueuePairInfo,
    /// The regions that it has used. They are dropped after the queue pair.
    regions: Vec<Arc<Region>>,
    completions: [ffi::Completion; BATCH],
}

impl Connected {
    /// Wraps a queue pair that is connected to `theirs`.
    pub(super) fn new(raw: DeferredDrop<Raw>, theirs: QueuePairInfo) -> Self {
        Self { raw, theirs, regions: Vec::new(), completions: [ffi::Completion::default(); BATCH] }
    }
}

impl Verbs for Connected {
    fn shape(&self) -> Shape {
        Shape {
            own_slots: SLOTS,
            own_slot_bytes: SLOT_BYTES,
            their_slots: self.theirs.slots,
            their_slot_bytes: self.theirs.slot_bytes,
            writes_max: WRITES_MAX,
            has_bulk_pair: self.theirs.bulk.is_some(),
        }
    }

    fn local_key(&mut self, addresses: Range<usize>, regions: &mut Regions) -> Result<Option<u32>, Errno> {
        if let Some(region) = self.regions.iter().find(|region| region.addresses == addresses) {
            return region.key();
        }
        let region = regions.find_or_register(&self.raw.device, addresses);
        let key = region.key();
        self.regions.push(region);
        key
    }

    fn write(&mut self, write: Write) -> Result<(), Errno> {
        let Write { bytes, slot, immediate, signalled } = write;
        let length = bytes.length;
        let mut part = entry(bytes);
        let inline = length > 0 && length <= self.raw.inline_bytes;
        let mut request = ffi::SendRequest {
            id: WRITE,
            next: ptr::null_mut(),
            parts: &raw mut part,
            part_count: (length > 0).into(),
            opcode: ffi::WRITE_WITH_IMMEDIATE,
            flags: if signalled { ffi::SIGNALLED } else { 0 } | if inline { ffi::INLINE } else { 0 },
            immediate: immediate.to_be(),
            remote_address: self.theirs.memory_address + u64::from(slot) * u64::from(self.theirs.slot_bytes),
            remote_key: self.theirs.memory_key,
            rest: [0; 9],
        };
        let mut bad = ptr::null_mut();
        let post = self.raw.operations().post_send.ok_or(Errno::ENOSYS)?;
        // SAFETY: the queue pair is live, and the call copies `request` and `part`. The device checks the bytes
        // against their key.
        result(unsafe { post(self.raw.pair.as_ptr(), &raw mut request, &raw mut bad) })
    }

    fn send_bulk(&mut self, bytes: LocalBytes) -> Result<(), Errno> {
        let pair = self.raw.bulk_pair.ok_or(Errno::ENOTCONN)?;
        let mut part = entry(bytes);
        let mut request = ffi::SendRequest {
            id: BULK_SEND,
            next: ptr::null_mut(),
            parts: &raw mut part,
            part_count: (bytes.length > 0).into(),
            opcode: ffi::SEND,
            flags: ffi::SIGNALLED,
            immediate: 0,
            remote_address: 0,
            remote_key: 0,
            rest: [0; 9],
        };
        let mut bad = ptr::null_mut();
        let post = self.raw.operations().post_send.ok_or(Errno::ENOSYS)?;
        // SAFETY: as in `write`.
        result(unsafe { post(pair.as_ptr(), &raw mut request, &raw mut bad) })
    }

    fn receive_bulk(&mut self, bytes: LocalBytes) -> Result<(), Errno> {
        let pair = self.raw.bulk_pair.ok_or(Errno::ENOTCONN)?;
        let mut part = entry(bytes);
        let mut request = ffi::ReceiveRequest {
            id: BULK_RECEIVE,
            next: ptr::null_mut(),
            parts: &raw mut part,
            part_count: 1,
        };
        let mut bad = ptr::null_mut();
        let post = self.raw.operations().post_receive.ok_or(Errno::ENOSYS)?;
        // SAFETY: as in `write`. The pool refuses access to the buffer until its completion has been polled, or the
        // queue pair has been destroyed.
        result(unsafe { post(pair.as_ptr(), &raw mut request, &raw mut bad) })
    }

    fn destroy(self: Box<Self>, on_destroyed: Box<dyn FnOnce() + Send>) {
        drop(self);
        background::run(on_destroyed);
    }

    fn copy_out(&self, slot: u16, start: u32, to: &mut [u8]) {
        assert!(slot < SLOTS && start as usize + to.len() <= SLOT_BYTES as usize, "no such bytes in a slot");
        let offset = usize::from(slot) * SLOT_BYTES as usize + start as usize;
        // SAFETY: the mapping covers all slots, and the offset was checked above.
        let from = unsafe { self.raw.memory.start().add(offset) };
        // SAFETY: both ranges are valid for `to.len()` bytes. They do not overlap, because no slice of the slots is
        // ever exposed.
        unsafe { ptr::copy_nonoverlapping(from, to.as_mut_ptr(), to.len()) };
    }

    fn poll(&mut self, out: &mut Vec<WorkCompletion>) {
        let Some(poll) = self.raw.operations().poll else { return };
        loop {
            let completions = self.completions.as_mut_ptr();
            // SAFETY: the queue is live, and the array holds `BATCH` completions.
            let count = unsafe { poll(self.raw.queue.as_ptr(), BATCH as i32, completions) };
            if count < 0 {
                return out.push(WorkCompletion::Broken("its completion queue cannot be read".to_owned()));
            }
            for index in 0..count as usize {
                let completion = self.completions[index];
                out.push(self.done(&completion));
            }
            if (count as usize) < BATCH {
                return;
            }
        }
    }

    fn arm(&mut self) -> Result<(), Errno> {
        let notify = self.raw.operations().notify.ok_or(Errno::ENOSYS)?;
        // SAFETY: the queue lives.
        result(unsafe { notify(self.raw.queue.as_ptr(), 0) })
    }

    fn take_events(&mut self) {
        let library = self.raw.device.library;
        let (mut queue, mut context) = (ptr::null_mut(), ptr::null_mut());
        // SAFETY: the channel is live and non-blocking, and both output pointers are valid during the call.
        while unsafe { (library.event)(self.raw.channel.as_ptr(), &raw mut queue, &raw mut context) } == 0 {
            // SAFETY: the event is of the channel's only queue, and it is acknowledged once.
            unsafe { (library.acknowledge)(self.raw.queue.as_ptr(), 1) };
        }
    }

    fn events(&self) -> Result<OwnedFd, Errno> {
        owned(self.raw.channel_fd())
    }

    fn device_events(&self) -> Result<OwnedFd, Errno> {
        owned(self.raw.device.device_events())
    }

    fn handle_device_events(&mut self) -> Option<String> {
        self.raw.device.handle_device_events()
    }
}

fn entry(bytes: LocalBytes) -> ffi::ScatterGatherEntry {
    ffi::ScatterGatherEntry { address: bytes.address as u64, length: bytes.length, local_key: bytes.key }
}

fn owned(fd: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    fd.try_clone_to_owned().map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO)))
}

impl Connected {
    fn done(&mut self, completion: &ffi::Completion) -> WorkCompletion {
        if completion.status != 0 {
            return WorkCompletion::Broken(status(completion.status));
        }
        match completion.id {
            WRITE => return WorkCompletion::Written,
            BULK_SEND => return WorkCompletion::BulkSent,
            BULK_RECEIVE if completion.opcode == ffi::RECEIVED_SEND => {
                return WorkCompletion::BulkReceived { bytes: completion.bytes };
            }
            // A write also consumes a receive request, but leaves older data in the buffer.
            BULK_RECEIVE => return WorkCompletion::Broken("the peer wrote on the bulk pair".to_owned()),
            _ => {}
        }
        match self.raw.post_receive() {
            Ok(()) => WorkCompletion::Received {
                immediate: u32::from_be(completion.immediate),
                bytes: completion.bytes,
            },
            Err(errno) => WorkCompletion::Broken(format!("cannot post a receive request: {}", errno.desc())),
        }
    }
}

/// `enum ibv_wc_status`, for the log and the operator.
fn status(code: i32) -> String {
    match code {
        5 => "it is in the error state".to_owned(),
        9..=11 => "the peer's device refused the write".to_owned(),
        12 => "the peer's device does not answer: is UDP port 4791 open on the path?".to_owned(),
        13 => "the peer is not ready to receive".to_owned(),
        other => format!("the device reports status {other} (see ibv_wc_status)"),
    }
}

/// Completions fetched per call.
const BATCH: usize = 16;
