//! Striping between two multiplexers on a modelled long path: which lane carries what, and whether the window keeps the
//! path full.
use std::collections::VecDeque;

use dwcp_abi::wire::{TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, TunnelFrame};
use dwcp_engine::{ConnectionKey, LaneEnd, Mux, Opener, Striping, TunnelEvent, TunnelLane, TunnelLimits};

use crate::tunnel::Rng;

const MS: u64 = 1_000_000;
const DELAY: u64 = 50 * MS;
const HOME: usize = 0;
const STRIPES: usize = 8;
/// Each stripe lane sends one frame in this time, so the path holds 80 frames, or 1.3 MB.
const FRAME_TIME: u64 = 10 * MS;
/// The window of a connection that is not striped is too small for the path.
const WINDOW_MAX: u64 = 512 * 1024;

/// Frames in the order of their lane, each with its earliest time of arrival.
type Frames = VecDeque<(u64, Vec<u8>)>;

/// A sender (0), a receiver (1), and the frames in flight towards each of them on each lane.
struct Path {
    ends: [Mux; 2],
    towards: [[Frames; 1 + STRIPES]; 2],
    now: u64,
    rng: Rng,
    /// One in this many striped frames is retransmitted by TCP, which delays its lane by one or two RTTs.
    loss_one_in: u64,
    /// Bytes that the sender has put on each lane.
    sent: [u64; 1 + STRIPES],
    is_reading: bool,
    read: u64,
}

impl Path {
    fn new(limits: TunnelLimits) -> Self {
        let mut ends = [Mux::new(limits, 1), Mux::new(limits, 1)];
        for (mux, end) in ends.iter_mut().zip([LaneEnd::Dialled, LaneEnd::Accepted]) {
            mux.handle_lane_up(TunnelLane(HOME as u64), end, 1, 0);
            (1..=STRIPES).for_each(|lane| mux.handle_stripe_up(TunnelLane(lane as u64), end, 1, 0));
        }
        ends[0].set_striping(Striping { lanes: STRIPES as u16, is_exclusive: true });
        let (towards, sent) = Default::default();
        Self {
            ends,
            towards,
            now: 0,
            rng: Rng::new(1),
            loss_one_in: u64::MAX,
            sent,
            is_reading: true,
            read: 0,
        }
    }

    fn open(&mut self) -> ConnectionKey {
        self.ends[0].open(b"t:1", self.now).unwrap()
    }

    /// Runs for `time`, while the applications of `writers` write as much as they can. Returns the bytes read.
    fn run(&mut self, time: u64, writers: &[ConnectionKey]) -> u64 {
        let (before, block) = (self.read, [7; 1 << 16]);
        for _ in 0..time / FRAME_TIME {
            self.now += FRAME_TIME;
            for &key in writers {
                while self.ends[0].write(key, &block) > 0 {}
            }
            for end in 0..2 {
                self.ends[end].handle_time(self.now);
                self.receive(end);
                self.transmit(end);
            }
        }
        self.read - before
    }

    fn receive(&mut self, end: usize) {
        let mux = &mut self.ends[end];
        for (lane, frames) in self.towards[end].iter_mut().enumerate() {
            while frames.front().is_some_and(|(at, _)| *at <= self.now) {
                let (_, bytes) = frames.pop_front().unwrap();
                let frame = TunnelFrame::decode_front(&bytes).unwrap().unwrap();
                mux.handle_frame(TunnelLane(lane as u64), &frame, self.now).unwrap();
            }
        }
        while let Some(event) = mux.poll_event() {
            assert!(!matches!(event, TunnelEvent::Reset { .. }), "{event:?}");
            if let TunnelEvent::Requested { key, .. } = event {
                mux.accept(key);
            }
        }
        for key in mux.connections().into_iter().filter(|key| key.opener == Opener::Peer && self.is_reading) {
            while let count @ 1.. = mux.readable(key).len() {
                mux.consume(key, count);
                self.read += count as u64;
            }
        }
    }

