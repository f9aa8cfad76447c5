//! A peer that violates the protocol loses its own connections or lanes, occupies no more memory than its window, and
//! does not affect others.
use dwcp_abi::wire::{
    ErrorCode, TUNNEL_FLAG_OPENER, TUNNEL_HEADER_BYTES, TUNNEL_INITIAL_WINDOW, TUNNEL_PAYLOAD_MAX, TunnelAck,
    TunnelFrame, TunnelKind, TunnelOpen, tunnel_frame, write_tunnel_header,
};
use dwcp_engine::{ConnectionKey, LaneEnd, Mux, Opener, TunnelEvent, TunnelLane, TunnelLimits, Violation};

use crate::tunnel::Rng;

const LANE: TunnelLane = TunnelLane(1);
const STRIPE: TunnelLane = TunnelLane(2);
const SECOND: u64 = 1_000_000_000;

fn mux() -> Mux {
    let mut mux = Mux::new(TunnelLimits { connections_max: 4, ..TunnelLimits::default() }, 1);
    mux.handle_lane_up(LANE, LaneEnd::Dialled, 1, 1);
    mux
}

fn receive(mux: &mut Mux, bytes: &[u8]) -> Result<(), Violation> {
    let frame = TunnelFrame::decode_front(bytes).unwrap().unwrap();
    mux.handle_frame(LANE, &frame, 2)
}

fn open(mux: &mut Mux, number: u32) -> Result<(), Violation> {
    let mut bytes = [0; 128];
    let open = TunnelOpen { credit: TUNNEL_INITIAL_WINDOW, target: b"t:1" };
    let length = tunnel_frame(TunnelKind::Open, TUNNEL_FLAG_OPENER, number, 0, &open, &mut bytes).unwrap();
    receive(mux, &bytes[..length])
}

fn data(mux: &mut Mux, number: u32, offset: u64, length: usize) -> Result<(), Violation> {
    let mut bytes = vec![0; TUNNEL_HEADER_BYTES + length];
    let flags = TUNNEL_FLAG_OPENER;
    write_tunnel_header(TunnelKind::Data, flags, number, offset, length, &mut bytes).unwrap();
    receive(mux, &bytes)
}

/// A multiplexer whose peer has a stripe lane and has opened connection 1.
fn striping_mux() -> Mux {
    let mut mux = mux();
    mux.handle_stripe_up(STRIPE, LaneEnd::Dialled, 1, 1);
    open(&mut mux, 1).unwrap();
    mux
}

/// Receives a frame of connection 1.
fn frame(
    mux: &mut Mux,
    lane: TunnelLane,
    kind: TunnelKind,
    offset: u64,
    payload: &[u8],
) -> Result<(), Violation> {
    let mut bytes = [&[0; TUNNEL_HEADER_BYTES], payload].concat();
    write_tunnel_header(kind, TUNNEL_FLAG_OPENER, 1, offset, payload.len(), &mut bytes).unwrap();
    mux.handle_frame(lane, &TunnelFrame::decode_front(&bytes).unwrap().unwrap(), 2)
}

fn key(number: u32) -> ConnectionKey {
    ConnectionKey { opener: Opener::Peer, number }
}

