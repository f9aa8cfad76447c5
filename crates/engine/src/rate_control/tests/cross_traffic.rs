//! Tests the rate controller against one competing CUBIC flow (RFC 9438) at the same bottleneck, in virtual time.
use alloc::format;

use crate::rate_control::*;

/// Segment size in bytes.
const SEGMENT: f64 = 1448.0;
const STEP_S: f64 = 0.002;

/// A CUBIC flow that always has data to send.
struct CubicFlow {
    /// Congestion window in segments.
    window: f64,
    threshold: f64,
    /// Window at the last loss, and seconds since.
    most: f64,
    since: f64,
    /// Seconds until another loss counts as a new congestion event.
    recovery_s: f64,
}

impl CubicFlow {
    fn new() -> Self {
        Self { window: 10.0, threshold: f64::MAX, most: 0.0, since: 0.0, recovery_s: 0.0 }
    }

    /// Advances by one step, in which a loss may have been detected.
    fn advance(&mut self, rtt: f64, is_lost: bool) {
        self.since += STEP_S;
        self.recovery_s -= STEP_S;
        if is_lost && self.recovery_s <= 0.0 {
            // Fast convergence: a flow whose window has shrunk since the last loss releases bandwidth.
            self.most = if self.window < self.most { self.window * 0.85 } else { self.window };
            self.window = (self.window * 0.7).max(2.0);
            (self.threshold, self.since, self.recovery_s) = (self.window, 0.0, rtt);
        } else if self.window < self.threshold {
            self.window += self.window * STEP_S / rtt;
        } else {
            let zero = (self.most * 0.3 / 0.4).cbrt();
            let wanted = 0.4 * (self.since + rtt - zero).powi(3) + self.most;
            let reno = self.most * 0.7 + 3.0 * 0.3 / 1.7 * self.since / rtt;
            let wanted = wanted.max(reno).min(self.window * 1.5);
            self.window += (wanted - self.window).max(0.01) * STEP_S / rtt;
        }
    }
}

/// The bottleneck link, and the bytes that each flow has queued at it.
struct Link {
    capacity: f64,
    rtt: f64,
    /// In bytes.
    buffer: f64,
    ours: f64,
    theirs: f64,
}

impl Link {
    /// The RTT including the current queueing delay.
    fn current_rtt(&self) -> f64 {
        self.rtt + (self.ours + self.theirs) / self.capacity
    }
}

/// A bottleneck link.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Scenario {
    /// In bytes per second.
    capacity: f64,
    /// In seconds.
    rtt: f64,
    /// The buffer size in bandwidth-delay products.
    buffer_bdps: f64,
}

struct World {
    link: Link,
    control: RateController,
    /// The rate at which our lanes' own congestion control would send.
    own: f64,
    smoothed: f64,
    competitor: Option<CubicFlow>,
    arrived: [f64; 2],
}

impl World {
    fn new(scenario: Scenario, fairness: Fairness) -> Self {
        let Scenario { capacity, rtt, buffer_bdps } = scenario;
        let mut control = RateController::default();
        control.set_fairness(fairness);
        let link = Link { capacity, rtt, buffer: capacity * rtt * buffer_bdps, ours: 0.0, theirs: 0.0 };
        Self { link, control, own: 400_000.0 / rtt, smoothed: 0.0, competitor: None, arrived: [0.0; 2] }
    }

    /// Simulates one sample interval in small steps.
    fn interval(&mut self) -> f64 {
        let interval_ns = self.control.interval_ns().max(1_000_000);
        let seconds = interval_ns as f64 / 1e9;
        let cap = self.control.decision().rate_bytes_per_s.map_or(f64::MAX, |rate| rate as f64);
        let rate = self.own.min(cap);
        let (mut delivered, mut resent) = (0.0, 0.0);
        let mut at = 0.0;
        while at < seconds {
            at += STEP_S;
            let (mine, lost) = self.step(rate);
            delivered += mine;
            resent += lost;
        }
        let before = self.smoothed;
        self.smoothed += ((self.link.ours + self.link.theirs) / self.link.capacity - before) * 0.7;
        self.own = (self.own * (1.0 + seconds / self.link.rtt)).min(20.0 * self.link.capacity);
        let rtt_min_ns = (self.link.rtt * 1e9) as Time;
        self.control.handle(&PathSample {
            interval_ns,
            delivered_bytes: delivered as u64,
            sent_bytes: (rate * seconds) as u64,
            resent_bytes: resent as u64,
            rtt_ns: rtt_min_ns + (before * 1e9) as Time,
            rtt_min_ns,
            demand: Demand::Backlogged,
        });
        seconds
    }

