//! Tests the rate controller in virtual time, on a bottleneck with a buffer and lanes that double their rate until they
//! are paced.
mod cross_traffic;
mod jitter;
mod very_long_path;

use alloc::format;

use super::*;

#[derive(Default)]
struct Link {
    capacity: f64,
    rtt_ns: Time,
    buffer_bytes: f64,
    loss: f64,
    queue_bytes: f64,
    /// Number of lanes that share the rate. Slow lanes delay ACKs by up to 40 ms; 0 disables this.
    lanes: f64,
    /// The extra delay that slow handshakes have left in the kernel's smoothed RTT.
    remembered_ns: f64,
    /// Queueing delay caused by other flows.
    others_ns: f64,
    /// The smoothed delay of the last sample.
    smoothed_ns: f64,
    /// Samples are smoothed and one RTT old, like the kernel's.
    is_late: bool,
}

impl Link {
    fn acknowledgement_ns(&self, rate: f64) -> f64 {
        if self.lanes == 0.0 { 0.0 } else { (1448.0 * self.lanes / rate * 1e9).min(40e6) }
    }
}

struct Run {
    control: RateController,
    link: Link,
    /// The rate at which the lanes' own congestion control would send.
    own: f64,
    sent: f64,
    delivered: f64,
    resent: f64,
    queue_most_ns: f64,
    queue_sum_ns: f64,
    intervals: f64,
}

impl Run {
    fn new(capacity: f64, rtt_ms: u64, loss: f64) -> Self {
        let rtt_ns = rtt_ms * 1_000_000;
        let buffer_bytes = capacity * rtt_ns as f64 / 1e9;
        let link = Link { capacity, rtt_ns, buffer_bytes, loss, ..Link::default() };
        let own = 400_000.0 / (rtt_ns as f64 / 1e9);
        let control = RateController::default();
        Self {
            control,
            link,
            own,
            sent: 0.0,
            delivered: 0.0,
            resent: 0.0,
            queue_most_ns: 0.0,
            queue_sum_ns: 0.0,
            intervals: 0.0,
        }
    }

    fn reset_stats(&mut self) {
        (self.sent, self.delivered, self.resent) = (0.0, 0.0, 0.0);
        (self.queue_most_ns, self.queue_sum_ns, self.intervals) = (0.0, 0.0, 0.0);
    }

    /// Simulates one interval. Data that the bottleneck cannot carry is queued or dropped.
    fn advance(&mut self, demand: f64) -> f64 {
        let interval_ns = self.control.interval_ns();
        let seconds = interval_ns as f64 / 1e9;
        let cap = self.control.decision().rate_bytes_per_s.map_or(f64::MAX, |rate| rate as f64);
        let rate = self.own.min(cap).min(demand);
        let sent = rate * seconds;
        let lost = sent * self.link.loss;
        self.link.queue_bytes += sent - lost;
        let carried = self.link.queue_bytes.min(self.link.capacity * seconds);
        self.link.queue_bytes -= carried;
        let dropped = (self.link.queue_bytes - self.link.buffer_bytes).max(0.0);
        self.link.queue_bytes -= dropped;
        let queue_delay_ns = self.link.queue_bytes / self.link.capacity * 1e9;
        let other_ns = self.link.acknowledgement_ns(rate) + self.link.remembered_ns + self.link.others_ns;
        let before_ns = self.link.smoothed_ns;
        self.link.smoothed_ns += (queue_delay_ns + other_ns - before_ns) * 0.7;
        let seen_ns = if self.link.is_late { before_ns } else { queue_delay_ns + other_ns };
        self.link.remembered_ns *= 0.7;
        self.sent += sent;
        self.delivered += carried;
        self.resent += lost + dropped;
        self.queue_most_ns = self.queue_most_ns.max(queue_delay_ns);
        self.queue_sum_ns += queue_delay_ns;
        self.intervals += 1.0;
        let doublings = interval_ns as f64 / self.link.rtt_ns as f64;
        self.own = (self.own * (1.0 + doublings)).min(20.0 * self.link.capacity);
        self.control.set_busy_lanes(self.link.lanes as u16);
        self.control.handle(&PathSample {
            interval_ns,
            delivered_bytes: carried as u64,
            sent_bytes: sent as u64,
            resent_bytes: (lost + dropped) as u64,
            rtt_ns: self.link.rtt_ns + seen_ns as Time,
            rtt_min_ns: self.link.rtt_ns,
            demand: if rate < demand { Demand::Backlogged } else { Demand::AppLimited },
        });
        seconds
    }

