//! The relay thread of a star, started by `emulator`. It reads packets from each site's device, passes them to the
//! model, and writes those that are due to their destination's device.
use std::io::{self, IoSlice};
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::os::fd::AsFd as _;
use std::sync::mpsc::{Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};

use dwcp_sys::process::run_before_others;
use dwcp_sys::tun::Tun;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_gettime};

use super::model::{Model, Packet};
use super::snapshot::StarSnapshot;
use super::topology::{Hop, Topology};
use crate::packet::{self, Headers, Parsed};

/// A request from the star's owner. The thread ends when the owner drops its sender.
#[derive(Debug)]
pub(super) enum Request {
    Snapshot(Sender<StarSnapshot>),
    SetRate(Hop, NonZeroU64),
}

/// The relay thread's state.
#[derive(Debug)]
pub(super) struct Relay {
    /// By site.
    tuns: Vec<Tun>,
    model: Model<Box<[u8]>>,
    scratch: Vec<u8>,
    start: Instant,
    unroutable: u64,
}

impl Relay {
    pub(super) fn new(tuns: Vec<Tun>, topology: &Topology) -> Self {
        Self {
            tuns,
            model: Model::new(topology),
            scratch: vec![0; 1 << 17],
            start: Instant::now(),
            unroutable: 0,
        }
    }

    /// Runs until the owner drops its end of `requests`.
    ///
    /// # Errors
    /// Any system error.
    pub(super) fn run(mut self, requests: &Receiver<Request>) -> io::Result<()> {
        nix::sys::prctl::set_timerslack(1)?;
        // If raising the priority is not permitted, the lateness counters show whether it mattered.
        run_before_others().unwrap_or_default();
        loop {
            let due_ns = self.model.poll_timeout().unwrap_or(u64::MAX);
            self.receive(due_ns.saturating_sub(self.now_ns()).min(WAIT_NS_MAX))?;
            let iteration_ns = self.now_ns();
            self.deliver(iteration_ns);
            // The kernel acknowledges a segment during the write that delivers it.
            self.receive(0)?;
            match requests.try_recv() {
                // The owner no longer waits for the reply if sending it fails.
                Ok(Request::Snapshot(reply)) => drop(reply.send(self.snapshot()?)),
                Ok(Request::SetRate(hop, rate)) => self.model.set_rate(self.now_ns(), hop, rate),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => return Ok(()),
            }
            std::thread::sleep(Duration::from_nanos(
                (iteration_ns + QUANTUM_NS).saturating_sub(self.now_ns()),
            ));
        }
    }

    /// Waits at most `wait_ns` for a packet, and reads a bounded batch from each device that has some.
    fn receive(&mut self, wait_ns: u64) -> io::Result<()> {
        let mut devices: Vec<PollFd<'_>> =
            self.tuns.iter().map(|tun| PollFd::new(tun.as_fd(), PollFlags::POLLIN)).collect();
        match ppoll(&mut devices, Some(TimeSpec::from_duration(Duration::from_nanos(wait_ns))), None) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ready: Vec<usize> =
            (0..devices.len()).filter(|&site| devices[site].any() == Some(true)).collect();
        for from in ready {
            for _ in 0..BATCH_PACKETS_MAX {
                let Ok(length) = self.tuns[from].receive(&mut self.scratch) else { break };
                self.route(from, length);
            }
        }
        Ok(())
    }

    /// Passes the packet in `scratch` to the model.
    fn route(&mut self, from: usize, length: usize) {
        let bytes = &self.scratch[..length];
        let to =
            packet::destination(bytes).and_then(site_of).filter(|&to| to < self.tuns.len() && to != from);
        match (packet::parse(bytes), to) {
            (Parsed::Packet(shape), Some(to)) => {
                self.model.handle_packet(self.now_ns(), Packet { from, to, shape, content: bytes.into() });
            }
            (Parsed::Packet(_), None) => self.unroutable += 1,
            (Parsed::Multicast, _) => self.model.hop(Hop::Uplink(from)).count_multicast(),
            (Parsed::Malformed, _) => self.model.hop(Hop::Uplink(from)).count_refused(),
        }
    }

    fn deliver(&mut self, now_ns: u64) {
        self.model.deliver(now_ns, |packet, departure| {
            let (headers, payload) =
                Headers::of_run(&packet.content, &packet.shape, departure.first, departure.count);
            let parts = [IoSlice::new(headers.as_slice()), IoSlice::new(&packet.content[payload])];
            self.tuns[packet.to].send(&parts).is_ok()
        });
    }

    fn snapshot(&self) -> io::Result<StarSnapshot> {
        let cpu_ns = Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?).as_nanos() as u64;
        Ok(StarSnapshot {
            at_ns: self.now_ns(),
            sites: self.model.counters(),
            unroutable: self.unroutable,
            cpu_ns,
        })
    }

    fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }
}

pub(super) fn address_of(site: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 79, 0, site as u8 + 1)
}

fn site_of(address: Ipv4Addr) -> Option<usize> {
    let [10, 79, 0, number] = address.octets() else { return None };
    usize::from(number).checked_sub(1)
}

const BATCH_PACKETS_MAX: usize = 256;
/// The polling interval while packets flow. It is five times that of a link, because a star's rates are lower: several
/// segments of a packet become due together, and one write delivers them.
const QUANTUM_NS: u64 = 500_000;
/// Longest wait, which bounds the time to notice a request.
const WAIT_NS_MAX: u64 = 20_000_000;
