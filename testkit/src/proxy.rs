//! A TCP proxy between two nodes that stalls, slows, cuts or damages their connections on request.
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use nix::sys::socket::{self, setsockopt, sockopt};

/// The proxy. Dropping it closes its port and its connections.
pub struct FaultProxy {
    /// The address to dial instead of the target.
    pub address: String,
    shared: Arc<Shared>,
}

/// The bytes of one read, which a [tampering function](FaultProxy::tamper) may change.
pub struct Segment<'a> {
    /// The first bytes that either end sent on this connection.
    pub opening: &'a [u8],
    /// The number of bytes in this direction so far, including these.
    pub carried: usize,
    /// What the proxy forwards.
    pub bytes: &'a mut Vec<u8>,
}

impl FaultProxy {
    /// Forwards everything to `target`.
    pub fn new(target: &str) -> Self {
        Self::at(&crate::address(), target)
    }

    /// Like [`Self::new`], on a given address.
    pub fn at(address: &str, target: &str) -> Self {
        Self::start(TcpListener::bind(address).expect(address), target, UNLIMITED, usize::MAX)
    }

    /// Forwards `bytes` from the dialling side, and then stalls until it is allowed more.
    pub fn stalling_after(target: &str, bytes: u64) -> Self {
        Self::stalling_some_after(target, bytes, usize::MAX)
    }

    /// Like [`Self::stalling_after`], but only the first `connections` are counted and stalled.
    pub fn stalling_some_after(target: &str, bytes: u64, connections: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // The data that waits in front of the proxy must be small compared with the transfer.
        setsockopt(&listener, sockopt::RcvBuf, &BUFFER_BYTES).unwrap();
        Self::start(listener, target, bytes, connections)
    }

    fn start(listener: TcpListener, target: &str, allowance: u64, limited_connections: usize) -> Self {
        let address = listener.local_addr().unwrap().to_string();
        let state = Mutex::new(State { allowance, ..State::default() });
        let shared = Arc::new(Shared { listener, state, changed: Condvar::new(), tamper: OnceLock::new() });
        let accepting = Arc::clone(&shared);
        let target = target.to_owned();
        thread::spawn(move || accepting.accept(&target, limited_connections));
        Self { address, shared }
    }

    /// Removes the limit.
    pub fn open(&self) {
        self.allow(UNLIMITED);
    }

    /// Allows `bytes` more to pass. An open proxy becomes limited again.
    pub fn allow(&self, bytes: u64) {
        let allowance = &mut self.shared.state().allowance;
        *allowance = if *allowance == UNLIMITED { bytes } else { allowance.saturating_add(bytes) };
        self.shared.changed.notify_all();
    }

    /// Whether the allowance is used up.
    pub fn is_stalled(&self) -> bool {
        self.shared.state().allowance == 0
    }

    /// Limits each direction of each connection to about 8 MB/s.
    pub fn slow_down(&self) {
        self.shared.state().is_slow = true;
    }