    fn step(&mut self, rate: f64) -> (f64, f64) {
        let link = &mut self.link;
        let rtt = link.current_rtt();
        let window = self.competitor.as_ref().map_or(0.0, |competitor| competitor.window);
        let (ours, sent) = (rate * STEP_S, window * SEGMENT / rtt * STEP_S);
        link.ours += ours;
        link.theirs += sent;
        let all = link.ours + link.theirs;
        let carried = (link.capacity * STEP_S).min(all) / all.max(1.0);
        let (mine, others) = (link.ours * carried, link.theirs * carried);
        link.ours -= mine;
        link.theirs -= others;
        // Tail drop: losses are shared in proportion to the arrivals.
        let over = (link.ours + link.theirs - link.buffer).max(0.0);
        let share = ours / (ours + sent).max(1.0);
        let lost = [(over * share).min(link.ours), (over * (1.0 - share)).min(link.theirs)];
        link.ours -= lost[0];
        link.theirs -= lost[1];
        self.arrived[0] += mine;
        self.arrived[1] += others;
        if let Some(competitor) = &mut self.competitor {
            competitor.advance(rtt, lost[1] > 0.0);
        }
        (mine, lost[0])
    }

    /// Runs for `seconds`, and returns our share of the link and the competing flow's.
    fn run(&mut self, seconds: f64) -> [f64; 2] {
        self.arrived = [0.0; 2];
        let mut at = 0.0;
        while at < seconds {
            at += self.interval();
        }
        self.arrived.map(|bytes| bytes / at / self.link.capacity)
    }
}

/// The shares over twenty seconds, if a CUBIC flow starts three seconds after us.
fn shares(scenario: Scenario, fairness: Fairness) -> [f64; 2] {
    let mut world = World::new(scenario, fairness);
    world.run(3.0);
    world.competitor = Some(CubicFlow::new());
    world.run(20.0)
}

/// The share of the same flow if it competes with another CUBIC flow that started three seconds earlier.
fn share_against_cubic(scenario: Scenario) -> f64 {
    let mut world = World::new(scenario, Fairness::Fair);
    let mut first = CubicFlow::new();
    for (seconds, competitor) in [(3.0, None), (20.0, Some(CubicFlow::new()))] {
        (world.competitor, world.arrived) = (competitor, [0.0; 2]);
        for _ in 0..(seconds / STEP_S) as u32 {
            let current_rtt = world.link.current_rtt();
            let (_, lost) = world.step(first.window * SEGMENT / current_rtt);
            first.advance(current_rtt, lost > 0.0);
        }
    }
    world.arrived[1] / 20.0 / scenario.capacity
}

const SCENARIOS: [Scenario; 4] = [
    Scenario { capacity: 12.5e6, rtt: 0.08, buffer_bdps: 1.0 },
    Scenario { capacity: 12.5e6, rtt: 0.03, buffer_bdps: 1.0 },
    Scenario { capacity: 125e6, rtt: 0.04, buffer_bdps: 1.0 },
    Scenario { capacity: 2.5e6, rtt: 0.15, buffer_bdps: 1.0 },
];

