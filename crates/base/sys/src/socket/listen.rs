//! TCP listeners for which `[::]` means every IPv6 and IPv4 address of the host. Used for the peer port, the cluster
//! port and control's HTTP listeners. Every other address, including `0.0.0.0`, is bound as it is.
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, getsockopt, setsockopt, sockopt,
};

/// Listens on `address`, with the fallback of [`with_ipv4_fallback`]. The listener is non-blocking.
///
/// # Errors
/// The system's error.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = with_ipv4_fallback(address, bind_dual_stack)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Listens on `address`. A listener on `[::]` also accepts IPv4, regardless of `net.ipv6.bindv6only` (ipv6(7)).
///
/// # Errors
/// The system's error.
pub fn bind_dual_stack(address: SocketAddr) -> io::Result<TcpListener> {
    if !is_ipv6_wildcard(address) {
        return TcpListener::bind(address);
    }
    let listener = socket::socket(AddressFamily::Inet6, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&listener, sockopt::Ipv6V6Only, &false)?;
    setsockopt(&listener, sockopt::ReuseAddr, &true)?;
    socket::bind(listener.as_raw_fd(), &SockaddrStorage::from(address))?;
    socket::listen(&listener, Backlog::MAXCONN)?;
    Ok(listener.into())
}

/// Calls `bind` with `address`. For `[::]`, it retries with `0.0.0.0` if the host has no IPv6, or if another process
/// holds the port for IPv6 only.
///
/// # Errors
/// The error of the last call.
pub fn with_ipv4_fallback(
    address: SocketAddr,
    mut bind: impl FnMut(SocketAddr) -> io::Result<TcpListener>,
) -> io::Result<TcpListener> {
    let error = match bind(address) {
        Err(error) if is_ipv6_wildcard(address) => error,
        bound => return bound,
    };
    let port = address.port();
    let ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    match error.raw_os_error() {
        Some(libc::EAFNOSUPPORT | libc::EPROTONOSUPPORT | libc::EADDRNOTAVAIL) => {
            bind(ipv4).inspect(|_| tracing::info!(port, "this host has no IPv6; listening on IPv4 only"))
        }
        Some(libc::EADDRINUSE) => bind(ipv4).inspect(|_| {
            tracing::warn!(port, "another program holds this port for IPv6; listening on IPv4 only");
        }),
        _ => Err(error),
    }
}

/// Whether the listener is bound to `[::]` but refuses IPv4.
#[must_use]
pub fn refuses_ipv4(listener: &TcpListener) -> bool {
    listener.local_addr().is_ok_and(is_ipv6_wildcard)
        && getsockopt(listener, sockopt::Ipv6V6Only).unwrap_or(false)
}

/// Converts an IPv4-mapped address (RFC 4291, section 2.5.5.2), which is how a dual-stack listener reports IPv4
/// clients, to IPv4. Other addresses keep their scope.
#[must_use]
pub fn canonical(address: SocketAddr) -> SocketAddr {
    let ip = address.ip().to_canonical();
    if ip.is_ipv4() { SocketAddr::new(ip, address.port()) } else { address }
}

fn is_ipv6_wildcard(address: SocketAddr) -> bool {
    address.ip() == Ipv6Addr::UNSPECIFIED
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::process::Command;

    use dwcp_testkit::{Need, require};
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    /// Runs `body` in a new network namespace, in which every port is free, with the given sysctls below `net.ipv6`.
    fn in_namespace(sysctls: &'static [(&str, &str)], body: fn()) {
        if !require(&[Need::NetworkNamespaces]) {
            return;
        }
        let thread = std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
            for (name, value) in sysctls {
                std::fs::write(format!("/proc/sys/net/ipv6/{name}"), value).unwrap();
            }
            body();
        });
        thread.join().unwrap();
    }

    /// Whether the port can be reached over IPv4 and over IPv6.
    fn reachable(listener: &TcpListener) -> [bool; 2] {
        let port = listener.local_addr().unwrap().port();
        ["127.0.0.1", "::1"].map(|host| TcpStream::connect((host, port)).is_ok())
    }

    #[test]
    fn the_ipv6_wildcard_accepts_both_families_despite_bindv6only() {
        in_namespace(&[("bindv6only", "1")], || {
            let plain = TcpListener::bind("[::]:0").unwrap();
            assert!(refuses_ipv4(&plain) && reachable(&plain) == [false, true]);
            let dual = bind(address("[::]:0")).unwrap();
            assert!(!refuses_ipv4(&dual) && reachable(&dual) == [true, true]);
            assert_eq!(reachable(&bind(address("0.0.0.0:0")).unwrap()), [true, false]);
            assert_eq!(reachable(&bind(address("[::1]:0")).unwrap()), [false, true]);
        });
    }

    #[test]
    fn ipv4_is_served_if_ipv6_is_disabled_by_sysctl() {
        in_namespace(&[("conf/all/disable_ipv6", "1")], || {
            assert_eq!(reachable(&bind(address("[::]:0")).unwrap()), [true, false]);
        });
    }

    #[test]
    fn ipv4_is_served_if_the_port_is_taken_for_ipv6_only() {
        in_namespace(&[], || {
            let other = TcpListener::bind("[::1]:0").unwrap();
            let wildcard = SocketAddr::from((Ipv6Addr::UNSPECIFIED, other.local_addr().unwrap().port()));
            let listener = bind(wildcard).unwrap();
            assert_eq!(listener.local_addr().unwrap(), (Ipv4Addr::UNSPECIFIED, wildcard.port()).into());
            assert_eq!(bind(wildcard).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        });
    }

    #[test]
    fn only_the_wildcard_falls_back_on_a_kernel_without_ipv6() {
        let without_ipv6 = |address: SocketAddr| match address {
            SocketAddr::V4(_) => TcpListener::bind(address),
            SocketAddr::V6(_) => Err(io::Error::from_raw_os_error(libc::EAFNOSUPPORT)),
        };
        let listener = with_ipv4_fallback(address("[::]:0"), without_ipv6).unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
        assert!(with_ipv4_fallback(address("[::1]:0"), without_ipv6).is_err());
    }

    #[test]
    fn only_mapped_addresses_are_converted() {
        assert_eq!(canonical(address("[::ffff:192.0.2.1]:7")), address("192.0.2.1:7"));
        for text in ["192.0.2.1:7", "[::1]:7", "[fe80::1%3]:7"] {
            assert_eq!(canonical(address(text)), address(text));
        }
    }
}