    fn run(&mut self, seconds: f64, demand: f64) {
        let mut at = 0.0;
        while at < seconds {
            at += self.advance(demand);
        }
    }

    fn share(&self, seconds: f64) -> f64 {
        self.delivered / seconds / self.link.capacity
    }
}

#[test]
fn fills_the_link_without_a_queue_or_retransmissions() {
    for (capacity, rtt_ms, loss) in
        [(125e6, 20, 0.0), (125e6, 100, 0.0), (125e6, 100, 0.001), (125e6, 100, 0.01), (12.5e6, 200, 0.02)]
    {
        let mut run = Run::new(capacity, rtt_ms, loss);
        run.run(4.0, f64::MAX);
        run.reset_stats();
        run.run(10.0, f64::MAX);
        let name = format!("{capacity} {rtt_ms} {loss}");
        assert!(run.share(10.0) > 0.97, "{name}: {}", run.share(10.0));
        assert!(run.resent / run.sent < loss + 0.01, "{name}: {}", run.resent / run.sent);
        let queue_limit_ns = (run.link.rtt_ns / 4).max(6_000_000) as f64;
        assert!(run.queue_most_ns < queue_limit_ns, "{name}: {} ns", run.queue_most_ns);
        let mean_ns = run.queue_sum_ns / run.intervals;
        assert!(mean_ns < (run.link.rtt_ns / 6).max(4_000_000) as f64, "{name}: {mean_ns} ns");
    }
}

#[test]
fn delayed_acks_are_not_mistaken_for_a_queue() {
    for (capacity, lanes) in [(12.5e6, 16.0), (1.25e6, 4.0), (1.25e6, 16.0)] {
        let mut run = Run::new(capacity, 80, 0.0);
        (run.link.lanes, run.link.is_late) = (lanes, true);
        // Simulate a startup that ended too early, at a sixth of the capacity.
        run.own = capacity / 6.0;
        run.run(0.5, f64::MAX);
        run.control.phase = Phase::Steady;
        (run.control.rate, run.control.bottleneck_rate) = (capacity / 6.0, capacity / 6.0);
        run.own = 2.0 * capacity;
        run.run(6.0, f64::MAX);
        run.reset_stats();
        run.run(20.0, f64::MAX);
        let name = format!("{capacity} {lanes}");
        assert!(run.share(20.0) > 0.93, "{name}: {}", run.share(20.0));
        assert!(run.queue_most_ns < 45e6, "{name}: {}", run.queue_most_ns);
    }
}

/// Sixteen lanes still have chunks from startup, and the delay of their ACKs grows with every cut.
#[test]
fn a_slow_path_stays_full_and_drops_to_few_lanes() {
    for (capacity, rtt_ms, lanes_max) in [(0.9e6, 7, 3), (2.2e6, 20, 8), (2.2e6, 115, 10)] {
        let mut run = Run::new(capacity, rtt_ms, 0.0);
        (run.link.lanes, run.link.is_late, run.link.buffer_bytes) = (16.0, true, 200_000.0);
        run.run(8.0, f64::MAX);
        let lanes = run.control.decision().lanes.expect("the path is long");
        assert!(
            run.share(8.0) > 0.95 && lanes <= lanes_max,
            "{capacity} {rtt_ms}: {} {lanes}",
            run.share(8.0)
        );
    }
}

