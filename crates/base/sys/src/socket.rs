//! TCP socket options and statistics. The dataplane's connector and workers apply them to lanes, with values from the
//! runtime configuration.
#![expect(unsafe_code, reason = "socket options that nix does not wrap")]
pub mod listen;

use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{SockaddrStorage, getsockopt, setsockopt, sockopt};

/// Disables Nagle's algorithm (TCP_NODELAY).
///
/// # Errors
/// The system's error.
pub fn set_no_delay(socket: &impl AsFd) -> io::Result<()> {
    Ok(setsockopt(socket, sockopt::TcpNoDelay, &true)?)
}

/// Selects the congestion control by its kernel name, for example `bbr`.
///
/// # Errors
/// The system's error; `NotFound` if the kernel has no such algorithm, `PermissionDenied` if it is restricted.
pub fn set_congestion_control(socket: &impl AsFd, name: &str) -> io::Result<()> {
    Ok(setsockopt(socket, sockopt::TcpCongestion, &OsString::from(name))?)
}

/// Name of the congestion control in use.
///
/// # Errors
/// The system's error.
pub fn congestion_control(socket: &impl AsFd) -> io::Result<String> {
    let name = getsockopt(socket, sockopt::TcpCongestion)?;
    Ok(name.to_string_lossy().trim_end_matches('\0').to_owned())
}

/// Limits the socket's send rate (SO_MAX_PACING_RATE, socket(7)); `None` = no limit. Without the `fq` qdisc, TCP uses
/// its internal pacing.
///
/// # Errors
/// The system's error.
pub fn set_pacing_rate(socket: &impl AsFd, rate_bytes_per_s: Option<u64>) -> io::Result<()> {
    let rate = rate_bytes_per_s.unwrap_or(u64::MAX);
    set_option(socket, libc::SOL_SOCKET, libc::SO_MAX_PACING_RATE, &rate.to_ne_bytes())
}

/// Reads `SO_MAX_PACING_RATE` in bytes per second; `None` if the socket has no limit.
///
/// # Errors
/// The descriptor is not a socket.
pub fn pacing_rate(socket: &impl AsFd) -> io::Result<Option<u64>> {
    let mut bytes = [0; 8];
    get_option(socket, libc::SOL_SOCKET, libc::SO_MAX_PACING_RATE, &mut bytes)?;
    Ok(Some(u64::from_ne_bytes(bytes)).filter(|&rate| rate != u64::MAX))
}

/// Limits the unsent bytes queued in the socket (TCP_NOTSENT_LOWAT, tcp(7)), so that the sender can choose the next
/// data late. With `None`, only the buffer size limits them.
///
/// # Errors
/// The system's error.
pub fn set_unsent_bound(socket: &impl AsFd, bytes: Option<u32>) -> io::Result<()> {
    let bound = bytes.unwrap_or(u32::MAX);
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, &bound.to_ne_bytes())
}

/// Sets the send buffer size and disables autotuning. The kernel doubles the value and caps it at `net.core.wmem_max`.
///
/// # Errors
/// The system's error.
pub fn set_send_buffer(socket: &impl AsFd, size_bytes: usize) -> io::Result<()> {
    Ok(setsockopt(socket, sockopt::SndBuf, &size_bytes.min(BUFFER_BYTES_MAX))?)
}

/// Sets the receive buffer size and disables autotuning. The kernel doubles the value and caps it at
/// `net.core.rmem_max`. Call it before `connect` or `listen`, because the window scale is negotiated in the handshake.
///
/// # Errors
/// The system's error.
pub fn set_receive_buffer(socket: &impl AsFd, size_bytes: usize) -> io::Result<()> {
    Ok(setsockopt(socket, sockopt::RcvBuf, &size_bytes.min(BUFFER_BYTES_MAX))?)
}

/// Makes the socket writable only while fewer than `size_bytes` unsent bytes are queued (TCP_NOTSENT_LOWAT, tcp(7)).
/// This saves memory and lets the sender choose the next data late.
///
/// # Errors
/// The system's error.
pub fn set_unsent_low_water(socket: &impl AsFd, size_bytes: u32) -> io::Result<()> {
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, &size_bytes.to_ne_bytes())
}

