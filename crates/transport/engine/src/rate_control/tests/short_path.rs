//! The number of lanes on a short path.
use alloc::vec::Vec;

use super::*;

/// The median lane count of 1000 intervals, if `rate_of` gives the bytes per second that a number of lanes delivers.
fn usual_lanes(control: &mut RateController, rate_of: impl Fn(u64) -> u64) -> u16 {
    control.set_initial_rtt(MS);
    let mut counts = Vec::new();
    for _ in 0..1_000 {
        let lanes = control.decision().unpaced_lanes.unwrap();
        control.handle(&sample(rate_of(lanes.into()), 1));
        counts.push(lanes);
    }
    counts.sort_unstable();
    counts[counts.len() / 2]
}

#[test]
fn lanes_follow_the_rate_of_a_full_link() {
    for (bytes_per_s, lanes) in [(125_000, 1), (12_000_000, 1), (118_000_000, 4), (1_180_000_000, 37)] {
        assert_eq!(usual_lanes(&mut RateController::default(), |_| bytes_per_s), lanes);
    }
}

#[test]
fn lanes_are_added_only_while_each_connection_is_limited() {
    let mut control = RateController::default();
    assert_eq!(usual_lanes(&mut control, |lanes| lanes.min(4) * 1_000_000), 4);
    assert_eq!(usual_lanes(&mut control, |_| 4_000_000), 1);
}

#[test]
fn beside_other_flows_only_a_background_path_keeps_one_lane() {
    for (fairness, lanes) in [(Fairness::Fair, 4), (Fairness::Background, 1)] {
        let mut control = RateController::default();
        control.set_fairness(fairness);
        assert_eq!(usual_lanes(&mut control, |lanes| 10_000_000 * lanes / (lanes + 3)), lanes);
    }
}

#[test]
fn loss_does_not_turn_pacing_on() {
    let lossy = PathSample { resent_bytes: 500_000, ..sample(100_000_000, 1) };
    assert_eq!(mode_after(&mut RateController::default(), 100, &lossy), PathMode::Datacenter);
}

#[test]
fn a_fixed_number_of_lanes_is_kept() {
    let mut control = RateController::default();
    control.configure(PathConfig { lanes_min: 8, lanes_max: 8, ..PathConfig::default() });
    control.handle(&sample(1_000_000, 1));
    assert_eq!(control.decision().unpaced_lanes, None);
}

/// The first case was measured at 4 Mbit/s, after the lane had lost part of its window.
#[test]
fn a_lower_rate_is_capped_only_while_a_full_buffer_explains_it() {
    for (rtt_ms, is_shared) in [(11, false), (47, true)] {
        let mut control = RateController::default();
        let mut cap_after = |intervals, delivered_bytes, rtt_ms: u64, resent_bytes| {
            let measured = PathSample {
                interval_ns: 50 * MS,
                delivered_bytes,
                resent_bytes,
                rtt_ns: rtt_ms * MS,
                rtt_min_ns: 4 * MS,
                ..sample(0, 4)
            };
            (0..intervals).for_each(|_| control.handle(&measured));
            control.decision().rate_bytes_per_s
        };
        assert_eq!(cap_after(60, 24_000, 20, 0), None);
        assert_eq!(cap_after(30, 15_000, rtt_ms, 1448).is_some(), is_shared);
        assert_eq!(cap_after(45, 13_000, rtt_ms, 0), None);
    }
}
