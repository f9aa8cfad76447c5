//! Tests of the store under power failure, a full disk and pruning.
use std::path::Path;
use std::sync::Arc;

use dwcp_api::{Counts, Direction, PathText, TransferState};
use dwcp_job_adapter::JobOptions;
use dwcp_outcome::{Cause, CauseKind, Notes, Side};

use super::database::{Database, Fault, atomically};
use super::sqlite::Sqlite;
use super::{PageQuery, allocations, jobs, performance};
use crate::jobs::{JobRecord, JobRequest};
use crate::monitoring::history::{Allocation, AllocationLimits, Sample, Scope};

mod in_doubt;

fn job(id: u64, finished_ms: Option<u64>) -> JobRecord {
    let request = JobRequest {
        direction: Direction::Send,
        peer: "paris".into(),
        sources: vec![PathText::new(b"/srv/a").unwrap()],
        destination: PathText::new(b"in").unwrap(),
        options: JobOptions::default(),
        deadline: None,
    };
    let mut record = JobRecord::new(id, Arc::new(request), 1);
    record.finished_ms = finished_ms;
    if finished_ms.is_some() {
        record.state = TransferState::Done;
    }
    record
}

fn insert(database: &mut dyn Database, ids: std::ops::Range<u64>) -> Result<(), Fault> {
    atomically(database, |database| ids.into_iter().try_for_each(|id| jobs::insert(database, &job(id, None))))
}

fn ids(database: &mut dyn Database) -> Vec<u64> {
    let query = PageQuery { state: None, peer: None, below: None, limit: 1000 };
    let mut ids: Vec<u64> = jobs::page(database, query).unwrap().iter().map(|job| job.id).collect();
    ids.reverse();
    ids
}

#[test]
fn causes_are_stored_and_older_rows_get_them_from_their_text() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
    let cause = Cause::new(CauseKind::Forbidden, "cannot write it: Permission denied")
        .with_errno(13)
        .with_entry(b"a: b");
    let mut notes = Notes::default();
    notes.add(CauseKind::MetadataRefused, "any wording");
    let mut record = job(1, Some(2));
    record.causes = vec![cause.clone().at(Side::Receiver)];
    // These zeros are changes without counts, names or notes.
    record.changes = dwcp_outcome::with_notes(&[0; 36], &notes.to_bytes()).into();
    jobs::insert(&mut database, &record).unwrap();
    let stored = jobs::one(&mut database, 1).unwrap().unwrap();
    assert_eq!(stored.causes, record.causes);
    assert_eq!(Notes::of_changes(&stored.changes), notes);

    // A row of release 0.4.0 has its notes as text among the changes.
    let changes = dwcp_outcome::with_notes(&[0; 36], b"any wording");
    database.execute("UPDATE jobs SET causes = x'', notes = x'', changes = $1", &[changes.into()]).unwrap();
    let older = jobs::one(&mut database, 1).unwrap().unwrap();
    assert_eq!(older.causes, [cause]);
    assert_eq!(Notes::of_changes(&older.changes).to_string(), "any wording");
}

/// A power failure leaves a prefix of the writes on disk, so this truncates the WAL at and within every frame. Every
/// acknowledged transaction must survive, and none may be partial.
#[test]
fn acknowledged_writes_survive_a_power_failure_at_any_point() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("control.db");
    let log = directory.path().join("control.db-wal");
    let mut database = Sqlite::open(&file).unwrap();
    // From here on, all writes are only in the WAL.
    database.connection.pragma_update(None, "wal_autocheckpoint", 0).unwrap();
    database.connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(())).unwrap();
    let mut acknowledged = vec![(0, Vec::new())];
    let mut next = 1;
    for batch in [1, 3, 1, 20, 2] {
        insert(&mut database, next..next + batch).unwrap();
        next += batch;
        acknowledged.push((log.metadata().unwrap().len(), (1..next).collect::<Vec<u64>>()));
    }
    let (base, written) = (std::fs::read(&file).unwrap(), std::fs::read(&log).unwrap());
    drop(database);
    let frames = (LOG_HEADER_BYTES..=written.len()).step_by(LOG_FRAME_BYTES);
    let cuts = frames.flat_map(|frame| [frame, frame + 7, frame + LOG_FRAME_BYTES / 2]);
    for cut in cuts.filter(|cut| *cut <= written.len()).chain([0, 5, written.len()]) {
        let crashed = directory.path().join(format!("cut-{cut}.db"));
        std::fs::write(&crashed, &base).unwrap();
        let mut torn = written[..cut].to_vec();
        // The torn write may contain arbitrary bytes.
        torn.resize(cut + 64, 0xa5);
        std::fs::write(crashed.with_extension("db-wal"), &torn).unwrap();
        let found = ids(&mut Sqlite::open(&crashed).unwrap());
        let (_, expected) = acknowledged.iter().rev().find(|(length, _)| *length <= cut as u64).unwrap();
        assert_eq!(&found, expected, "cut at {cut}");
    }
}

#[test]
fn full_disk_rejects_whole_batches_and_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
    insert(&mut database, 1..2).unwrap();
    let pages: i64 = database.connection.query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap();
    let limit = |database: &Sqlite, pages: i64| {
        database.connection.query_row(&format!("PRAGMA max_page_count = {pages}"), [], |_| Ok(())).unwrap();
    };
    limit(&database, pages);
    let refused = insert(&mut database, 2..200).unwrap_err();
    assert!(refused.to_string().contains("full. Free disk space in /"), "{refused}");
    assert_eq!(ids(&mut database), [1]);
    assert!(database.probe().is_ok(), "a write that needs no space succeeds");
    limit(&database, pages + 1000);
    insert(&mut database, 2..200).unwrap();
    assert_eq!(ids(&mut database).len(), 199);
}

