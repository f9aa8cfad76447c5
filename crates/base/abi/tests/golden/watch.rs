//! The messages between a watcher and its client.
use dwcp_abi::ipc::*;
use dwcp_abi::wire::WatchJob;

use super::{assert_golden, hex};

#[test]
fn watch_messages() {
    let (sources, rules, pins) = (LongBytes(b"\x02\0/a"), LongBytes(b"r"), LongBytes(b"p"));
    let start = WatchStart {
        deletes: true,
        one_file_system: false,
        sources,
        rules,
        pins,
        rescan_interval_s: 2,
        checkpoint_s: 3,
        rule_files: LongBytes(b"f"),
        counterpart: b"c",
        max_delete: 5,
        runs_aside: true,
        awaits_writers: false,
    };
    let events = [
        WatchEvent::Pinned(pins),
        WatchEvent::Batch(WatchBatch {
            kind: BatchKind::Paths,
            paths: LongBytes(b"\x01\0a"),
            deletes: true,
            max_delete: 6,
            is_aside: false,
        }),
        WatchEvent::Waiting(WatchProgress { has_retries: true, checkpoint_s: 4 }),
        WatchEvent::Suspended(b"s"),
        WatchEvent::Warning(b"w"),
        WatchEvent::RulesChanged(b"r"),
    ];
    let mut lines = vec![hex(&PathRequest::Watch(7)), hex(&start)];
    lines.extend(events.iter().map(hex));
    lines.push(hex(&WatchedRuleFile { path: b"/r", checksum: 7 }));
    let answer = WatchAnswer { outcome: BatchOutcome::Partial, is_aside: true, deleted: 8 };
    assert_eq!(dwcp_abi::codec::Encoded::encode(&answer, &mut [0; 16]), Ok(WATCH_ANSWER_BYTES));
    lines.push(hex(&answer));
    lines.push(hex(&WatchJob { key: 5, is_full: true }));
    // The lists are in numeric order.
    lines.push(format!("{:?}\n{:?}\n", BatchKind::ALL, BatchOutcome::ALL));
    assert_golden("watch_messages.txt", &lines.join("\n"));
}
