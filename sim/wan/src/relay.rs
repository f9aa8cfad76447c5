//! The relay thread, started by `emulator`. It reads packets from both devices, passes them to the link model, and
//! writes those that are due to the other device. Payload is read once and written without further copies.
use std::io::{self, IoSlice};
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dwcp_sys::process::run_before_others;
use dwcp_sys::tun::Tun;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_gettime};

use crate::arena::Arena;
use crate::counters::Snapshot;
use crate::direction::Direction;
use crate::packet::{Headers, Parsed, parse};

/// State shared between the thread and its owner.
#[derive(Debug)]
pub(crate) struct Shared {
    /// Set by the owner to stop the thread.
    pub(crate) stop: AtomicBool,
    /// Set by the owner. Both directions drop larger segments.
    pub(crate) segment_bytes_max: AtomicU64,
    /// Updated every few milliseconds. The thread never blocks on this lock.
    pub(crate) latest: Mutex<Snapshot>,
}

impl Default for Shared {
    fn default() -> Self {
        Self { stop: false.into(), segment_bytes_max: u64::MAX.into(), latest: Mutex::default() }
    }
}

/// One direction and its packets in flight.
#[derive(Debug)]
pub(crate) struct Channel {
    direction: Direction,
    arena: Arena,
}

impl Channel {
    /// Creates an empty direction that can hold `arena_bytes` of packets.
    pub(crate) fn new(direction: Direction, arena_bytes: usize) -> Self {
        Self { direction, arena: Arena::new(arena_bytes) }
    }

    /// Reads a bounded batch of packets from a device.
    fn receive(&mut self, from: &Tun, scratch: &mut [u8], start: Instant) -> Activity {
        for taken in 0..BATCH_PACKETS_MAX {
            let room = self.arena.reserve();
            let is_full = room.is_none();
            let place = room.unwrap_or(&mut *scratch);
            let Ok(length) = from.receive(place) else {
                return if taken > 0 { Activity::Moved } else { Activity::Idle };
            };
            let now_ns = nanoseconds(start);
            match parse(&place[..length]) {
                Parsed::Packet(shape) if !is_full => {
                    let leaving = self.direction.handle_packet(now_ns, self.arena.next_id(), &shape);
                    if leaving > 0 {
                        self.arena.commit(length, shape, leaving);
                    }
                }
                Parsed::Multicast => self.direction.count_multicast(),
                Parsed::Packet(_) | Parsed::Malformed => self.direction.count_refused(),
            }
        }
        Activity::Moved
    }

    /// Writes a bounded batch of the segments that are due. The kernel may answer each write with a packet, as it does
    /// with a reset after a socket is closed. The batch is smaller than that of [`Self::receive`], so that these answers
    /// cannot overflow the device's queue.
    fn deliver(&mut self, to: &Tun, start: Instant) -> Activity {
        let mut turn = Activity::Idle;
        for _ in 0..BATCH_PACKETS_MAX / 2 {
            let Some(departure) = self.direction.poll_departure(nanoseconds(start)) else { break };
            let (shape, bytes) = self.arena.packet(departure.packet);
            let (headers, payload) = Headers::of_run(bytes, &shape, departure.first, departure.count);
            let parts = [IoSlice::new(headers.as_slice()), IoSlice::new(&bytes[payload])];
            if to.send(&parts).is_err() {
                self.direction.count_refused();
            }
            self.arena.release(departure.packet, departure.count);
            turn = Activity::Moved;
        }
        turn
    }
}

/// Whether a loop iteration moved any packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Moved,
    Idle,
}

/// The relay thread's state.
#[derive(Debug)]
pub(crate) struct Relay {
    /// The device at each end.
    tuns: [Tun; 2],
    /// `channels[i]` carries packets from `tuns[i]` to the other device.
    channels: [Channel; 2],
    /// Receives the packets that do not fit in the arena.
    scratch: Vec<u8>,
    start: Instant,
    published_ns: u64,
    shared: Arc<Shared>,
}