#[test]
fn cumulative_counters_are_stored() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
    let counts = Counts { bytes_moved: 38, bytes_wire: 19, bytes_resent: 2, ..Counts::default() };
    jobs::insert(&mut database, &JobRecord { held_hours: 23, counts, ..job(1, None) }).unwrap();
    let found = jobs::one(&mut database, 1).unwrap().unwrap();
    assert_eq!((found.held_hours, found.counts), (23, counts));
}

#[test]
fn corrupt_store_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("control.db");
    let open = |file: &Path| Sqlite::open(file).map(drop).map_err(|error| error.to_string());
    open(&file).unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    for at in (4096..bytes.len()).step_by(512) {
        bytes[at] ^= 0xff;
    }
    std::fs::write(&file, bytes).unwrap();
    let error = open(&file).unwrap_err();
    assert!(error.contains("mv ") && error.contains("control.db"), "{error}");
    std::fs::write(&file, b"no database at all, and long enough to be looked at as one: ....").unwrap();
    assert!(open(&file).unwrap_err().contains("not a database"));
}

#[test]
fn pruning_keeps_the_newest_and_unfinished_jobs() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(&directory.path().join("control.db")).unwrap();
    for (id, finished_ms) in [(1, Some(10)), (2, None), (3, Some(30)), (4, Some(20)), (5, Some(10))] {
        jobs::insert(&mut database, &job(id, finished_ms)).unwrap();
    }
    assert_eq!(jobs::prune(&mut database, 20), Ok(1));
    assert_eq!(ids(&mut database), [2, 3, 4, 5]);
    assert_eq!(jobs::prune(&mut database, u64::MAX >> 1), Ok(2));
    assert_eq!(ids(&mut database), [2, 5]);
    assert_eq!(jobs::recover(&mut database).unwrap().next_id, 6);
}

fn sample(minute: u64) -> Sample {
    let mut latency = [0; dwcp_abi::shm::LATENCY_BUCKETS];
    (latency[3], latency[31]) = (99, minute % 2);
    let at_ms = minute * 60_000;
    Sample {
        at_ms,
        span_ms: 60_000,
        totals: [minute, 2, 3, 4, 5, u64::MAX >> 20],
        lanes: minute % 7,
        latency,
    }
}

fn allocation(name: &str, rate: u64) -> Allocation {
    Allocation {
        scope: Scope::Peer,
        name: name.into(),
        limits: Some(AllocationLimits { rate, ..AllocationLimits::default() }),
    }
}

/// Checks the history tables of either backend.
fn check_history(database: &mut dyn Database) {
    for minute in 0..200 {
        performance::insert(database, &sample(minute)).unwrap();
    }
    performance::insert(database, &sample(199)).unwrap();
    let all = |database: &mut dyn Database| performance::between(database, 0, u64::MAX >> 1).unwrap();
    assert_eq!(all(database), (0..200).map(sample).collect::<Vec<_>>());
    // The first hour and two minutes are removed; the rest of the second hour is merged into one sample.
    performance::prune(database, 62 * 60_000, 130 * 60_000).unwrap();
    let found = all(database);
    assert_eq!(found.len(), 1 + 80);
    assert_eq!((found[0].at_ms, found[0].span_ms), (62 * 60_000, 58 * 60_000));
    assert_eq!(found[0].totals[0], (62..120).sum::<u64>());
    assert_eq!((found[0].latency[3], found[0].latency_us(50), found[0].lanes), (58 * 99, Some(141), 6));
    performance::prune(database, 62 * 60_000, 130 * 60_000).unwrap();
    assert_eq!(all(database), found, "pruning is idempotent");

    let record = |database: &mut dyn Database, at_ms, current: &[Allocation]| {
        allocations::record(database, at_ms, current).unwrap();
        allocations::since(database, 0, 100).unwrap().len()
    };
    assert_eq!(record(database, 10, &[allocation("a", 1), allocation("b", 1)]), 2);
    assert_eq!(record(database, 20, &[allocation("a", 1), allocation("b", 1)]), 2, "nothing is new");
    assert_eq!(record(database, 30, &[allocation("a", 2)]), 4);
    let newest = allocations::since(database, 30, 100).unwrap();
    assert!(newest.contains(&(30, allocation("a", 2))));
    assert!(newest.contains(&(30, Allocation { limits: None, ..allocation("b", 0) })));
    allocations::prune(database, 1000).unwrap();
    assert_eq!(
        allocations::since(database, 0, 100).unwrap(),
        [(30, allocation("a", 2))],
        "the current allocation is kept"
    );
    assert_eq!(record(database, 40, &[allocation("a", 2)]), 1);
}

#[test]
fn history_is_merged_and_pruned() {
    let directory = tempfile::tempdir().unwrap();
    check_history(&mut Sqlite::open(&directory.path().join("control.db")).unwrap());
}

#[cfg(feature = "postgres")]
#[test]
fn history_is_the_same_on_a_server() {
    let Some(server) = dwcp_testkit::postgres::Server::new() else { return };
    let url = format!("postgres://dwcp@127.0.0.1:{}/postgres", server.port);
    let state = dwcp_config::State { postgres_url: url, ..dwcp_config::State::default() };
    check_history(&mut *super::postgres::open(&super::Server::new(&state).unwrap()).unwrap());
}

/// The WAL has a header, then frames of a header and a page (SQLite documentation, fileformat2.html, section 4.1).
const LOG_HEADER_BYTES: usize = 32;
const LOG_FRAME_BYTES: usize = 24 + 4096;
