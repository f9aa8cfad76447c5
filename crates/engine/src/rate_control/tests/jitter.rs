//! Tests the rate controller on links with jitter, in steps of one millisecond. Packets are not reordered, RTT samples
//! are late and smoothed like the kernel's, and some links have outages of a few RTTs.
use alloc::{collections::VecDeque, format};

use crate::rate_control::*;

#[derive(Debug, Clone, Copy)]
enum Kind {
    /// The delay moves linearly between random values.
    Slow,
    /// Each packet has a random delay.
    Quick,
    /// The delay changes every 20 ms, like a radio schedule.
    Slots,
    /// The delay changes every RTT, and is usually near the mean.
    Rounds,
}

struct Link {
    /// In bytes per second.
    capacity: f64,
    /// In seconds, like all times below.
    rtt: f64,
    /// The maximum added delay.
    jitter: f64,
    kind: Kind,
    loss: f64,
    has_gaps: bool,
    random: u64,
    /// The time and value of the next delay. `previous` holds the one before.
    next: (f64, f64),
    previous: (f64, f64),
    /// The end of the current outage. `gap_begins` is the start of the next one.
    gap_ends: f64,
    gap_begins: f64,
}

impl Link {
    fn next_random(&mut self) -> f64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 40) as f64 / f64::from(1u32 << 24)
    }

    /// The delay added to a packet that is sent now.
    fn delay(&mut self, now: f64) -> f64 {
        if self.has_gaps && now > self.gap_begins {
            self.gap_begins = now + (1.0 + 2.0 * self.next_random()) * 50.0 * self.rtt.max(0.04);
            self.gap_ends = now + (2.0 + 3.0 * self.next_random()) * self.rtt;
        }
        self.swing(now).max(self.gap_ends - now)
    }

    fn swing(&mut self, now: f64) -> f64 {
        let step = match self.kind {
            Kind::Slow => (2.0 * self.jitter).max(0.01),
            Kind::Quick => 0.0,
            Kind::Slots => 0.02,
            Kind::Rounds => self.rtt,
        };
        if now >= self.next.0 {
            let draws = if matches!(self.kind, Kind::Rounds) { 6 } else { 1 };
            let drawn = (0..draws).map(|_| self.next_random()).sum::<f64>() / f64::from(draws);
            self.previous = self.next;
            self.next = (now + step, drawn * self.jitter);
        }
        match self.kind {
            Kind::Slow => {
                let share = 1.0 - (self.next.0 - now) / step;
                self.previous.1 + (self.next.1 - self.previous.1) * share
            }
            Kind::Quick | Kind::Slots | Kind::Rounds => self.next.1,
        }
    }
}

struct Run {
    control: RateController,
    link: Link,
    now: f64,
    /// The rate at which the lanes' own congestion control would send.
    own: f64,
    queue_bytes: f64,
    /// Data in flight: the time of its ACK, its size and its RTT.
    in_flight: VecDeque<(f64, f64, f64)>,
    smoothed_rtt: f64,
    delivered: f64,
    sent: f64,
    resent: f64,
    /// Sum of the queueing delays of all steps, in seconds.
    queued: f64,
    steps: f64,
}

/// In seconds.
const STEP: f64 = 0.001;

impl Run {
    fn new(link: Link) -> Self {
        Self {
            control: RateController::default(),
            now: 0.0,
            own: 16.0 * 14_600.0 / link.rtt,
            queue_bytes: 0.0,
            in_flight: VecDeque::new(),
            smoothed_rtt: link.rtt,
            delivered: 0.0,
            sent: 0.0,
            resent: 0.0,
            queued: 0.0,
            steps: 0.0,
            link,
        }
    }

    /// Simulates one sample interval.
    fn advance(&mut self) {
        let interval_ns = self.control.interval_ns().max(1_000_000);
        let end = self.now + interval_ns as f64 / 1e9;
        let allowed = self.control.decision().rate_bytes_per_s.map_or(f64::MAX, |rate| rate as f64);
        let (mut delivered, mut sent, mut lost) = (0.0, 0.0, 0.0);
        while self.now < end {
            let bytes = self.own.min(allowed) * STEP;
            sent += bytes;
            lost += self.send(bytes);
            delivered += self.receive_acks();
        }
        self.delivered += delivered;
        (self.sent, self.resent) = (self.sent + sent, self.resent + lost);
        self.own =
            (self.own * (1.0 + interval_ns as f64 / 1e9 / self.link.rtt)).min(20.0 * self.link.capacity);
        self.control.handle(&PathSample {
            interval_ns,
            delivered_bytes: delivered as u64,
            sent_bytes: sent as u64,
            resent_bytes: lost as u64,
            rtt_ns: (self.smoothed_rtt * 1e9) as Time,
            rtt_min_ns: (self.link.rtt * 1e9) as Time,
            demand: Demand::Backlogged,
        });
    }

