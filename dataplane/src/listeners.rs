//! Listening sockets that outlive this process: the service manager keeps them while it is started anew, so that who
//! connects meanwhile waits in the socket's queue instead of being refused. Asked by the door and by tunnels for every
//! address; filled by `main` with what the former life left.
use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_sys::service::Notifier;
use dwcp_sys::socket::listen::{bind_dual_stack, refuses_ipv4, with_ipv4_fallback};
use nix::sys::socket::{Shutdown, getsockopt, shutdown, sockopt};

/// What was kept, and the way to the manager. The default keeps nothing.
#[derive(Debug, Default)]
pub struct Listeners {
    notifier: Arc<Notifier>,
    former: Mutex<HashMap<String, OwnedFd>>,
}

impl Listeners {
    /// With what the former life left.
    #[must_use]
    pub fn new(notifier: Arc<Notifier>, former: Vec<(String, OwnedFd)>) -> Self {
        Self { notifier, former: Mutex::new(former.into_iter().collect()) }
    }

    /// Returns the previous process's listener for `address`, with its queued connections, or a new one. The listener is
    /// non-blocking, and the service manager keeps a copy. `net.ipv6.bindv6only` decides whether `[::]` accepts IPv4.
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
        let former = self.lock().remove(&name).and_then(|descriptor| usable(descriptor, address));
        let listener = match former {
            Some(listener) if is_suitable(&listener) => {
                tracing::info!(%address, "listening socket taken over from the former life");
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

    /// An inherited listener with another address can hold the port, for example `0.0.0.0` against `[::]`. It is closed.
    fn bind(
        &self,
        address: SocketAddr,
        bind: fn(SocketAddr) -> io::Result<TcpListener>,
    ) -> io::Result<TcpListener> {
        let bound = bind(address);
        let is_taken = bound.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
        if is_taken && self.release_port(address.port()) { bind(address) } else { bound }
    }

    /// Closes what the former life had at a port. Says whether there was anything.
    fn release_port(&self, port: u16) -> bool {
        let end = format!("_{port}");
        let mut former = self.lock();
        let before = former.len();
        former.retain(|name, descriptor| {
            let stays = !name.ends_with(&end);
            if !stays {
                self.notifier.forget(name);
                free_port(descriptor.as_fd());
            }
            stays
        });
        former.len() < before
    }

    /// A listener goes for good: its port is free at once.
    pub fn forget(&self, listener: &TcpListener) {
        if let Ok(address) = listener.local_addr() {
            self.notifier.forget(&name(address));
        }
        free_port(listener.as_fd());
    }

    /// Closes what nobody asked for: the configuration has changed between two lives.
    pub fn release_rest(&self) {
        for (name, descriptor) in self.lock().drain() {
            tracing::info!(name, "a listening socket of the former life is not needed any more");
            self.notifier.forget(&name);
            drop(descriptor);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, OwnedFd>> {
        self.former.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The service manager closes its copy a moment later, which would hold the port until then.
fn free_port(socket: BorrowedFd<'_>) {
    // This fails only where nobody listens any more.
    let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
}

/// Names of kept descriptors have no colons.
fn name(address: SocketAddr) -> String {
    format!("listen {address}").replace(':', "_")
}

/// What a manager hands over is looked at: it may be of another program's making.
fn usable(descriptor: OwnedFd, address: SocketAddr) -> Option<TcpListener> {
    let listens = getsockopt(&descriptor, sockopt::AcceptConn).unwrap_or(false);
    let listener = TcpListener::from(descriptor);
    (listens && listener.local_addr().ok() == Some(address)).then_some(listener)
}

/// Why an address cannot be listened at, with the way out.
pub(crate) fn explain(listen: &impl ToString, error: &io::Error) -> String {
    let listen = listen.to_string();
    let port = listen.rsplit_once(':').map_or("", |(_, port)| port);
    match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "{listen} is taken by another program: stop it (`ss -ltnp 'sport = :{port}'` names it), or choose another address"
        ),
        io::ErrorKind::AddrNotAvailable => {
            format!("{listen} is no address of this host: `ip address` lists them")
        }
        io::ErrorKind::PermissionDenied => {
            format!(
                "{listen} may not be listened at by this user: ports below 1024 need CAP_NET_BIND_SERVICE"
            )
        }
        _ => format!("{listen} cannot be listened at: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpStream;

    #[test]
    fn a_former_listener_comes_with_who_waits_at_it() {
        let before = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = before.local_addr().unwrap();
        let waiting = TcpStream::connect(address).unwrap();
        let listeners = Listeners::new(Arc::default(), vec![(name(address), before.into())]);
        let listener = listeners.listen(address).unwrap();
        // The kernel may show who connected a moment after they think so.
        listener.set_nonblocking(false).unwrap();
        let (_, remote) = listener.accept().unwrap();
        assert_eq!(remote, waiting.local_addr().unwrap());
        assert!(listeners.lock().is_empty());
    }

    #[test]
    fn what_is_no_listener_of_the_address_is_not_used() {
        // Nobody else is at this address, who could take the port.
        let address = TcpListener::bind("127.0.9.1:0").unwrap().local_addr().unwrap();
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let file = tempfile::tempfile().unwrap();
        for wrong in [OwnedFd::from(other), file.into()] {
            let listeners = Listeners::new(Arc::default(), vec![(name(address), wrong)]);
            assert_eq!(listeners.listen(address).unwrap().local_addr().unwrap(), address);
        }
    }

    #[test]
    fn a_former_listener_at_every_address_leaves_its_port_to_one_though_the_service_manager_has_a_copy() {
        let before = TcpListener::bind("0.0.0.0:0").unwrap();
        let (copy, every) = (before.try_clone().unwrap(), before.local_addr().unwrap());
        let listeners = Listeners::new(Arc::default(), vec![(name(every), before.into())]);
        // Nobody else is at this address, who could take the port.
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
        if let Err(error) = TcpListener::bind("[::1]:0") {
            return println!("skipped: no IPv6: {error}");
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
    fn what_nobody_asks_for_is_closed() {
        let before = TcpListener::bind("127.0.9.2:0").unwrap();
        let address = before.local_addr().unwrap();
        let listeners = Listeners::new(Arc::default(), vec![(name(address), before.into())]);
        listeners.release_rest();
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn names_have_no_colons() {
        assert_eq!(name("[::1]:4433".parse().unwrap()), "listen [__1]_4433");
    }
}
