//! A peer that breaks the swarm protocol, or serves wrong pieces.
use std::io::Read;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::swarm::{
    Begin, FRAME_BYTES_MAX, Frame, Item, Join, Keepalive, LinkKind, Notice, Request, RequestFrame,
};
use dwcp_dataplane::connector::{Payload, Purpose};

use super::member::{Declaration, Member, SOURCE, members, receiver};
use super::{TO_B, assert_arrived};
use crate::pair::data::tree;
use crate::pair::hostile_peer::{HostilePeer, Line};
use crate::pair::node::CLEAR;

pub(super) fn introduce(hostile: &HostilePeer, member: &mut Member, address: String) {
    member.peers.push(("x", hostile.named("").fingerprint, address));
    member.configure();
    hostile.know(&member.node, Payload::PlaintextIfBoth);
}

pub(super) fn framed(frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = vec![0; FRAME_BYTES_MAX];
    let length = frame.encode(&mut bytes).unwrap();
    [&(length as u32).to_le_bytes(), &bytes[..length]].concat()
}

fn request(request: Request) -> Vec<u8> {
    framed(&Frame::Request(RequestFrame { request, accepts_delta: false }))
}

/// Returns the next encoded frame, or `None` if the lane is closed.
pub(super) fn next_frame(line: &mut Line) -> Option<Vec<u8>> {
    let mut length = [0; 4];
    line.stream.read_exact(&mut length).ok()?;
    let mut message = vec![0; u32::from_le_bytes(length) as usize];
    line.stream.read_exact(&mut message).ok()?;
    Some(message)
}

/// Returns the next request, or `None` if the lane is closed.
fn next_request(line: &mut Line) -> Option<Request> {
    loop {
        let message = next_frame(line)?;
        if let Frame::Request(frame) = Frame::decode(&message).unwrap() {
            return Some(frame.request);
        }
    }
}

#[test]
fn a_forwarder_that_serves_a_wrong_piece_is_dropped_and_reported() {
    let (_directory, [mut a, mut b]) = members(CLEAR);
    let hostile = HostilePeer::new();
    // The test answers on one lane only, and a request may use any lane of the link.
    b.node.transport.min_streams = 1;
    b.node.transport.max_streams = 1;
    introduce(&hostile, &mut b, hostile.address());
    tree(&a.node.export().join("tree"), &[4 << 20]);
    a.declare(TO_B);
    a.lease(1, 20_000);
    a.complete(1);
    b.declare(receiver(&["a", "x"]));
    let mut line = hostile.line();
    line.send_bytes(&framed(&Frame::Keepalive(Keepalive)));
    let piece = loop {
        match next_request(&mut line).unwrap() {
            Request::Ready { .. } => {
                line.send_bytes(&framed(&Frame::Notice(Notice::Have { word: 0, bits: !0 })))
            }
            Request::Piece(piece) => break piece,
            _ => {}
        }
    };
    line.send_bytes(
        &[
            framed(&Frame::Begin(Begin { item: Item::Piece(piece), length: 5 })),
            framed(&Frame::Data(b"wrong")),
        ]
        .concat(),
    );
    b.until("the report", |b| b.banned.iter().any(|name| name == "x") && b.totals.rejected_pieces == 1);
    line.assert_closed("the lane of a banned member");
    a.lease(1, 0);
    b.complete(1);
    assert_arrived(&a, &b);
}

#[test]
fn only_participants_are_served_and_invalid_frames_close_the_link() {
    let (_directory, [mut a]) = members(CLEAR);
    let hostile = HostilePeer::new();
    // Without an address the node cannot dial, so every lane is one that the test has dialled.
    introduce(&hostile, &mut a, String::new());
    tree(&a.node.export().join("tree"), &[100_000]);
    a.declare(Declaration { participants: &["x"], ..SOURCE });
    a.declare(Declaration { order: 2, ..TO_B });
    a.complete(1);
    let join = |order, link| {
        framed(&Frame::Join(Join { order: [order; 16], link, kind: LinkKind::Forwarder, duration_ms: 0 }))
    };
    let mut outsider = hostile.dial_for(Purpose::Swarm);
    outsider.send_bytes(&[join(2, 100), request(Request::Segment(0))].concat());

    a.declare(Declaration { order: 3, forwards: false, ..receiver(&["x"]) });
    let mut refused = hostile.dial_for(Purpose::Swarm);
    refused.send_bytes(&join(3, 101));
    let mut audit = hostile.dial_for(Purpose::Swarm);
    audit.send_bytes(&framed(&Frame::Join(Join {
        order: [1; 16],
        link: 102,
        kind: LinkKind::Audit,
        duration_ms: 0,
    })));
    audit.send_bytes(&request(Request::Piece(1000)));

    let invalid = [
        u32::MAX.to_le_bytes().to_vec(),
        vec![1, 0, 0, 0, 99],
        framed(&Frame::Data(b"unasked")),
        request(Request::Segment(1000)),
        request(Request::Piece(u32::MAX)),
        request(Request::Fresh).repeat(300),
    ];
    for (link, bytes) in (0..).zip(invalid) {
        let mut line = hostile.dial_for(Purpose::Swarm);
        line.send_bytes(&join(1, link));
        line.stream.read_exact(&mut [0; 5]).unwrap();
        line.send_bytes(&bytes);
        // Keepalives rule out that the link is closed only for its silence.
        let is_closed = (0..600).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(100));
            std::io::Write::write_all(&mut line.stream, &framed(&Frame::Keepalive(Keepalive))).is_err()
        });
        assert!(is_closed, "case {link}");
    }
    assert!(!matches!(outsider.stream.read(&mut [0]), Ok(1)), "a peer that is no participant gets nothing");
    assert!(!matches!(refused.stream.read(&mut [0]), Ok(1)), "a part that does not forward serves nothing");
    audit.assert_closed("a silent audit");
    // The request for a piece that does not exist has not failed the source.
    a.complete(1);
    assert_eq!(a.complete(2).traffic.sent_bytes, 0);
}
