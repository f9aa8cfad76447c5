//! One simulated TCP connection, with both ends: pacing, delayed ACKs, loss detection and the counters of `TCP_INFO`.
//! The link does not reorder, so a segment is lost once a later one is acknowledged. Times are in seconds.
use std::collections::VecDeque;

use dwcp_engine::Congestion;

use crate::ack::Ack;
use crate::congestion::Algorithm;

/// The payload of a segment.
pub(crate) const SEGMENT_BYTES: u64 = 1448;

/// Cumulative numbers of segments.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Counters {
    pub(crate) sent: u64,
    pub(crate) resent: u64,
    pub(crate) delivered: u64,
}

#[derive(Debug)]
pub(crate) struct Lane {
    algorithm: Algorithm,
    /// `SO_MAX_PACING_RATE`, in segments per second.
    pub(crate) rate_max: f64,
    /// The rate in force. Linux raises it only when it handles an ACK.
    pacing_rate: f64,
    next_send: f64,
    /// The transmissions that are neither acknowledged nor known to be lost. Each has a new number.
    flight: VecDeque<Transmission>,
    /// Lost segments that were not retransmitted yet.
    lost: u64,
    pub(crate) counters: Counters,
    pub(crate) srtt: f64,
    pub(crate) rtt_min: f64,
    pub(crate) latest_rtt: f64,
    /// When the last acknowledged segment was sent, and when its ACK arrived.
    last_acked: (f64, f64),
    /// The numbers of the transmissions whose ACKs end the current round and loss recovery.
    round_end: u64,
    recovery_end: u64,
    /// The most segments in flight during the last round and the current one.
    used_window: [f64; 2],
    is_app_limited: bool,
    /// When the retransmission timer expires, and how often it has expired without an ACK.
    timer: (f64, i32),
    receiver: Receiver,
}

#[derive(Debug, Clone, Copy)]
struct Transmission {
    at: f64,
    has_arrived: bool,
    /// The state of the lane at that time, for the delivery rate sample.
    delivered: u64,
    last_acked: (f64, f64),
    is_app_limited: bool,
}

#[derive(Debug, Default)]
struct Receiver {
    /// The number after that of the last transmission that has arrived.
    expected: u64,
    /// When the delayed ACK is due.
    ack_due: Option<f64>,
}

impl Lane {
    /// A lane whose handshake measured `rtt`, and that may send from the time `ready`.
    pub(crate) fn new(congestion: Congestion, rtt: f64, ready: f64) -> Self {
        Self {
            algorithm: Algorithm::new(congestion, INITIAL_WINDOW, rtt, rtt, ready),
            rate_max: f64::MAX,
            pacing_rate: INITIAL_WINDOW / rtt * 2.0,
            next_send: ready,
            flight: VecDeque::new(),
            lost: 0,
            counters: Counters::default(),
            srtt: rtt,
            rtt_min: rtt,
            latest_rtt: rtt,
            last_acked: (ready, ready),
            round_end: 0,
            recovery_end: 0,
            used_window: [0.0; 2],
            is_app_limited: false,
            timer: (f64::MAX, 0),
            receiver: Receiver::default(),
        }
    }

    pub(crate) fn restart(&mut self, congestion: Congestion, now: f64) {
        self.algorithm = Algorithm::new(congestion, self.algorithm.window(), self.srtt, self.rtt_min, now);
    }

    pub(crate) fn in_flight(&self) -> u64 {
        self.flight.len() as u64
    }

    /// The segments per second that the congestion window allows.
    pub(crate) fn window_rate(&self) -> f64 {
        self.algorithm.window() / self.srtt
    }

    pub(crate) fn set_rate_max(&mut self, rate: f64) {
        (self.rate_max, self.pacing_rate) = (rate, self.pacing_rate.min(rate));
    }

    /// Sends what pacing and the window allow, but at most `available` new segments, which it subtracts. Returns the
    /// numbers of the transmissions.
    pub(crate) fn send(&mut self, now: f64, tick: f64, available: &mut f64) -> std::ops::Range<u64> {
        let first = self.counters.sent;
        if now >= self.timer.0 && !self.flight.is_empty() {
            self.expire(now);
        }
        while self.next_send <= now {
            let rate = self.pacing_rate;
            let room = self.algorithm.window().min(WINDOW_MAX).floor() - self.flight.len() as f64;
            let wanted = self.lost as f64 + available.floor();
            self.is_app_limited = wanted < 1.0;
            let burst = self.burst_segments().min(room).min(wanted).floor();
            if burst < 1.0 {
                break;
            }
            let resent = self.lost.min(burst as u64);
            (self.lost, self.counters.resent) = (self.lost - resent, self.counters.resent + resent);
            *available -= burst - resent as f64;
            (0..burst as u64).for_each(|_| self.transmit(now));
            self.next_send = self.next_send.max(now - tick) + burst / rate;
        }
        first..self.counters.sent
    }