impl Relay {
    pub(crate) fn new(tuns: [Tun; 2], channels: [Channel; 2], shared: Arc<Shared>) -> Self {
        let scratch = vec![0; 1 << 17];
        Self { tuns, channels, scratch, start: Instant::now(), published_ns: 0, shared }
    }

    /// Runs until the owner stops it, and returns the final counters.
    ///
    /// # Errors
    /// Any system error.
    pub(crate) fn run(mut self) -> io::Result<Snapshot> {
        // Timers of ordinary threads may be 50 µs late (PR_SET_TIMERSLACK(2const)).
        nix::sys::prctl::set_timerslack(1)?;
        // If raising the priority is not permitted, the lateness counters show whether it mattered.
        run_before_others().unwrap_or_default();
        // Pairs with the owner's store. The flag publishes no other data.
        while !self.shared.stop.load(Ordering::Relaxed) {
            let iteration_ns = nanoseconds(self.start);
            let run_once = self.run_once();
            self.publish(iteration_ns)?;
            self.wait(run_once, iteration_ns)?;
        }
        self.snapshot()
    }

    fn run_once(&mut self) -> Activity {
        let [first, second] = &self.tuns;
        let [there, back] = &mut self.channels;
        // Pairs with the owner's store. The value publishes no other data.
        let segment_bytes_max = self.shared.segment_bytes_max.load(Ordering::Relaxed);
        there.direction.set_segment_bytes_max(segment_bytes_max);
        back.direction.set_segment_bytes_max(segment_bytes_max);
        let turns = [
            there.receive(first, &mut self.scratch, self.start),
            back.receive(second, &mut self.scratch, self.start),
            there.deliver(second, self.start),
            back.deliver(first, self.start),
        ];
        if turns.contains(&Activity::Moved) { Activity::Moved } else { Activity::Idle }
    }

    /// Sleeps until something can be due. While packets flow, the thread polls once per quantum instead of waking for
    /// each.
    fn wait(&self, run_once: Activity, iteration_ns: u64) -> io::Result<()> {
        let now_ns = nanoseconds(self.start);
        if run_once == Activity::Moved {
            let left_ns = (iteration_ns + QUANTUM_NS).saturating_sub(now_ns);
            std::thread::sleep(Duration::from_nanos(left_ns));
            return Ok(());
        }
        let due_ns = self.channels.iter().filter_map(|channel| channel.direction.poll_timeout()).min();
        let wait_ns = due_ns.map_or(WAIT_NS_MAX, |due_ns| due_ns.saturating_sub(now_ns).min(WAIT_NS_MAX));
        let mut devices = self.tuns.each_ref().map(|tun| PollFd::new(tun.as_fd(), PollFlags::POLLIN));
        match ppoll(&mut devices, Some(TimeSpec::from_duration(Duration::from_nanos(wait_ns))), None) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn publish(&mut self, now_ns: u64) -> io::Result<()> {
        if now_ns - self.published_ns < PUBLISH_NS {
            return Ok(());
        }
        let snapshot = self.snapshot()?;
        if let Ok(mut latest) = self.shared.latest.try_lock() {
            *latest = snapshot;
            self.published_ns = now_ns;
        }
        Ok(())
    }

    fn snapshot(&self) -> io::Result<Snapshot> {
        let [there, back] = self.channels.each_ref().map(|channel| channel.direction.counters().clone());
        let cpu = Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?);
        Ok(Snapshot { at_ns: nanoseconds(self.start), there, back, cpu_ns: cpu.as_nanos() as u64 })
    }
}

fn nanoseconds(start: Instant) -> u64 {
    start.elapsed().as_nanos() as u64
}

const BATCH_PACKETS_MAX: usize = 256;
/// Short compared with any delay worth emulating, but long compared with a wake-up.
pub(crate) const QUANTUM_NS: u64 = 100_000;
/// Longest wait, which bounds the time to notice a stop request.
const WAIT_NS_MAX: u64 = 20_000_000;
const PUBLISH_NS: u64 = 5_000_000;