/// A sender that had a third of a slow link gets the rest when the other senders are capped.
#[test]
fn a_slow_path_takes_up_freed_capacity_within_seconds() {
    let mut run = Run::new(1e6, 40, 0.0);
    (run.link.lanes, run.link.is_late, run.link.buffer_bytes) = (2.0, true, 200_000.0);
    // This is the state after a startup into the queue of the other senders.
    run.control.set_initial_rtt(run.link.rtt_ns);
    (run.control.phase, run.control.deepest_queue_ns) = (Phase::Steady, 200_000_000);
    (run.control.rate, run.control.bottleneck_rate) = (0.3e6, 0.3e6);
    run.own = 2e6;
    run.run(3.0, f64::MAX);
    assert!(run.share(3.0) > 0.5, "{}", run.share(3.0));
}

/// The driver sizes the lanes' queues by any rate that has another reason.
#[test]
fn the_limit_of_a_resumed_startup_is_not_a_measured_rate() {
    let mut run = Run::new(1e6, 40, 0.0);
    while run.control.phase == Phase::Starting {
        run.advance(f64::MAX);
    }
    assert!(run.control.resume_startup());
    assert_eq!(run.control.reason(), Reason::Startup);
}

/// On a radio link, the delay is above its minimum from the first sample on.
#[test]
fn startup_outlasts_a_pause_that_the_inflight_limit_causes() {
    let phase_after_pause = |is_inflight_limited, others_ns, rate| {
        let mut run = Run::new(12.5e6, 40, 0.0);
        run.link.others_ns = others_ns;
        for _ in 0..6 {
            run.own = rate;
            if is_inflight_limited {
                run.control.on_inflight_limited();
            }
            run.advance(f64::MAX);
        }
        run.control.phase
    };
    assert_eq!(phase_after_pause(true, 15e6, 2e6), Phase::Starting);
    assert_eq!(phase_after_pause(false, 15e6, 2e6), Phase::Steady);
    // A slow link is full although the limit keeps lanes idle.
    assert_eq!(phase_after_pause(true, 40e6, 2e6), Phase::Steady);
    assert_eq!(phase_after_pause(true, 15e6, 1e6), Phase::Steady);
}

/// At 4 Mbit/s, one RTT of 10 ms carries only three segments.
#[test]
fn a_sample_of_a_slow_path_covers_many_segments() {
    for (capacity, least_ms, most_ms) in [(0.5e6, 110, 150), (12.5e6, 40, 40)] {
        let mut run = Run::new(capacity, 10, 0.0);
        run.link.buffer_bytes = 200_000.0;
        run.run(8.0, f64::MAX);
        let interval_ms = run.control.interval_ns() / 1_000_000;
        assert!((least_ms..=most_ms).contains(&interval_ms), "{capacity}: {interval_ms} ms");
        assert!(run.share(8.0) > 0.95, "{capacity}: {}", run.share(8.0));
    }
}

/// The lanes' send buffers hold 3 MB each, or 1.2 MB of progress per RTT with loss.
#[test]
fn lanes_are_added_during_startup_if_their_buffers_cannot_fill_the_path() {
    for (loss, window_bytes) in [(0.0, 3e6), (0.005, 1.2e6)] {
        let mut run = Run::new(125e6, 600, loss);
        for _ in 0..24 {
            let lanes = run.control.decision().lanes.map_or(16.0, f64::from);
            run.own = run.own.min(lanes * window_bytes / 0.6);
            run.advance(f64::MAX);
        }
        let lanes = run.control.decision().lanes.map_or(0.0, f64::from);
        assert!(lanes * window_bytes / 0.6 > 125e6, "{loss}: {lanes} lanes");
    }
}

