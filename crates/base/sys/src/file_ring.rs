//! Has several reads or writes of a file in flight, for a thread that may block. Each thread has its own io_uring, and
//! thus its own kernel threads (io-wq), so a stalled file system delays no other thread.
//!
//! Without io_uring, the operations run in turn with pread(2) and pwrite(2).
#![expect(unsafe_code, reason = "submission entries carry the addresses of borrowed slices")]

use std::cell::RefCell;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use io_uring::types::Fd;
use io_uring::{IoUring, opcode, squeue};
use nix::errno::Errno;
use nix::sys::uio::{pread, pwrite};

use crate::buffers::Region;
use crate::limits::is_locked_memory_limited;
use crate::proactor::errno_of;

/// The most operations that one thread has in flight.
pub const DEPTH: usize = 8;

/// A read or a write at an offset.
#[derive(Debug)]
pub enum Access<'a> {
    /// Fills the slice.
    Read(u64, &'a mut [u8]),
    /// Writes the slice.
    Write(u64, &'a [u8]),
}

/// Runs all accesses, [`DEPTH`] at a time, and passes each to `finish` with its result, in order. A count may be short.
///
/// # Errors
/// The first error of `finish`. Nothing is in flight any more.
pub fn run<'a, E>(
    file: BorrowedFd<'_>,
    accesses: impl Iterator<Item = Access<'a>>,
    mut finish: impl FnMut(Access<'a>, Result<usize, Errno>) -> Result<(), E>,
) -> Result<(), E> {
    let mut accesses = accesses.fuse().peekable();
    while accesses.peek().is_some() {
        let mut batch: Batch<'a> = std::array::from_fn(|_| accesses.next());
        let results = THREAD.with_borrow_mut(|thread| thread.ring().map(|ring| ring.run(file, &mut batch)));
        for (index, mut access) in batch.into_iter().flatten().enumerate() {
            let result = match results.map(|results| results[index]) {
                // io_uring reports these errors if it cannot start a kernel thread.
                None | Some(Err(Errno::EAGAIN | Errno::ECANCELED | Errno::EINTR)) => access.call(file),
                Some(result) => result,
            };
            finish(access, result)?;
        }
    }
    Ok(())
}

/// Makes this thread's ring use a region as a registered buffer, unless `RLIMIT_MEMLOCK` applies. The ring is opened,
/// and the region is pinned, at the next access.
pub fn register(region: Region) {
    // Linux charges each ring for the whole region again (io_uring/rsrc.c), which could leave nothing for RDMA.
    THREAD.set(State::Unopened((!is_locked_memory_limited()).then_some(region)));
}

/// Makes the process do without further rings.
pub fn disable() {
    IS_DISABLED.store(true, Ordering::Relaxed);
}

type Batch<'a> = [Option<Access<'a>>; DEPTH];

enum State {
    Unopened(Option<Region>),
    Open(Box<Ring>),
    Unavailable,
}

struct Ring {
    queues: IoUring,
    registered: Option<Region>,
}

impl State {
    fn ring(&mut self) -> Option<&mut Ring> {
        if let Self::Unopened(region) = self {
            *self = Ring::open(region.take()).map_or(Self::Unavailable, |ring| Self::Open(Box::new(ring)));
        }
        if let Self::Open(ring) = self { Some(ring) } else { None }
    }
}

impl Ring {
    fn open(region: Option<Region>) -> Option<Self> {
        if IS_DISABLED.load(Ordering::Relaxed) {
            return None;
        }
        // With deferred work, the thread is woken once per batch. Kernels before 6.1 refuse that flag.
        let deferring =
            IoUring::builder().dontfork().setup_single_issuer().setup_defer_taskrun().build(DEPTH as u32);
        let queues: IoUring = deferring.or_else(|_| IoUring::new(DEPTH as u32)).ok()?;
        let registered = region.filter(|region| {
            let range = libc::iovec { iov_base: region.start().cast(), iov_len: region.length() };
            // SAFETY: `registered` keeps the range mapped, and is dropped after the ring.
            unsafe { queues.submitter().register_buffers(&[range]) }.is_ok()
        });
        // Before Linux 5.12, a ring's kernel threads did not belong to the submitting thread.
        queues.params().is_feature_native_workers().then_some(Self { queues, registered })
    }

