//! A model of BBR version 1 (draft-cardwell-iccrg-bbr-congestion-control-00), with Linux's allowance for aggregated ACKs.
//! It omits the detection of policers and packet conservation.
use crate::ack::Ack;

#[derive(Debug)]
pub(crate) struct Bbr {
    pub(crate) window: f64,
    pub(crate) pacing_rate: f64,
    state: State,
    round: usize,
    /// The highest delivery rate, and the most segments acknowledged ahead of it, in each of the last rounds.
    rates: [f64; ROUNDS],
    extra_acked: [f64; ROUNDS],
    /// The start of the current burst of ACKs, and its segments.
    burst: (f64, f64),
    rtt_min: f64,
    rtt_min_at: f64,
    /// The rate at which startup last grew, and the rounds since.
    plateau: (f64, u32),
    /// The window to restore after ProbeRTT or a timeout.
    saved_window: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Startup,
    Drain,
    ProbeBandwidth { phase: usize, since: f64 },
    ProbeRtt { until: Option<f64> },
}

impl Bbr {
    pub(crate) fn new(window: f64, srtt: f64, rtt_min: f64, now: f64) -> Self {
        Self {
            window,
            pacing_rate: HIGH_GAIN * window / srtt,
            state: State::Startup,
            round: 0,
            rates: [0.0; ROUNDS],
            extra_acked: [0.0; ROUNDS],
            burst: (now, 0.0),
            rtt_min,
            rtt_min_at: now,
            plateau: (0.0, 0),
            saved_window: 0.0,
        }
    }

    pub(crate) fn on_ack(&mut self, ack: &Ack) {
        let rate = self.update_model(ack);
        self.state = self.next_state(ack, rate);
        let (pacing_gain, window_gain) = match self.state {
            State::Startup => (HIGH_GAIN, HIGH_GAIN),
            State::Drain => (1.0 / HIGH_GAIN, HIGH_GAIN),
            State::ProbeBandwidth { phase, .. } => (GAINS[phase], 2.0),
            State::ProbeRtt { .. } => (1.0, 1.0),
        };
        let is_starting = self.state == State::Startup;
        let pacing_rate = rate * pacing_gain * 0.99;
        self.pacing_rate = if is_starting { self.pacing_rate.max(pacing_rate) } else { pacing_rate };
        let extra = if is_starting { 0.0 } else { highest(&self.extra_acked).min(rate * 0.1) };
        let target = self.budget(rate, window_gain) + extra;
        self.window = match self.state {
            State::ProbeRtt { .. } => WINDOW_MIN,
            State::Startup if self.window >= target => self.window,
            State::Startup => self.window + ack.acked,
            State::Drain | State::ProbeBandwidth { .. } => {
                (self.window.max(std::mem::take(&mut self.saved_window)) + ack.acked).min(target)
            }
        };
    }

    pub(crate) fn on_timeout(&mut self) {
        self.saved_window = self.saved_window.max(self.window);
        self.window = 1.0;
    }

    /// Returns the estimated bottleneck rate.
    fn update_model(&mut self, ack: &Ack) -> f64 {
        let is_limited = ack.is_app_limited || matches!(self.state, State::ProbeRtt { .. });
        if ack.starts_round && !is_limited {
            self.round += 1;
            (self.rates[self.round % ROUNDS], self.extra_acked[self.round % ROUNDS]) = (0.0, 0.0);
        }
        let slot = self.round % ROUNDS;
        self.rates[slot] = self.rates[slot].max(ack.rate);
        let rate = highest(&self.rates);
        if self.burst.1 <= rate * (ack.now - self.burst.0) {
            self.burst = (ack.now, 0.0);
        }
        self.burst.1 += ack.acked;
        let ahead = self.burst.1 - rate * (ack.now - self.burst.0);
        self.extra_acked[slot] = self.extra_acked[slot].max(ahead.min(self.window));
        if ack.starts_round && !is_limited && self.plateau.1 < PLATEAU_ROUNDS {
            let (level, rounds) = self.plateau;
            self.plateau = if rate >= level * 1.25 { (rate, 0) } else { (level, rounds + 1) };
        }
        rate
    }

    fn next_state(&mut self, ack: &Ack, rate: f64) -> State {
        let has_expired = ack.now > self.rtt_min_at + RTT_MIN_WINDOW;
        if ack.rtt < self.rtt_min || has_expired {
            (self.rtt_min, self.rtt_min_at) = (ack.rtt, ack.now);
        }
        // Lanes start their cycles in different phases.
        let probing = State::ProbeBandwidth { phase: 2 + (ack.now * 1e6) as usize % 6, since: ack.now };
        let is_drained = ack.in_flight <= self.budget(rate, 1.0);
        match self.state {
            State::ProbeRtt { until: None } if ack.in_flight <= WINDOW_MIN => {
                State::ProbeRtt { until: Some(ack.now + self.rtt_min.max(0.2)) }
            }
            State::ProbeRtt { until: Some(until) } if ack.now > until => {
                self.rtt_min_at = ack.now;
                probing
            }
            State::ProbeRtt { .. } => self.state,
            _ if has_expired => {
                self.saved_window = self.window;
                State::ProbeRtt { until: None }
            }
            State::Startup if self.plateau.1 >= PLATEAU_ROUNDS => State::Drain,
            State::Drain if is_drained => probing,
            State::ProbeBandwidth { phase, since } => {
                let is_over = ack.now - since > self.rtt_min;
                let advances = match phase {
                    0 => is_over && (ack.is_recovering || ack.in_flight >= self.budget(rate, GAINS[0])),
                    1 => is_over || is_drained,
                    _ => is_over,
                };
                let next = State::ProbeBandwidth { phase: (phase + 1) % GAINS.len(), since: ack.now };
                if advances { next } else { self.state }
            }
            State::Startup | State::Drain => self.state,
        }
    }

    /// A multiple of the bandwidth-delay product, plus three bursts.
    fn budget(&self, rate: f64, gain: f64) -> f64 {
        let burst = if self.pacing_rate < 100.0 { 1.0 } else { (self.pacing_rate / 1e3).clamp(2.0, 45.0) };
        (rate * self.rtt_min * gain).ceil() + 3.0 * burst.floor()
    }
}

fn highest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

const HIGH_GAIN: f64 = 2.885;
const GAINS: [f64; 8] = [1.25, 0.75, 1.0, 1.0, 1.0, 1.0, 1.0, 1.0];
const ROUNDS: usize = 10;
const PLATEAU_ROUNDS: u32 = 3;
const RTT_MIN_WINDOW: f64 = 10.0;
const WINDOW_MIN: f64 = 4.0;
