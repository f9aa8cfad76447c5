//! Tests of the pacing decisions and status reports that follow from measurements.
use std::array::from_fn;

use dwcp_engine::{BURST_BYTES_PER_S, JobWait, LaneWait, PeerId};

use super::division::with_margin;
use super::*;

const QUIET: Measurement = Measurement {
    delivered_bytes: 0,
    sent_bytes: 0,
    resent_bytes: 0,
    in_flight_bytes: 0,
    segment_bytes: 0,
    rtt_ns: 0,
    rtt_min_ns: 100_000,
    busy: 0,
    starved: Starvation::NONE,
    spare_thousandths: 0,
    sharing: 0,
    established: 32,
    busy_us: 0,
    receiver_us: 0,
    buffer_us: 0,
    job_limited: false,
};

impl Paths {
    /// Reports lanes that all belong to jobs.
    pub(super) fn report_jobs(
        &mut self,
        peer: PeerId,
        worker: u16,
        measured: &Measurement,
        limits: &PathLimits,
        now: Instant,
    ) -> PacingDecision {
        let Measurement { delivered_bytes, established, sharing, busy, spare_thousandths, .. } = *measured;
        let jobs = FlowMeasurement {
            delivered_bytes,
            established,
            sharing,
            busy,
            spare_thousandths,
            backlogged: busy,
            ..FlowMeasurement::default()
        };
        self.report(PathId::first(peer), worker, measured, &[jobs], limits, now)
    }
}

fn busy(lanes: u16) -> Measurement {
    Measurement { busy: lanes, sharing: lanes, rtt_ns: 100_000, delivered_bytes: 1 << 20, ..QUIET }
}

/// Eight workers, whose timers start at different times, send over a link of 100 MB/s and 50 ms.
#[test]
fn workers_fill_a_path_together_with_a_short_queue() {
    const BYTES_PER_MS: f64 = 100e3;
    const RTT_MS: usize = 50;
    const WORKERS: usize = 8;
    let (mut paths, start) = (Paths::default(), Instant::now());
    // Each worker's rate in bytes per millisecond, its next measurement, and its totals at the last one.
    let mut workers: [_; WORKERS] = from_fn(|worker| (BYTES_PER_MS / 32.0, 5 * worker, 0.0, 0.0));
    let (mut sent, mut forwarded) = ([0.0; WORKERS], vec![[0.0; WORKERS]; RTT_MS]);
    let (mut queues, mut found) = (Vec::new(), 0);
    for ms in 0..20_000 {
        sent = from_fn(|worker| sent[worker] + workers[worker].0);
        let before = forwarded[forwarded.len() - 1];
        let queued = sent.iter().sum::<f64>() - before.iter().sum::<f64>();
        let part = (BYTES_PER_MS / queued).min(1.0);
        forwarded.push(from_fn(|worker| before[worker] + (sent[worker] - before[worker]) * part));
        queues.push(queued * (1.0 - part));
        for (worker, state) in workers.iter_mut().enumerate().filter(|(_, state)| state.1 == ms) {
            let delivered = forwarded[ms][worker];
            let measured = Measurement {
                sent_bytes: (sent[worker] - state.2) as u64,
                delivered_bytes: (delivered - state.3) as u64,
                in_flight_bytes: (sent[worker] - delivered) as u64,
                rtt_ns: ((RTT_MS as f64 + queues[ms.saturating_sub(RTT_MS)] / BYTES_PER_MS) * 1e6) as u64,
                rtt_min_ns: RTT_MS as u64 * 1_000_000,
                ..busy(2)
            };
            let now = start + Duration::from_millis(ms as u64);
            let decision =
                paths.report_jobs(PeerId(1), worker as u16, &measured, &PathLimits::default(), now);
            found = decision.change.map_or(found, |change| change.event(b"b", "bbr").rate_bytes_per_s);
            let paced = decision.flow(FlowId::Jobs).tcp.of(true).map_or(f64::MAX, |rate| rate as f64 / 500.0);
            let due_ms = ms + decision.interval_ns.div_ceil(1_000_000) as usize;
            *state = (paced.min(BYTES_PER_MS / 4.0), due_ms, sent[worker], delivered);
        }
    }
    let used = sent.iter().sum::<f64>() / BYTES_PER_MS / 20_000.0;
    queues.sort_by(f64::total_cmp);
    let queue_ms = queues[18_000] / BYTES_PER_MS;
    assert!(
        used > 0.97 && queue_ms < 30.0,
        "{used} of the link, with a queue of {queue_ms} ms at the 90th percentile"
    );
    assert!((80_000_000..130_000_000).contains(&found), "the rate is reported to control: {found}");
}

