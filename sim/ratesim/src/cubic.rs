//! A model of CUBIC (RFC 9438) with the delay signal of HyStart, and with Linux's limits on a window that is not used.
use crate::ack::Ack;

#[derive(Debug)]
pub(crate) struct Cubic {
    pub(crate) window: f64,
    threshold: f64,
    /// The window at the last loss; 0 before the first.
    window_max: f64,
    epoch: Option<Epoch>,
    rtt_min: f64,
    /// The lowest RTT of this round, and the number of its samples.
    round_rtt: (f64, u32),
}

/// A period of congestion avoidance.
#[derive(Debug, Clone, Copy)]
struct Epoch {
    start: f64,
    plateau: f64,
    /// The time from the start to the plateau.
    rise: f64,
    reno_window: f64,
}

impl Cubic {
    pub(crate) const fn new(window: f64) -> Self {
        Self {
            window,
            threshold: f64::MAX,
            window_max: 0.0,
            epoch: None,
            rtt_min: f64::MAX,
            round_rtt: (0.0, 0),
        }
    }

    pub(crate) fn pacing_rate(&self, srtt: f64) -> f64 {
        self.window / srtt * if self.window < self.threshold / 2.0 { 2.0 } else { 1.2 }
    }

    pub(crate) fn on_ack(&mut self, ack: &Ack) {
        self.rtt_min = self.rtt_min.min(ack.rtt);
        if ack.is_recovering {
            return;
        }
        if self.window < self.threshold {
            self.slow_start(ack);
        } else if ack.used_window + 1.0 >= self.window.floor() {
            self.avoid_congestion(ack);
        }
    }

    fn slow_start(&mut self, ack: &Ack) {
        let (least, samples) = if ack.starts_round { (f64::MAX, 0) } else { self.round_rtt };
        self.round_rtt = (least.min(ack.rtt), samples + 1);
        let is_delayed = self.round_rtt.0 > self.rtt_min + (self.rtt_min / 8.0).clamp(0.004, 0.016);
        if self.window >= HYSTART_WINDOW_MIN && samples >= HYSTART_SAMPLES && is_delayed {
            self.threshold = self.window;
        } else if self.window < 2.0 * ack.used_window {
            self.window += ack.acked;
        }
    }

    fn avoid_congestion(&mut self, ack: &Ack) {
        let epoch = self.epoch.get_or_insert(Epoch {
            start: ack.now,
            plateau: self.window_max.max(self.window),
            rise: ((self.window_max - self.window).max(0.0) / SCALE).cbrt(),
            reno_window: self.window,
        });
        epoch.reno_window += 3.0 * (1.0 - BETA) / (1.0 + BETA) * ack.acked / self.window;
        let cubic = epoch.plateau + SCALE * (ack.now + self.rtt_min - epoch.start - epoch.rise).powi(3);
        // Before its first loss, Linux grows the window by at least 5 % per RTT.
        let least = self.window * if self.window_max == 0.0 { 1.05 } else { 1.0 };
        let target = cubic.max(epoch.reno_window).clamp(least, self.window * 1.5);
        self.window += (target - self.window) / self.window * ack.acked;
    }

    pub(crate) fn on_loss(&mut self) {
        // A flow whose window has shrunk since the last loss releases bandwidth (fast convergence).
        let kept = if self.window < self.window_max { (1.0 + BETA) / 2.0 } else { 1.0 };
        self.window_max = self.window * kept;
        self.window = (self.window * BETA).max(2.0);
        (self.threshold, self.epoch) = (self.window, None);
    }

    pub(crate) fn on_timeout(&mut self) {
        *self = Self { threshold: (self.window * BETA).max(2.0), ..Self::new(1.0) };
    }
}

const BETA: f64 = 0.7;
const SCALE: f64 = 0.4;
const HYSTART_WINDOW_MIN: f64 = 16.0;
const HYSTART_SAMPLES: u32 = 8;
