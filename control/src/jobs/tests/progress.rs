//! Tests of a job's progress over several attempts.
use dwcp_abi::ipc::{Counts, Outcome};

use super::{Fixture, config};
use crate::jobs::{Jobs, LiveStats, RecoveredJobs};

/// Counters for a 38-byte job with one retransmitted byte.
fn counts(bytes_done: u64, bytes_resumed: u64, bytes_wire: u64) -> Counts {
    Counts { bytes_done, bytes_total: 38, bytes_resumed, bytes_wire, bytes_resent: 1, ..Counts::NOTHING }
}

#[test]
fn progress_accumulates_across_attempts_and_restarts() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    bench.count(id, 1, counts(6, 0, 3));
    bench.finish_counted(id, 1, Outcome::Interrupted, b"no route", counts(6, 0, 3));
    bench.advance(1);
    for attempt in [2, 3] {
        bench.count(id, attempt, Counts::NOTHING);
        let (record, live) = bench.jobs.show(id).unwrap();
        let document = record.document(live, 0);
        assert_eq!(
            (document.attempt, document.counts.bytes_done, document.counts.bytes_total),
            (attempt, 6, 38)
        );
        assert_eq!((document.scanned, document.counts.bytes_wire, document.ratio), (true, 3, Some(2.0)));
        if attempt == 2 {
            bench.finish_counted(id, 2, Outcome::Interrupted, b"no route", Counts::NOTHING);
            bench.advance(60);
        }
    }

    // A command stores the job during the attempt. The next control receives that attempt's counters again.
    bench.count(id, 3, counts(10, 6, 2));
    bench.jobs.pause(id);
    bench.jobs.resume(id);
    bench.settle();
    let unfinished = vec![bench.stored[&id].clone()];
    bench.jobs = Jobs::new(&config());
    bench.jobs.handle_recovered(RecoveredJobs { next_id: id + 1, unfinished });
    bench.attach(7);
    bench.finish_counted(id, 3, Outcome::Done, b"", counts(38, 6, 16));
    let done = bench.stored[&id].document(LiveStats::default(), 0);
    let totals = (done.counts.bytes_moved, done.counts.bytes_wire, done.counts.bytes_resent);
    assert_eq!((totals, done.ratio), ((38, 19, 2), Some(2.0)));
}
