//! Tests of jobs whose receiver is out of disk space.
use std::time::Duration;

use dwcp_abi::ipc::Outcome;
use dwcp_api::TransferState;

use super::Fixture;
use crate::jobs::CommandResult;

/// Fails an attempt for lack of space, and returns the seconds until the retry.
fn seconds_to_next(bench: &mut Fixture, id: u64, attempt: u32) -> u64 {
    bench.finish(id, attempt, Outcome::NoSpace);
    bench.commands();
    let next = format!("start {}", attempt + 1);
    let follows = |bench: &mut Fixture| {
        bench.advance(1);
        bench.commands().contains(&next)
    };
    (1..10_000).find(|_| follows(bench)).expect("the job is retried")
}

#[test]
fn full_disk_backs_off_exponentially_until_progress() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    // Each attempt reports the data that has already arrived.
    bench.bytes_done = 1000;
    let pauses: Vec<u64> = (1..=6).map(|attempt| seconds_to_next(&mut bench, id, attempt)).collect();
    assert_eq!(pauses, [30, 60, 120, 240, 300, 300]);
    bench.bytes_done = 2000;
    assert_eq!(seconds_to_next(&mut bench, id, 7), 30);
    bench.finish(id, 8, Outcome::Done);
    assert_eq!(bench.stored[&id].state, TransferState::Done);
}

/// An attempt may read all the data that has already arrived.
#[test]
fn slow_attempts_lengthen_the_full_disk_backoff() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    seconds_to_next(&mut bench, id, 1);
    bench.advance(600);
    assert_eq!(seconds_to_next(&mut bench, id, 2), 2400);
}

#[test]
fn full_disk_is_reported_and_times_out() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    bench.bytes_done = 1000;
    let waits = "waiting for disk space on paris; the partial files use space there until the transfer is \
                 cancelled: image: full";
    for attempt in 1..=2 {
        bench.finish_with_text(id, attempt, Outcome::NoSpace, 0, b"image: full");
        let (document, _) = bench.jobs.show(id).unwrap();
        assert_eq!((document.state, document.error().as_deref()), (TransferState::Interrupted, Some(waits)));
        bench.now.uptime += Duration::from_secs(13 * 3600);
        bench.advance(1);
    }
    let given_up = &bench.stored[&id];
    assert_eq!(given_up.state, TransferState::Failed);
    assert_eq!(given_up.error(), Some(format!("gave up after 24 hours: {waits}")));
}

#[test]
fn resume_skips_the_full_disk_backoff() {
    let mut bench = Fixture::attached();
    let id = bench.create_job();
    bench.finish(id, 1, Outcome::NoSpace);
    bench.commands();
    assert!(matches!(bench.jobs.resume(id), CommandResult::Already));
    bench.advance(1);
    assert_eq!(bench.commands(), ["forget", "start 2"]);
}
