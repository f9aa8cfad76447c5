//! Tracks how long a lane's rate limit can delay a task, so that this delay is not mistaken for a stall.
use dwcp_abi::wire::CHUNK_BYTES;

use crate::io::Time;

/// The longest time for which a lane's rate limit can delay a task.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct PacingDelay {
    pub(crate) longest: Time,
    since: Time,
}

impl PacingDelay {
    /// Applies a new lane rate. A shorter delay takes effect only after the tasks queued at the old rate have had time
    /// to be sent.
    pub(crate) fn set_rate(&mut self, bytes_per_s: Option<u64>, now: Time) {
        let longest = bytes_per_s.map_or(0, |rate| TASKS_BYTES * NS_PER_S / rate.max(1));
        if longest >= self.longest || now.saturating_sub(self.since) > self.longest {
            *self = Self { longest, since: now };
        }
    }
}

/// The bytes that the delay allows for: one task, the task ahead of it in the socket, and one more as a margin.
const TASKS_BYTES: u64 = 3 * CHUNK_BYTES as u64;
const NS_PER_S: Time = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Time = 1_000_000;

    /// The lane rate rises from a twentieth of 8 Mbit/s to all of it.
    #[test]
    fn delay_allowance_of_a_low_rate_outlasts_a_rate_increase() {
        let (mut held, inflight_limit, fast) = (PacingDelay::default(), Some(48_437), Some(968_750));
        held.set_rate(inflight_limit, MS);
        let long = held.longest;
        assert!((30_000 * MS..35_000 * MS).contains(&long), "{long}");
        held.set_rate(fast, 2 * MS);
        assert_eq!(held.longest, long);
        held.set_rate(fast, 2 * MS + long);
        assert!((1_500 * MS..1_700 * MS).contains(&held.longest), "{}", held.longest);
        held.set_rate(None, 3 * MS + 2 * long);
        assert_eq!(held.longest, 0);
    }
}
