//! Startup on a path with an RTT of 240 ms and no queue, whose deliveries follow the rate limit two intervals later.
use super::super::{Demand, PathSample, RateController};
use crate::io::Time;

const RTT_NS: Time = 240_000_000;

/// Handles one interval, and returns the new rate limit.
fn deliver(control: &mut RateController, bytes_per_s: u64, demand: Demand) -> u64 {
    let bytes = bytes_per_s * RTT_NS / 1_000_000_000;
    control.handle(&PathSample {
        interval_ns: RTT_NS,
        delivered_bytes: bytes,
        sent_bytes: bytes,
        resent_bytes: 0,
        in_flight_bytes: bytes,
        segment_bytes: 1448,
        busy_lanes: 16,
        rtt_ns: RTT_NS,
        rtt_min_ns: RTT_NS,
        demand,
    });
    control.decision().rate_bytes_per_s.unwrap_or(u64::MAX)
}

/// Runs lanes that would double from 1 MB/s. Returns the controller and the last delivery rate.
fn start(intervals: u32) -> (RateController, u64) {
    let mut control = RateController::default();
    let mut limits = [u64::MAX; 2];
    let mut rate = 500_000;
    for _ in 0..intervals {
        rate = limits[0].min(2 * rate);
        limits = [limits[1], deliver(&mut control, rate, Demand::Backlogged)];
    }
    (control, rate)
}

#[test]
fn the_rate_doubles_every_rtt() {
    let (_, rate) = start(9);
    assert!(rate > 170_000_000, "{rate}");
}

#[test]
fn lanes_are_opened_before_their_buffers_are_needed() {
    let lanes = [3, 6].map(|intervals| start(intervals).0.decision().lanes.unwrap());
    assert!(lanes[0] == 16 && (26..=32).contains(&lanes[1]), "{lanes:?}");
}

#[test]
fn a_brief_lag_of_the_sender_costs_neither_growth_nor_lanes() {
    let (mut control, rate) = start(6);
    let lanes = control.decision().lanes;
    let rate = rate * 3 / 2;
    let limit = deliver(&mut control, rate, Demand::AppLimited);
    assert!((2 * rate..=4 * rate).contains(&limit), "{limit}");
    deliver(&mut control, rate, Demand::AppLimited);
    assert_eq!(control.decision().lanes, lanes);
    // After a real pause, the next job starts at the measured rate.
    assert_eq!(deliver(&mut control, 0, Demand::AppLimited), rate);
    assert_eq!(control.decision().lanes, Some(16));
}
