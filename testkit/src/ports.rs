//! Allocates ports for processes that need a fixed listening port.
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, setsockopt, socket, sockopt};

/// All blocks are below the ephemeral range (`ip_local_port_range`). In that range, another socket could take a port
/// before the process listens on it.
const FIRST: u16 = 20_000;
const BLOCKS: u16 = 12;
const BLOCK_PORTS: u16 = 1000;

/// A loopback port that is free. No concurrent test binary gets the same port. This binary reuses a port only after it
/// has used every port in its block.
pub fn free_port() -> u16 {
    static BLOCK: LazyLock<Block> = LazyLock::new(Block::reserve);
    static ALLOCATED: AtomicU16 = AtomicU16::new(0);
    let next = |_| BLOCK.first + ALLOCATED.fetch_add(1, Ordering::Relaxed) % BLOCK_PORTS;

    (0..BLOCK_PORTS).map(next).find(|&port| is_free(port)).expect("some port is free")
}

/// `127.0.0.1` with a [`free_port`].
pub fn address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// The socket does not listen. A child that another thread has just forked holds a copy of it until its exec, and a
/// listening copy would keep the port from its next owner (`SO_REUSEADDR` in socket(7)).
fn is_free(port: u16) -> bool {
    let probe = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
    setsockopt(&probe, sockopt::ReuseAddr, &true).unwrap();
    bind(probe.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port)).is_ok()
}

/// A range of ports that belongs to this process.
struct Block {
    first: u16,
    /// Holds a name in the abstract namespace, which the kernel releases when the process exits.
    _lock: UnixDatagram,
}

impl Block {
    fn reserve() -> Self {
        let reserve = |first: u16| {
            let name = SocketAddr::from_abstract_name(format!("dwcp-test-ports-{first}")).ok()?;
            Some(Self { first, _lock: UnixDatagram::bind_addr(&name).ok()? })
        };
        (0..BLOCKS).find_map(|block| reserve(FIRST + block * BLOCK_PORTS)).expect("a block of ports is free")
    }
}