#[test]
fn an_unmeasured_path_has_a_window_of_one_piece_per_lane() {
    let measured = Measurement { rtt_min_ns: 50_000_000, ..QUIET };
    let decision =
        Paths::default().report_jobs(PeerId(1), 0, &measured, &PathLimits::default(), Instant::now());
    assert_eq!((decision.lanes, decision.window_bytes), (Some(16), 16 * u64::from(SLICE_BYTES)));
}

#[test]
fn the_busy_paths_to_an_uplink_of_the_peer_share_its_limit() {
    let ids = [1, 2].map(|number| PathId { peer: PeerId(1), number });
    let peer_uplink = Some(PeerUplinkLimit { first_path: ids[0], bytes_per_s: 8_000_000 });
    let limits = PathLimits { peer_uplink, ..PathLimits::default() };
    let sending =
        FlowMeasurement { established: 1, sharing: 1, busy: 1, backlogged: 1, ..FlowMeasurement::default() };
    let idle = FlowMeasurement { established: 1, ..FlowMeasurement::default() };
    for (measured, flow, expected) in [(QUIET, idle, 8_000_000), (busy(1), sending, 4_000_000)] {
        let (mut paths, now) = (Paths::default(), Instant::now());
        paths.report(ids[1], 0, &measured, &[flow], &limits, now);
        let decision = paths.report(ids[0], 0, &busy(1), &[sending], &limits, now);
        assert_eq!(decision.flow(FlowId::Jobs).tcp.of(true), Some(with_margin(expected)));
    }
}

#[test]
fn a_rate_limit_is_divided_among_busy_lanes() {
    let (mut paths, now) = (Paths::default(), Instant::now());
    let limits = PathLimits { total: Some(8_000_000), ..PathLimits::default() };
    let idle = paths.report_jobs(PeerId(1), 0, &QUIET, &limits, now);
    assert_eq!(
        idle.flow(FlowId::Jobs).tcp.of(false),
        Some(with_margin(BURST_BYTES_PER_S)),
        "six starting lanes stay within the limit"
    );
    let far = Measurement { rtt_min_ns: 50_000_000, ..QUIET };
    let idle = Paths::default().report_jobs(PeerId(1), 0, &far, &limits, now);
    assert_eq!(
        idle.flow(FlowId::Jobs).tcp.of(false),
        Some(with_margin(250_000)),
        "32 starting lanes stay within the limit"
    );
    let first = paths.report_jobs(PeerId(2), 0, &busy(4), &limits, now);
    assert_eq!(
        first.flow(FlowId::Jobs).tcp.of(true),
        Some(with_margin(2_000_000)),
        "idle lanes of other peers take nothing"
    );
    paths.report_jobs(PeerId(1), 1, &busy(4), &limits, now);
    let both = paths.report_jobs(PeerId(2), 0, &busy(4), &limits, now);
    assert_eq!(both.flow(FlowId::Jobs).tcp.of(true), Some(with_margin(1_000_000)));
    let slow = PathLimits { peer: Some(2_000_000), ..limits };
    assert_eq!(
        paths.report_jobs(PeerId(1), 1, &busy(4), &slow, now).flow(FlowId::Jobs).tcp.of(true),
        Some(with_margin(500_000))
    );
    let rest = paths.report_jobs(PeerId(2), 0, &busy(4), &limits, now);
    assert_eq!(
        rest.flow(FlowId::Jobs).tcp.of(true),
        Some(with_margin(1_500_000)),
        "it gets the slow peer's unused share"
    );
    let later = paths.report_jobs(PeerId(2), 0, &busy(4), &limits, now + STALE);
    assert_eq!(
        later.flow(FlowId::Jobs).tcp.of(true),
        Some(with_margin(2_000_000)),
        "lanes that are gone take nothing"
    );
}

