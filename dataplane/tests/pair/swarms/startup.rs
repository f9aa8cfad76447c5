//! The start of an order: preconnected lanes, the speculative manifest, and the listing from the submission's scan.
use std::fs;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::swarm::{Command, Partners, Scan};
use dwcp_abi::wire::TreeOptions;
use dwcp_abi::wire::swarm::{Frame, Item, Join, LinkKind};
use dwcp_dataplane::connector::Purpose;
use dwcp_testkit::{Need, require};

use super::hostile::{framed, introduce, next_frame};
use super::member::{Declaration, Member, SOURCE, local_path, members, receiver};
use super::{SIZES, TO_B, assert_arrived};
use crate::pair::data::tree;
use crate::pair::hostile_peer::HostilePeer;
use crate::pair::node::CLEAR;

#[test]
fn a_part_joins_a_preconnected_lane_and_an_unused_one_is_closed() {
    let (_directory, [_a, mut b]) = members(CLEAR);
    let peer = HostilePeer::new();
    introduce(&peer, &mut b, peer.address());
    let preconnect = Command::Partners(Partners { order: [0; 16], names: b"\x01\0x" });
    b.send(&preconnect);
    peer.line().assert_closed("a lane without an order");

    b.send(&preconnect);
    let mut line = peer.line();
    b.declare(receiver(&["x"]));
    let first = next_frame(&mut line).unwrap();
    assert!(matches!(Frame::decode(&first), Ok(Frame::Join(join)) if join.order == [1; 16]));
}

#[test]
fn a_short_manifest_needs_no_request() {
    let (_directory, [mut a]) = members(CLEAR);
    let peer = HostilePeer::new();
    introduce(&peer, &mut a, String::new());
    tree(&a.node.export().join("tree"), &[100]);
    a.declare(Declaration { participants: &["x"], ..SOURCE });
    a.complete(1);
    let mut line = peer.dial_for(Purpose::Swarm);
    let join = Join { order: [1; 16], link: 1, kind: LinkKind::Leaf, duration_ms: 0 };
    line.send_bytes(&framed(&Frame::Join(join)));
    let frames = std::iter::from_fn(|| next_frame(&mut line));
    let items = frames.filter_map(|bytes| match Frame::decode(&bytes) {
        Ok(Frame::Begin(begin)) => Some(begin.item),
        _ => None,
    });
    assert_eq!(Vec::from_iter(items.take(2)), [Item::Segment(0), Item::Segment(1)]);
}

#[test]
fn a_source_uses_the_latest_scan_once_and_only_for_the_same_directory_and_options() {
    let (_directory, [mut a, mut b]) = members(CLEAR);
    let top = a.node.export().join("tree");
    tree(&top, &SIZES[..3]);
    scan(&mut a, TreeOptions::NONE);
    fs::write(top.join("before the latest scan"), b"1").unwrap();
    scan(&mut a, TreeOptions::NONE);
    assert_eq!(listed_files(&mut a, 1), 4);
    b.declare(receiver(&["a"]));
    b.complete(1);
    assert_arrived(&a, &b);

    scan(&mut a, TreeOptions::NONE);
    fs::write(top.join("after the scan"), b"2").unwrap();
    assert_eq!(listed_files(&mut a, 2), 4);
    assert_eq!(listed_files(&mut a, 3), 5);

    scan(&mut a, TreeOptions::HARD_LINKS);
    fs::write(top.join("after a scan with other options"), b"3").unwrap();
    assert_eq!(listed_files(&mut a, 4), 6);

    if !require(&[Need::DirectoryIdentity]) {
        return;
    }
    scan(&mut a, TreeOptions::NONE);
    fs::rename(&top, top.with_file_name("replaced")).unwrap();
    tree(&top, &[7, 8]);
    assert_eq!(listed_files(&mut a, 5), 2);
}

fn scan(source: &mut Member, options: TreeOptions) {
    let export = source.node.export();
    source
        .query(&Command::Scan(Scan { token: 1, path: local_path(&export, "tree"), options, filters: b"" }))
        .unwrap();
}

fn listed_files(source: &mut Member, order: u8) -> u64 {
    source.declare(Declaration { order, ..TO_B });
    source.complete(order).files
}
