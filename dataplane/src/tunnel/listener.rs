//! The configured tunnel listeners. One that cannot be opened is retried. Used by [`super::event_loop`].
use std::io;
use std::net::ToSocketAddrs as _;
use std::path::Path;
use std::time::{Duration, Instant};

use super::stream::{Acceptor, Stream};
use crate::connector::is_resource_exhaustion;
use crate::network::listeners::{Listeners, explain};
use crate::runtime_config::Tunnel;
use crate::shared::ListenerStats;

/// A listener.
pub(super) struct Listener {
    pub(super) tunnel: Tunnel,
    state: State,
    /// The latest `accept` failed for lack of file descriptors.
    is_exhausted: bool,
    pub(super) stats: ListenerStats,
}

enum State {
    Listening { listener: Acceptor, number: u64, is_ready: bool },
    Failed { text: String, retry_at: Instant },
}

impl Listener {
    pub(super) fn new(tunnel: Tunnel, now: Instant) -> Self {
        let state = State::Failed { text: String::new(), retry_at: now };
        Self { tunnel, state, is_exhausted: false, stats: ListenerStats::default() }
    }

    /// Whether it is time to retry opening the listener.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        matches!(&self.state, State::Failed { retry_at, .. } if *retry_at <= now)
    }

    /// Tries to listen. `watch` registers the socket with the poller and returns its number.
    pub(super) fn open(
        &mut self,
        now: Instant,
        listeners: &Listeners,
        watch: impl FnOnce(&Acceptor) -> io::Result<u64>,
    ) {
        let opened = open(&self.tunnel.listen, listeners).and_then(|listener| {
            let number = watch(&listener)?;
            Ok(State::Listening { listener, number, is_ready: true })
        });
        let (listen, peer) = (&self.tunnel.listen, &self.tunnel.peer);
        match opened {
            Ok(state) => {
                let destination = &self.tunnel.target;
                tracing::info!(listen, %peer, destination, "tunnel is listening");
                self.state = state;
            }
            Err(error) => {
                let text = explain(listen, &error);
                // Log the error once, not on every retry.
                if !matches!(&self.state, State::Failed { text: before, .. } if *before == text) {
                    tracing::warn!(listen, %peer, text, "tunnel cannot listen");
                }
                self.state = State::Failed { text, retry_at: now + RETRY_INTERVAL };
            }
        }
    }

    /// Changes the peer or target without closing the socket, so that no client is refused. Open connections are
    /// unaffected.
    pub(super) fn retarget(&mut self, tunnel: &Tunnel) {
        if self.tunnel == *tunnel {
            return;
        }
        let Tunnel { listen, peer, target } = tunnel;
        tracing::info!(listen, %peer, destination = target, "tunnel destination changed");
        let open = self.stats.open;
        self.stats = ListenerStats { open, opened: open.into(), ..ListenerStats::default() };
        self.tunnel = tunnel.clone();
    }

    /// Records that a connection is pending.
    pub(super) fn handle_ready(&mut self) {
        if let State::Listening { is_ready, .. } = &mut self.state {
            *is_ready = true;
        }
    }

    /// Accepts the next connection, if any. Without free descriptors, it is retried in the next iteration.
    pub(super) fn accept(&mut self) -> Option<Stream> {
        let State::Listening { listener, is_ready: true, .. } = &self.state else { return None };
        let accepted = listener.accept();
        self.handle_accepted(accepted)
    }

    fn handle_accepted(&mut self, accepted: io::Result<Stream>) -> Option<Stream> {
        let listen = &self.tunnel.listen;
        match accepted {
            Ok(stream) => {
                self.is_exhausted = false;
                return Some(stream);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if let State::Listening { is_ready, .. } = &mut self.state {
                    *is_ready = false;
                }
            }
            Err(error) if is_resource_exhaustion(&error) => {
                if !std::mem::replace(&mut self.is_exhausted, true) {
                    let text =
                        format!("clients have to wait: {error}; raise the limit of open files (LimitNOFILE)");
                    tracing::warn!(listen, text, "tunnel cannot accept connections");
                    self.stats.last_refusal = text;
                }
            }
            Err(error) => tracing::debug!(listen, %error, "a tunnel's connection was lost"),
        }
        None
    }

    /// Removes the listener permanently, including the service manager's copy.
    pub(super) fn close(&self, listeners: &Listeners) {
        if let State::Listening { listener: Acceptor::Tcp(listener), .. } = &self.state {
            listeners.forget(listener);
        }
    }

    /// The socket's number in the poller, while it is listening.
    pub(super) fn number(&self) -> Option<u64> {
        match &self.state {
            State::Listening { number, .. } => Some(*number),
            State::Failed { .. } => None,
        }
    }

    /// Why the listener is not open; `None` if it is.
    pub(super) fn failure(&self) -> Option<&str> {
        match &self.state {
            State::Listening { .. } => None,
            State::Failed { text, .. } => Some(text),
        }
    }

    /// Records a refused connection.
    pub(super) fn record_refusal(&mut self, text: &str) {
        self.stats.refused += 1;
        self.stats.last_refusal = text.to_owned();
    }
}

fn open(listen: &str, listeners: &Listeners) -> io::Result<Acceptor> {
    if listen.starts_with('/') {
        return Acceptor::bind_unix(Path::new(listen));
    }
    let address = listen.to_socket_addrs()?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    listeners.listen(address).map(Acceptor::Tcp)
}

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use nix::errno::Errno;

    use super::*;
    use crate::network::peer::PeerName;

    #[test]
    fn a_port_is_free_when_its_tunnel_goes_though_the_service_manager_has_a_copy() {
        // No other test uses this address, so the port stays free.
        let (listen, target) = ("127.0.9.3:0".to_owned(), "127.0.0.1:2".to_owned());
        let tunnel = Tunnel { listen, peer: PeerName::from("peer"), target };
        let (listeners, now) = (Listeners::default(), Instant::now());
        let mut listener = Listener::new(tunnel, now);
        listener.open(now, &listeners, |_| Ok(1));
        let State::Listening { listener: Acceptor::Tcp(socket), .. } = &listener.state else {
            panic!("it does not listen")
        };
        let (copy, address) = (socket.try_clone().unwrap(), socket.local_addr().unwrap());
        listener.close(&listeners);
        drop(listener);
        TcpListener::bind(address).unwrap();
        drop(copy);
    }

    #[test]
    fn a_listener_without_descriptors_reports_why_clients_wait() {
        let (listen, target) = ("127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned());
        let tunnel = Tunnel { listen, peer: PeerName::from("peer"), target };
        let mut listener = Listener::new(tunnel, Instant::now());
        assert!(listener.handle_accepted(Err(Errno::ECONNABORTED.into())).is_none());
        assert_eq!(listener.stats, ListenerStats::default());
        assert!(listener.handle_accepted(Err(Errno::EMFILE.into())).is_none());
        assert!(listener.stats.last_refusal.contains("LimitNOFILE"), "{:?}", listener.stats);
    }
}