    /// Advances the lanes and the bottleneck by one step, and returns the lost bytes.
    fn send(&mut self, bytes: f64) -> f64 {
        self.now += STEP;
        let lost = bytes * self.link.loss;
        self.queue_bytes += bytes - lost;
        let carried = self.queue_bytes.min(self.link.capacity * STEP);
        self.queue_bytes -= carried;
        let over = (self.queue_bytes - self.link.capacity * self.link.rtt).max(0.0);
        self.queue_bytes -= over;
        let queued = self.queue_bytes / self.link.capacity;
        (self.queued, self.steps) = (self.queued + queued, self.steps + 1.0);
        let due = self.now + self.link.rtt + self.link.delay(self.now);
        let due = self.in_flight.back().map_or(due, |before| due.max(before.0));
        self.in_flight.push_back((due, carried, queued + due - self.now));
        lost + over
    }

    /// Returns the newly acknowledged bytes. Each of 16 lanes gets an ACK for every second segment, and smooths its RTT
    /// with a gain of 1/8.
    fn receive_acks(&mut self) -> f64 {
        let mut acked = 0.0;
        while let Some((_, bytes, rtt)) = self.in_flight.pop_front_if(|(due, ..)| *due <= self.now) {
            acked += bytes;
            let each = bytes / 1448.0 / 2.0 / 16.0;
            self.smoothed_rtt += (rtt - self.smoothed_rtt) * (1.0 - 0.875f64.powf(each));
        }
        acked
    }

    /// Runs for `seconds`. Returns the link utilization, the mean queueing delay in RTTs, and the loss ratio.
    fn watch(&mut self, seconds: f64) -> (f64, f64, f64) {
        let begun = self.now;
        (self.delivered, self.queued, self.steps) = (0.0, 0.0, 0.0);
        (self.sent, self.resent) = (0.0, 0.0);
        while self.now < begun + seconds {
            self.advance();
        }
        let share = self.delivered / (self.now - begun) / self.link.capacity;
        (share, self.queued / self.steps / self.link.rtt, self.resent / self.sent)
    }
}

/// A controller that treats all delay as a queue reaches only 0.91, 0.74 and 0.56 at a jitter of 0.25, 0.5 and 1 RTT.
#[test]
fn links_with_jitter_are_filled() {
    for (part, expected) in [(0.1, 0.98), (0.25, 0.97), (0.5, 0.96), (1.0, 0.92)] {
        let (mut shares, mut queues, mut runs) = (0.0, 0.0, 0.0);
        for kind in [Kind::Slow, Kind::Quick, Kind::Slots, Kind::Rounds] {
            for (capacity, rtt) in [(12.5e6, 0.03), (125e6, 0.1), (2.5e6, 0.06), (2.5e6, 0.3)] {
                for (loss, has_gaps) in [(0.0, false), (0.0, true), (0.005, false), (0.005, true)] {
                    let (share, queue, lost) = filled(capacity, rtt, part, kind, loss, has_gaps);
                    // The simulated lanes have no window, so they keep sending during an outage.
                    let most = if has_gaps { 0.1 } else { 0.02 };
                    let name = format!("{kind:?} {part} {capacity} {rtt} {loss} {has_gaps}");
                    assert!(
                        share > 0.4 && queue < 1.0 && lost < loss + most,
                        "{name}: {share} {queue} {lost}"
                    );
                    (shares, queues, runs) = (shares + share, queues + queue, runs + 1.0);
                }
            }
        }
        let (share, queue) = (shares / runs, queues / runs);
        assert!(share > expected && queue < 0.35, "{part}: {share} {queue}");
    }
}

fn filled(capacity: f64, rtt: f64, part: f64, kind: Kind, loss: f64, has_gaps: bool) -> (f64, f64, f64) {
    let link = Link {
        capacity,
        rtt,
        jitter: part * rtt,
        kind,
        loss,
        has_gaps,
        random: 7,
        next: (0.0, 0.0),
        previous: (0.0, 0.0),
        gap_ends: 0.0,
        gap_begins: 2.0,
    };
    let mut run = Run::new(link);
    run.watch(5.0);
    run.watch(20.0)
}
