//! The tunnel thread's epoll instance, which identifies sockets by number. Numbers are never reused, so a late event of
//! a closed socket is ignored.
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::Duration;

use dwcp_engine::{ConnectionKey, TunnelLane};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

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
    poll: Poll,
    events: Events,
    known: HashMap<u64, Source>,
    next: u64,
}

impl Poller {
    pub(super) fn new() -> io::Result<Self> {
        let events = Events::with_capacity(EVENTS_PER_ITERATION);
        Ok(Self { poll: Poll::new()?, events, known: HashMap::new(), next: 0 })
    }

    /// Allocates a unique number.
    pub(super) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Registers a socket for edge-triggered read and write events until it is closed. Returns its number.
    pub(super) fn add(&mut self, socket: &impl AsFd, source: Source) -> io::Result<u64> {
        let number = self.number();
        let interest = Interest::READABLE | Interest::WRITABLE;
        let descriptor = socket.as_fd().as_raw_fd();
        self.poll.registry().register(&mut SourceFd(&descriptor), Token(number as usize), interest)?;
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
    pub(super) fn wait(&mut self, timeout_ms: u16, ready: &mut Vec<(Source, Ready)>) -> io::Result<()> {
        match self.poll.poll(&mut self.events, Some(Duration::from_millis(timeout_ms.into()))) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            result => result?,
        }
        for event in &self.events {
            let Some(source) = self.known.get(&(event.token().0 as u64)) else { continue };
            let broken = event.is_error();
            let readable = broken || event.is_read_closed() || event.is_readable();
            let writable = broken || event.is_writable();
            ready.push((source.clone(), Ready { readable, writable, broken }));
        }
        Ok(())
    }
}

const EVENTS_PER_ITERATION: usize = 256;