#[test]
fn tunnels_go_first_and_leave_the_rest_to_bulk() {
    let (mut paths, now) = (Paths::default(), Instant::now());
    let limits = PathLimits { total: Some(10_000_000), ..PathLimits::default() };
    assert_eq!(paths.report_tunnels(PathId::first(PeerId(1)), 6_000_000, 2, &limits, now), Some(4_500_000));
    assert_eq!(
        paths.report_jobs(PeerId(2), 0, &busy(2), &limits, now).flow(FlowId::Jobs).tcp.of(true),
        Some(with_margin(2_000_000))
    );
    paths.report_tunnels(PathId::first(PeerId(1)), 20_000_000, 2, &limits, now);
    assert_eq!(
        paths.report_jobs(PeerId(2), 0, &busy(2), &limits, now).flow(FlowId::Jobs).tcp.of(true),
        Some(with_margin(500_000))
    );
    assert_eq!(paths.report_tunnels(PathId::first(PeerId(1)), 1, 2, &PathLimits::default(), now), None);
}

#[test]
fn a_binding_rate_limit_is_reported() {
    // Two MiB arrive in the first second.
    for (total, limit) in [(2_200_000, PathLimit::Configured), (4_000_000, PathLimit::Short)] {
        let (mut paths, start) = (Paths::default(), Instant::now());
        let limits = PathLimits { total: Some(total), ..PathLimits::default() };
        let mut known = |seconds| {
            paths.report_jobs(PeerId(1), 0, &busy(4), &limits, start + Duration::from_secs(seconds)).status
        };
        assert_eq!(known(0), None, "not yet a second");
        let known = known(1).expect("a second of traffic");
        let stats = known.to_event(b"b", b"cubic");
        assert_eq!((stats.limit, stats.configured_bytes_per_s), (limit, total), "{stats:?}");
        assert_eq!(stats.congestion, b"cubic");
    }
}

#[test]
fn a_decision_reports_only_the_congestion_control_in_use() {
    let (mode, reason) = (PathMode::Internet, RateController::default().reason());
    for (congestion, expected) in [(Congestion::Bbr, [1, 0, 0, 0]), (Congestion::Cubic, [0, 2, 0, 0])] {
        let decided =
            PathChange { mode, active: 2, target: None, reason, congestion, rtt_min_us: 7, rate: 0 };
        let reported = |name| decided.event(b"paris", name).congestion;
        assert_eq!(["bbr", "cubic", "reno", ""].map(reported), expected, "{congestion:?}");
    }
}

#[test]
fn a_changed_rate_is_reported_at_most_once_a_minute() {
    let start = Instant::now();
    let mut reported = ReportedRate::new(start);
    let rates = [(1, 100), (70, 120), (71, 130), (72, 60), (130, 60), (131, 60), (200, 0)];
    let news = rates.map(|(seconds, rate)| reported.update(rate, start + Duration::from_secs(seconds)));
    assert_eq!(news, [true, false, true, false, false, true, true]);
}

/// A JSON parser keeps only the last of two fields with the same name.
#[test]
fn no_field_of_the_log_hides_another() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let format = tracing_subscriber::fmt().json().flatten_event(true);
    let subscriber = format.with_writer(log.reopen().unwrap()).finish();
    // While only one subscriber exists, tracing asks the current thread's whether a log statement is enabled, and caches
    // the answer for all threads. Another test, which has no subscriber, would then disable the statement.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    tracing::subscriber::with_default(subscriber, || {
        let measured = Measurement { rtt_min_ns: 50_000_000, rtt_ns: 50_000_000, ..busy(4) };
        let (mut paths, start) = (Paths::default(), Instant::now());
        for now in [start, start + Duration::from_secs(1)] {
            paths.report_jobs(PeerId(1), 0, &measured, &PathLimits::default(), now);
        }
    });
    let output = std::fs::read_to_string(log.path()).unwrap();
    let scaling = output.lines().find(|line| line.contains("Stream scaling triggered")).expect(&output);
    assert_eq!(scaling.matches("\"target\":").count(), 1, "{scaling}");
    assert!(scaling.contains("\"target_streams\":16"), "{scaling}");
}

