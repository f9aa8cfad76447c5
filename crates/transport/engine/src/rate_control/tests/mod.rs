//! Tests the rate controller's modes and lane counts with samples of a path that has no queue. `sim/ratesim` tests it on
//! simulated links.
mod short_path;
mod very_long_path;

use super::*;

const MS: Time = 1_000_000;

/// A backlogged interval of 100 ms at this rate.
fn sample(bytes_per_s: u64, rtt_ms: u64) -> PathSample {
    PathSample {
        interval_ns: 100 * MS,
        delivered_bytes: bytes_per_s / 10,
        sent_bytes: bytes_per_s / 10,
        resent_bytes: 0,
        in_flight_bytes: bytes_per_s * rtt_ms / 1000,
        segment_bytes: 1448,
        busy_lanes: 16,
        rtt_ns: rtt_ms * MS,
        rtt_min_ns: rtt_ms * MS,
        demand: Demand::Backlogged,
    }
}

fn mode_after(control: &mut RateController, intervals: u32, sample: &PathSample) -> PathMode {
    (0..intervals).for_each(|_| control.handle(sample));
    control.decision().mode
}

#[test]
fn short_paths_are_unpaced_with_hysteresis() {
    let mut control = RateController::default();
    for (rtt_ms, mode) in [
        (5, PathMode::Datacenter),
        (7, PathMode::Internet),
        (5, PathMode::Internet),
        (3, PathMode::Datacenter),
        (5, PathMode::Datacenter),
    ] {
        assert_eq!(mode_after(&mut control, 1_000, &sample(100_000_000, rtt_ms)), mode, "{rtt_ms} ms");
    }
    assert_eq!((control.transitions(), control.decision().rate_bytes_per_s), (2, None));
}

#[test]
fn configured_mode_overrides_the_rtt() {
    for (rtt_ms, mode, by_rtt) in
        [(100, PathMode::Datacenter, PathMode::Internet), (1, PathMode::Internet, PathMode::Datacenter)]
    {
        let mut control = RateController::default();
        control.configure(PathConfig { mode: Some(mode), ..PathConfig::default() });
        assert_eq!(mode_after(&mut control, 1_000, &sample(10_000_000, rtt_ms)), mode);
        assert_eq!(control.decision().rate_bytes_per_s.is_some(), mode == PathMode::Internet);
        control.configure(PathConfig::default());
        assert_eq!(control.decision().mode, by_rtt);
    }
}

#[test]
fn invalid_samples_change_nothing() {
    let mut control = RateController::default();
    control.handle(&PathSample { interval_ns: 0, ..sample(1_000_000, 100) });
    control.handle(&PathSample { rtt_ns: 0, ..sample(1_000_000, 100) });
    assert_eq!(control.reason(), Reason::Unknown);
}

/// On a radio link, the delay is above its minimum from the first sample on.
#[test]
fn startup_outlasts_a_pause_that_the_inflight_limit_causes() {
    let has_ended = |is_inflight_limited, delay_ms: u64, bytes_per_s| {
        let mut control = RateController::default();
        for _ in 0..6 {
            if is_inflight_limited {
                control.on_inflight_limited();
            }
            control.handle(&PathSample { rtt_ns: (40 + delay_ms) * MS, ..sample(bytes_per_s, 40) });
        }
        control.decision().capacity_bytes_per_s.is_some()
    };
    assert!(!has_ended(true, 15, 2_000_000) && has_ended(false, 15, 2_000_000));
    // A slow link is full although the limit keeps lanes idle.
    assert!(has_ended(true, 40, 2_000_000) && has_ended(true, 15, 1_000_000));
}

/// A controller after a long time on a path of 125 MB/s and 100 ms, if each lane is limited to `lane_bytes_per_s`.
fn settled(config: PathConfig, lane_bytes_per_s: u64) -> RateController {
    let mut control = RateController::default();
    control.configure(config);
    for _ in 0..2_000 {
        let lanes = control.decision().lanes.map_or(1, u64::from);
        let delivered = sample((lanes * lane_bytes_per_s).min(125_000_000), 100);
        let is_full = lanes * lane_bytes_per_s > 125_000_000;
        let queue_percent = if is_full { 130 } else { 100 };
        let in_flight_bytes = delivered.in_flight_bytes * queue_percent / 100;
        control.handle(&PathSample { rtt_ns: queue_percent * MS, in_flight_bytes, ..delivered });
    }
    control
}

