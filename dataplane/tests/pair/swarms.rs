//! Orders between real dataplanes: forwarding, restarts, limits, stored copies and queries.
mod hostile;
pub(crate) mod member;
mod startup;
mod workers;

use std::fs;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::pool::Verify;
use dwcp_abi::ipc::swarm::{
    Audit, Command, Lease, PARTS_MAX, PartState, PathQuery, ProbeQuery, Report, Role, Scan,
};
use dwcp_abi::wire::{ErrorCode, TreeOptions};
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::Mount;

use crate::pair::data::{assert_same, files, tree};
use crate::pair::node::{CLEAR, Shape};
use member::{Declaration, Member, SOURCE, local_path, members, receiver};

const SIZES: [usize; 5] = [0, 1, 70_000, 300_000, 6 << 20];
const BYTES: u64 = 370_001 + (6 << 20);
const TO_B: Declaration<'static> = Declaration { participants: &["b"], ..SOURCE };

#[track_caller]
fn assert_arrived(source: &Member, receiver: &Member) {
    assert_same(&source.node.export().join("tree"), &receiver.node.export().join("in/tree"));
}

#[test]
fn a_tree_reaches_a_node_through_a_forwarder_and_its_state_ends_with_the_order() {
    let (_directory, [mut a, mut b, mut c]) = members(Shape { encrypt: true, ..CLEAR });
    tree(&a.node.export().join("tree"), &SIZES);
    // The source does not serve `c`, although it is a peer and asks for the order.
    c.declare(receiver(&["a", "b"]));
    b.declare(receiver(&["a", "c"]));
    a.declare(TO_B);
    let (at_b, at_c) = (b.complete(1), c.complete(1));
    assert_arrived(&a, &b);
    assert_arrived(&a, &c);
    assert_eq!((at_c.total_bytes, at_c.verified_bytes, at_c.files, at_c.root), (BYTES, BYTES, 5, at_b.root));
    let at_a = a.status(1, "the source can leave", |status| status.source_can_leave);
    assert!(at_a.traffic.sent_bytes < BYTES * 3 / 2, "{at_a:?}");
    b.until("the forwarded bytes are counted", |b| b.totals.forwarded_bytes >= BYTES);
    for member in [&mut a, &mut b, &mut c] {
        member.send(&Command::Retain(&[]));
        let state = member.node.root.join("state/swarms");
        member.node.until("the state is deleted", |_| fs::read_dir(&state).unwrap().count() == 0);
    }
    b.until("the lanes are closed", |b| b.totals.lanes == 0);
    assert_arrived(&a, &b);
}

#[test]
fn an_order_survives_restarts_and_completes_without_control_and_without_the_source() {
    let (_directory, [mut a, mut b, mut c]) = members(CLEAR);
    tree(&a.node.export().join("tree"), &SIZES);
    a.declare(SOURCE);
    a.lease(1, 2 << 20);
    b.declare(receiver(&["a", "c"]));
    b.status(1, "a quarter has arrived", |status| status.verified_bytes > BYTES / 4);
    b.node.kill();
    a.node.kill();
    a.restart();
    b.restart();
    a.declare(SOURCE);
    a.status(1, "the source runs again", |_| true);
    a.disconnect();
    b.declare(receiver(&["a", "c"]));
    let received_bytes = b.complete(1).traffic.received_bytes;
    assert!(received_bytes < BYTES * 9 / 10, "{received_bytes} bytes were received after the restart");
    a.reconnect();
    a.complete(1);
    a.node.kill();
    c.declare(receiver(&["a", "b"]));
    c.complete(1);
    assert_arrived(&a, &c);
}

#[test]
fn a_link_whose_key_is_retired_is_dialled_again() {
    let (_directory, [mut a, mut b]) = members(Shape { encrypt: true, ..CLEAR });
    a.node.restart_with("DWCP_RETIREMENT_RECORDS", "60");
    a.configure();
    a.reconnect();
    tree(&a.node.export().join("tree"), &SIZES);
    a.declare(TO_B);
    b.declare(receiver(&["a"]));
    b.complete(1);
    assert_arrived(&a, &b);
}

