//! Tests of interrupted attempts and the retry limit.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::ipc::{Counts, Event, JobProgress, JobState, Outcome};
use dwcp_abi::wire::FailedEntry;
use dwcp_api::{Direction, PathText, TransferFailure, TransferState};
use dwcp_job_adapter::JobOptions;

use super::{Fixture, config, state};
use crate::jobs::{JobRequest, Jobs, LiveStats, PinnedAt};

#[test]
fn an_interrupted_job_is_tried_five_times_with_growing_pauses() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    assert_eq!(bench.commands(), ["snapshot", "start 1"]);
    for (attempt, pause_s) in [(1, 1), (2, 2), (3, 4), (4, 8)] {
        bench.finish(id, attempt, Outcome::Interrupted);
        assert_eq!(bench.stored[&id].state, TransferState::Interrupted);
        assert_eq!(bench.commands(), ["forget"]);
        bench.advance(pause_s - 1);
        assert_eq!(bench.commands(), Vec::<String>::new(), "attempt {attempt} was retried too early");
        bench.advance(1);
        assert_eq!(bench.commands(), ["forget".to_owned(), format!("start {}", attempt + 1)]);
    }
    // Another job reaches the peer, so the fault lies with this job.
    let other = bench.create_job();
    bench.finish(other, 1, Outcome::Done);
    bench.commands();
    bench.finish(id, 5, Outcome::Interrupted);
    assert_eq!(bench.stored[&id].state, TransferState::Failed);
    assert_eq!(bench.stored[&id].error().as_deref(), Some("gave up after 5 attempts; last error: no route"));
    assert_eq!((bench.commands(), bench.jobs.active()), (vec!["forget".to_owned()], 0));
}

/// Alerts depend on these counters.
#[test]
fn job_counts_as_failed_only_after_its_last_attempt() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let (id, other, unwanted) = (bench.create_job(), bench.create_job(), bench.create_job());
    for (attempt, pause_s) in [(1, 1), (2, 2), (3, 4), (4, 8)] {
        bench.finish(id, attempt, Outcome::Interrupted);
        bench.advance(pause_s);
    }
    assert_eq!((bench.jobs.finished().all, bench.jobs.finished().failed), (0, 0));
    bench.finish(unwanted, 1, Outcome::Cancelled);
    bench.finish(other, 1, Outcome::Done);
    assert_eq!((bench.jobs.finished().all, bench.jobs.finished().failed), (1, 0));
    bench.finish(id, 5, Outcome::Interrupted);
    assert_eq!((bench.jobs.finished().all, bench.jobs.finished().failed), (2, 1));
}

#[test]
fn progress_resets_the_retry_count() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    for attempt in 1..=30 {
        bench.progress(id, attempt);
        bench.bytes_done += 1_000_000;
        bench.finish(id, attempt, Outcome::Interrupted);
        assert_eq!(state(&bench, id), TransferState::Interrupted, "after attempt {attempt}");
        bench.advance(1);
        assert!(bench.commands().contains(&format!("start {}", attempt + 1)));
    }
    // Without further progress, the job gets exactly five more attempts.
    for attempt in 31..=34 {
        bench.progress(id, attempt);
        bench.finish(id, attempt, Outcome::Interrupted);
        bench.advance(60);
    }
    assert_eq!(state(&bench, id), TransferState::Queued);
    bench.progress(id, 35);
    bench.finish(id, 35, Outcome::Interrupted);
    assert_eq!(bench.stored[&id].state, TransferState::Failed);
}

#[test]
fn restart_while_the_peer_is_down_fails_no_job() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    for (attempt, pause_s) in [(1, 1), (2, 2), (3, 4)] {
        bench.finish(id, attempt, Outcome::Interrupted);
        bench.advance(pause_s);
    }
    bench.finish(id, 4, Outcome::Interrupted);
    let unfinished = vec![bench.stored[&id].clone()];
    let mut after = Fixture::new();
    after.jobs = Jobs::new(&config());
    after.jobs.handle_recovered(crate::jobs::RecoveredJobs { next_id: id + 1, unfinished });
    after.attach(8);
    for attempt in 5..=8 {
        assert!(after.commands().contains(&format!("start {attempt}")));
        after.finish(id, attempt, Outcome::Interrupted);
        assert_eq!(state(&after, id), TransferState::Interrupted, "after attempt {attempt}");
        after.advance(60);
    }
}