/// A random drop in delay must not be mistaken for a draining queue, or each cut would lower the rate further.
#[test]
fn jitter_does_not_lower_the_rate() {
    let (mut random, mut shares) = (1u64, 0.0);
    for _ in 0..40 {
        let (mut run, mut seconds) = (Run::new(12.5e6, 30, 0.0), 0.0);
        run.link.is_late = true;
        while seconds < 20.0 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            run.link.others_ns = 10e6 + 20e6 * (random >> 40) as f64 / f64::from(1u32 << 24);
            seconds += run.advance(f64::MAX);
        }
        shares += run.share(seconds);
    }
    assert!(shares / 40.0 > 0.93, "{}", shares / 40.0);
}

#[test]
fn any_link_is_filled() {
    for capacity in [1.25e6, 12.5e6, 125e6, 1.25e9] {
        for (rtt_ms, loss, lanes, others_ns) in [
            (8, 0.0, 0.0, 0.0),
            (30, 0.0, 16.0, 0.0),
            (100, 0.01, 4.0, 0.0),
            (100, 0.0, 0.0, 40e6),
            (300, 0.02, 16.0, 0.0),
        ] {
            let mut run = Run::new(capacity, rtt_ms, loss);
            (run.link.lanes, run.link.others_ns, run.link.is_late) = (lanes, others_ns, true);
            run.run(15.0, f64::MAX);
            run.reset_stats();
            run.run(20.0, f64::MAX);
            let name = format!("{capacity} {rtt_ms} {loss} {lanes} {others_ns}");
            assert!(run.share(20.0) > 0.93, "{name}: {}", run.share(20.0));
            assert!(run.resent / run.sent < loss + 0.02, "{name}: {}", run.resent / run.sent);
        }
    }
}

/// Without competing flows, every fairness policy fills the link.
#[test]
fn every_policy_fills_an_uncontended_link() {
    for fairness in [Fairness::Background, Fairness::Aggressive] {
        for capacity in [1.25e6, 12.5e6, 125e6, 1.25e9] {
            for (rtt_ms, loss, lanes) in [(8, 0.0, 0.0), (30, 0.0, 16.0), (100, 0.01, 4.0), (300, 0.02, 16.0)]
            {
                let mut run = Run::new(capacity, rtt_ms, loss);
                (run.link.lanes, run.link.is_late) = (lanes, true);
                run.control.set_fairness(fairness);
                run.run(15.0, f64::MAX);
                run.reset_stats();
                run.run(20.0, f64::MAX);
                let name = format!("{fairness:?} {capacity} {rtt_ms} {loss} {lanes}");
                assert!(run.share(20.0) > 0.85, "{name}: {}", run.share(20.0));
                assert!(run.resent / run.sent < loss + 0.02, "{name}: {}", run.resent / run.sent);
            }
        }
    }
}

#[test]
fn very_slow_links_rely_on_tcp_congestion_control() {
    let mut run = Run::new(125e3, 80, 0.0);
    (run.link.lanes, run.link.is_late) = (4.0, true);
    run.run(30.0, f64::MAX);
    assert_eq!(run.control.decision().rate_bytes_per_s, Some(RATE_MIN_BYTES_PER_S));
}

#[test]
fn slow_handshakes_do_not_end_startup() {
    let mut run = Run::new(12.5e6, 80, 0.0);
    (run.link.remembered_ns, run.link.is_late) = (60e6, true);
    run.run(1.0, f64::MAX);
    run.reset_stats();
    run.run(3.0, f64::MAX);
    assert!(run.share(3.0) > 0.95, "{}", run.share(3.0));
    assert!(run.resent == 0.0, "{}", run.resent);
}

#[test]
fn follows_a_link_that_changes() {
    let mut run = Run::new(125e6, 50, 0.0);
    run.run(5.0, f64::MAX);
    run.link.capacity = 25e6;
    run.run(6.0, f64::MAX);
    run.reset_stats();
    run.run(5.0, f64::MAX);
    assert!(
        run.share(5.0) > 0.95 && run.queue_most_ns < 30_000_000.0,
        "{} {}",
        run.share(5.0),
        run.queue_most_ns
    );
    run.link.capacity = 125e6;
    run.run(5.0, f64::MAX);
    run.reset_stats();
    run.run(5.0, f64::MAX);
    assert!(run.share(5.0) > 0.95, "{}", run.share(5.0));
}