#[test]
fn a_failed_source_says_why_and_a_cancelled_order_leaves_no_partial_file() {
    let (_directory, [mut a, mut b]) = members(CLEAR);
    a.declare(Declaration { path: "../tree", ..TO_B });
    let failed = a.status(1, "the failure", |status| status.state == PartState::Failed);
    assert_eq!(failed.error, ErrorCode::Forbidden, "{}", String::from_utf8_lossy(failed.text));
    tree(&a.node.export().join("tree"), &[6 << 20]);
    a.declare(Declaration { attempt: 1, ..TO_B });
    a.lease(1, 500_000);
    b.declare(receiver(&["a"]));
    b.status(1, "the first piece", |status| status.pieces_held > 0);
    b.declare(Declaration { is_paused: true, ..receiver(&["a"]) });
    b.until("a paused part has no lanes", |b| b.totals.received_bytes > 0 && b.totals.lanes == 0);
    b.send(&Command::Retain(&[]));
    let state = b.node.root.join("state/swarms");
    b.node.until("the state is deleted", |_| fs::read_dir(&state).unwrap().count() == 0);
    assert_eq!(files(&b.node.export()), [] as [std::path::PathBuf; 0]);
}

#[test]
fn a_part_restarts_for_another_path_and_waits_for_an_unmounted_file_system() {
    let (_directory, [mut a, mut b]) = members(CLEAR);
    let mounted = [&a, &b].map(|member| Mount::tmpfs_or_skip(&member.node.export().join("tree"), "size=1m"));
    if mounted.iter().any(Option::is_none) {
        return;
    }
    tree(&a.node.export().join("tree"), &[1000]);
    a.declare(Declaration { path: "../tree", ..TO_B });
    a.status(1, "the first path is refused", |status| status.state == PartState::Failed);
    let parts = [Declaration { path: "tree/", ..TO_B }, Declaration { path: "tree/", ..receiver(&["a"]) }];
    a.declare(parts[0]);
    b.declare(parts[1]);
    b.complete(1);
    a.node.kill();
    b.node.kill();
    drop(mounted);
    for (member, part) in [&mut a, &mut b].into_iter().zip(parts) {
        member.restart();
        member.declare(part);
        let status = member.status(1, "the end", |status| status.state >= PartState::Complete);
        assert!(
            status.error == ErrorCode::Again && status.text.ends_with(b"or cancel the order"),
            "{status:?}"
        );
    }
}

#[test]
fn rate_limits_hold_and_a_lease_expires() {
    let (_directory, [mut a, mut b]) = members(CLEAR);
    tree(&a.node.export().join("tree"), &[2 << 20]);
    let rate = 4 << 20;
    for (order, limit) in (1..).zip(["node", "peer", "receive lease", "expiring lease"]) {
        a.node.transport.pacing_bytes_per_s = if limit == "node" { rate } else { 0 };
        a.node.peer_bytes_per_s = if limit == "peer" { rate } else { 0 };
        a.configure();
        let start = Instant::now();
        let lease =
            Lease { order: [order; 16], send_bytes_per_s: 0, receive_bytes_per_s: 0, duration_ms: 60_000 };
        b.declare(Declaration { order, path: &format!("{order}/"), ..receiver(&["a"]) });
        if limit == "receive lease" {
            b.send(&Command::Lease(Lease { receive_bytes_per_s: 1 << 20, ..lease }));
        }
        a.declare(Declaration { order, ..TO_B });
        if limit == "expiring lease" {
            a.send(&Command::Lease(Lease { send_bytes_per_s: 1, duration_ms: 500, ..lease }));
        }
        b.complete(order);
        assert!(start.elapsed() > Duration::from_millis(400), "{limit}: {:?}", start.elapsed());
    }
}

#[test]
fn the_most_orders_that_a_node_may_have_all_complete() {
    let (_directory, [a, mut b]) = members(CLEAR);
    tree(&a.node.export().join("tree"), &[100_000]);
    for order in 0..PARTS_MAX as u8 {
        a.declare(Declaration { order, ..TO_B });
        b.declare(Declaration { order, path: &format!("{order}/"), ..receiver(&["a"]) });
    }
    b.until("every order is complete", |b| b.count(PartState::Complete) == PARTS_MAX);
}

#[test]
fn orders_share_a_limit_by_weight() {
    let (_directory, [mut a, mut b]) = members(CLEAR);
    tree(&a.node.export().join("tree"), &[6 << 20]);
    a.node.transport.pacing_bytes_per_s = 3 << 20;
    a.configure();
    for (order, weight) in [(1, 16), (2, 1)] {
        a.declare(Declaration { order, weight, ..TO_B });
        a.complete(order);
    }
    b.declare(Declaration { order: 1, ..receiver(&["a"]) });
    b.declare(Declaration { order: 2, path: "other/", ..receiver(&["a"]) });
    b.status(1, "the heavier order has arrived", |status| status.traffic.received_bytes >= 6 << 20);
    let lighter = b.status(2, "a report", |_| true).traffic.received_bytes;
    assert!(lighter < 4 << 20, "{lighter}");
}

