//! Measures a multishot receive, in which the kernel picks buffers from a provided ring. The bytes are then copied,
//! because a real chunk must end up in its own buffer.
#![expect(unsafe_code, reason = "a ring of buffers is shared with the kernel")]
use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use io_uring::types::{BufRingEntry, Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};
use nix::errno::Errno;

use super::{SPAN_BYTES, TIMEOUT, TrialError, thread_time};
use crate::buffers::{Mapping, Preference};

/// Receives `bytes` bytes and returns this thread's CPU time.
pub(super) fn receive(stream: TcpStream, bytes: u64) -> Result<Duration, TrialError> {
    let began = thread_time();
    // Declared before the ring, so that the ring is dropped first.
    let memory = Mapping::anonymous(RING_BYTES + COUNT * PIECE_BYTES, Preference::Never)
        .map_err(|errno| TrialError::System(errno.into()))?;
    let mut ring: IoUring = IoUring::new(8)?;
    // SAFETY: the mapping begins with a page for the ring's entries, and outlives the ring.
    let registered = unsafe {
        ring.submitter().register_buf_ring_with_flags(memory.start() as u64, COUNT as u16, GROUP, 0)
    };
    registered.map_err(|error| TrialError::NotOffered(format!("no provided buffer rings: {error}")))?;
    let mut buffers = Buffers { memory: &memory, tail: 0 };
    (0..COUNT as u16).for_each(|buffer| buffers.give(buffer));
    let mut destination = vec![0; SPAN_BYTES as usize];
    let (mut received, mut listens) = (0, false);
    while received < bytes {
        if !listens {
            request(&mut ring, &stream)?;
            listens = true;
        }
        let time = Timespec::from(TIMEOUT);
        ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&time))?;
        for completion in ring.completion() {
            listens = cqueue::more(completion.flags());
            let length = match completion.result() {
                // All buffers are in use, so the request is resubmitted.
                negative if -negative == Errno::ENOBUFS as i32 => continue,
                negative @ ..0 => return Err(io::Error::from_raw_os_error(-negative).into()),
                // The sender may close as soon as everything has arrived.
                0 if received == bytes => break,
                0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                length => length as usize,
            };
            let Some(buffer) = cqueue::buffer_select(completion.flags()) else { continue };
            let at = received as usize % (destination.len() - PIECE_BYTES);
            buffers.take(buffer, &mut destination[at..at + length]);
            buffers.give(buffer);
            received += length as u64;
        }
    }
    Ok(thread_time().saturating_sub(began))
}

fn request(ring: &mut IoUring, stream: &TcpStream) -> Result<(), TrialError> {
    let entry: squeue::Entry = opcode::RecvMulti::new(Fd(stream.as_raw_fd()), GROUP).build();
    // SAFETY: the entry names the socket, which is open while the ring is used, and the registered group.
    let pushed = unsafe { ring.submission().push(&entry) };
    pushed.map_err(|_| TrialError::System(io::Error::other("the submission queue is full")))
}

struct Buffers<'a> {
    memory: &'a Mapping,
    tail: u16,
}

impl Buffers<'_> {
    fn start(&self, buffer: u16) -> *mut u8 {
        assert!(usize::from(buffer) < COUNT, "the kernel selected an unknown buffer");
        // SAFETY: the mapping holds all buffers after the ring's page, and the index was checked above.
        unsafe { self.memory.start().add(RING_BYTES + usize::from(buffer) * PIECE_BYTES) }
    }

    /// Copies out of a buffer that the kernel has selected.
    fn take(&self, buffer: u16, to: &mut [u8]) {
        assert!(to.len() <= PIECE_BYTES, "the kernel reported more bytes than a buffer has");
        // SAFETY: the buffer is ours until it is given back, and both ranges are valid and apart.
        unsafe { std::ptr::copy_nonoverlapping(self.start(buffer), to.as_mut_ptr(), to.len()) };
    }

    /// Gives a buffer to the kernel.
    fn give(&mut self, buffer: u16) {
        let entries: *mut BufRingEntry = self.memory.start().cast();
        // SAFETY: the ring has `COUNT` entries, a power of two.
        let entry = unsafe { entries.add(usize::from(self.tail) % COUNT) };
        // SAFETY: the kernel reads entries before the tail only, and this one lies behind it.
        let entry = unsafe { &mut *entry };
        entry.set_addr(self.start(buffer) as u64);
        entry.set_len(PIECE_BYTES as u32);
        entry.set_bid(buffer);
        self.tail = self.tail.wrapping_add(1);
        // SAFETY: the mapping begins with the first entry, all zeroes at first.
        let tail = unsafe { BufRingEntry::tail(entries) };
        // SAFETY: the tail is aligned, valid while the mapping is, and written by us alone.
        let tail = unsafe { AtomicU16::from_ptr(tail.cast_mut()) };
        // Pairs with the kernel's acquire of the tail: it sees the entry then.
        tail.store(self.tail, Ordering::Release);
    }
}

const GROUP: u16 = 0;
const COUNT: usize = 32;
const PIECE_BYTES: usize = 64 << 10;
/// A page: 32 entries of 16 bytes.
const RING_BYTES: usize = 4096;
