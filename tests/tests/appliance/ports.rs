//! Allocates ports for processes that need a fixed listening port. Shared by the tests that start such processes.
use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below the ephemeral range (`ip_local_port_range`), in which another socket could take a port before the process
/// listens on it.
const FIRST: u32 = 20_000;
const COUNT: u32 = 12_000;

/// A loopback port that is free and that this process has not returned before.
pub(crate) fn free_port() -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    // Concurrent test processes start at different offsets.
    let begin = std::process::id().wrapping_mul(101) % COUNT;
    let next = |_| (FIRST + (begin + GIVEN.fetch_add(1, Ordering::Relaxed)) % COUNT) as u16;
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    (0..COUNT).map(next).find(is_free).expect("some port is free")
}
