//! A peer returns after an outage or a restart. After a restart, connections whose data may have reached a target are
//! aborted, and those that only await a reply are requested again.
use dwcp_abi::wire::{ErrorCode, TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, TunnelFrame, TunnelKind};
use dwcp_engine::{ConnectionKey, LaneEnd, Mux, TunnelEvent, TunnelLane, TunnelLimits};

const BEFORE: TunnelLane = TunnelLane(1);
const AFTER: TunnelLane = TunnelLane(2);
const SECOND: u64 = 1_000_000_000;

/// A multiplexer with one lane to the peer's first incarnation.
fn mux() -> Mux {
    let mut mux = Mux::new(TunnelLimits::default(), 1);
    mux.handle_lane_up(BEFORE, LaneEnd::Dialled, 1, 1);
    mux
}

/// Drains a lane's pending frames, and returns the kinds of those that belong to connections.
fn sent_kinds(mux: &mut Mux, lane: TunnelLane) -> Vec<TunnelKind> {
    let mut bytes = vec![0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
    let mut kinds = Vec::new();
    while let Some(length) = mux.poll_frame(lane, SECOND, &mut bytes) {
        let header = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap().header;
        kinds.extend(Some(header.kind).filter(|_| header.connection != 0));
    }
    kinds
}

/// Delivers a lane's pending frames in one direction.
fn carry(from: &mut Mux, to: &mut Mux, lane: TunnelLane, now: u64) {
    let mut bytes = vec![0; TUNNEL_HEADER_BYTES + TUNNEL_PAYLOAD_MAX];
    while let Some(length) = from.poll_frame(lane, now, &mut bytes) {
        let frame = TunnelFrame::decode_front(&bytes[..length]).unwrap().unwrap();
        to.handle_frame(lane, &frame, now).unwrap();
    }
}

fn events(mux: &mut Mux) -> Vec<TunnelEvent> {
    std::iter::from_fn(|| mux.poll_event()).collect()
}

#[test]
fn open_is_repeated_after_a_peer_restart() {
    let mut mux = mux();
    let early = mux.open(b"t:1", 2).unwrap();
    assert_eq!(sent_kinds(&mut mux, BEFORE), [TunnelKind::Open]);
    // The old lane has not been detected as dead yet.
    mux.handle_lane_up(AFTER, LaneEnd::Dialled, 2, SECOND);
    assert_eq!(events(&mut mux), [TunnelEvent::Stale { lane: BEFORE }]);
    assert_eq!(sent_kinds(&mut mux, AFTER), [TunnelKind::Open]);

    mux.handle_lane_down(AFTER, 2 * SECOND);
    let late = mux.open(b"t:1", 2 * SECOND).unwrap();
    mux.write(late, b"order");
    let third = TunnelLane(3);
    mux.handle_lane_up(third, LaneEnd::Dialled, 3, 5 * SECOND);
    assert_eq!(events(&mut mux), []);
    assert_eq!(mux.connections(), [early, late]);
    assert_eq!(sent_kinds(&mut mux, third), [TunnelKind::Open, TunnelKind::Open, TunnelKind::Data]);
}

#[test]
fn shutdown_drops_unanswered_requests_without_a_reset() {
    let mut opener = mux();
    opener.open(b"t:1", 2).unwrap();
    let written = opener.open(b"t:1", 2).unwrap();
    opener.write(written, b"order");
    let mut acceptor = Mux::new(TunnelLimits::default(), 1);
    acceptor.handle_lane_up(BEFORE, LaneEnd::Accepted, 9, 1);
    carry(&mut opener, &mut acceptor, BEFORE, 3);
    acceptor.drop_unanswered();
    let left: Vec<u32> = acceptor.connections().iter().map(|key| key.number).collect();
    assert_eq!(left, [written.number], "its target may have got something");
    assert!(!sent_kinds(&mut acceptor, BEFORE).contains(&TunnelKind::Reset));
}

/// The target may have received the data, and must not receive it twice.
#[test]
fn data_sent_to_a_previous_incarnation_is_not_resent() {
    let mut mux = mux();
    let own = mux.open(b"t:1", 2).unwrap();
    mux.write(own, b"order");
    assert_eq!(sent_kinds(&mut mux, BEFORE), [TunnelKind::Open, TunnelKind::Data]);
    mux.handle_lane_up(AFTER, LaneEnd::Dialled, 2, SECOND);
    let actions = events(&mut mux);
    assert!(actions.iter().any(|event| matches!(event, TunnelEvent::Refused { code: ErrorCode::Again, .. })));
    assert!(mux.connections().is_empty());
}

#[test]
fn connection_opened_during_an_outage_gets_the_full_timeout() {
    let mut mux = mux();
    mux.handle_lane_down(BEFORE, SECOND);
    mux.open(b"t:1", 30 * SECOND).unwrap();
    mux.handle_time(59 * SECOND);
    assert_eq!(mux.connections().len(), 1, "the timeout starts when the connection is opened");
    mux.handle_time(61 * SECOND);
    assert!(matches!(events(&mut mux)[..], [TunnelEvent::Refused { code: ErrorCode::Timeout, .. }]));
}

/// A peer closes a lane that it has accepted just before its configuration was complete.
#[test]
fn a_probe_that_is_lost_with_its_lane_is_repeated() {
    let (mut prober, mut peer) = (mux(), Mux::new(TunnelLimits::default(), 1));
    prober.probe(7);
    sent_kinds(&mut prober, BEFORE);
    prober.handle_lane_down(BEFORE, SECOND);
    prober.handle_lane_up(AFTER, LaneEnd::Dialled, 1, SECOND);
    peer.handle_lane_up(AFTER, LaneEnd::Accepted, 9, SECOND);

    carry(&mut prober, &mut peer, AFTER, 2 * SECOND);
    carry(&mut peer, &mut prober, AFTER, 3 * SECOND);
    assert_eq!(events(&mut prober), [TunnelEvent::Probed { number: 7, rtt_ns: SECOND }]);
}

/// The opener and the acceptor of a connection, and the opener's key. Both have finished their streams. The opener has
/// acknowledged the acceptor's FIN on the first lane, whose failure only the acceptor has noticed.
fn with_last_acknowledgement_lost() -> (Mux, Mux, ConnectionKey) {
    let mut opener = mux();
    let mut acceptor = Mux::new(TunnelLimits::default(), 1);
    acceptor.handle_lane_up(BEFORE, LaneEnd::Accepted, 9, 1);
    let opened = opener.open(b"t:1", 2).unwrap();
    opener.finish(opened);
    carry(&mut opener, &mut acceptor, BEFORE, SECOND);
    let accepted = acceptor.connections()[0];
    acceptor.accept(accepted);
    assert!(acceptor.take_end(accepted));
    acceptor.finish(accepted);
    opener.handle_lane_up(AFTER, LaneEnd::Dialled, 1, SECOND);
    acceptor.handle_lane_up(AFTER, LaneEnd::Accepted, 9, SECOND);
    carry(&mut opener, &mut acceptor, AFTER, SECOND);
    acceptor.handle_lane_down(BEFORE, SECOND);
    carry(&mut acceptor, &mut opener, AFTER, SECOND);
    assert_eq!(sent_kinds(&mut opener, BEFORE), [TunnelKind::Ack]);
    (opener, acceptor, opened)
}

#[test]
fn both_ends_close_if_the_last_acknowledgement_is_lost() {
    for closes_first in [true, false] {
        let (mut opener, mut acceptor, opened) = with_last_acknowledgement_lost();
        if closes_first {
            assert!(opener.take_end(opened));
            opener.handle_lane_down(BEFORE, SECOND);
        } else {
            opener.handle_lane_down(BEFORE, SECOND);
            assert!(opener.take_end(opened));
        }
        carry(&mut opener, &mut acceptor, AFTER, SECOND);
        for end in [&mut opener, &mut acceptor] {
            let last = events(end).pop();
            assert!(matches!(last, Some(TunnelEvent::Closed { .. })), "{closes_first}: {last:?}");
        }
    }
}