#[test]
fn a_job_after_an_idle_period_starts_at_the_previous_rate() {
    // The first job ends either after the path is full, or earlier, in which case startup continues.
    for (before, resent_max) in [(1.0, 0.01), (0.7, 0.01), (0.4, 0.03)] {
        let mut run = Run::new(125e6, 100, 0.0);
        run.run(before, f64::MAX);
        run.run(1.0, 0.0);
        run.reset_stats();
        run.run(1.0, f64::MAX);
        assert!(
            run.resent < run.sent * resent_max,
            "{before}: {} of {} were retransmitted",
            run.resent,
            run.sent
        );
        assert!(run.share(1.0) > 0.9 || before < 1.0, "{before}: {}", run.share(1.0));
        run.run(2.0, f64::MAX);
        run.reset_stats();
        run.run(2.0, f64::MAX);
        assert!(run.share(2.0) > 0.95, "{before}: {}", run.share(2.0));
    }
}

#[test]
fn app_limited_sender_is_not_slowed_down() {
    let mut run = Run::new(125e6, 50, 0.0);
    run.run(5.0, 40e6);
    run.reset_stats();
    run.run(5.0, 40e6);
    assert!(run.delivered / 5.0 > 39e6, "{}", run.delivered / 5.0);
    run.run(8.0, f64::MAX);
    run.reset_stats();
    run.run(5.0, f64::MAX);
    assert!(run.share(5.0) > 0.95, "{}", run.share(5.0));
}

/// The few lanes that send see delayed ACKs, which look like a queue.
#[test]
fn app_limited_samples_do_not_lower_the_rate() {
    let mut run = Run::new(2.5e6, 40, 0.0);
    run.run(3.0, f64::MAX);
    // The rate rises far above the one at which a queue was last seen.
    run.link.capacity = 1e9;
    run.run(0.6, f64::MAX);
    let rate = |run: &Run| run.control.decision().rate_bytes_per_s.expect("the path is long");
    let before = rate(&run);
    assert!(before > 5_000_000, "{before}");
    run.link.others_ns = 20e6;
    run.run(30.0, 2e5);
    assert!(rate(&run) > before * 6 / 10, "{} of {before}", rate(&run));
}

#[test]
fn short_paths_are_unpaced_with_hysteresis() {
    let mut control = RateController::default();
    let mut sample = PathSample {
        interval_ns: 50_000_000,
        delivered_bytes: 50_000_000,
        sent_bytes: 50_000_000,
        resent_bytes: 0,
        rtt_ns: 5_000_000,
        rtt_min_ns: 5_000_000,
        demand: Demand::Backlogged,
    };
    for (rtt_ms, mode) in [
        (5, PathMode::Datacenter),
        (7, PathMode::Internet),
        (5, PathMode::Internet),
        (3, PathMode::Datacenter),
        (5, PathMode::Datacenter),
    ] {
        (sample.rtt_ns, sample.rtt_min_ns) = (rtt_ms * 1_000_000, rtt_ms * 1_000_000);
        control.handle(&sample);
        assert_eq!(control.decision().mode, mode, "{rtt_ms} ms");
    }
    assert_eq!(control.transitions(), 2);
    assert_eq!(control.decision().rate_bytes_per_s, None);
}

#[test]
fn invalid_samples_change_nothing() {
    let mut control = RateController::default();
    let nothing = PathSample {
        interval_ns: 0,
        delivered_bytes: u64::MAX,
        sent_bytes: u64::MAX,
        resent_bytes: 0,
        rtt_ns: 1,
        rtt_min_ns: 1,
        demand: Demand::Backlogged,
    };
    control.handle(&nothing);
    control.handle(&PathSample { interval_ns: 1, rtt_ns: 0, ..nothing });
    assert_eq!(control.reason(), Reason::Unknown);
}