#[test]
fn clocks_of_the_host_may_jump() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    bench.commands();
    bench.progress(id, 1);
    // The wall clock jumps to 1970 during an attempt. Backoff and rates use the monotonic clock.
    bench.now.unix_ms = 5;
    bench.finish(id, 1, Outcome::Interrupted);
    bench.commands();
    bench.now.uptime += Duration::from_millis(999);
    bench.jobs.handle_tick(bench.now);
    bench.settle();
    assert_eq!(bench.commands(), Vec::<String>::new());
    bench.advance(1);
    assert_eq!(bench.commands(), ["forget", "start 2"]);
    // Then it jumps a century ahead.
    bench.now.unix_ms = 4_000_000_000_000;
    bench.progress(id, 2);
    bench.now.unix_ms = 7;
    bench.finish(id, 2, Outcome::Done);
    let record = &bench.stored[&id];
    assert!(record.finished_ms >= Some(record.created_ms), "{record:?}");
    let document = record.document(LiveStats::default(), u64::MAX);
    assert!(document.elapsed_seconds >= 0.0 && document.elapsed_seconds.is_finite(), "{document:?}");
}

/// The clock is stepped by more than a year in either direction, during the first or the second attempt.
#[test]
fn clock_steps_do_not_affect_job_duration() {
    const LONG_MS: u64 = 400 * 24 * 3600 * 1000;
    for (before, after) in [(3 * LONG_MS, 2 * LONG_MS), (2 * LONG_MS, 3 * LONG_MS)] {
        for attempts in [1, 2] {
            let mut bench = Fixture::new();
            bench.now.unix_ms = before;
            bench.attach(7);
            let id = bench.create_job();
            bench.progress(id, 1);
            if attempts == 2 {
                bench.finish(id, 1, Outcome::Interrupted);
            }
            bench.advance(10);
            bench.now.unix_ms = after;
            bench.finish(id, attempts, Outcome::Done);
            let document = bench.stored[&id].document(LiveStats::default(), after);
            assert_eq!(document.elapsed_seconds, 10.0, "{document:?}");
        }
    }
}

#[test]
fn job_that_crashes_the_dataplane_is_tried_five_times() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    for instance in 1..=10 {
        bench.attach(instance);
        bench.commands();
        bench.jobs.handle_detached();
        bench.settle();
    }
    assert_eq!((bench.stored[&id].state, bench.stored[&id].attempt), (TransferState::Failed, 5));
    assert_eq!(bench.jobs.active(), 0);
}

#[test]
fn entries_that_failed_are_listed_once_each() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let text: &[u8] = b"a: cannot be read\nb: vanished\na: cannot be read";
    let (some, none) = (bench.create_job(), bench.create_job());
    bench.finish_with_text(some, 1, Outcome::Partial, 3, text);
    bench.finish_with_text(none, 1, Outcome::Partial, 0, text);
    let document = |id: u64| {
        let transfer = bench.stored[&id].document(LiveStats::default(), 0);
        let failures: Vec<String> = transfer.failures.into_iter().map(|failure| failure.error).collect();
        (transfer.state, transfer.error.unwrap(), failures)
    };
    let [first, second] = ["a: cannot be read", "b: vanished"].map(str::to_owned);
    assert_eq!(document(some), (TransferState::Partial, first.clone(), vec![first.clone(), second.clone()]));
    // If no entry arrived, the transfer is failed, not partial.
    assert_eq!(document(none), (TransferState::Failed, first, vec![second]));
    // If the failure count is at least the number of lines, every line describes a failed entry.
    let mut counted = bench.stored[&none].clone();
    counted.counts.failures = 2;
    assert_eq!(counted.document(LiveStats::default(), 0).failures.len(), 2);
}

#[test]
fn failed_entries_are_split_into_path_and_cause() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    let long = "d/".repeat(535);
    let entries = [
        ("a: b", false, "cannot be read"),
        ("c", true, "a pipe"),
        (r"d\n", false, "full"),
        (long.as_str(), false, "full"),
    ];
    let line = |(path, is_omitted, reason)| FailedEntry { path, is_omitted, reason }.to_string();
    bench.finish_with_text(id, 1, Outcome::Partial, 3, entries.map(line).join("\n").as_bytes());
    let transfer = bench.stored[&id].document(LiveStats::default(), 0);
    assert_eq!(transfer.error.as_deref(), Some("a: b: cannot be read"));
    let failure = |path, error: &str, left_out| TransferFailure { path, error: error.to_owned(), left_out };
    let [first, second, fourth] = ["a: b", "c", long.as_str()].map(|path| PathText::new(path).ok());
    // Its name contains either a line feed or a backslash.
    let third = failure(None, r"d\n: full", false);
    let fourth = failure(fourth, "full", false);
    let expected = [failure(first, "cannot be read", false), failure(second, "a pipe", true), third, fourth];
    assert_eq!(transfer.failures, expected);
}