/// Makes the socket readable only once `size_bytes` have arrived or the stream has ended (SO_RCVLOWAT, socket(7)). The
/// kernel caps the value at half the receive buffer.
///
/// # Errors
/// The system's error.
pub fn set_receive_low_water(socket: &impl AsFd, size_bytes: u32) -> io::Result<()> {
    let size = i32::try_from(size_bytes).unwrap_or(i32::MAX);
    set_option(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, &size.to_ne_bytes())
}

/// Aborts a connection and discards its queued data (connect(2) with AF_UNSPEC), so that the kernel releases its
/// zero-copy buffers.
///
/// # Errors
/// The system's error.
pub fn disconnect(socket: &impl AsFd) -> io::Result<()> {
    let nowhere = libc::sockaddr { sa_family: libc::AF_UNSPEC as libc::sa_family_t, sa_data: [0; 14] };
    let length = size_of::<libc::sockaddr>() as libc::socklen_t;
    // SAFETY: the address is readable for its length during the call, which keeps no pointer.
    let done = unsafe { libc::connect(socket.as_fd().as_raw_fd(), &raw const nowhere, length) };
    Ok(Errno::result(done).map(drop)?)
}

/// TCP keepalive parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    /// Idle time before the first probe; whole seconds, at least one.
    pub idle: Duration,
    /// Time between probes; whole seconds, at least one.
    pub interval: Duration,
    /// Unanswered probes after which the connection is dropped.
    pub probes: u8,
}

/// Enables TCP keepalive (tcp(7)).
///
/// # Errors
/// The system's error.
pub fn set_keepalive(socket: &impl AsFd, keepalive: Keepalive) -> io::Result<()> {
    let seconds = |duration: Duration| u32::try_from(duration.as_secs()).unwrap_or(u32::MAX).clamp(1, 32_767);
    setsockopt(socket, sockopt::TcpKeepIdle, &seconds(keepalive.idle))?;
    setsockopt(socket, sockopt::TcpKeepInterval, &seconds(keepalive.interval))?;
    setsockopt(socket, sockopt::TcpKeepCount, &u32::from(keepalive.probes.clamp(1, 127)))?;
    Ok(setsockopt(socket, sockopt::KeepAlive, &true)?)
}

/// How long sent data may stay unacknowledged until the connection is lost (TCP_USER_TIMEOUT, RFC 5482); zero = the
/// system's default.
///
/// # Errors
/// The system's error.
pub fn set_user_timeout(socket: &impl AsFd, timeout: Duration) -> io::Result<()> {
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).min(i32::MAX.cast_unsigned());
    Ok(setsockopt(socket, sockopt::TcpUserTimeout, &timeout_ms)?)
}

/// Statistics of a connection (TCP_INFO, include/uapi/linux/tcp.h). Fields that an older kernel lacks are zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TcpStats {
    /// Smoothed round-trip time in microseconds.
    pub rtt_us: u32,
    /// Its mean deviation in microseconds.
    pub rtt_variance_us: u32,
    /// Recent minimum RTT in microseconds; `u32::MAX` before the first sample.
    pub rtt_min_us: u32,
    /// Congestion window in segments.
    pub window_segments: u32,
    /// Size of a sent segment in bytes.
    pub segment_bytes: u32,
    /// Segments retransmitted since the connection began.
    pub retransmits: u32,
    /// Data segments sent, including retransmissions.
    pub segments_sent: u32,
    /// Bytes in the socket that were not sent yet.
    pub unsent_bytes: u32,
    /// The latest delivery rate sample in bytes per second.
    pub delivery_bytes_per_s: u64,
    /// The current pacing rate in bytes per second; `u64::MAX` if unpaced.
    pub pacing_bytes_per_s: u64,
    /// Bytes acknowledged cumulatively.
    pub acked_bytes: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Segments acknowledged selectively (RFC 2018).
    pub sacked_segments: u32,
    /// Segments that were sent and not acknowledged cumulatively.
    pub unacked_segments: u32,
    /// Those of them that are in the network: neither acknowledged selectively nor known to be lost (RFC 6675, "pipe").
    pub in_flight_segments: u32,
    /// Window probes and keepalives without an answer. The kernel also probes if it has no route for new data.
    pub unanswered_probes: u8,
    /// Bytes retransmitted.
    pub resent_bytes: u64,
    /// Payload bytes sent, including retransmissions.
    pub sent_bytes: u64,
    /// Time with data to send in microseconds.
    pub busy_us: u64,
    /// The part of `busy_us` that was limited by the peer's receive window.
    pub receiver_limited_us: u64,
    /// The part of `busy_us` that was limited by the send buffer.
    pub buffer_limited_us: u64,
}