    /// Passes every later read, in both directions, through `function`. A proxy takes only one.
    pub fn tamper(&self, function: impl Fn(Segment<'_>) + Send + Sync + 'static) {
        assert!(self.shared.tamper.set(Box::new(function)).is_ok(), "the proxy tampers already");
    }

    /// Closes the port, but keeps the established connections.
    pub fn refuse_new_connections(&self) {
        // This also ends the pending `accept`. It fails only if the port is closed already.
        socket::shutdown(self.shared.listener.as_raw_fd(), socket::Shutdown::Both).unwrap_or_default();
    }

    /// Cuts every `step`th connection, starting with the first.
    pub fn cut(&self, step: usize) {
        let connections = &mut self.shared.state().connections;
        connections.iter().step_by(step).filter_map(Weak::upgrade).for_each(|connection| connection.close());
        if step == 1 {
            connections.clear();
        }
    }

    /// The number of connections that were accepted since all were last cut.
    pub fn connections(&self) -> usize {
        self.shared.state().connections.len()
    }

    /// The bytes that were read in both directions.
    pub fn bytes(&self) -> u64 {
        self.shared.state().bytes
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.refuse_new_connections();
        self.cut(1);
        // Stalled threads must run again to find their connections closed.
        self.open();
    }
}

struct Shared {
    listener: TcpListener,
    state: Mutex<State>,
    changed: Condvar,
    tamper: OnceLock<Box<Tamper>>,
}

type Tamper = dyn Fn(Segment<'_>) + Send + Sync;

#[derive(Default)]
struct State {
    /// The bytes from the dialling side that may still pass.
    allowance: u64,
    is_slow: bool,
    bytes: u64,
    connections: Vec<Weak<Connection>>,
}

struct Connection {
    dialler: TcpStream,
    target: TcpStream,
    is_limited: bool,
    opening: OnceLock<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    ToTarget,
    ToDialler,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn accept(self: &Arc<Self>, target: &str, limited_connections: usize) {
        for (number, dialler) in self.listener.incoming().map_while(Result::ok).enumerate() {
            // If the target is down, the dialling side sees its connection closed.
            let Ok(target) = TcpStream::connect(target) else { continue };
            // An automatically tuned buffer would absorb megabytes, so the target would not notice a slow link.
            setsockopt(&target, sockopt::RcvBuf, &BUFFER_BYTES).unwrap();
            let is_limited = number < limited_connections;
            let connection = Arc::new(Connection { dialler, target, is_limited, opening: OnceLock::new() });
            self.state().connections.push(Arc::downgrade(&connection));
            for direction in [Direction::ToTarget, Direction::ToDialler] {
                let shared = Arc::clone(self);
                let connection = Arc::clone(&connection);
                thread::spawn(move || {
                    // An error closes the connection just as the end of the stream does.
                    drop(shared.forward(&connection, direction));
                    connection.close();
                });
            }
        }
    }

    fn forward(&self, connection: &Connection, direction: Direction) -> std::io::Result<()> {
        let [mut from, mut to] = match direction {
            Direction::ToTarget => [&connection.dialler, &connection.target],
            Direction::ToDialler => [&connection.target, &connection.dialler],
        };
        to.set_nodelay(true)?;
        let is_limited = connection.is_limited && direction == Direction::ToTarget;
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut carried = 0;
        loop {
            let is_slow = self.state().is_slow;
            let count = from.read(&mut buffer[..if is_slow { SLOW_READ_BYTES } else { BUFFER_BYTES }])?;
            if count == 0 {
                return Ok(());
            }
            carried += count;
            self.state().bytes += count as u64;
            let mut bytes = buffer[..count].to_vec();
            let opening = connection.opening.get_or_init(|| bytes.clone());
            if let Some(tamper) = self.tamper.get() {
                tamper(Segment { opening, carried, bytes: &mut bytes });
            }
            if is_slow {
                thread::sleep(SLOW_PAUSE);
            }
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let allowed = if is_limited { self.take_allowance(rest.len()) } else { rest.len() };
                to.write_all(&rest[..allowed])?;
                rest = &rest[allowed..];
            }
        }
    }

    /// Waits for an allowance, and returns how many of the `wanted` bytes may pass.
    fn take_allowance(&self, wanted: usize) -> usize {
        let mut state = self.changed.wait_while(self.state(), |state| state.allowance == 0).unwrap();
        let count = state.allowance.min(wanted as u64);
        if state.allowance != UNLIMITED {
            state.allowance -= count;
        }
        count as usize
    }
}

impl Connection {
    fn close(&self) {
        // Either end may be closed already.
        drop(self.dialler.shutdown(Shutdown::Both));
        drop(self.target.shutdown(Shutdown::Both));
    }
}

const UNLIMITED: u64 = u64::MAX;
const BUFFER_BYTES: usize = 64 << 10;
const SLOW_READ_BYTES: usize = 16 << 10;
const SLOW_PAUSE: Duration = Duration::from_millis(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_allowed_bytes_pass_before_a_cut() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = FaultProxy::stalling_after(&listener.local_addr().unwrap().to_string(), 2);
        proxy.tamper(|segment| segment.bytes.make_ascii_uppercase());
        let mut dialler = TcpStream::connect(&proxy.address).unwrap();
        dialler.write_all(b"abcdef").unwrap();
        let (mut target, _) = listener.accept().unwrap();
        target.set_read_timeout(Some(crate::TIMEOUT)).unwrap();
        let mut received = vec![0; 3];
        target.read_exact(&mut received[..2]).unwrap();
        assert!(proxy.is_stalled());
        proxy.allow(1);
        target.read_exact(&mut received[2..]).unwrap();
        proxy.cut(1);
        target.read_to_end(&mut received).unwrap();
        assert_eq!(received, b"ABC");
    }
}