#[test]
fn lane_count_stays_within_configured_bounds() {
    let config = |lanes_min, lanes_max| PathConfig { lanes_min, lanes_max, ..PathConfig::default() };
    let lanes = |config, lane_bytes_per_s| settled(config, lane_bytes_per_s).decision().lanes.unwrap();
    let (fast, slow) = (200_000_000, 1_000_000);
    assert_eq!(lanes(config(16, 256), fast), 16);
    assert_eq!(lanes(config(40, 256), fast), 40, "never fewer");
    assert!(lanes(config(4, 256), fast) < 16, "as many as it takes");
    assert!(lanes(config(16, 256), slow) > 64, "slow lanes need more than 64");
    assert_eq!(lanes(config(16, 48), slow), 48, "never more");
    assert_eq!([fast, slow].map(|lane| lanes(config(8, 8), lane)), [8, 8], "a fixed number");
    let none_are_tried = PathConfig { scaling_thousandths: 1000, ..config(16, 256) };
    assert!(lanes(none_are_tried, slow) < lanes(config(16, 256), slow));
}

#[test]
fn changed_bounds_apply_immediately() {
    let mut control = settled(PathConfig::default(), 200_000_000);
    for (lanes_min, lanes_max) in [(30, 256), (1, 5), (300, 20)] {
        control.configure(PathConfig { lanes_min, lanes_max, ..PathConfig::default() });
        control.handle(&sample(125_000_000, 100));
        let lanes = control.decision().lanes.unwrap();
        assert!((lanes_min.min(lanes_max)..=lanes_max).contains(&lanes), "{lanes}");
    }
}

#[test]
fn only_a_steered_bbr_lane_is_restarted_and_before_probe_rtt() {
    let (mut lane, at) = (LaneCongestion::new(0), 9_000 * MS);
    assert_eq!(lane.select(Congestion::Bbr, Some(15), 3_000 * MS), None);
    assert_eq!(lane.select(Congestion::Bbr, None, at), None);
    assert_eq!(lane.select(Congestion::Bbr, Some(15), at), Some(CongestionChange::RestartBbr));
    assert_eq!(lane.select(Congestion::Cubic, None, at), Some(CongestionChange::Switch(Congestion::Cubic)));
    assert_eq!(lane.select(Congestion::Cubic, Some(15), 3 * at), None);
}

/// A controller that has found a capacity of 10 MB/s on a path with an RTT of 10 ms.
fn steady_controller() -> RateController {
    let mut control = RateController::default();
    let full = PathSample { rtt_ns: 20 * MS, in_flight_bytes: 200_000, ..sample(10_000_000, 10) };
    (0..100).for_each(|_| control.handle(&full));
    assert!(control.decision().capacity_bytes_per_s.is_some_and(|rate| rate > 9_000_000));
    control
}

#[test]
fn a_closed_receive_window_does_not_lower_the_capacity() {
    let mut control = steady_controller();
    let closed = PathSample { rtt_ns: 80 * MS, ..sample(0, 10) };
    (0..100).for_each(|_| control.handle(&closed));
    let capacity = control.decision().capacity_bytes_per_s.unwrap();
    assert!(capacity > 5_000_000, "{capacity}");
}

/// Linux pauses a lane until its last segment is paid for, and a long pause would look like a slow link.
#[test]
fn the_lowest_rate_lets_each_lane_send_ten_segments_a_second() {
    for segment_bytes in [1448, 8948, 65_483] {
        let mut control = steady_controller();
        let outage = PathSample { in_flight_bytes: 10_000_000, segment_bytes, ..sample(0, 10) };
        (0..100).for_each(|_| control.handle(&outage));
        let rate = control.decision().rate_bytes_per_s.unwrap();
        assert_eq!(rate / u64::from(outage.busy_lanes) / u64::from(segment_bytes), 10, "{segment_bytes}");
    }
}