/// Drains the pending frames, and returns their kinds.
fn sent_kinds(mux: &mut Mux) -> Vec<TunnelKind> {
    let mut bytes = vec![0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
    let mut kinds = Vec::new();
    while let Some(length) = mux.poll_frame(LANE, 2, &mut bytes) {
        kinds.push(TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap().header.kind);
    }
    kinds
}

fn is_reset(mux: &mut Mux, number: u32, code: ErrorCode) -> bool {
    std::iter::from_fn(|| mux.poll_event()).any(
        |event| matches!(event, TunnelEvent::Reset { key: reset, code: found, .. } if reset == key(number) && found == code),
    )
}

#[test]
fn data_beyond_the_window_resets_the_connection() {
    for (offset, length) in [(TUNNEL_INITIAL_WINDOW - 2, 5), (u64::MAX, 5)] {
        let mut mux = mux();
        open(&mut mux, 1).unwrap();
        open(&mut mux, 2).unwrap();
        data(&mut mux, 1, offset, length).unwrap();
        assert!(is_reset(&mut mux, 1, ErrorCode::Protocol), "{offset}");
        assert_eq!(mux.connections(), [key(2)]);
        assert!(sent_kinds(&mut mux).contains(&TunnelKind::Reset));
    }
    let mut mux = mux();
    open(&mut mux, 1).unwrap();
    for offset in (0..TUNNEL_INITIAL_WINDOW).step_by(16_000).take(4) {
        data(&mut mux, 1, offset, 16_000).unwrap();
    }
    data(&mut mux, 1, 64_000, 16_000).unwrap();
    assert!(is_reset(&mut mux, 1, ErrorCode::Protocol), "the window is full because nothing was consumed");
    assert_eq!(mux.held_bytes(), 0);
}

#[test]
fn gaps_are_never_readable_and_readable_data_cannot_be_changed() {
    let mut mux = striping_mux();
    frame(&mut mux, LANE, TunnelKind::Fin, 6, b"").unwrap();
    frame(&mut mux, STRIPE, TunnelKind::Data, 4, b"ef").unwrap();
    frame(&mut mux, STRIPE, TunnelKind::Data, 0, b"ab").unwrap();
    assert_eq!(mux.readable(key(1)), b"ab");
    frame(&mut mux, STRIPE, TunnelKind::Data, 0, b"XXc").unwrap();
    assert_eq!(mux.readable(key(1)), b"abc");
    mux.consume(key(1), 100);
    assert!(mux.readable(key(1)).is_empty() && !mux.take_end(key(1)), "one byte is missing");
    frame(&mut mux, LANE, TunnelKind::Data, 3, b"d").unwrap();
    assert_eq!(mux.readable(key(1)), b"def");
    mux.consume(key(1), 3);
    assert!(mux.take_end(key(1)));
}

#[test]
fn invalid_striped_data_resets_the_connection() {
    use TunnelKind::{Data, Fin};
    let fragments: Vec<_> = (1..100).map(|gap| (Data, 2 * gap)).collect();
    let cases: [&[(TunnelKind, u64)]; 7] = [
        &[(Data, TUNNEL_INITIAL_WINDOW)],
        &[(Data, u64::MAX)],
        &[(Fin, TUNNEL_INITIAL_WINDOW + 1)],
        &[(Data, 10), (Fin, 10)],
        &[(Fin, 10), (Data, 10)],
        &[(Fin, 10), (Fin, 11)],
        &fragments,
    ];
    for case in cases {
        let mut mux = striping_mux();
        for &(kind, offset) in case {
            let (lane, payload) = if kind == Data { (STRIPE, &b"x"[..]) } else { (LANE, &b""[..]) };
            frame(&mut mux, lane, kind, offset, payload).unwrap();
        }
        assert!(is_reset(&mut mux, 1, ErrorCode::Protocol), "{case:?}");
        assert_eq!(mux.held_bytes(), 0);
    }
}

#[test]
fn frames_that_do_not_belong_on_a_lane_close_it() {
    for &kind in TunnelKind::ALL {
        let is_allowed = matches!(kind, TunnelKind::Data | TunnelKind::Ping | TunnelKind::Pong);
        assert_eq!(frame(&mut striping_mux(), STRIPE, kind, 0, b"").is_ok(), is_allowed, "{kind:?}");
    }
}

#[test]
fn acknowledging_unsent_data_resets_the_connection() {
    let mut mux = mux();
    open(&mut mux, 1).unwrap();
    mux.accept(key(1));
    mux.write(key(1), b"four");
    sent_kinds(&mut mux);
    let mut ack = |offset| {
        let mut bytes = [0; 64];
        let payload = TunnelAck { credit: u64::MAX };
        let length =
            tunnel_frame(TunnelKind::Ack, TUNNEL_FLAG_OPENER, 1, offset, &payload, &mut bytes).unwrap();
        receive(&mut mux, &bytes[..length]).unwrap();
        mux.connections().len()
    };
    assert_eq!((ack(4), ack(2), ack(5)), (1, 1, 0));
}

#[test]
fn excess_connections_and_reused_numbers_are_refused() {
    let mut mux = mux();
    for number in 1..=6 {
        open(&mut mux, number).unwrap();
        open(&mut mux, number).unwrap();
    }
    assert_eq!(mux.connections().len(), 4);
    mux.reset(key(1), ErrorCode::Io, "refused");
    open(&mut mux, 1).unwrap();
    assert_eq!(mux.connections().len(), 3, "a closed connection is not reopened");
    assert_eq!(sent_kinds(&mut mux).iter().filter(|kind| **kind == TunnelKind::Reset).count(), 3);
}

#[test]
fn ping_flood_closes_the_lane() {
    let mut mux = mux();
    let mut bytes = [0; TUNNEL_HEADER_BYTES];
    write_tunnel_header(TunnelKind::Ping, 0, 0, 1, 0, &mut bytes).unwrap();
    assert!((0..100).any(|_| receive(&mut mux, &bytes).is_err()));
}

#[test]
fn long_outage_aborts_all_connections_with_a_reason() {
    let mut mux = mux();
    let own = mux.open(b"t:1", 3).unwrap();
    open(&mut mux, 1).unwrap();
    mux.handle_lane_down(LANE, SECOND);
    mux.handle_time(20 * SECOND);
    assert_eq!(mux.connections().len(), 2, "a short outage is tolerated");
    mux.handle_time(32 * SECOND);
    let events: Vec<TunnelEvent> = std::iter::from_fn(|| mux.poll_event()).collect();
    assert!(events.iter().any(
        |event| matches!(event, TunnelEvent::Refused { key, code: ErrorCode::Timeout, text } if *key == own && text.contains("no lane"))
    ));
    assert!(mux.connections().is_empty());
}

#[test]
fn accepted_lane_is_unused_until_its_first_frame() {
    let mut mux = Mux::new(TunnelLimits::default(), 1);
    mux.handle_lane_up(LANE, LaneEnd::Accepted, 1, 1);
    let own = mux.open(b"t:1", 1).unwrap();
    assert_eq!(sent_kinds(&mut mux), [], "the dialler must send first");
    mux.handle_lane_up(TunnelLane(2), LaneEnd::Dialled, 1, 2);
    let mut bytes = vec![0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
    let length = (0..2).filter_map(|_| mux.poll_frame(TunnelLane(2), 2, &mut bytes)).last().unwrap();
    let frame = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap();
    assert_eq!((frame.header.kind, frame.header.connection), (TunnelKind::Open, own.number));
    mux.handle_lane_down(TunnelLane(2), 3);
    mux.handle_time(11 * SECOND);
    assert_eq!(mux.poll_event(), Some(TunnelEvent::LaneTimedOut { lane: LANE }));
    mux.handle_time(40 * SECOND);
    assert!(mux.connections().is_empty(), "it waits no longer than for a peer without lanes");
}

#[test]
fn silent_lane_times_out() {
    let mut mux = mux();
    sent_kinds(&mut mux);
    mux.handle_time(6 * SECOND);
    mux.handle_time(12 * SECOND);
    assert_eq!(mux.poll_event(), Some(TunnelEvent::LaneTimedOut { lane: LANE }));
    assert_eq!(mux.lanes(), 0);
}

#[test]
fn random_frames_never_panic_and_use_bounded_memory() {
    for seed in 1..=2000 {
        let (mut rng, mut mux) = (Rng::new(seed), if seed % 2 == 0 { mux() } else { striping_mux() });
        for _ in 0..200 {
            let kind = TunnelKind::ALL[rng.below(TunnelKind::ALL.len() as u64) as usize];
            let (number, flags) = (rng.below(6) as u32, rng.below(8) as u8);
            let offset = if rng.one_in(8) { rng.next() } else { rng.below(40) };
            let mut bytes = [0; 256];
            let length = match kind {
                TunnelKind::Open => {
                    let open = TunnelOpen { credit: rng.next(), target: b"t:1" };
                    tunnel_frame(kind, flags, number, offset, &open, &mut bytes)
                }
                TunnelKind::Ack => {
                    let ack = TunnelAck { credit: rng.next() };
                    tunnel_frame(kind, flags, number, offset, &ack, &mut bytes)
                }
                _ => write_tunnel_header(kind, flags, number, offset, rng.below(100) as usize, &mut bytes),
            };
            // A violation would normally close the lane, but this test continues.
            let _ = receive(&mut mux, &bytes[..length.unwrap()]);
            for key in mux.connections() {
                match rng.below(8) {
                    0 => mux.accept(key),
                    1 => mux.finish(key),
                    2 => drop(mux.write(key, &[7; 500])),
                    3 => mux.consume(key, 10),
                    4 => drop(mux.take_end(key)),
                    _ => {}
                }
            }
            sent_kinds(&mut mux);
            while mux.poll_event().is_some() {}
            assert!(mux.held_bytes() < 1 << 20, "seed {seed}");
        }
    }
}