#[test]
fn a_rate_limit_is_reported_from_the_first_measurement() {
    let (mut paths, start) = (Paths::default(), Instant::now());
    let limits = PathLimits { total: Some(2_000_000), ..PathLimits::default() };
    let mut known = |ms, measured: &Measurement| {
        paths.report_jobs(PeerId(1), 0, measured, &limits, start + Duration::from_millis(ms)).status
    };
    // The path is idle for a long time, and then sending starts in the middle of an interval.
    for half in 0..20 {
        assert_eq!(known(half * 500, &QUIET), None);
    }
    let quarter = Measurement { delivered_bytes: 500_000, ..busy(4) };
    for (ms, measured) in [(10_000, &QUIET), (10_250, &QUIET), (10_500, &quarter), (10_750, &quarter)] {
        assert_eq!(known(ms, measured), None, "not yet a second");
    }
    // The lanes have finished by the time of the report.
    let reports =
        known(11_000, &Measurement { delivered_bytes: 500_000, ..QUIET }).expect("a second of traffic");
    let stats = reports.to_event(b"b", b"cubic");
    assert_eq!((stats.limit, stats.configured_bytes_per_s), (PathLimit::Configured, 2_000_000));
}

#[test]
fn idle_time_after_a_transfer_is_not_reported() {
    let (mut paths, start) = (Paths::default(), Instant::now());
    let (fast, slow) = (Measurement { delivered_bytes: 44 << 20, ..busy(4) }, busy(4));
    // The lanes send a few last frames and go idle.
    let upkeep = Measurement { delivered_bytes: 14 << 10, ..QUIET };
    let half_seconds = [fast, fast, fast, upkeep, QUIET, upkeep, QUIET, slow, slow];
    let reports: Vec<u64> = (0..)
        .zip(half_seconds)
        .filter_map(|(at, measured)| {
            let now = start + Duration::from_millis(500) * at;
            paths.report_jobs(PeerId(1), 0, &measured, &PathLimits::default(), now).status
        })
        .map(|known| known.to_event(b"b", b"cubic").delivered_bytes_per_s)
        .collect();
    assert_eq!(reports, [132 << 20, 2 << 20]);
}

#[test]
fn a_path_that_stops_delivering_is_reported_as_silent() {
    let (mut paths, start) = (Paths::default(), Instant::now());
    let mut limit = |half_seconds: u64, measured: &Measurement| {
        let now = start + Duration::from_millis(500 * half_seconds);
        let known = paths.report_jobs(PeerId(1), 0, measured, &PathLimits::default(), now).status;
        known.map(|known| known.to_event(b"b", b"cubic").limit)
    };
    let flows = Measurement { busy_us: 500_000, ..busy(4) };
    let stuck = Measurement { delivered_bytes: 0, ..flows };
    let reports: Vec<PathLimit> = (0..12)
        .filter_map(|half_second| limit(half_second, if half_second < 4 { &flows } else { &stuck }))
        .collect();
    assert!(
        reports.starts_with(&[PathLimit::Short]) && reports.ends_with(&[PathLimit::Stalled]),
        "{reports:?}"
    );
    let idle = Measurement { busy: 0, busy_us: 0, ..stuck };
    assert!((20..40).all(|half_second| limit(half_second, &idle).is_none()));
}

/// Otherwise, newly added lanes would take a third of the rate from the lanes that carry the data.
#[test]
fn unused_share_of_window_limited_lanes_goes_to_the_others() {
    let each = |spare_thousandths| {
        let (mut paths, start) = (Paths::default(), Instant::now());
        let (rtt_ns, rtt_min_ns) = (50_000_000, 50_000_000);
        let measured = Measurement { rtt_ns, rtt_min_ns, spare_thousandths, ..busy(6) };
        let report = |span: u32| {
            let now = start + Duration::from_nanos(rtt_ns) * span;
            paths
                .report_jobs(PeerId(1), 0, &measured, &PathLimits::default(), now)
                .flow(FlowId::Jobs)
                .tcp
                .of(true)
        };
        (0..3).map(report).fold(None, |_, latest| latest).expect("a long path is paced")
    };
    let alike = each(0);
    let percent = |spare_thousandths| (each(spare_thousandths) * 100 + alike / 2) / alike;
    assert_eq!([2000, 6000].map(percent), [150, 200]);
}

/// A path of 12.5 MB/s and 40 ms that has been full for two seconds.
struct LongPath {
    paths: Paths,
    now: Instant,
    limits: PathLimits,
    /// The limit of the last status report.
    limit: PathLimit,
}

impl LongPath {
    const RTT_NS: u64 = 40_000_000;

    fn full() -> Self {
        let (paths, limits) = (Paths::default(), PathLimits::default());
        let mut path = Self { paths, now: Instant::now(), limits, limit: PathLimit::Unknown };
        path.run(1, &Self::sending(0, 0));
        // The buffer overflows, which ends startup.
        path.run(4, &Measurement { resent_bytes: 250_000, ..Self::sending(16, 12_500_000) });
        path.run(46, &Self::sending(16, 12_500_000));
        path
    }

