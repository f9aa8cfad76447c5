//! Generates rate traces for training and tests.
//!
//! The recorded traces that may be trained on come from wired consumer links. Generated traces add the cases that those
//! lack: steady links, fading radio links, outages, policers, bursts and cycles. Each trace draws its own mixture of
//! these effects.
use std::f64::consts::TAU;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use rand_distr::StandardNormal;

use crate::traces::{Quantity, Sample, Series};

/// A trace with `length` samples that are one second apart. Equal seeds give equal traces.
pub fn series(seed: u64, length: usize) -> Series {
    let mut random = Random(StdRng::seed_from_u64(seed));
    let mut logs = vec![0.0; length];
    let volatility = if random.chance(0.2) { random.between(0.003, 0.1) } else { random.between(0.1, 0.9) };
    for (shortest, longest) in [(0.1, 1.5), (1.5, 15.0), (15.0, 400.0)] {
        let (memory, size) = (random.between(shortest, longest), volatility * random.between(0.2, 1.5));
        add_fluctuation(&mut logs, &mut random, memory, size);
    }
    if random.chance(0.4) {
        add_level_shifts(&mut logs, &mut random);
    }
    if random.chance(0.15) {
        let (period, size) = (random.between(8.0, 400.0), volatility * random.between(0.5, 3.0));
        logs.iter_mut()
            .zip(0..)
            .for_each(|(log, time)| *log += size * (TAU * f64::from(time) / period).sin());
    }
    let mut rates: Vec<f64> = logs.into_iter().map(f64::exp).collect();
    if random.chance(0.35) {
        let (cap, sharpness) = ((volatility * random.normal()).exp(), random.between(1.0, 12.0));
        rates
            .iter_mut()
            .for_each(|rate| *rate /= (1.0 + (*rate / cap).powf(sharpness)).powf(sharpness.recip()));
    }
    if random.chance(0.35) {
        let (up, down) = (random.between(8.0, 300.0), random.between(1.0, 8.0));
        add_outages(&mut rates, &mut random, up, down);
    } else if random.chance(0.1) {
        let (up, down) = (random.between(1.0, 5.0), random.between(2.0, 30.0));
        add_outages(&mut rates, &mut random, up, down);
    }
    if random.chance(0.3) {
        let inertia = random.between(0.2, 0.7);
        (1..length).for_each(|index| rates[index] += inertia * (rates[index - 1] - rates[index]));
    }
    let megabits = random.between(0.5, 10_000.0);
    let sample = |(rate, time)| Sample { time_s: f64::from(time), value: megabits * rate, is_change: false };
    let samples = rates.into_iter().zip(0..).map(|pair: (f64, u32)| sample(pair)).collect();
    Series { quantity: Quantity::Capacity, samples, is_labelled: false }
}

struct Random(StdRng);

impl Random {
    fn chance(&mut self, probability: f64) -> bool {
        self.0.random::<f64>() < probability
    }

    /// A log-uniform value.
    fn between(&mut self, low: f64, high: f64) -> f64 {
        self.0.random_range(low.ln()..high.ln()).exp()
    }

    fn normal(&mut self) -> f64 {
        self.0.sample(StandardNormal)
    }
}

/// Adds an AR(1) process with a correlation time of `memory` samples and a standard deviation of `size`.
fn add_fluctuation(logs: &mut [f64], random: &mut Random, memory: f64, size: f64) {
    let retained = (-memory.recip()).exp();
    let mut state = random.normal();
    for log in logs {
        state = retained * state + (1.0 - retained * retained).sqrt() * random.normal();
        *log += size * state;
    }
}

fn add_level_shifts(logs: &mut [f64], random: &mut Random) {
    let (interval, size) = (random.between(15.0, 400.0), random.between(0.1, 1.3));
    let mut level = 0.0;
    for log in logs {
        if random.chance(interval.recip()) {
            level = size * random.normal();
        }
        *log += level;
    }
}

/// Alternates between periods of full and of reduced rate, whose mean lengths are `up` and `down` samples.
fn add_outages(rates: &mut [f64], random: &mut Random, up: f64, down: f64) {
    let remainder = if random.chance(0.4) { 0.0 } else { random.between(0.01, 0.6) };
    let spread = random.between(0.1, 1.5);
    let (mut is_down, mut left) = (true, 0.0);
    for rate in rates {
        if left < 0.5 {
            is_down = !is_down;
            left = if is_down { down } else { up } * (spread * (random.normal() - spread / 2.0)).exp();
        }
        left -= 1.0;
        *rate *= if is_down { remainder } else { 1.0 };
    }
}
