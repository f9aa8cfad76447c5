//! Malformed and malicious messages must not cause a panic, exceed a memory limit or block other members.
use dwcp_crdt::{
    Entry, Input, Message, NodeId, Now, Offer, Output, RejectReason, Replica, Section, Settings, Stamp,
    SyncResponse,
};

use crate::rng::Rng;

const NOW: Now = Now { monotonic_ns: 0, wall_ms: 1_700_000_000_000 };
const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn replica(node: u64) -> Replica {
    let mut replica = Replica::new(Settings::new(NodeId(node), 1_000_000_000), NOW);
    replica.handle(NOW, Input::Members(&MEMBERS)).expect("setting the members cannot fail");
    replica
}

/// Fuzzes real messages by replacing bytes, truncating and duplicating.
#[test]
fn fuzzed_messages_stay_within_limits() {
    let mut rng = Rng::new(7);
    let (mut one, mut two) = (replica(1), replica(2));
    for number in 0..40_u64 {
        let key = format!("key/{number}");
        two.put(NOW, key.as_bytes(), &number.to_le_bytes()).expect("within the limits");
        one.put(NOW, key.as_bytes(), b"other").expect("within the limits");
    }
    two.remove(NOW, b"key/3");
    let mut seeds: Vec<Vec<u8>> = Vec::new();
    one.handle(NOW, Input::Timeout).expect("a timeout cannot fail");
    while let Some(Output::Send { bytes, .. }) = one.poll_output() {
        two.handle(NOW, Input::Message { from: NodeId(1), bytes: &bytes }).expect("valid");
        seeds.push(bytes);
    }
    while let Some(Output::Send { bytes, .. }) = two.poll_output() {
        seeds.push(bytes);
    }
    let (mut taken, mut refused) = (0, 0);
    for _ in 0..20_000 {
        let mut bytes = rng.pick(&seeds.iter().collect::<Vec<_>>()).clone();
        for _ in 0..rng.between(1, 4) {
            let index = rng.below(bytes.len() as u64) as usize;
            match rng.below(4) {
                0 => bytes.truncate(index.max(1)),
                1 => bytes.extend_from_within(index..),
                _ => bytes[index] = rng.next_u64() as u8,
            }
        }
        match one.handle(NOW, Input::Message { from: NodeId(2), bytes: &bytes }) {
            Ok(()) => taken += 1,
            Err(_) => refused += 1,
        }
        while one.poll_output().is_some() {}
    }
    println!("{taken} taken, {refused} refused");
    assert!(taken > 100 && refused > 100);
    let (entries, tombstones, bytes) = one.store().size();
    assert!(
        entries <= 3 * 1024 && tombstones <= 3 * 256 && bytes <= 3 * (130 << 10),
        "{:?}",
        one.store().size()
    );
}

fn answer(offers: Vec<Offer>, sections: Vec<Section>) -> Vec<u8> {
    Message::SyncResponse(SyncResponse { request_id: 0, more: false, offers, sections }).encoded()
}

fn section(node: u64, entries: u64) -> Section {
    let from = Stamp::of_ms(NOW.wall_ms);
    let entry = |number: u64| {
        let key = number.to_le_bytes().to_vec();
        (Stamp(from.0 + 1 + number), Entry { time: from, key, value: Some(vec![]), replaces: vec![] })
    };
    Section {
        node: NodeId(node),
        from,
        to: Stamp(from.0 + entries + 1),
        entries: (0..entries).map(entry).collect(),
    }
}

#[test]
fn non_members_future_timestamps_and_floods_are_rejected() {
    let mut one = replica(1);
    let mut receive = |from, bytes: &[u8]| one.handle(NOW, Input::Message { from: NodeId(from), bytes });
    assert_eq!(receive(9, &answer(vec![], vec![section(9, 1)])), Err(RejectReason::NotMember));
    let end = Stamp::of_ms(NOW.wall_ms + 61_000);
    let future = answer(vec![Offer { node: NodeId(2), end, sum: 0 }], vec![]);
    assert_eq!(receive(2, &future), Err(RejectReason::Future));
    assert_eq!(receive(2, &answer(vec![], vec![section(3, 2000)])), Err(RejectReason::LimitExceeded));
    assert!(matches!(receive(2, b"\x01\x07"), Err(RejectReason::Malformed(_))));
    // Writes of a non-member are ignored, even if a member relays them.
    receive(2, &answer(vec![], vec![section(9, 1)])).expect("the message itself is accepted");
    assert_eq!(one.store().dots().filter(|dot| dot.node == NodeId(9)).count(), 0);
    assert_eq!(one.stats().refused, 4);
}

/// A node rewrites its entries if a peer claims to have seen later writes than it has made.
#[test]
fn writes_replicate_after_the_clock_goes_back() {
    let (mut one, mut two) = (replica(1), replica(2));
    one.put(NOW, b"here", b"yes").expect("within the limits");
    let written = one.store().get(b"here").map(|(dot, _)| dot.stamp).expect("the key is live");
    let end = Stamp::of_ms(NOW.wall_ms + 50_000);
    let known = Section { node: NodeId(1), from: Stamp(0), to: end, entries: vec![] };
    two.handle(NOW, Input::Message { from: NodeId(3), bytes: &answer(vec![], vec![known]) }).expect("valid");
    two.handle(NOW, Input::Timeout).expect("a timeout cannot fail");
    let deliver = |from: &mut Replica, to: &mut Replica, name: u64| {
        while let Some(output) = from.poll_output() {
            if let Output::Send { bytes, .. } = output {
                to.handle(NOW, Input::Message { from: NodeId(name), bytes: &bytes }).expect("valid");
            }
        }
    };
    deliver(&mut two, &mut one, 2);
    assert!(one.store().get(b"here").map(|(dot, _)| dot.stamp) > Some(end.max(written)));
    deliver(&mut one, &mut two, 1);
    assert_eq!(two.store().get(b"here").map(|(_, value)| value), Some(&b"yes"[..]));
}
