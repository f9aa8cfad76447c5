//! Paces one RDMA stream with the generic cell rate algorithm (ITU-T I.371), because its writes bypass sockets and
//! `fq`. The caller supplies the time.

use std::time::{Duration, Instant};

/// When a stream may write, and how much.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// 0 = no limit.
    bytes_per_s: u64,
    /// The earliest time of the next write; `None` before the first.
    due: Option<Instant>,
}

impl Pacer {
    /// Sets or removes the rate limit.
    pub(super) fn set(&mut self, bytes_per_s: Option<u64>) {
        *self = Self { bytes_per_s: bytes_per_s.unwrap_or(0), due: None };
    }

    /// The maximum size of a write that may start now.
    ///
    /// # Errors
    /// The time at which the next write may start.
    pub(super) fn allowance(&self, now: Instant) -> Result<u32, Instant> {
        if self.bytes_per_s == 0 {
            return Ok(u32::MAX);
        }
        match self.due {
            Some(due) if due > now => Err(due),
            // Writes are small at low rates, to avoid bursts.
            Some(_) | None => {
                Ok(u32::try_from(self.bytes_per_s / WRITES_PER_S).unwrap_or(u32::MAX).max(WRITE_MIN))
            }
        }
    }

    /// Accounts for a write that starts now.
    pub(super) fn on_write(&mut self, bytes: u32, now: Instant) {
        if self.bytes_per_s == 0 {
            return;
        }
        // A late write may catch up by at most `LATE_MAX`, so that idle time cannot build up a larger burst.
        let from = match self.due {
            Some(due) if due + LATE_MAX > now => due,
            Some(_) => now - LATE_MAX,
            None => now,
        };
        let span_ns = u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_s);
        self.due = Some(from + Duration::from_nanos(span_ns as u64));
    }
}

/// A backlogged stream writes at least this often, unless that would make writes smaller than [`WRITE_MIN`].
const WRITES_PER_S: u64 = 500;
const WRITE_MIN: u32 = 4096;
/// The longest delay that a late write may make up for. A busy thread polls its streams much more often than this.
const LATE_MAX: Duration = Duration::from_millis(10);

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    /// Bytes that a backlogged stream writes in one second if it is polled at the interval `every`.
    fn written(bytes_per_s: Option<u64>, every: Duration) -> u64 {
        let (mut pace, start) = (Pacer::default(), Instant::now());
        pace.set(bytes_per_s);
        let (mut now, mut all) = (start, 0);
        while now < start + Duration::from_secs(1) {
            while let Ok(room) = pace.allowance(now) {
                let bytes = room.min(64 << 10);
                pace.on_write(bytes, now);
                all += u64::from(bytes);
                if bytes_per_s.is_none() {
                    return all;
                }
            }
            now += every;
        }
        all
    }

    #[test]
    fn rate_is_independent_of_the_poll_interval() {
        for rate in [100_000, 12_500_000, 1_250_000_000] {
            for every in [Duration::from_micros(20), Duration::from_millis(3)] {
                let share = written(Some(rate), every) as f64 / rate as f64;
                assert!((0.98..1.06).contains(&share), "{share} of {rate} B/s, every {every:?}");
            }
        }
        assert_eq!(written(None, Duration::from_secs(1)), 64 << 10);
    }

    #[test]
    fn idle_time_earns_no_credit() {
        let (mut pace, start) = (Pacer::default(), Instant::now());
        pace.set(Some(1_000_000));
        pace.on_write(1000, start);
        assert_eq!(pace.allowance(start), Err(start + Duration::from_millis(1)));
        let later = start + Duration::from_secs(60);
        let mut burst = 0;
        while let Ok(room) = pace.allowance(later) {
            pace.on_write(room, later);
            burst += room;
        }
        assert!(burst <= 10_000 + WRITE_MIN, "{burst} bytes");
    }

    #[test]
    fn new_rate_applies_immediately() {
        let (mut pace, start) = (Pacer::default(), Instant::now());
        pace.set(Some(1));
        pace.on_write(4096, start);
        assert!(pace.allowance(start + Duration::from_secs(1000)).is_err());
        pace.set(Some(1_000_000));
        assert!(pace.allowance(start).is_ok());
    }
}