    /// The lanes see a queue of 5.5 ms at the link's rate, and none below it.
    fn sending(lanes: u16, bytes_per_s: u64) -> Measurement {
        let (bytes, rtt_min_ns) = (bytes_per_s / 25, Self::RTT_NS);
        let rtt_ns = rtt_min_ns + if bytes_per_s < 12_500_000 { 0 } else { 5_500_000 };
        let in_flight_bytes = bytes_per_s * rtt_ns / 1_000_000_000;
        Measurement {
            delivered_bytes: bytes,
            sent_bytes: bytes,
            in_flight_bytes,
            rtt_ns,
            rtt_min_ns,
            ..busy(lanes)
        }
    }

    /// Reports a measurement in each of `intervals` RTTs, and returns the last estimate of the rate.
    fn run(&mut self, intervals: u32, measured: &Measurement) -> u64 {
        let mut estimate = 0;
        for _ in 0..intervals {
            self.now += Duration::from_nanos(Self::RTT_NS);
            let decision = self.paths.report_jobs(PeerId(1), 0, measured, &self.limits, self.now);
            self.limit = decision.status.map_or(self.limit, |status| status.to_event(b"b", b"bbr").limit);
            estimate = decision.peak_bytes_per_s.unwrap_or(0);
        }
        estimate
    }
}

fn starved(lanes: u16, wait: LaneWait, jobs: JobWait) -> Starvation {
    let mut starved = Starvation::new(jobs);
    (0..lanes).for_each(|_| starved.count(wait));
    starved
}

/// Two lanes always have a burst to send, and their delayed ACKs look like a queue.
#[test]
fn a_slow_sender_keeps_the_estimate_and_is_named_as_the_limit() {
    for (wait, jobs, limit) in [
        (LaneWait::Driver, JobWait::Nothing, PathLimit::Cpu),
        (LaneWait::Storage, JobWait::Confirmations, PathLimit::Storage),
        (LaneWait::Work, JobWait::Source, PathLimit::Source),
        (LaneWait::Work, JobWait::Confirmations, PathLimit::Confirmations),
    ] {
        let mut path = LongPath::full();
        let (starved, rtt_ns) = (starved(14, wait, jobs), 55_000_000);
        let estimate = path.run(250, &Measurement { starved, rtt_ns, ..LongPath::sending(2, 2_000_000) });
        assert!(estimate > 11_000_000, "{wait:?}: {estimate}");
        assert_eq!(path.limit, limit);
    }
}

#[test]
fn the_end_of_a_transfer_does_not_replace_its_limit() {
    for last_intervals in 0..25 {
        let mut path = LongPath::full();
        path.run(last_intervals, &LongPath::sending(16, 12_500_000));
        let starved = starved(16, LaneWait::Work, JobWait::Nothing);
        // The lanes have nothing left to send, but data is still in flight.
        path.run(20, &Measurement { starved, ..LongPath::sending(0, 1_000_000) });
        path.run(50, &Measurement { starved, ..LongPath::sending(0, 0) });
        assert!(
            matches!(path.limit, PathLimit::Queue | PathLimit::Headroom),
            "{last_intervals}: {:?}",
            path.limit
        );
    }
}

#[test]
fn buffer_memory_is_the_limit_only_if_more_lanes_would_carry_more() {
    let starved = starved(78, LaneWait::Buffer, JobWait::Nothing);
    let (none, five) = (PathLimits::default(), Some(5_000_000));
    for (limits, bytes_per_s, limit) in [
        (PathLimits { lane: Some(100_000), ..none }, 5_000_000, PathLimit::BufferMemory),
        (none, 5_000_000, PathLimit::BufferMemory),
        (PathLimits { total: five, ..none }, 5_000_000, PathLimit::Configured),
        (none, 12_500_000, PathLimit::Queue),
    ] {
        let mut path = LongPath { limits, ..LongPath::full() };
        path.run(50, &Measurement { starved, ..LongPath::sending(50, bytes_per_s) });
        let named = if path.limit == PathLimit::Headroom { PathLimit::Queue } else { path.limit };
        assert_eq!(named, limit, "{limits:?}");
    }
}
