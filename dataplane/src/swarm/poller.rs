//! The swarm thread's epoll instance. It records edge-triggered events in a flag that the socket's owner holds.
use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

pub(super) struct Poller {
    epoll: Epoll,
    /// Numbers are never reused, so a late event of a closed socket is ignored.
    sockets: HashMap<u64, Weak<Readiness>>,
    last_number: u64,
}

/// Whether an operation on a socket may succeed. The owner clears a flag when the operation would block.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    pub(super) readable: Flag,
    pub(super) writable: Flag,
}

/// Only the swarm thread uses a flag. It is atomic so that the event loop can be moved to that thread.
#[derive(Debug, Default)]
pub(super) struct Flag(AtomicBool);

impl Flag {
    pub(super) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn clear(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Poller {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            sockets: HashMap::new(),
            last_number: 0,
        })
    }

    /// Watches a socket until it is closed.
    pub(super) fn add(&mut self, socket: &impl AsFd, events: EpollFlags) -> io::Result<Arc<Readiness>> {
        self.sockets.retain(|_, readiness| readiness.strong_count() > 0);
        self.last_number += 1;
        self.epoll.add(socket.as_fd(), EpollEvent::new(events | EpollFlags::EPOLLET, self.last_number))?;
        let readiness = Arc::new(Readiness::default());
        self.sockets.insert(self.last_number, Arc::downgrade(&readiness));
        Ok(readiness)
    }

    /// Sleeps until a socket is ready or `timeout_ms` have passed.
    pub(super) fn wait(&self, timeout_ms: u16) -> io::Result<()> {
        let mut events = [EpollEvent::empty(); EVENTS_PER_ITERATION];
        let count = match self.epoll.wait(&mut events, EpollTimeout::from(timeout_ms)) {
            Ok(count) => count,
            Err(nix::errno::Errno::EINTR) => 0,
            Err(error) => return Err(error.into()),
        };
        for event in &events[..count] {
            let Some(readiness) = self.sockets.get(&event.data()).and_then(Weak::upgrade) else { continue };
            let broken = EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP;
            if event.events().intersects(broken | EpollFlags::EPOLLIN) {
                readiness.readable.set();
            }
            if event.events().intersects(broken | EpollFlags::EPOLLOUT) {
                readiness.writable.set();
            }
        }
        Ok(())
    }
}

const EVENTS_PER_ITERATION: usize = 256;