    fn run(&mut self, file: BorrowedFd<'_>, batch: &mut Batch<'_>) -> [Result<usize, Errno>; DEPTH] {
        let mut results = [Err(Errno::EAGAIN); DEPTH];
        let mut in_flight = 0;
        for (index, access) in batch.iter_mut().flatten().enumerate() {
            let entry = self.entry(Fd(file.as_raw_fd()), access).user_data(index as u64);
            // SAFETY: the slice and the descriptor are borrowed until this function returns. It returns only after every
            // completion, and does not panic.
            in_flight += usize::from(unsafe { self.queues.submission().push(&entry) }.is_ok());
        }
        while in_flight > 0 {
            // The kernel may still use the slices, so the only choice after a lack of memory is to wait.
            if self.queues.submit_and_wait(in_flight).is_err_and(|error| errno_of(error) != Errno::EINTR) {
                std::thread::sleep(PAUSE);
            }
            for completion in self.queues.completion() {
                let count = completion.result();
                results[completion.user_data() as usize] =
                    usize::try_from(count).map_err(|_| Errno::from_raw(-count));
                in_flight -= 1;
            }
        }
        results
    }

    fn entry(&self, fd: Fd, access: &mut Access<'_>) -> squeue::Entry {
        let is_registered =
            |bytes: &[u8]| self.registered.as_ref().is_some_and(|region| region.contains(bytes.as_ptr()));
        let length = access.length().min(i32::MAX as usize) as u32;
        match access {
            Access::Read(offset, bytes) if is_registered(bytes) => {
                opcode::ReadFixed::new(fd, bytes.as_mut_ptr(), length, 0).offset(*offset).build()
            }
            Access::Read(offset, bytes) => {
                opcode::Read::new(fd, bytes.as_mut_ptr(), length).offset(*offset).build()
            }
            Access::Write(offset, bytes) if is_registered(bytes) => {
                opcode::WriteFixed::new(fd, bytes.as_ptr(), length, 0).offset(*offset).build()
            }
            Access::Write(offset, bytes) => {
                opcode::Write::new(fd, bytes.as_ptr(), length).offset(*offset).build()
            }
        }
    }
}

impl Access<'_> {
    const fn length(&self) -> usize {
        match self {
            Self::Read(_, bytes) => bytes.len(),
            Self::Write(_, bytes) => bytes.len(),
        }
    }

    fn call(&mut self, file: BorrowedFd<'_>) -> Result<usize, Errno> {
        loop {
            let result = match self {
                Self::Read(offset, bytes) => pread(file, bytes, offset.cast_signed()),
                Self::Write(offset, bytes) => pwrite(file, bytes, offset.cast_signed()),
            };
            if result != Err(Errno::EINTR) {
                return result;
            }
        }
    }
}

thread_local! {
    static THREAD: RefCell<State> = const { RefCell::new(State::Unopened(None)) };
}

/// Relaxed is enough, because the flag guards no data.
static IS_DISABLED: AtomicBool = AtomicBool::new(false);
const PAUSE: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;

    use super::*;
    use crate::buffers::{BufferMemory, Class, Preference};

    #[test]
    fn every_kind_of_ring_gives_the_results_of_plain_calls() {
        let mut buffers = BufferMemory::allocate(Class { count: 20, bytes: 100 }, Preference::Never).unwrap();
        for state in [State::Unopened(Some(buffers[0].region())), State::Unopened(None), State::Unavailable] {
            THREAD.set(state);
            let file = tempfile::tempfile().unwrap();
            buffers.iter_mut().zip(0..).for_each(|(buffer, value)| buffer.fill(value));
            let writes = buffers.iter().zip(0..).map(|(buffer, index)| Access::Write(index * 100, buffer));
            run(file.as_fd(), writes, |_, result| result.map(|count| assert_eq!(count, 100))).unwrap();

            let mut counts = Vec::new();
            let reads =
                buffers.iter_mut().zip(0..).map(|(buffer, index)| Access::Read(150 + index * 100, buffer));
            run(file.as_fd(), reads, |_, result| result.map(|count| counts.push(count))).unwrap();
            assert_eq!(counts[17..], [100, 50, 0]);
            assert_eq!(buffers[9][49..51], [10, 11]);

            let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
            let write = std::iter::once(Access::Write(0, &buffers[0]));
            assert_eq!(run(full.as_fd(), write, |_, result| result.map(drop)), Err(Errno::ENOSPC));
        }
    }
}