#[test]
fn a_stored_copy_is_served_verified_and_removed() {
    let (_directory, [mut a, mut b, mut c]) = members(CLEAR);
    tree(&a.node.export().join("tree"), &[1, 1 << 20]);
    a.declare(TO_B);
    b.declare(Declaration { path: "set", is_stored: true, ..receiver(&["a"]) });
    let manifest_root = b.complete(1).root;
    let root = Some(manifest_root);
    let stored = Declaration { order: 2, path: "set", is_stored: true, root, ..receiver(&["b"]) };
    b.send(&Command::Retain(&[]));
    b.declare(Declaration { role: Role::Holder, participants: &["c"], ..stored });
    c.declare(stored);
    c.complete(2);
    let (pool, token) = (c.node.export(), 1);
    assert_same(&a.node.export().join("tree"), &pool.join("set/data/tree"));

    let audit = Command::Audit(Audit { token, order: [2; 16], peer: b"c", pieces: 1000 });
    assert_eq!(b.query(&audit), Ok(vec![]));
    let verify = Command::VerifyCopy(Verify {
        token,
        path: local_path(&pool, "set"),
        rule: b"rule",
        root: manifest_root,
        first_piece: 0,
        duration_ms: 60_000,
        bytes_per_s: 4 << 20,
    });
    let started = Instant::now();
    assert!(matches!(c.query(&verify).unwrap()[..], [Report::Verified(step)] if step.is_complete));
    assert!(started.elapsed() >= Duration::from_millis(250), "the rate limit is ignored");
    assert_eq!(b.query(&verify).unwrap_err().0, ErrorCode::Changed, "only its owner uses a pool");
    fs::write(pool.join("set/data/tree/1-1048576"), random_bytes(1 << 20, 99)).unwrap();
    assert_eq!(b.query(&audit).unwrap_err().0, ErrorCode::Integrity);
    assert_eq!(a.query(&audit).unwrap_err().0, ErrorCode::NotFound);
    assert!(matches!(c.query(&verify).unwrap()[..], [Report::Damaged(found)] if found.name == b"set"));

    let list = Command::ListCopies(PathQuery { token, path: local_path(&pool, "") });
    let listed = c.query(&list).unwrap();
    assert!(matches!(listed[..], [Report::Copy(copy)] if copy.rule == b"rule" && Some(copy.root) == root));
    assert!(c.query(&Command::RemoveCopy(PathQuery { token, path: local_path(&pool, "..") })).is_err());
    assert_eq!(
        c.query(&Command::RemoveCopy(PathQuery { token, path: local_path(&pool, "set") })),
        Ok(vec![])
    );
    assert_eq!(c.query(&list), Ok(vec![]));
}

#[test]
fn scans_free_space_and_probes_are_answered() {
    let (_directory, [mut a, mut b]) = members(CLEAR);
    let (export, token) = (a.node.export(), 7);
    tree(&export.join("tree"), &[10, 200_000]);
    let scan = |path| {
        Command::Scan(Scan {
            token,
            path: local_path(&export, path),
            options: TreeOptions::NONE,
            filters: b"",
        })
    };
    let scanned = a.query(&scan("tree")).unwrap();
    let [Report::Scanned(found)] = scanned[..] else { panic!("{scanned:?}") };
    assert_eq!((found.bytes, found.files, found.is_directory), (200_010, 2, true));
    assert_eq!(a.query(&scan("missing")).unwrap_err().0, ErrorCode::NotFound);
    let space = a.query(&Command::Space(PathQuery { token, path: local_path(&export, "not/yet") })).unwrap();
    assert!(
        matches!(space[..], [Report::Space(space)] if (1..=space.total_bytes).contains(&space.free_bytes))
    );

    for (member, rate) in [(&mut a, 4_000_000), (&mut b, 500_000)] {
        member.node.transport.pacing_bytes_per_s = rate;
        member.configure();
    }
    for (sends, rate_max) in [(true, 12_000_000), (false, 1_500_000)] {
        let probed =
            a.query(&Command::Probe(ProbeQuery { token, peer: b"b", sends, duration_ms: 1000 })).unwrap();
        assert!(matches!(probed[..], [Report::Probed(found)] if found.bytes_per_s < rate_max), "{probed:?}");
    }
    let (_, text) = a
        .query(&Command::Probe(ProbeQuery { token, peer: b"z", sends: true, duration_ms: 1000 }))
        .unwrap_err();
    assert!(text.starts_with("cannot probe `z`"), "{text}");
}
