//! Decides whether the source withholds fresh pieces from lagging receivers. That helps only while the other receivers
//! can fill the source's uplink, whose capacity is unknown. So the throttle compares the delivery rate with its peak,
//! and backs off exponentially if the rate falls.
use std::collections::VecDeque;

use crate::{SECOND, Time};

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// Fresh pieces that their receivers have confirmed.
    delivered: u64,
    /// The value of `delivered` at each tick of the last [`RATE_WINDOW`].
    history: VecDeque<(Time, u64)>,
    /// The highest rate so far, in pieces per second.
    peak: f64,
    is_active: bool,
    inactive_until: Time,
    backoffs: u32,
}

impl Throttle {
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn count_delivered(&mut self, pieces: u32) {
        self.delivered += u64::from(pieces);
    }

    pub(super) fn handle_tick(&mut self, now: Time, is_any_lagging: bool) {
        let Some(rate) = self.measure(now) else { return };
        self.peak = self.peak.max(rate);
        if self.is_active && rate < self.peak * RATE_SHARE_MIN {
            self.inactive_until = now + (BACKOFF_MIN << self.backoffs.min(6));
            self.backoffs += 1;
        }
        self.is_active = is_any_lagging && now >= self.inactive_until;
    }

    /// The rate in pieces per second, once a whole window has passed since the first delivery.
    fn measure(&mut self, now: Time) -> Option<f64> {
        if self.delivered > 0 {
            self.history.push_back((now, self.delivered));
        }
        while self.history.get(1).is_some_and(|(at, _)| now >= at + RATE_WINDOW) {
            self.history.pop_front();
        }
        let &(since, before) = self.history.front().filter(|(at, _)| now >= at + RATE_WINDOW)?;
        Some((self.delivered - before) as f64 * SECOND as f64 / (now - since) as f64)
    }
}

const BACKOFF_MIN: Time = 10 * SECOND;
const RATE_SHARE_MIN: f64 = 0.85;
const RATE_WINDOW: Time = 4 * SECOND;