/// The final lane count on a path of 125 MB/s and 100 ms, if each lane is limited to `lane_bytes_per_s`.
fn lanes_with(config: PathConfig, lane_bytes_per_s: f64) -> u16 {
    let mut run = Run::new(125e6, 100, 0.0);
    run.control.configure(config);
    for _ in 0..2_000 {
        let lanes = run.control.decision().lanes.map_or(1.0, f64::from);
        run.own = run.own.min(lanes * lane_bytes_per_s);
        run.advance(f64::MAX);
    }
    run.control.decision().lanes.expect("the path is long")
}

#[test]
fn lane_count_stays_within_configured_bounds() {
    let config = |lanes_min, lanes_max| PathConfig { lanes_min, lanes_max, ..PathConfig::default() };
    assert_eq!(lanes_with(config(16, 256), f64::MAX), 16);
    assert_eq!(lanes_with(config(40, 256), f64::MAX), 40, "never fewer");
    assert!(lanes_with(config(4, 256), f64::MAX) < 16, "as many as it takes");
    assert!(lanes_with(config(16, 256), 1e6) > 64, "slow lanes need more than 64");
    assert_eq!(lanes_with(config(16, 48), 1e6), 48, "never more");
    assert_eq!([f64::MAX, 1e6].map(|lane| lanes_with(config(8, 8), lane)), [8, 8], "a fixed number");
    let none_are_tried = PathConfig { scaling_thousandths: 1000, ..config(16, 256) };
    assert!(lanes_with(none_are_tried, 1e6) < lanes_with(config(16, 256), 1e6));
}

#[test]
fn changed_bounds_apply_immediately() {
    let mut run = Run::new(125e6, 100, 0.0);
    run.run(4.0, f64::MAX);
    for (lanes_min, lanes_max) in [(30, 256), (1, 5), (300, 20)] {
        run.control.configure(PathConfig { lanes_min, lanes_max, ..PathConfig::default() });
        run.advance(f64::MAX);
        let lanes = run.control.decision().lanes.expect("the path is long");
        assert!((lanes_min.min(lanes_max)..=lanes_max).contains(&lanes), "{lanes}");
    }
}

#[test]
fn loss_decides_the_mode_between_the_rtt_thresholds() {
    for (rtt_ms, capacity, loss, mode) in [
        (5, 125e6, 0.0, PathMode::Datacenter),
        (5, 125e6, 0.01, PathMode::Internet),
        (5, 1e5, 0.01, PathMode::Datacenter),
        (3, 125e6, 0.01, PathMode::Datacenter),
    ] {
        let mut run = Run::new(capacity, rtt_ms, loss);
        // The lanes stay below the capacity by themselves.
        run.run(10.0, capacity * 0.9);
        assert_eq!(run.control.decision().mode, mode, "{rtt_ms} ms, {capacity} bytes/s, {loss}");
        run.link.loss = 0.0;
        run.run(10.0, capacity * 0.9);
        assert_eq!(run.control.decision().mode, mode, "the mode is stable");
        assert!(run.control.transitions() <= 1);
    }
}

#[test]
fn configured_mode_overrides_the_rtt() {
    for (rtt_ms, mode, paced) in
        [(100, PathMode::Datacenter, false), (1, PathMode::Internet, true), (100, PathMode::Internet, true)]
    {
        let mut run = Run::new(12.5e6, rtt_ms, 0.0);
        run.control.configure(PathConfig { mode: Some(mode), ..PathConfig::default() });
        run.run(5.0, f64::MAX);
        let decision = run.control.decision();
        assert_eq!((decision.mode, decision.rate_bytes_per_s.is_some()), (mode, paced), "{rtt_ms} ms");
        assert!(!paced || run.share(5.0) > 0.8, "{rtt_ms} ms: {}", run.share(5.0));
        run.control.configure(PathConfig::default());
        let by_rtt = if rtt_ms > 6 { PathMode::Internet } else { PathMode::Datacenter };
        assert_eq!(run.control.decision().mode, by_rtt, "{rtt_ms} ms");
    }
}
