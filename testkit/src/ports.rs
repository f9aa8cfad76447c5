//! Allocates ports for processes that need a fixed listening port.
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, setsockopt, socket, sockopt};

/// All blocks are below the ephemeral range (`ip_local_port_range`). In that range, another socket could take a port
/// before the process listens on it.
const FIRST: u16 = 20_000;
const BLOCKS: u16 = 480;
/// Blocks are small, because many processes with one test each run at a time.
const BLOCK_PORTS: u16 = 25;
const PROCESS_PORTS_MAX: u16 = 1000;

/// A loopback port that is free. No concurrent process gets the same port. This process gets a port again only after
/// 999 others.
pub fn free_port() -> u16 {
    static PORTS: Mutex<Ports> = Mutex::new(Ports { blocks: Vec::new(), position: 0 });
    let mut ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    (0..PROCESS_PORTS_MAX).map(|_| ports.advance()).find(|&port| is_free(port)).expect("some port is free")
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

/// The ports of this process, which it reserves as it needs them.
struct Ports {
    blocks: Vec<Block>,
    position: u16,
}

impl Ports {
    fn advance(&mut self) -> u16 {
        let block = usize::from(self.position / BLOCK_PORTS);
        if block == self.blocks.len() {
            self.blocks.push(self.reserve_block());
        }
        let port = self.blocks[block].first + self.position % BLOCK_PORTS;
        self.position = (self.position + 1) % PROCESS_PORTS_MAX;
        port
    }

    fn reserve_block(&self) -> Block {
        // Each process starts elsewhere, so that a test rarely gets the ports of one that has just ended.
        let start = (std::process::id() % u32::from(BLOCKS)) as u16;
        let firsts = (start..BLOCKS).chain(0..start).map(|block| FIRST + block * BLOCK_PORTS);
        // A thread in another network namespace does not see the locks of this process.
        let mut others = firsts.filter(|&first| self.blocks.iter().all(|block| block.first != first));
        others.find_map(Block::reserve).expect("a block of ports is free")
    }
}

/// A range of ports that belongs to this process.
struct Block {
    first: u16,
    /// Holds a name in the abstract namespace, which the kernel releases when the process exits.
    _lock: UnixDatagram,
}

impl Block {
    fn reserve(first: u16) -> Option<Self> {
        let name = SocketAddr::from_abstract_name(format!("dwcp-test-ports-{first}")).ok()?;
        Some(Self { first, _lock: UnixDatagram::bind_addr(&name).ok()? })
    }
}
