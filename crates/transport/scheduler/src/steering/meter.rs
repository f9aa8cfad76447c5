//! Measures a rate from byte counts that arrive in bursts.

use std::collections::VecDeque;

/// The recent history of a byte counter.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    total_bytes: f64,
    points: VecDeque<Point>,
}

#[derive(Clone, Copy, Debug)]
struct Point {
    at_s: f64,
    bytes: f64,
}

impl Meter {
    /// Counts bytes that have moved since the last sample.
    pub fn add(&mut self, bytes: f64) {
        self.total_bytes += bytes;
    }

    /// Records the counter's value at `now_s`.
    pub fn sample(&mut self, now_s: f64) {
        // The time before the first bytes is start-up, which says nothing about the rate.
        if self.total_bytes == 0.0 {
            self.points.clear();
        }
        self.points.push_back(Point { at_s: now_s, bytes: self.total_bytes });
        while self.points.get(1).is_some_and(|second| now_s - second.at_s >= WINDOW_S) {
            self.points.pop_front();
        }
    }

    /// Whether the samples cover a whole window.
    pub(super) fn is_full(&self) -> bool {
        self.points
            .front()
            .zip(self.points.back())
            .is_some_and(|(first, last)| last.at_s - first.at_s >= WINDOW_S)
    }

    /// The slope of the least-squares line through the samples. The lanes of a path complete their chunks at nearly the
    /// same time, so the difference between the first and the last sample would be several times as noisy.
    pub fn rate(&self) -> f64 {
        let count = self.points.len() as f64;
        let mean_s = self.points.iter().map(|point| point.at_s).sum::<f64>() / count;
        let first_bytes = self.points.front().map_or(0.0, |first| first.bytes);
        let covariance: f64 =
            self.points.iter().map(|point| (point.at_s - mean_s) * (point.bytes - first_bytes)).sum();
        let variance: f64 = self.points.iter().map(|point| (point.at_s - mean_s).powi(2)).sum();
        if variance > 0.0 { (covariance / variance).max(0.0) } else { 0.0 }
    }
}

/// The time over which a rate is measured.
const WINDOW_S: f64 = 1.95;
