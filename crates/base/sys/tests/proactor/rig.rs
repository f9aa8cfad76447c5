//! A proactor under test, on each set-up that the host permits.
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use dwcp_sys::proactor::{
    BackendChoice, BufferId, Completion, Errno, Handle, IoModes, OpenError, Options, Preference, Proactor,
    ReceiveMode, SendMode, Span, Wait,
};
use dwcp_testkit::data::Random;
use dwcp_testkit::{Need, require};

/// Runs test bodies on every set-up that this host permits.
macro_rules! on_every_backend {
    ($($name:ident),* $(,)?) => {
        mod io_uring { $(#[test] fn $name() { $crate::proactor::rig::with($crate::proactor::rig::Setup::Registered, super::$name); })* }
        mod io_uring_unregistered {
            $(#[test] fn $name() { $crate::proactor::rig::with($crate::proactor::rig::Setup::Unregistered, super::$name); })*
        }
        mod zero_copy { $(#[test] fn $name() { $crate::proactor::rig::with($crate::proactor::rig::Setup::ZeroCopy, super::$name); })* }
        mod epoll { $(#[test] fn $name() { $crate::proactor::rig::with($crate::proactor::rig::Setup::Epoll, super::$name); })* }
    };
}
pub(crate) use on_every_backend;

#[derive(Clone, Copy)]
pub(crate) enum Setup {
    Registered,
    Unregistered,
    /// Zero-copy for every send, and a low-water mark for every large receive.
    ZeroCopy,
    Epoll,
}

fn options(setup: Setup) -> Options {
    let base = Options {
        entries: 32,
        operation_count_max: 256,
        handle_count_max: 128,
        large_count: 6,
        large_bytes: LARGE_BYTES,
        small_count: 80,
        small_bytes: SMALL_BYTES,
        ..Options::default()
    };
    match setup {
        Setup::Registered => Options { backend: BackendChoice::IoUring, ..base },
        Setup::Unregistered => Options {
            backend: BackendChoice::IoUring,
            registrations: Preference::Never,
            hugepages: Preference::Never,
            ..base
        },
        Setup::ZeroCopy => Options {
            backend: BackendChoice::IoUring,
            paths: IoModes::new(SendMode::ZeroCopy, ReceiveMode::LowWater),
            ..base
        },
        Setup::Epoll => Options { backend: BackendChoice::Epoll, ..base },
    }
}

pub(crate) fn with(setup: Setup, body: fn(&mut Rig)) {
    let options = options(setup);
    match Proactor::open(&options) {
        Ok(proactor) => body(&mut Rig { proactor, options, early: HashMap::new(), busy: HashMap::new() }),
        Err(OpenError::IoUring { .. }) if !require(&[Need::IoUring]) => {}
        // An old kernel has io_uring, but not every feature of this setup.
        Err(OpenError::IoUring { reason }) => println!("skipped: io_uring lacks a feature: {reason}"),
        Err(error) => panic!("{error}"),
    }
}

/// A proactor, and the completions that arrived before the test awaited them.
pub(crate) struct Rig {
    pub(crate) proactor: Proactor,
    pub(crate) options: Options,
    pub(crate) early: HashMap<u64, Result<u32, Errno>>,
    /// Buffers that operations of `random_operations` hold.
    pub(crate) busy: HashMap<u64, BufferId>,
}

impl Rig {
    pub(crate) fn turn(&mut self, wait: Wait) -> usize {
        let mut out = Vec::new();
        self.proactor.turn(wait, &mut out).expect("turn");
        let count = out.len();
        for Completion { token, result } in out {
            self.busy.remove(&token);
            assert!(self.early.insert(token, result).is_none(), "token {token} completed twice");
        }
        count
    }

    /// Polls until `token` completes.
    pub(crate) fn await_token(&mut self, token: u64) -> Result<u32, Errno> {
        let end = Instant::now() + TIMEOUT;
        loop {
            if let Some(result) = self.early.remove(&token) {
                return result;
            }
            assert!(Instant::now() < end, "token {token} never completed: {:?}", self.proactor);
            self.turn(Wait::Until(Duration::from_millis(100)));
        }
    }

    /// Lets the backend do all it can at the moment.
    pub(crate) fn settle(&mut self) {
        for _ in 0..3 {
            self.turn(Wait::Now);
        }
    }

    pub(crate) fn add(&mut self, fd: impl Into<OwnedFd>) -> Handle {
        self.proactor.add(fd.into()).expect("a free slot")
    }

    pub(crate) fn pair(&mut self) -> (Handle, UnixStream) {
        let (ours, theirs) = UnixStream::pair().expect("socketpair");
        (self.add(ours), theirs)
    }

    pub(crate) fn idle_buffer(&self) -> Option<BufferId> {
        self.proactor.small().find(|buffer| !self.busy.values().any(|busy| busy == buffer))
    }

    pub(crate) fn large(&self, index: usize) -> Span {
        let buffer = self.proactor.large().nth(index).expect("a large buffer");
        Span { buffer, start: 0, length: CHUNK_BYTES }
    }

    pub(crate) fn small(&self, index: usize, length: u32) -> Span {
        let buffer = self.proactor.small().nth(index).expect("a small buffer");
        Span { buffer, start: 0, length }
    }
}

/// Asserts that `bytes` are the next bytes of the sender's generator.
#[track_caller]
pub(crate) fn assert_next(sent: &mut Random, bytes: &[u8]) {
    assert!(bytes == sent.next_bytes(bytes.len()), "the received bytes differ from the sent ones");
}

pub(crate) const LARGE_BYTES: u32 = 516 << 10;
pub(crate) const CHUNK_BYTES: u32 = 512 << 10;
pub(crate) const SMALL_BYTES: u32 = 4 << 10;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
