//! A seeded random mix of all stream operations.
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use dwcp_sys::proactor::{Errno, Handle, Span};
use dwcp_testkit::data::Random;

use crate::proactor::rig::{Rig, SMALL_BYTES, on_every_backend};

on_every_backend!(random_operations);

/// Peers write, read and disappear at random. Every token must complete exactly once, and every buffer must be
/// released.
fn random_operations(rig: &mut Rig) {
    for seed in 1..=8 {
        Scenario { rig, random: Random::new(seed), next_token: seed << 32, open: Vec::new() }.run();
    }
}

struct Scenario<'a> {
    rig: &'a mut Rig,
    random: Random,
    next_token: u64,
    open: Vec<(Handle, UnixStream)>,
}

impl Scenario<'_> {
    fn pick(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }

    fn run(&mut self) {
        let first_token = self.next_token;
        for _ in 0..400 {
            self.step();
        }
        for (handle, _) in std::mem::take(&mut self.open) {
            self.rig.proactor.remove(handle);
        }
        for token in first_token..self.next_token {
            match self.rig.await_token(token) {
                Ok(_) | Err(Errno::ECANCELED | Errno::EPIPE | Errno::ECONNRESET) => {}
                Err(errno) => panic!("token {token}: {errno}"),
            }
        }
        assert_eq!(self.rig.proactor.in_flight(), 0);
    }

    fn step(&mut self) {
        let action = self.pick(10);
        if self.open.len() < 4 || (action == 0 && self.open.len() < 30) {
            let (handle, peer) = self.rig.pair();
            peer.set_nonblocking(true).expect("set");
            return self.open.push((handle, peer));
        }
        let index = self.pick(self.open.len());
        let handle = self.open[index].0;
        match action {
            1..=3 => self.start(handle),
            4 | 5 => self.rig.settle(),
            // The peer may have vanished and its buffer may be full: both are part of the test.
            6 => drop(self.open[index].1.write(&[1; 3000])),
            7 => drop(self.open[index].1.read(&mut [0; 5000])),
            8 => {
                let back = self.pick(20) as u64 + 1;
                self.rig.proactor.cancel(self.next_token.saturating_sub(back));
            }
            _ => {
                let (handle, _peer) = self.open.swap_remove(index);
                self.rig.proactor.remove(handle);
            }
        }
    }

    /// Starts an operation on an idle small buffer. Using a busy buffer would panic.
    fn start(&mut self, handle: Handle) {
        let Some(buffer) = self.rig.idle_buffer() else { return self.rig.settle() };
        let span = Span { buffer, start: 0, length: 1 + self.pick(SMALL_BYTES as usize) as u32 };
        let token = self.next_token;
        self.next_token += 1;
        self.rig.busy.insert(token, buffer);
        match self.pick(4) {
            0 => self.rig.proactor.recv(handle, span, token),
            1 => self.rig.proactor.recv_all(handle, span, token),
            _ => self.rig.proactor.send_all(handle, span, token),
        }
    }
}