    /// Linux sends a millisecond's worth at a time, but at least two segments. On a short path it adds up to 64 KiB,
    /// which it halves for every 512 µs of RTT (`tcp_tso_autosize`).
    fn burst_segments(&self) -> f64 {
        let added = BURST_SEGMENTS_MAX.checked_shr((self.rtt_min / 512e-6) as u32).unwrap_or(0);
        (self.pacing_rate / 1e3 + f64::from(added)).clamp(2.0, BURST_SEGMENTS_MAX.into())
    }

    fn transmit(&mut self, now: f64) {
        if self.flight.is_empty() {
            self.last_acked = (now, now);
            self.arm_timer(now);
        }
        let Self { last_acked, is_app_limited, .. } = *self;
        let delivered = self.counters.delivered;
        self.flight.push_back(Transmission {
            at: now,
            has_arrived: false,
            delivered,
            last_acked,
            is_app_limited,
        });
        self.counters.sent += 1;
        self.used_window[1] = self.used_window[1].max(self.flight.len() as f64);
    }

    /// Handles the retransmission timer. The first expiry sends a tail loss probe (RFC 8985), whose ACK shows what was
    /// lost. A timeout that only a long delay caused is not modelled, because Linux undoes it.
    fn expire(&mut self, now: f64) {
        self.timer.1 += 1;
        self.arm_timer(now);
        self.transmit(now);
    }

    fn arm_timer(&mut self, now: f64) {
        let probe = (2.0 * self.srtt + DELAYED_ACK) * 2_f64.powi(self.timer.1);
        // Linux sends only one probe, and none during loss recovery. The lane then waits for the retransmission timeout.
        let is_recovering = self.counters.sent - self.in_flight() < self.recovery_end;
        let may_probe = self.timer.1 == 0 && !is_recovering;
        self.timer.0 = now + if may_probe { probe } else { probe.max(self.srtt + RTO_MIN) };
    }

    /// Handles a transmission at the receiver. Returns the ACK that it sends at once, if any.
    pub(crate) fn receive(&mut self, number: u64, now: f64) -> Option<u64> {
        let index = number.checked_sub(self.counters.sent - self.in_flight())?;
        self.flight[index as usize].has_arrived = true;
        let follows_gap = std::mem::replace(&mut self.receiver.expected, number + 1) != number;
        let is_due = self.receiver.ack_due.is_some() || follows_gap || number < QUICK_ACKS;
        self.receiver.ack_due = (!is_due).then_some(now + DELAYED_ACK);
        is_due.then_some(number + 1)
    }

    /// Returns the delayed ACK if it is due.
    pub(crate) fn poll_ack(&mut self, now: f64) -> Option<u64> {
        self.receiver.ack_due.take_if(|due| *due <= now).map(|_| self.receiver.expected)
    }

    /// Handles the ACK of all transmissions below `end`.
    pub(crate) fn acknowledge(&mut self, end: u64, now: f64) {
        let first = self.counters.sent - self.in_flight();
        let ended = end.saturating_sub(first);
        let Some(&newest) = ended.checked_sub(1).and_then(|index| self.flight.get(index as usize)) else {
            return;
        };
        let acked = self.flight.drain(..ended as usize).filter(|sent| sent.has_arrived).count() as u64;
        self.lost += ended - acked;
        self.counters.delivered += acked;
        if acked < ended && end > self.recovery_end {
            self.recovery_end = self.counters.sent;
            if self.timer.1 > 1 { self.algorithm.on_timeout() } else { self.algorithm.on_loss() }
        }
        self.latest_rtt = now - newest.at;
        self.srtt += (self.latest_rtt - self.srtt) / 8.0;
        self.rtt_min = self.rtt_min.min(self.latest_rtt);
        self.last_acked = (newest.at, now);
        self.timer.1 = 0;
        self.arm_timer(now);
        let starts_round = end > self.round_end;
        if starts_round {
            self.round_end = self.counters.sent;
            self.used_window = [self.used_window[1], 0.0];
        }
        let elapsed = (newest.at - newest.last_acked.0).max(now - newest.last_acked.1);
        self.algorithm.on_ack(&Ack {
            now,
            acked: acked as f64,
            rtt: self.latest_rtt,
            rate: (self.counters.delivered - newest.delivered) as f64 / elapsed,
            in_flight: (self.in_flight() + ended) as f64,
            starts_round,
            is_recovering: end <= self.recovery_end,
            is_app_limited: newest.is_app_limited,
            used_window: self.used_window[0].max(self.used_window[1]),
        });
        self.pacing_rate = self.algorithm.pacing_rate(self.srtt).min(self.rate_max);
    }
}

const INITIAL_WINDOW: f64 = 10.0;
/// The segments that the default limit of a send buffer, 4 MiB, lets a lane have in flight.
const WINDOW_MAX: f64 = 2_100.0;
const DELAYED_ACK: f64 = 0.04;
const RTO_MIN: f64 = 0.2;
const BURST_SEGMENTS_MAX: u32 = 45;
const QUICK_ACKS: u64 = 16;
