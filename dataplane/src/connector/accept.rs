//! A listener that backs off when the process runs out of file descriptors. Also groups remote addresses for per-source
//! limits. Used by [`super::event_loop`].
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use dwcp_sys::socket::listen::canonical;
use nix::errno::Errno;

use super::config::SocketOptions;
use super::socket;
use crate::network::backoff::Delays;
use crate::network::listeners::Listeners;

/// One listening address.
#[derive(Debug)]
pub(super) struct Acceptor {
    listener: TcpListener,
    pause: Option<Pause>,
}

#[derive(Debug, Clone, Copy)]
struct Pause {
    until: Instant,
    length: Duration,
}

/// The result of one `accept` call.
#[derive(Debug)]
pub(super) enum AcceptResult {
    Connection(TcpStream, SocketAddr),
    /// No connection is pending.
    WouldBlock,
    /// The connection was aborted, or its socket could not be configured.
    Lost(io::Error),
    /// The process is out of resources, so the listener is paused.
    Paused(io::Error),
}

impl Acceptor {
    pub(super) fn open(address: SocketAddr, listeners: &Listeners) -> io::Result<Self> {
        Ok(Self { listener: listeners.listen_dual_stack(address)?, pause: None })
    }

    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    pub(super) fn set_options(&self, options: &SocketOptions) {
        socket::set_buffers(&self.listener, options);
    }

    /// The end of the current pause, if there is one.
    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.pause.map(|pause| pause.until).filter(|until| *until > now)
    }

    pub(super) fn accept(&mut self, now: Instant, options: &SocketOptions) -> AcceptResult {
        match self.listener.accept() {
            Ok((stream, remote)) => {
                self.pause = None;
                match socket::prepare_accepted(&stream, options) {
                    Ok(()) => AcceptResult::Connection(stream, canonical(remote)),
                    Err(error) => AcceptResult::Lost(error),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => AcceptResult::WouldBlock,
            Err(error) if is_resource_exhaustion(&error) => {
                let length = PAUSES.after(self.pause.map(|pause| pause.length));
                self.pause = Some(Pause { until: now + length, length });
                AcceptResult::Paused(error)
            }
            // accept(2) also reports errors of the new connection; the next one may succeed.
            Err(error) => AcceptResult::Lost(error),
        }
    }
}

impl AsFd for Acceptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// The source that a remote address counts against: an IPv4 address, or an IPv6 /64, since one host can own a whole
/// /64.
pub(super) fn source_of(remote: SocketAddr) -> IpAddr {
    match remote.ip().to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => IpAddr::V6((u128::from(address) >> 64 << 64).into()),
    }
}

/// Whether the error means that the process or the host is out of file descriptors or memory.
pub(crate) fn is_resource_exhaustion(error: &io::Error) -> bool {
    let shortages = [Errno::EMFILE, Errno::ENFILE, Errno::ENOBUFS, Errno::ENOMEM];
    error.raw_os_error().is_some_and(|code| shortages.contains(&Errno::from_raw(code)))
}

const PAUSES: Delays = Delays { min: Duration::from_millis(50), max: Duration::from_secs(2) };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_addresses_and_prefixes() {
        let source = |text: &str| source_of(text.parse().expect("address"));
        assert_eq!(source("192.0.2.1:1"), source("192.0.2.1:2"));
        assert_eq!(source("192.0.2.1:1"), source("[::ffff:192.0.2.1]:1"));
        assert_ne!(source("192.0.2.1:1"), source("192.0.2.2:1"));
        assert_eq!(source("[2001:db8::1]:1"), source("[2001:db8::ffff:0:0:1]:1"));
        assert_ne!(source("[2001:db8::1]:1"), source("[2001:db8:0:1::1]:1"));
    }

    #[test]
    fn an_ipv4_client_of_a_dual_stack_listener_has_an_ipv4_address() {
        let mut gate = Acceptor::open("[::]:0".parse().unwrap(), &Listeners::default()).unwrap();
        let client = TcpStream::connect(("127.0.0.1", gate.address().unwrap().port())).unwrap();
        gate.listener.set_nonblocking(false).unwrap();
        let arrival = gate.accept(Instant::now(), &SocketOptions::default());
        let AcceptResult::Connection(_, remote) = arrival else { panic!("{arrival:?}") };
        assert_eq!(remote, client.local_addr().unwrap());
    }
}
