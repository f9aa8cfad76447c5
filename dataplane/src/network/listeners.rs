//! Listening sockets that survive a restart. The service manager holds them meanwhile, so clients wait in the backlog
//! instead of being refused. `main` supplies the inherited sockets, and the connector and tunnels request their
//! listeners here.
use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_sys::service::Notifier;
use dwcp_sys::socket::listen::{bind_dual_stack, refuses_ipv4, with_ipv4_fallback};
use nix::sys::socket::{Shutdown, getsockopt, shutdown, sockopt};

/// The inherited listeners and the connection to the service manager. The default preserves nothing.
#[derive(Debug, Default)]
pub struct Listeners {
    notifier: Arc<Notifier>,
    inherited: Mutex<HashMap<String, OwnedFd>>,
}

impl Listeners {
    /// Takes the descriptors inherited from the previous process.
    #[must_use]
    pub fn new(notifier: Arc<Notifier>, inherited: Vec<(String, OwnedFd)>) -> Self {
        Self { notifier, inherited: Mutex::new(inherited.into_iter().collect()) }
    }

    /// Treats a listener as inherited, and returns the address under which it can be requested.
    ///
    /// # Errors
    /// The system's error if the descriptor is not a TCP socket.
    pub fn adopt(&self, listener: TcpListener) -> io::Result<SocketAddr> {
        let address = listener.local_addr()?;
        self.lock().insert(name(address), listener.into());
        Ok(address)
    }

