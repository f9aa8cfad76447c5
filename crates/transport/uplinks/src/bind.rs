//! Binds a socket to an uplink before it connects.
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _};

use dwcp_engine::paths::Uplink;
use nix::errno::Errno;
use nix::sys::socket::{SockaddrStorage, bind, setsockopt, sockopt};

use crate::uplinks::Uplinks;

/// Binds `socket` so that its connection to `remote` leaves through the uplink.
///
/// # Errors
/// The uplink does not lead to `remote`, or the kernel refuses the binding.
pub fn bind_to(socket: &impl AsFd, uplink: &Uplink, remote: SocketAddr) -> io::Result<()> {
    let uplinks = Uplinks::read(std::slice::from_ref(uplink));
    let binding = uplinks.binding(uplink, remote).map_err(io::Error::other)?;
    let failed = |error: Errno| {
        io::Error::other(format!("cannot bind to the uplink `{}`: {}", uplink.name, error.desc()))
    };
    if let Some(interface) = &binding.interface {
        setsockopt(socket, sockopt::BindToDevice, &interface.into()).map_err(failed)?;
    }
    if let Some(source) = binding.source {
        let source = match source {
            IpAddr::V4(source) if remote.is_ipv6() => source.to_ipv6_mapped().into(),
            source => source,
        };
        bind(socket.as_fd().as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(source, 0)))
            .map_err(failed)?;
    }
    Ok(())
}
