//! The records of rsync's options, of reports and of attachments.
use std::fmt::Write as _;

use dwcp_abi::wire::*;

use super::{assert_golden, hex};

#[test]
fn sync_records() {
    let options = SyncOptions {
        flags: [SyncFlag::Rsync, SyncFlag::ListExports].into_iter().collect(),
        modify_window_s: 2,
        size_min: 3,
        size_max: 4,
        suffix: b"~",
        user: b"u",
        group: b"g",
        chmod: b"644",
        link_dest: b"\x01\0l",
        lists: b"\x02\0\0",
        attached_bytes: 5,
        attached_digest: [6; 32],
    };
    let mut text = format!("{}\n", hex(&options));
    let rule = SyncRule { action: RuleAction::Protect, is_negated: true, pattern: b"*.o" };
    let path = ListedPath { source: 1, path: b"a/b" };
    for record in [ListRecord::Rule(rule), ListRecord::Selection(1), ListRecord::Path(path)] {
        writeln!(text, "{}", hex(&record)).unwrap();
    }
    let (action, kind, changes) = (ItemAction::Created, ItemKind::Symlink, ItemChange::Time.bit());
    let item =
        ReportItem { action, kind, changes, mode: 0o777, size: 1, mtime_s: -2, name: b"n", target: b"t" };
    let found = FileIdentity { inode: 1, ctime_ns: 2 };
    let summary = ReportSummary { files: 1, errors: 2, is_truncated: true, ..ReportSummary::NOTHING };
    for record in [
        ReportRecord::Item(item),
        ReportRecord::NotStored(b"n"),
        ReportRecord::Arrived(dwcp_abi::wire::ReportArrival { attempt: 2, name: b"a" }),
        ReportRecord::Found(found),
        ReportRecord::Summary(summary),
        ReportRecord::Content(ReportContent { item, digest: b"d" }),
    ] {
        writeln!(text, "{}", hex(&record)).unwrap();
    }
    let part = AttachmentPart { kind: AttachmentKind::Lists, total: 1, offset: 0, bytes: b"x" };
    let ack = AttachmentAck { kind: AttachmentKind::Report, received: 1, is_done: true, error: b"e" };
    for message in [AttachmentMessage::Part(part), AttachmentMessage::Ack(ack)] {
        writeln!(text, "{}", hex(&message)).unwrap();
    }
    for record in [
        ListRecord::RuleText(b": f"),
        ListRecord::TempDir(b"t"),
        ListRecord::UserMap(b"a:b"),
        ListRecord::GroupMap(b"1:2"),
        ListRecord::Source(b"/s"),
        ListRecord::DigestBytes(9),
    ] {
        writeln!(text, "{}", hex(&record)).unwrap();
    }
    let time = AccessTime { seconds: -2, nanoseconds: 3 };
    for record in [EntryExtension::FirstName(b"a/b"), EntryExtension::AccessTime(time)] {
        writeln!(text, "{}", hex(&record)).unwrap();
    }
    writeln!(text, "{}", hex(&SyncFlag::ALL.iter().copied().collect::<SyncFlags>())).unwrap();
    // The lists are in numeric order.
    let mut flags = SyncFlag::ALL.to_vec();
    flags.sort();
    writeln!(text, "{flags:?}\n{:?}\n{:?}", RuleAction::ALL, SkipReason::ALL).unwrap();
    writeln!(text, "{:?}\n{:?}\n{:?}", ItemAction::ALL, ItemKind::ALL, ItemChange::ALL).unwrap();
    assert_golden("sync_records.txt", &text);
}

#[test]
fn long_list() {
    use dwcp_abi::wire::{LISTED_WITH_DOT, LISTED_WITH_SLASH, LongListEntry, LongListId};
    let record = ListRecord::LongList(LongListId { bytes: 1, digest: [2; 32] });
    let entry = |flags| hex(&LongListEntry { flags, shared: 3, suffix: b"a\0b" });
    let text = format!("{}\n{}\n{}\n", hex(&record), entry(LISTED_WITH_SLASH), entry(LISTED_WITH_DOT));
    assert_golden("long_list.txt", &text);
}

#[test]
fn snapshots_and_schedules() {
    use dwcp_abi::wire::{ScheduledRun, SnapshotTerms};
    let snapshot = ListRecord::Snapshot(SnapshotTerms { rules: b"daily=1", utc_offset_s: -2, group: 6 });
    let run = ListRecord::Schedule(ScheduledRun { name: b"n", success_within_s: 3 });
    let expected = dwcp_abi::disk::ExpectedSchedule {
        peer: b"p",
        name: b"n",
        destination: b"d",
        succeeded_ms: 4,
        overdue_ms: 5,
    };
    assert_golden("snapshots.txt", &format!("{}\n{}\n{}\n", hex(&snapshot), hex(&run), hex(&expected)));
}

#[test]
fn report_details() {
    let mut text = String::new();
    for record in [
        ReportRecord::Failure(ReportFailure { attempt: 2, line: b"l" }),
        ReportRecord::Matched(3),
        ReportRecord::Remark(ReportRemark { kind: RemarkKind::Newer, name: b"n" }),
    ] {
        writeln!(text, "{}", hex(&record)).unwrap();
    }
    writeln!(text, "{:?}", RemarkKind::ALL).unwrap();
    assert_golden("report_details.txt", &text);
}

#[test]
fn due_hook() {
    let hook = dwcp_abi::disk::DueHook {
        instance: 1,
        serial: 2,
        peer: b"paris",
        job: 3,
        attempt: 4,
        is_stream: true,
        export: b"in",
        paths: b"\x04\0in/a",
        at_ms: 5,
        elapsed_ms: 6,
    };
    assert_golden("due_hook.txt", &format!("{}\n", hex(&hook)));
}

#[test]
fn pass_files() {
    use dwcp_abi::disk::{PassRecord, RuleFileRecord};
    let pass = PassRecord {
        has_failed: true,
        has_deleted_all: true,
        files: 2,
        total_bytes: 3,
        ..PassRecord::NOTHING
    };
    let rules = RuleFileRecord { key: [7; 16], exists: true, text_bytes: 5 };
    assert_golden("pass_files.txt", &format!("{}\n{}\n", hex(&pass), hex(&rules)));
}