    /// Returns the previous process's listener for `address`, with its queued connections, or a new one. The listener
    /// is non-blocking, and the service manager keeps a copy. `net.ipv6.bindv6only` decides whether `[::]` accepts
    /// IPv4.
    ///
    /// # Errors
    /// The system's error.
    pub fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        self.adopt_or_bind(address, |_| true, TcpListener::bind)
    }

    /// Like [`Self::listen`], but `[::]` always accepts IPv4 too, and falls back to `0.0.0.0` if IPv6 is unavailable.
    ///
    /// # Errors
    /// The system's error.
    pub fn listen_dual_stack(&self, address: SocketAddr) -> io::Result<TcpListener> {
        with_ipv4_fallback(address, |address| {
            self.adopt_or_bind(address, |listener| !refuses_ipv4(listener), bind_dual_stack)
        })
    }

    fn adopt_or_bind(
        &self,
        address: SocketAddr,
        is_suitable: fn(&TcpListener) -> bool,
        bind: fn(SocketAddr) -> io::Result<TcpListener>,
    ) -> io::Result<TcpListener> {
        let name = name(address);
        let inherited = self.lock().remove(&name).and_then(|descriptor| usable(descriptor, address));
        let listener = match inherited {
            Some(listener) if is_suitable(&listener) => {
                tracing::info!(%address, "listening socket inherited from the previous process");
                listener
            }
            Some(listener) => {
                self.forget(&listener);
                self.bind(address, bind)?
            }
            None => self.bind(address, bind)?,
        };
        listener.set_nonblocking(true)?;
        // A listener on port 0 gets another port each time, so keeping it is pointless.
        if address.port() != 0 {
            self.notifier.keep(&name, listener.as_fd());
        }
        Ok(listener)
    }

    /// Binds a new listener. An inherited listener with another address may hold the port, for example `0.0.0.0` if
    /// `[::]` is requested. Such a listener is closed.
    fn bind(
        &self,
        address: SocketAddr,
        bind: fn(SocketAddr) -> io::Result<TcpListener>,
    ) -> io::Result<TcpListener> {
        let bound = bind(address);
        let is_taken = bound.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
        if is_taken && self.release_port(address.port()) { bind(address) } else { bound }
    }

    /// Closes the inherited listeners on a port. Returns whether there were any.
    fn release_port(&self, port: u16) -> bool {
        let end = format!("_{port}");
        let mut inherited = self.lock();
        let before = inherited.len();
        inherited.retain(|name, descriptor| {
            let stays = !name.ends_with(&end);
            if !stays {
                self.notifier.forget(name);
                free_port(descriptor.as_fd());
            }
            stays
        });
        inherited.len() < before
    }

    /// Removes a listener permanently and frees its port immediately.
    pub fn forget(&self, listener: &TcpListener) {
        if let Ok(address) = listener.local_addr() {
            self.notifier.forget(&name(address));
        }
        free_port(listener.as_fd());
    }

    /// Closes inherited listeners that were not requested, because the configuration changed across the restart.
    pub fn close_unused(&self) {
        for (name, descriptor) in self.lock().drain() {
            tracing::info!(name, "closing an inherited listening socket that is no longer needed");
            self.notifier.forget(&name);
            drop(descriptor);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, OwnedFd>> {
        self.inherited.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Frees a listener's port immediately. The service manager closes its copy of the socket only a moment later, and that
/// copy would hold the port until then.
fn free_port(socket: BorrowedFd<'_>) {
    // This fails only if the socket is no longer listening.
    let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
}

/// Names of stored descriptors must not contain colons.
fn name(address: SocketAddr) -> String {
    format!("listen {address}").replace(':', "_")
}

/// Validates an inherited descriptor, which another application may have created.
fn usable(descriptor: OwnedFd, address: SocketAddr) -> Option<TcpListener> {
    let listens = getsockopt(&descriptor, sockopt::AcceptConn).unwrap_or(false);
    let listener = TcpListener::from(descriptor);
    (listens && listener.local_addr().ok() == Some(address)).then_some(listener)
}

/// Explains why listening on an address failed, and how to fix it.
pub(crate) fn explain(listen: &impl ToString, error: &io::Error) -> String {
    let listen = listen.to_string();
    let port = listen.rsplit_once(':').map_or("", |(_, port)| port);
    match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "{listen} is taken by another program: stop it (`ss -ltnp 'sport = :{port}'` shows it), or choose \
             another address"
        ),
        io::ErrorKind::AddrNotAvailable => {
            format!("{listen} is not an address of this host: `ip address` lists them")
        }
        io::ErrorKind::PermissionDenied => {
            format!("this user may not listen on {listen}: ports below 1024 need CAP_NET_BIND_SERVICE")
        }
        _ => format!("cannot listen on {listen}: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use dwcp_testkit::{Need, require};

    use super::*;
    use std::net::TcpStream;

    #[test]
    fn an_inherited_listener_keeps_its_queued_connections() {
        let before = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = before.local_addr().unwrap();
        let waiting = TcpStream::connect(address).unwrap();
        let listeners = Listeners::new(Arc::default(), vec![(name(address), before.into())]);
        let listener = listeners.listen(address).unwrap();
        // The connection may reach the accept queue shortly after `connect` returns.
        listener.set_nonblocking(false).unwrap();
        let (_, remote) = listener.accept().unwrap();
        assert_eq!(remote, waiting.local_addr().unwrap());
        assert!(listeners.lock().is_empty());
    }

    #[test]
    fn a_descriptor_that_does_not_listen_on_the_address_is_not_used() {
        // No other test uses this address, so the port stays free.
        let address = TcpListener::bind("127.0.9.1:0").unwrap().local_addr().unwrap();
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let file = tempfile::tempfile().unwrap();
        for wrong in [OwnedFd::from(other), file.into()] {
            let listeners = Listeners::new(Arc::default(), vec![(name(address), wrong)]);
            assert_eq!(listeners.listen(address).unwrap().local_addr().unwrap(), address);
        }
    }

    #[test]
    fn an_inherited_wildcard_listener_frees_its_port_despite_the_managers_copy() {
        let before = TcpListener::bind("0.0.0.0:0").unwrap();
        let (copy, every) = (before.try_clone().unwrap(), before.local_addr().unwrap());
        let listeners = Listeners::new(Arc::default(), vec![(name(every), before.into())]);
        // No other test uses this address, so the port stays free.
        let address = SocketAddr::from(([127, 0, 9, 4], every.port()));
        assert_eq!(listeners.listen(address).unwrap().local_addr().unwrap(), address);
        drop(copy);
    }

    fn ipv6_only_wildcard() -> TcpListener {
        use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage};
        let socket =
            socket::socket(AddressFamily::Inet6, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
        socket::setsockopt(&socket, sockopt::Ipv6V6Only, &true).unwrap();
        socket::setsockopt(&socket, sockopt::ReuseAddr, &true).unwrap();
        // The port is free in both families.
        let address = bind_dual_stack("[::]:0".parse().unwrap()).unwrap().local_addr().unwrap();
        socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(address)).unwrap();
        socket::listen(&socket, Backlog::MAXCONN).unwrap();
        socket.into()
    }

    #[test]
    fn an_inherited_listener_of_one_family_is_replaced_by_a_dual_stack_one() {
        if !require(&[Need::Ipv6]) {
            return;
        }
        for before in [TcpListener::bind("0.0.0.0:0").unwrap(), ipv6_only_wildcard()] {
            let (managers_copy, old) = (before.try_clone().unwrap(), before.local_addr().unwrap());
            let wildcard = SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, old.port()));
            let listeners = Listeners::new(Arc::default(), vec![(name(old), before.into())]);
            let listener = listeners.listen_dual_stack(wildcard).unwrap();
            assert_eq!(listener.local_addr().unwrap(), wildcard);
            let waiting = ["127.0.0.1", "::1"].map(|host| TcpStream::connect((host, old.port())).unwrap());
            drop(managers_copy);
            // The next process keeps this one, with its queue.
            let listeners = Listeners::new(Arc::default(), vec![(name(wildcard), listener.into())]);
            let listener = listeners.listen_dual_stack(wildcard).unwrap();
            listener.set_nonblocking(false).unwrap();
            let mut accepted =
                [(); 2].map(|()| dwcp_sys::socket::listen::canonical(listener.accept().unwrap().1));
            accepted.sort();
            assert_eq!(accepted, waiting.map(|stream| stream.local_addr().unwrap()));
        }
    }

    #[test]
    fn unused_inherited_listeners_are_closed() {
        let before = TcpListener::bind("127.0.9.2:0").unwrap();
        let address = before.local_addr().unwrap();
        let listeners = Listeners::new(Arc::default(), vec![(name(address), before.into())]);
        listeners.close_unused();
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn names_have_no_colons() {
        assert_eq!(name("[::1]:4433".parse().unwrap()), "listen [__1]_4433");
    }
}