impl TcpStats {
    /// Bytes that have reached the peer's kernel, including selectively acknowledged ones.
    #[must_use]
    pub fn arrived_bytes(&self) -> u64 {
        self.acked_bytes + u64::from(self.sacked_segments) * u64::from(self.segment_bytes)
    }
}

/// The IP address of a socket address, or `None` for other address families.
#[must_use]
pub fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let four = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
    four.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
}

/// Reads a connection's statistics.
///
/// # Errors
/// The system's error.
pub fn tcp_stats(socket: &impl AsFd) -> io::Result<TcpStats> {
    let mut bytes = [0; TCP_INFO_BYTES];
    get_option(socket, libc::IPPROTO_TCP, libc::TCP_INFO, &mut bytes)?;
    Ok(parse_tcp_info(&bytes))
}

fn parse_tcp_info(bytes: &[u8; TCP_INFO_BYTES]) -> TcpStats {
    let small = |at: usize| bytes[at..].first_chunk().map_or(0, |chunk| u32::from_ne_bytes(*chunk));
    let large = |at: usize| bytes[at..].first_chunk().map_or(0, |chunk| u64::from_ne_bytes(*chunk));
    TcpStats {
        segment_bytes: small(16),
        sacked_segments: small(28),
        unacked_segments: small(24),
        // The unacknowledged and the retransmitted segments, without the selectively acknowledged and the lost ones.
        in_flight_segments: (small(24) + small(36)).saturating_sub(small(28) + small(32)),
        unanswered_probes: bytes[3],
        rtt_us: small(68),
        rtt_variance_us: small(72),
        window_segments: small(80),
        retransmits: small(100),
        pacing_bytes_per_s: large(104),
        acked_bytes: large(120),
        received_bytes: large(128),
        unsent_bytes: small(144),
        rtt_min_us: small(148),
        segments_sent: small(156),
        delivery_bytes_per_s: large(160),
        busy_us: large(168),
        receiver_limited_us: large(176),
        buffer_limited_us: large(184),
        resent_bytes: large(208),
        sent_bytes: large(200),
    }
}

/// Re-enables autotuning of both buffers after a fixed size disabled it (SO_BUF_LOCK, Linux 5.14).
///
/// # Errors
/// The system's error.
pub fn unlock_buffers(socket: &impl AsFd) -> io::Result<()> {
    set_option(socket, libc::SOL_SOCKET, libc::SO_BUF_LOCK, &0_i32.to_ne_bytes())
}

fn set_option(socket: &impl AsFd, level: i32, name: i32, value: &[u8]) -> io::Result<()> {
    let length = libc::socklen_t::try_from(value.len()).map_err(|_| Errno::EINVAL)?;
    let descriptor = socket.as_fd().as_raw_fd();
    // SAFETY: `value` is readable for `length` bytes during the call, which keeps no pointer.
    let done = unsafe { libc::setsockopt(descriptor, level, name, value.as_ptr().cast(), length) };
    Ok(Errno::result(done).map(drop)?)
}

fn get_option(socket: &impl AsFd, level: i32, name: i32, value: &mut [u8]) -> io::Result<()> {
    let mut length = libc::socklen_t::try_from(value.len()).map_err(|_| Errno::EINVAL)?;
    let descriptor = socket.as_fd().as_raw_fd();
    // SAFETY: `value` is writable for `length` bytes during the call, `length` itself too; neither pointer is kept.
    let done =
        unsafe { libc::getsockopt(descriptor, level, name, value.as_mut_ptr().cast(), &raw mut length) };
    Ok(Errno::result(done).map(drop)?)
}

