//! Chooses how many operations of one kind are in flight. It measures in rounds, and doubles or halves the width between
//! them to find the smallest width that has the full rate.
//!
//! By Little's law, the rate is the number of operations in flight divided by their latency. Unlike a count per second,
//! that does not fall while a job waits for the network.
use std::time::Duration;

/// Consecutive operations of one thread.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    /// The round in which they began.
    pub(super) round: u64,
    pub(super) operations: u32,
    pub(super) time: Duration,
    pub(super) in_flight: usize,
    /// The thread slept because it waited for the storage.
    pub(super) has_slept: bool,
}

#[derive(Debug)]
pub(super) struct Width {
    current: usize,
    max: usize,
    cores: usize,
    phase: Phase,
    round: u64,
    sums: Sums,
    /// A moving average of the time of one operation.
    latency: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The operations use only the CPU.
    Computing,
    /// The width was raised from one that had this rate.
    Widened(f64),
    /// The width was halved from one that had this rate.
    Narrowed(f64),
    /// The width stays for this many rounds before the next probe.
    Holding(u32),
}

#[derive(Debug, Default)]
struct Sums {
    samples: usize,
    operations: u32,
    time: Duration,
    /// The time of the samples that have slept.
    waiting_time: Duration,
    in_flight: usize,
}

impl Width {
    pub(super) fn new(max: usize, cores: usize) -> Self {
        let cores = cores.min(max);
        Self {
            current: cores,
            max,
            cores,
            phase: Phase::Computing,
            round: 0,
            sums: Sums::default(),
            latency: None,
        }
    }

    /// Starts the search for the width of operations that wait for the storage.
    pub(super) fn expect_waiting(&mut self) {
        self.current = WAITING_INITIAL.max(self.cores).min(self.max);
        self.phase = Phase::Holding(0);
    }

    pub(super) const fn current(&self) -> usize {
        self.current
    }

    pub(super) const fn round(&self) -> u64 {
        self.round
    }

    pub(super) const fn latency(&self) -> Option<Duration> {
        self.latency
    }

    pub(super) const fn is_waiting(&self) -> bool {
        !matches!(self.phase, Phase::Computing)
    }

    pub(super) fn add(&mut self, sample: Sample) {
        let Some(latency) = sample.time.checked_div(sample.operations) else { return };
        self.latency = Some(self.latency.map_or(latency, |average| (average * 7 + latency) / 8));
        // An earlier round had another width.
        if sample.round != self.round {
            return;
        }
        let sums = &mut self.sums;
        sums.samples += 1;
        sums.operations += sample.operations;
        sums.time += sample.time;
        sums.waiting_time += sample.time * u32::from(sample.has_slept);
        sums.in_flight += sample.in_flight;
        // Slow storage is recognised early, because each operation before that waits almost alone.
        let is_new_wait = self.round == 0 && sums.waiting_time == sums.time && sums.samples >= 2;
        if sums.samples >= SAMPLES_MIN.max(2 * self.current) || is_new_wait && !self.is_waiting() {
            self.end_round();
        }
    }

    fn end_round(&mut self) {
        let sums = std::mem::take(&mut self.sums);
        self.round += 1;
        if sums.waiting_time < sums.time * 3 / 4 {
            self.current = self.cores;
            self.phase = Phase::Computing;
            return;
        }
        let in_flight = sums.in_flight as f64 / sums.samples as f64;
        let rate = in_flight * f64::from(sums.operations) / sums.time.as_secs_f64();
        match self.phase {
            Phase::Computing => self.expect_waiting(),
            // The jobs had too little work to fill the window, so the round says nothing about its width.
            _ if in_flight < 0.7 * self.current as f64 => {}
            Phase::Holding(left @ 1..) => self.phase = Phase::Holding(left - 1),
            // At the limit, only a narrower window can be tried.
            Phase::Holding(0) if self.current == self.max => self.narrow(rate),
            Phase::Holding(0) => self.widen(rate),
            Phase::Widened(before) if rate >= before * GAIN_MIN => self.widen(rate),
            Phase::Widened(_) => self.narrow(rate),
            // The best rate stays the reference, so that small losses do not add up.
            Phase::Narrowed(before) if rate * GAIN_MIN > before => self.narrow(rate.max(before)),
            // The previous width was the smallest with the full rate.
            Phase::Narrowed(_) => {
                self.widen(rate);
                self.phase = Phase::Holding(HELD_ROUNDS);
            }
        }
    }

    fn widen(&mut self, rate: f64) {
        self.phase =
            if self.current == self.max { Phase::Holding(HELD_ROUNDS) } else { Phase::Widened(rate) };
        self.current = (self.current * 2).min(self.max);
    }

    fn narrow(&mut self, rate: f64) {
        self.phase = if self.current == 1 { Phase::Holding(HELD_ROUNDS) } else { Phase::Narrowed(rate) };
        self.current = self.current.div_ceil(2);
    }
}

/// The queue depth of a SATA disk. A short job has no time to climb from less.
const WAITING_INITIAL: usize = 32;
const SAMPLES_MIN: usize = 16;
/// Twice the width must raise the rate by this factor.
const GAIN_MIN: f64 = 1.15;
const HELD_ROUNDS: u32 = 8;