#[test]
fn cross_traffic_share_follows_the_fairness_policy() {
    for scenario in SCENARIOS {
        let shares = |fairness| shares(scenario, fairness);
        let [background, fair, aggressive] =
            [Fairness::Background, Fairness::Fair, Fairness::Aggressive].map(shares);
        let name = format!("{scenario:?}: {background:?} {fair:?} {aggressive:?}");
        assert!(background[1] > 0.8, "{name}");
        assert!((0.4..0.6).contains(&fair[1]), "{name}");
        assert!(aggressive[1] < fair[1] - 0.1 && aggressive[0] > 0.8, "{name}");
        // The link stays fully used.
        assert!([background, fair, aggressive].iter().all(|[ours, theirs]| ours + theirs > 0.9), "{name}");
        // This shows that the criterion of the next test can fail.
        assert!(aggressive[1] < share_against_cubic(scenario) * 0.9, "{name}");
    }
}

/// A later CUBIC flow gets what it would get against another CUBIC flow, and we still get about half.
#[test]
fn fair_mode_is_as_friendly_as_cubic() {
    for buffer_bdps in [0.5, 1.0, 2.0] {
        for capacity in [1.25e6, 12.5e6, 125e6] {
            for rtt in [0.01, 0.015, 0.02, 0.03, 0.04, 0.05, 0.08, 0.1, 0.15, 0.2] {
                let scenario = Scenario { capacity, rtt, buffer_bdps };
                let against_cubic = share_against_cubic(scenario);
                let [ours, theirs] = shares(scenario, Fairness::Fair);
                let name = format!(
                    "{scenario:?}: {against_cubic} against CUBIC, {theirs} against us; our share is {ours}"
                );
                assert!(ours > 0.45, "{name}");
                assert!(theirs > against_cubic * 0.9 || KNOWN_EXCEPTIONS.contains(&scenario), "{name}");
            }
        }
    }
}

/// Known exceptions. A 5 ms buffer fills before a queue can be distinguished from ambient delay. And a flow that starts
/// within a few RTTs of the end of our startup can trigger a second startup, which takes nearly all of its share.
const KNOWN_EXCEPTIONS: [Scenario; 2] = [
    Scenario { capacity: 125e6, rtt: 0.01, buffer_bdps: 0.5 },
    Scenario { capacity: 125e6, rtt: 0.2, buffer_bdps: 0.5 },
];

/// The link is shared for as long as the other flow runs, and is fully used again once it stops.
#[test]
fn fair_mode_yields_only_while_cross_traffic_lasts() {
    for scenario in SCENARIOS {
        let mut world = World::new(scenario, Fairness::Fair);
        world.run(3.0);
        world.competitor = Some(CubicFlow::new());
        world.run(20.0);
        let contended = world.run(100.0);
        assert!(contended.iter().all(|share| *share > 0.45), "{scenario:?}: {contended:?}");
        world.competitor = None;
        world.run(10.0);
        let alone = world.run(10.0);
        assert!(alone[0] > 0.95, "{scenario:?}: {alone:?}");
    }
}

/// A lower delivery rate alone does not indicate cross traffic.
#[test]
fn capacity_drop_is_not_mistaken_for_cross_traffic() {
    for scenario in SCENARIOS {
        for part in [0.2, 0.45, 0.55, 0.7, 0.9] {
            let mut world = World::new(scenario, Fairness::Fair);
            world.run(4.0);
            world.link.capacity *= part;
            let alone = world.run(20.0);
            assert!(alone[0] > 0.95, "{scenario:?} {part}: {alone:?}");
        }
    }
}

/// Twenty seconds are enough to adapt to a new policy, and to reclaim a link that has become free.
#[test]
fn fairness_policy_can_change_during_a_transfer() {
    for scenario in SCENARIOS {
        let mut world = World::new(scenario, Fairness::Aggressive);
        world.run(3.0);
        world.competitor = Some(CubicFlow::new());
        let before = world.run(20.0);
        world.control.set_fairness(Fairness::Background);
        world.run(20.0);
        let after = world.run(20.0);
        assert!(before[0] > 0.8 && after[1] > 0.8, "{scenario:?}: {before:?}, then {after:?}");
        world.competitor = None;
        world.run(20.0);
        let alone = world.run(10.0);
        assert!(alone[0] > 0.9, "{scenario:?}: {alone:?}");
    }
}
