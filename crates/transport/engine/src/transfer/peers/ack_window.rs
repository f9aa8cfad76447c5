//! Bounds the bytes queued for a path whose rate is not known, by the bytes that the peer has recently acknowledged.
//!
//! Rate control knows no rate during startup, or on a short path. Full lanes hold 16 MiB, so on a slow link a job would
//! commit the link for many seconds, which no later weight or cap could take back. The window grows like that of TCP's
//! slow start (RFC 5681), and shrinks only while it is the limit (RFC 7661).
use super::inflight_limit::SLICE;
use crate::io::Time;

/// One worker's window for a peer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AckWindow {
    /// The window that the acknowledgements justify.
    bytes: u64,
    period_start: Time,
    /// The wire bytes acknowledged in this period.
    acknowledged: u64,
    /// The window has held back a task in this period.
    was_limiting: bool,
}

impl AckWindow {
    /// The window of one of `workers` workers.
    pub(crate) fn bytes(&self, rtt_ns: Time, workers: u16) -> u64 {
        // Each step of growth costs an RTT, and a longer path also needs more steps.
        let rtt_ms = (rtt_ns / 1_000_000).min(INITIAL_RTT_MS_MAX);
        let initial =
            rtt_ms.saturating_mul(rtt_ms).saturating_mul(INITIAL_BYTES_PER_MS2).max(INITIAL_BYTES_MIN);
        self.bytes.max(initial / u64::from(workers.max(1))).max(SLICE)
    }

    pub(crate) fn on_limiting(&mut self) {
        self.was_limiting = true;
    }

    pub(crate) fn was_limiting(&self) -> bool {
        self.was_limiting
    }

    pub(crate) fn on_acknowledged(&mut self, wire_bytes: u64, rtt_ns: Time, now: Time) {
        let period = PERIOD_MIN.max(rtt_ns.saturating_mul(PERIOD_RTTS));
        if now.saturating_sub(self.period_start) >= period {
            if self.was_limiting {
                // Acknowledgements arrive in bursts, so one period may only halve the window.
                self.bytes = (GAIN * self.acknowledged).max(self.bytes / 2);
            }
            *self = Self { bytes: self.bytes, period_start: now, ..Self::default() };
        }
        self.acknowledged += wire_bytes;
        self.bytes = self.bytes.max(GAIN * self.acknowledged);
    }
}

/// The window is this multiple of a period's bytes: half a second's worth, or eight RTTs' on a long path.
const GAIN: u64 = 2;
const PERIOD_MIN: Time = 250_000_000;
const PERIOD_RTTS: u64 = 4;
const INITIAL_BYTES_MIN: u64 = 4 * SLICE;
const INITIAL_BYTES_PER_MS2: u64 = 200;
/// At this RTT, each of sixteen lanes gets a slice, which keeps it in slow start until the first acknowledgements. A
/// longer RTT earns no more, because it may be the queue of a slow link that other senders fill.
const INITIAL_RTT_MS_MAX: u64 = 80;

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Time = 1_000_000;

    /// The window after `duration` on a path that is always limited by it or by `bytes_per_s`.
    fn window_after(
        window: &mut AckWindow,
        bytes_per_s: u64,
        rtt: Time,
        times: core::ops::Range<Time>,
    ) -> u64 {
        for now in times.step_by(rtt as usize) {
            window.on_limiting();
            window.on_acknowledged(window.bytes(rtt, 1).min(bytes_per_s * rtt / (1000 * MS)), rtt, now);
        }
        window.bytes(rtt, 1)
    }

    #[test]
    fn window_opens_within_a_few_rtts_and_follows_a_slow_path_down() {
        let mut window = AckWindow::default();
        assert!(window_after(&mut window, 1 << 30, 10 * MS, 0..40 * MS) > 8 << 20);
        assert_eq!(window_after(&mut window, 1_000_000, 10 * MS, 40 * MS..4000 * MS), 500_000);
    }

    #[test]
    fn queue_of_a_slow_link_does_not_open_the_first_window() {
        assert!(AckWindow::default().bytes(300 * MS, 1) <= 20 * SLICE);
    }
}