/// Up to and including `tcpi_bytes_retrans`.
const TCP_INFO_BYTES: usize = 216;

/// The kernel takes an `int` and doubles it.
const BUFFER_BYTES_MAX: usize = i32::MAX as usize / 2;

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (dialled, listener.accept().unwrap().0)
    }

    #[test]
    fn options_hold() {
        let (socket, _peer) = pair();
        set_no_delay(&socket).unwrap();
        assert!(socket.nodelay().unwrap());
        set_send_buffer(&socket, 1 << 17).unwrap();
        set_receive_buffer(&socket, 1 << 17).unwrap();
        assert_eq!(getsockopt(&socket, sockopt::SndBuf).unwrap(), 1 << 18);
        assert_eq!(getsockopt(&socket, sockopt::RcvBuf).unwrap(), 1 << 18);
        set_send_buffer(&socket, usize::MAX).unwrap();
        set_unsent_low_water(&socket, 1 << 16).unwrap();
        set_user_timeout(&socket, Duration::from_millis(1_500)).unwrap();
        assert_eq!(getsockopt(&socket, sockopt::TcpUserTimeout).unwrap(), 1_500);
        set_user_timeout(&socket, Duration::MAX).unwrap();
        let (idle, interval) = (Duration::from_secs(30), Duration::from_millis(10));
        set_keepalive(&socket, Keepalive { idle, interval, probes: 4 }).unwrap();
        assert!(getsockopt(&socket, sockopt::KeepAlive).unwrap());
        assert_eq!(getsockopt(&socket, sockopt::TcpKeepIdle).unwrap(), 30);
        assert_eq!(getsockopt(&socket, sockopt::TcpKeepInterval).unwrap(), 1);
        assert_eq!(getsockopt(&socket, sockopt::TcpKeepCount).unwrap(), 4);
    }

    #[test]
    fn congestion_control_is_chosen_by_name() {
        let (socket, _peer) = pair();
        set_congestion_control(&socket, "reno").unwrap();
        assert_eq!(congestion_control(&socket).unwrap(), "reno");
        let unknown = set_congestion_control(&socket, "no-such-thing").unwrap_err();
        assert_eq!(unknown.kind(), io::ErrorKind::NotFound);
        assert_eq!(congestion_control(&socket).unwrap(), "reno");
    }

    #[test]
    fn pacing_is_set_above_32_bits_and_lifted() {
        let (socket, _peer) = pair();
        for rate in [Some(125_000_000), Some(12_500_000_000), None] {
            set_pacing_rate(&socket, rate).unwrap();
            let mut bytes = [0; 8];
            get_option(&socket, libc::SOL_SOCKET, libc::SO_MAX_PACING_RATE, &mut bytes).unwrap();
            assert_eq!(u64::from_ne_bytes(bytes), rate.unwrap_or(u64::MAX));
        }
    }

    #[test]
    fn stats_follow_the_data() {
        let (mut socket, mut peer) = pair();
        socket.write_all(&[7; 5_000]).unwrap();
        peer.read_exact(&mut [0; 5_000]).unwrap();
        peer.write_all(&[1]).unwrap();
        socket.read_exact(&mut [0]).unwrap();
        let stats = tcp_stats(&socket).unwrap();
        assert!(stats.rtt_us > 0 && stats.rtt_us < 10_000_000, "{stats:?}");
        assert!(stats.segment_bytes >= 500 && stats.window_segments > 0, "{stats:?}");
        // The SYN counts as one.
        assert_eq!((stats.acked_bytes, stats.unsent_bytes), (5_001, 0), "{stats:?}");
        assert_eq!(stats.sent_bytes, 5_000, "{stats:?}");
        assert!(stats.segments_sent >= 1 && stats.rtt_min_us <= stats.rtt_us * 8, "{stats:?}");
    }

    #[test]
    fn a_socket_that_is_not_tcp_is_an_error() {
        let (left, _right) = std::os::unix::net::UnixStream::pair().unwrap();
        assert!(tcp_stats(&left).is_err());
        assert!(set_unsent_low_water(&left, 1).is_err());
    }
}
