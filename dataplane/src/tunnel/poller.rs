//! The tunnel thread's epoll instance, which identifies sockets by number. Numbers are never reused, so a late event of
//! a closed socket is ignored.
use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;

use dwcp_engine::{ConnectionKey, TunnelLane};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use crate::network::peer::PeerName;

/// An event source.
#[derive(Debug, Clone)]
pub(super) enum Source {
    /// The eventfd.
    Wake,
    /// A listener.
    Listener(u64),
    /// A target that is being connected.
    Target(u64),
    /// A lane.
    Lane(PeerName, TunnelLane),
    /// A local application's socket.
    LocalSocket(PeerName, ConnectionKey),
    /// Either leg of a relayed connection.
    Relayed(u64),
}

/// The readiness of a source.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ready {
    pub(super) readable: bool,
    pub(super) writable: bool,
    pub(super) broken: bool,
}

/// The epoll instance and its registered sources.
pub(super) struct Poller {
    epoll: Epoll,
    known: HashMap<u64, Source>,
    next: u64,
}

impl Poller {
    pub(super) fn new() -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        Ok(Self { epoll, known: HashMap::new(), next: 0 })
    }

    /// Allocates a unique number.
    pub(super) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Registers a socket for edge-triggered read and write events until it is closed. Returns its number.
    pub(super) fn add(&mut self, socket: &impl AsFd, source: Source) -> io::Result<u64> {
        let number = self.number();
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLRDHUP | EpollFlags::EPOLLET;
        self.epoll.add(socket.as_fd(), EpollEvent::new(flags, number))?;
        self.known.insert(number, source);
        Ok(number)
    }

    /// Assigns a registered socket to another source.
    pub(super) fn change(&mut self, number: u64, source: Source) {
        self.known.insert(number, source);
    }

    /// Unregisters a number. The owner closes the socket.
    pub(super) fn remove(&mut self, number: u64) {
        self.known.remove(&number);
    }

    /// Sleeps until something is ready or `timeout_ms` have passed.
    pub(super) fn wait(&self, timeout_ms: u16, ready: &mut Vec<(Source, Ready)>) -> io::Result<()> {
        let mut events = [EpollEvent::empty(); EVENTS_PER_ITERATION];
        let count = match self.epoll.wait(&mut events, EpollTimeout::from(timeout_ms)) {
            Ok(count) => count,
            Err(nix::errno::Errno::EINTR) => 0,
            Err(error) => return Err(error.into()),
        };
        for event in &events[..count] {
            let Some(source) = self.known.get(&event.data()) else { continue };
            let flags = event.events();
            let broken = flags.contains(EpollFlags::EPOLLERR);
            let hung_up = flags.intersects(EpollFlags::EPOLLHUP | EpollFlags::EPOLLRDHUP);
            ready.push((
                source.clone(),
                Ready {
                    readable: broken || hung_up || flags.contains(EpollFlags::EPOLLIN),
                    writable: broken || flags.contains(EpollFlags::EPOLLOUT),
                    broken,
                },
            ));
        }
        Ok(())
    }
}

const EVENTS_PER_ITERATION: usize = 256;
