//! Opens and configures the sockets of lanes. Used by [`super::event_loop`] and [`super::accept`].
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd as _};

use dwcp_engine::paths::Uplink;
use dwcp_sys::socket::{
    set_congestion_control, set_no_delay, set_receive_buffer, set_send_buffer, unlock_buffers,
};
use dwcp_uplinks::bind_to;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, connect, getsockopt, setsockopt, socket, sockopt,
};

use super::config::SocketOptions;

/// Starts a non-blocking connect. The socket becomes writable once it has connected or failed.
pub(crate) fn start_connect(address: SocketAddr, options: &SocketOptions) -> io::Result<TcpStream> {
    start_connect_over(None, address, options)
}

/// As [`start_connect`], over an uplink.
pub(super) fn start_connect_over(
    uplink: Option<&Uplink>,
    address: SocketAddr,
    options: &SocketOptions,
) -> io::Result<TcpStream> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let socket = socket(family, SockType::Stream, flags, None)?;
    // Set the buffers before connecting, because they determine the SYN's window scale (RFC 7323 §2).
    set_buffers(&socket, options);
    set_lane_options(&socket, options);
    if let Some(uplink) = uplink {
        bind_to(&socket, uplink, address)?;
    }
    match connect(socket.as_raw_fd(), &SockaddrStorage::from(address)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(socket.into()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the result of [`start_connect`], once the socket is writable.
pub(crate) fn connected(stream: &TcpStream) -> io::Result<()> {
    match stream.take_error()? {
        Some(error) => Err(error),
        None => Ok(()),
    }
}

/// Whether a socket from [`start_connect`] is connected; false while it is still connecting.
pub(super) fn is_connected(stream: &TcpStream) -> io::Result<bool> {
    connected(stream)?;
    match stream.peer_addr() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
        Err(error) => Err(error),
    }
}

/// Configures an accepted connection as a lane's socket.
pub(super) fn prepare_accepted(stream: &TcpStream, options: &SocketOptions) -> io::Result<()> {
    stream.set_nonblocking(true)?;
    set_lane_options(stream, options);
    Ok(())
}

/// Sets the buffer sizes. Accepted sockets inherit a listener's. With CAP_NET_ADMIN they may exceed
/// `net.core.*mem_max`.
pub(super) fn set_buffers(socket: &impl AsFd, options: &SocketOptions) {
    // This or a previous process may have fixed a listener's buffer sizes earlier.
    report("SO_BUF_LOCK", unlock_buffers(socket));
    if let Ok(bytes @ 1..) = usize::try_from(options.send_buffer_bytes.min(BUFFER_BYTES_MAX)) {
        let forced = setsockopt(socket, sockopt::SndBufForce, &bytes);
        report("SO_SNDBUF", forced.map_or_else(|_| set_send_buffer(socket, bytes), Ok));
    }
    if let Ok(bytes @ 1..) = usize::try_from(options.receive_buffer_bytes.min(BUFFER_BYTES_MAX)) {
        let forced = setsockopt(socket, sockopt::RcvBufForce, &bytes);
        report("SO_RCVBUF", forced.map_or_else(|_| set_receive_buffer(socket, bytes), Ok));
    }
}

/// Warns about configured buffer sizes that the kernel does not grant. Without CAP_NET_ADMIN it silently caps them and
/// still turns autotuning off, so a large value can make lanes slower than the default.
pub(super) fn warn_of_capped_buffers(options: &SocketOptions) {
    let capped = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).map(|probe| {
        set_buffers(&probe, options);
        capped_buffers(&probe, options)
    });
    for CappedBuffer { key, sysctl, wanted_bytes, granted_bytes } in capped.unwrap_or_default() {
        tracing::warn!(
            wanted_bytes,
            granted_bytes,
            "the kernel capped {key} at {sysctl} and autotuning is off; raise that limit, grant CAP_NET_ADMIN, or set the key to 0"
        );
    }
}

/// A socket buffer that is smaller than configured.
#[derive(Debug, PartialEq, Eq)]
struct CappedBuffer {
    key: &'static str,
    sysctl: &'static str,
    wanted_bytes: usize,
    granted_bytes: usize,
}

fn capped_buffers(socket: &impl AsFd, options: &SocketOptions) -> Vec<CappedBuffer> {
    let (send, receive) = (getsockopt(socket, sockopt::SndBuf), getsockopt(socket, sockopt::RcvBuf));
    let buffers = [
        ("transport.send_buffer_size", "net.core.wmem_max", options.send_buffer_bytes, send),
        ("transport.recv_buffer_size", "net.core.rmem_max", options.receive_buffer_bytes, receive),
    ];
    let capped = buffers.into_iter().filter_map(|(key, sysctl, wanted, reported)| {
        // The kernel reports twice the size that it accepted (socket(7)).
        let (wanted_bytes, granted_bytes) = (wanted as usize, reported.ok()? / 2);
        (granted_bytes < wanted_bytes).then_some(CappedBuffer { key, sysctl, wanted_bytes, granted_bytes })
    });
    capped.collect()
}

fn set_lane_options(socket: &impl AsFd, options: &SocketOptions) {
    report("TCP_NODELAY", set_no_delay(socket));
    if let Some(congestion) = options.congestion {
        report("TCP_CONGESTION", set_congestion_control(socket, congestion));
    }
    if options.dscp != 0 {
        report("IP_TOS", set_dscp(socket, options.dscp));
    }
}

/// Sets the DSCP. An IPv6 socket may have an IPv4 peer, so the options of both families are set.
pub(crate) fn set_dscp(socket: &impl AsFd, dscp: u8) -> io::Result<()> {
    let service = i32::from(dscp) << 2;
    let six = setsockopt(socket, sockopt::Ipv6TClass, &service);
    Ok(setsockopt(socket, sockopt::Ipv4Tos, &service).or(six)?)
}

/// Only logs a failure, because a missing option affects performance and not correctness.
fn report(option: &'static str, result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(option, %error, "socket option refused");
    }
}

/// The kernel takes an `int` and doubles it.
const BUFFER_BYTES_MAX: u32 = i32::MAX as u32 / 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_that_the_kernel_capped_is_found() {
        let probe = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
        assert_eq!(capped_buffers(&probe, &SocketOptions::default()), []);
        let limit = std::fs::read_to_string("/proc/sys/net/core/wmem_max").unwrap();
        let limit = limit.trim().parse::<u32>().unwrap().min(BUFFER_BYTES_MAX);
        let options = SocketOptions {
            send_buffer_bytes: limit + 4096,
            receive_buffer_bytes: 1 << 16,
            ..Default::default()
        };
        // The calls that a process without CAP_NET_ADMIN falls back to.
        set_send_buffer(&probe, options.send_buffer_bytes as usize).unwrap();
        set_receive_buffer(&probe, options.receive_buffer_bytes as usize).unwrap();
        let expected = CappedBuffer {
            key: "transport.send_buffer_size",
            sysctl: "net.core.wmem_max",
            wanted_bytes: limit as usize + 4096,
            granted_bytes: limit as usize,
        };
        assert_eq!(capped_buffers(&probe, &options), [expected]);
    }
}
