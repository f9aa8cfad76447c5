//! A relay between two nodes that passes a set number of bytes and then blocks until it is opened. It lets a test pause
//! in mid-transfer. It does not inspect the data.
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use nix::sys::socket::{setsockopt, sockopt};

const BUFFER_BYTES: usize = 64 * 1024;

/// The relay. Its threads exit when their connections close.
pub(crate) struct ThrottleProxy {
    pub(crate) address: String,
    gate: Arc<Gate>,
}

struct Gate {
    /// Bytes from the dialling side that may still pass.
    left: Mutex<u64>,
    changed: Condvar,
}

impl ThrottleProxy {
    /// Relays to `target`, initially passing only `bytes` from the dialling side.
    pub(crate) fn new(target: &str, bytes: u64) -> Self {
        Self::of_some(target, bytes, usize::MAX)
    }

    /// Like [`Self::new`], but limits only the first `gated` connections.
    pub(crate) fn of_some(target: &str, bytes: u64, gated: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // Keep the data buffered before the throttle proxy small compared with the transfer.
        setsockopt(&listener, sockopt::RcvBuf, &BUFFER_BYTES).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let gate = Arc::new(Gate { left: Mutex::new(bytes), changed: Condvar::new() });
        let (shared, target) = (Arc::clone(&gate), target.to_owned());
        thread::spawn(move || {
            for (number, dialled) in listener.incoming().map_while(Result::ok).enumerate() {
                // If the target is down, the dialling side sees its connection closed.
                let Ok(accepted) = TcpStream::connect(&target) else { continue };
                relay(&dialled, &accepted, (number < gated).then(|| Arc::clone(&shared)));
                relay(&accepted, &dialled, None);
            }
        });
        Self { address, gate }
    }

    /// Removes the limit.
    pub(crate) fn open(&self) {
        self.allow(u64::MAX);
    }

    /// Whether the allowance is used up.
    pub(crate) fn is_shut(&self) -> bool {
        *self.gate.left.lock().unwrap() == 0
    }

    /// Allows `bytes` more to pass. An open throttle proxy becomes limited again.
    pub(crate) fn allow(&self, bytes: u64) {
        let mut left = self.gate.left.lock().unwrap();
        *left = if *left == u64::MAX { bytes } else { left.saturating_add(bytes) };
        self.gate.changed.notify_all();
    }
}

impl Gate {
    /// Waits for an allowance and returns how many of the `wanted` bytes may pass.
    fn pass(&self, wanted: usize) -> usize {
        let left = self.left.lock().unwrap();
        let mut left = self.changed.wait_while(left, |left| *left == 0).unwrap();
        let count = (wanted as u64).min(*left);
        if *left != u64::MAX {
            *left -= count;
        }
        count as usize
    }
}

fn relay(from: &TcpStream, to: &TcpStream, gate: Option<Arc<Gate>>) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    thread::spawn(move || {
        let mut buffer = vec![0; BUFFER_BYTES];
        'relay: while let Ok(count @ 1..) = from.read(&mut buffer) {
            let mut rest = &buffer[..count];
            while !rest.is_empty() {
                let count = gate.as_ref().map_or(rest.len(), |gate| gate.pass(rest.len()));
                let (now, later) = rest.split_at(count);
                if to.write_all(now).is_err() {
                    break 'relay;
                }
                rest = later;
            }
        }
        // Either end may be gone already.
        drop(to.shutdown(Shutdown::Both));
        drop(from.shutdown(Shutdown::Both));
    });
}