#[test]
fn waiting_job_shows_the_connection_error() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    let counts = Counts::NOTHING;
    let connecting =
        JobProgress { job: id, attempt: 1, state: JobState::Connecting, scanned: false, lanes: 0, counts };
    let event = Event::Progress(connecting);
    bench.jobs.handle_event(0, &event, bench.now).unwrap();
    bench.jobs.handle_peer_error(b"another", "no route");
    bench.jobs.handle_peer_error(bench.jobs.active[&id].record.request.peer.clone().as_bytes(), "refused");
    bench.jobs.handle_event(0, &event, bench.now).unwrap();
    assert_eq!(bench.jobs.show(id).unwrap().0.error().as_deref(), Some("refused"));
    bench.progress(id, 1);
    assert_eq!(bench.jobs.show(id).unwrap().0.error(), None);
}

#[test]
fn jobs_whose_peer_is_not_configured_wait_for_it() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let (runs, waits) = (bench.create_job(), bench.create_job());
    for attempt in 1..5 {
        bench.finish(runs, attempt, Outcome::Interrupted);
        bench.advance(8);
    }
    bench.progress(runs, 5);
    bench.finish(waits, 1, Outcome::Interrupted);
    bench.commands();
    bench.jobs.handle_config(&dwcp_config::Config::default(), bench.now);
    bench.settle();
    assert_eq!(bench.commands(), ["pause"]);
    // This is its last attempt, but the interruption does not count against it.
    bench.finish(runs, 5, Outcome::Interrupted);
    let new = bench.create_job();
    let day = Duration::from_secs(24 * 3600);
    bench.advance(2);
    bench.now.uptime += day - Duration::from_secs(9);
    bench.advance(1);
    assert_eq!(bench.commands(), ["forget"]);
    let reason = "waiting: peer paris is not in the configuration; add it with `dwcp peers add`";
    for id in [runs, waits, new] {
        let error = bench.jobs.show(id).unwrap().0.error().unwrap();
        assert!(error.starts_with(reason), "{error}");
    }
    bench.jobs.handle_config(&config(), bench.now);
    bench.settle();
    assert_eq!(bench.commands(), ["forget", "forget", "start 6", "start 2", "start 1"]);

    bench.jobs.handle_config(&dwcp_config::Config::default(), bench.now);
    for (id, attempt) in [(runs, 6), (waits, 2), (new, 1)] {
        bench.finish(id, attempt, Outcome::Interrupted);
    }
    bench.advance(1);
    bench.now.uptime += day;
    bench.advance(1);
    assert_eq!((state(&bench, runs), bench.jobs.active()), (TransferState::Failed, 0));
}

#[test]
fn job_retries_promptly_if_its_peer_is_removed_and_added_again() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    bench.jobs.handle_config(&dwcp_config::Config::default(), bench.now);
    bench.jobs.handle_config(&config(), bench.now);
    bench.finish(id, 1, Outcome::Interrupted);
    bench.advance(1);
    assert!(bench.commands().contains(&"start 2".to_owned()));
}

fn submit_stream(bench: &mut Fixture, direction: Direction) -> u64 {
    let (source, destination) = match direction {
        Direction::Send => ("-", "in/a"),
        Direction::Fetch => ("/srv/a", "-"),
    };
    let request = JobRequest {
        direction,
        peer: "paris".into(),
        sources: vec![PathText::new(source).unwrap()],
        destination: PathText::new(destination).unwrap(),
        options: JobOptions::default(),
        deadline: None,
    };
    let (id, _durable) = bench.jobs.create(Arc::new(request), None, PinnedAt::Neither, bench.now);
    bench.settle();
    id
}

/// The dataplane buffers an outgoing stream until the receiver has it.
#[test]
fn outgoing_stream_is_retried_only_on_the_same_dataplane() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let fetched = submit_stream(&mut bench, Direction::Fetch);
    let [sent, cancelled] = [(); 2].map(|()| submit_stream(&mut bench, Direction::Send));
    for id in [fetched, sent, cancelled] {
        bench.progress(id, 1);
        bench.finish(id, 1, Outcome::Interrupted);
    }
    let failed_as_stream = |bench: &Fixture, id: u64| {
        let record = &bench.stored[&id];
        record.state == TransferState::Failed && record.error().unwrap().contains("only once")
    };
    assert!(failed_as_stream(&bench, fetched));
    bench.commands();
    bench.jobs.cancel(cancelled, bench.now);
    bench.settle();
    assert_eq!(bench.commands(), ["forget", "start 2", "cancel"], "the receiver has partial files");
    bench.finish(cancelled, 2, Outcome::Cancelled);
    assert_eq!(bench.commands(), ["cancel", "forget"], "the sender may have buffered data");
    bench.advance(1);
    assert_eq!(bench.commands(), ["forget", "start 2"]);
    bench.finish(sent, 2, Outcome::Interrupted);
    bench.attach(8);
    assert!(failed_as_stream(&bench, sent), "{:?}", bench.stored[&sent]);
}