    fn transmit(&mut self, end: usize) {
        let mut bytes = [0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
        for lane in (0..=STRIPES).rev() {
            for _ in 0..if lane == HOME { 8 } else { 1 } {
                let Some(length) = self.ends[end].poll_frame(TunnelLane(lane as u64), self.now, &mut bytes)
                else {
                    break;
                };
                let is_lost = lane != HOME && self.rng.one_in(self.loss_one_in);
                let recovery = if is_lost { (1 + self.rng.below(2)) * 2 * DELAY } else { 0 };
                self.sent[lane] += if end == 0 { length as u64 } else { 0 };
                self.towards[1 - end][lane]
                    .push_back((self.now + DELAY + recovery, bytes[..length].to_vec()));
            }
        }
    }
}

fn limits() -> TunnelLimits {
    TunnelLimits { window_max: WINDOW_MAX, striped_window_max: 16 * WINDOW_MAX, ..TunnelLimits::default() }
}

/// The payload that the stripe lanes can carry in `time`.
fn capacity(time: u64) -> u64 {
    time / FRAME_TIME * (STRIPES * TUNNEL_PAYLOAD_MAX) as u64
}

#[test]
fn one_connection_fills_a_long_lossy_path_and_leaves_its_home_lane_free() {
    let mut path = Path::new(limits());
    path.loss_one_in = 20;
    let bulk = [path.open()];
    path.run(2000 * MS, &bulk);
    let home_before = path.sent[HOME];
    let read = path.run(4000 * MS, &bulk);
    assert!(read > capacity(4000 * MS) * 95 / 100, "{read} of {}", capacity(4000 * MS));
    assert!(path.sent[HOME] - home_before < read / 100, "{} on the home lane", path.sent[HOME] - home_before);
}

#[test]
fn small_messages_are_not_striped() {
    let mut path = Path::new(limits());
    let key = path.open();
    for _ in 0..10 {
        assert_eq!(path.ends[0].write(key, &[7; 60_000]), 60_000);
        assert!(!path.ends[0].wants_stripes());
        assert_eq!(path.run(300 * MS, &[]), 60_000);
    }
    assert!(path.sent[1..].iter().all(|&sent| sent < 100), "only pings: {:?}", path.sent);
}

#[test]
fn only_the_frames_of_a_failed_stripe_lane_are_retransmitted() {
    let mut path = Path::new(limits());
    let bulk = [path.open()];
    path.run(1500 * MS, &bulk);
    for end in 0..2 {
        path.towards[end][3].clear();
        path.ends[end].handle_lane_down(TunnelLane(3), path.now);
    }
    path.run(1000 * MS, &[]);
    assert_eq!(path.ends[0].held_bytes(), 0, "everything is acknowledged");
    let overhead = path.sent.iter().sum::<u64>() - path.read;
    assert!((capacity(DELAY) / STRIPES as u64..capacity(DELAY) / 2).contains(&overhead), "{overhead}");
}

#[test]
fn stalled_readers_hold_no_more_than_the_limits_and_other_windows_still_grow() {
    let total = 8 * WINDOW_MAX;
    let mut path = Path::new(TunnelLimits { windows_total_max: total, ..limits() });
    path.loss_one_in = 10;
    let mut bulk = vec![path.open()];
    path.run(2000 * MS, &bulk);
    bulk.push(path.open());
    path.run(2000 * MS, &bulk);
    path.is_reading = false;
    path.run(2000 * MS, &bulk);
    let held = path.ends[1].held_bytes();
    assert!((total..=total + 2 * WINDOW_MAX).contains(&held), "{held}");
    assert!(path.ends[0].held_bytes() <= 2 * TUNNEL_PAYLOAD_MAX as u64, "the sender holds one frame each");
    path.is_reading = true;
    path.run(500 * MS, &[]);
    let late = [path.open()];
    path.loss_one_in = u64::MAX;
    path.run(1000 * MS, &late);
    assert!(path.run(1000 * MS, &late) > 5 * WINDOW_MAX, "a later connection gets the ordinary window");
}

#[test]
fn stripe_lanes_are_requested_once_and_end_with_a_restart_of_the_peer() {
    let mut path = Path::new(limits());
    path.ends[1].request_stripes(16);
    path.run(200 * MS, &[]);
    assert_eq!([path.ends[0].take_stripe_request(), path.ends[0].take_stripe_request()], [Some(16), None]);

    // The peer restarts.
    let mux = &mut path.ends[0];
    mux.handle_lane_up(TunnelLane(99), LaneEnd::Dialled, 2, path.now);
    assert_eq!((mux.lanes(), mux.active_stripes()), (1, 0));
    let mut bytes = [0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
    let frames = std::iter::from_fn(|| mux.poll_frame(TunnelLane(99), path.now, &mut bytes)).count();
    assert_eq!(frames, 1, "only the lane's first ping");
}
