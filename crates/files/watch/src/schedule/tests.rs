//! Tests of the schedule in virtual time.
use std::collections::BTreeSet;

use super::*;
use BatchOutcome::{DestinationChanged, Done, Failed, OverMaxDelete, Partial};
use Change::{Attributes, Contents, Removed, Written};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Names that start with `dir` are directories, and those that start with `big` have 100 MiB.
fn examine(path: &[u8]) -> Entry {
    match path {
        [b'd', b'i', b'r', ..] => Entry::Other,
        _ => Entry::File { size: if path.starts_with(b"big") { 100 << 20 } else { 1 } },
    }
}

fn names(batch: &Batch) -> String {
    let paths: Vec<_> = batch.paths.iter().map(|(path, _)| String::from_utf8_lossy(path)).collect();
    format!("{:?} {}", batch.kind, paths.join(" ")).trim_end().to_owned()
}

/// Runs the next batch as soon as it is due. Returns its time in milliseconds and its paths.
fn run(schedule: &mut Schedule, now: &mut Duration, outcome: BatchOutcome) -> (u128, String) {
    let batch = next(schedule, now);
    let names = names(&batch);
    schedule.handle_outcome(*now, batch, outcome);
    (now.as_millis(), names)
}

fn next(schedule: &mut Schedule, now: &mut Duration) -> Batch {
    loop {
        *now = schedule.poll_timeout().unwrap().max(*now);
        if let Some(batch) = schedule.poll_batch(*now, &examine) {
            return batch;
        }
    }
}

#[test]
fn a_directory_replaces_its_descendants_but_not_its_siblings() {
    let (mut schedule, mut now) = (Schedule::new(true, 1 << 20, Duration::ZERO), ms(0));
    let changes = [
        ("d/a", Contents),
        ("d.x", Contents),
        ("d0", Removed),
        ("d/e", Attributes),
        ("d", Contents),
        ("d/b", Removed),
        ("d", Attributes),
        ("e", Attributes),
        ("e/f", Contents),
    ];
    changes.iter().for_each(|(path, change)| schedule.handle_change(now, path.as_bytes(), *change));
    assert_eq!(schedule.poll_batch(ms(199), &examine), None);
    assert_eq!(run(&mut schedule, &mut now, Done), (200, "Paths d d.x d0 e/f".into()));
    assert_eq!(run(&mut schedule, &mut now, Done), (200, "Attributes e".into()));
    assert_eq!(schedule.poll_timeout(), None);
}

#[test]
fn a_file_that_is_written_continuously_is_sent_once_a_second() {
    let (mut schedule, mut starts) = (Schedule::new(false, 1 << 20, Duration::ZERO), Vec::new());
    for now in (0..3500).step_by(50) {
        schedule.handle_change(ms(now), b"log", Contents);
        if let Some(batch) = schedule.poll_batch(ms(now), &examine) {
            starts.push(now);
            schedule.handle_outcome(ms(now), batch, Done);
        }
    }
    assert_eq!(starts, [1000, 2050, 3100]);
}

#[test]
fn too_many_paths_become_a_full_comparison() {
    let (mut schedule, mut now) = (Schedule::new(false, 1000, Duration::ZERO), ms(0));
    (0..20).for_each(|number| schedule.handle_change(now, &[b'a' + number], Contents));
    assert_eq!(run(&mut schedule, &mut now, Done).1, "Everything");
    assert_eq!(run(&mut schedule, &mut now, Done).1, "Paths q r s t", "these came after the overflow");
}

#[test]
fn a_full_comparison_does_not_replace_a_reported_write() {
    let mut schedule = Schedule::new(false, 1 << 20, Duration::ZERO);
    let mut now = ms(0);
    schedule.handle_change(now, b"f", Contents);
    schedule.require_comparison(now, Cause::MissedEvents);
    assert_eq!(run(&mut schedule, &mut now, Done).1, "Everything");
    assert_eq!(schedule.delivered_until(now), None);
    assert_eq!(run(&mut schedule, &mut now, Done).1, "Paths f");
    assert_eq!(schedule.delivered_until(now), Some(now));
}

#[test]
fn no_paths_are_sent_to_a_changed_destination_until_everything_was_compared() {
    let mut schedule = Schedule::new(false, 1 << 20, Duration::ZERO);
    let mut now = ms(0);
    schedule.handle_change(now, b"f", Contents);
    assert_eq!(run(&mut schedule, &mut now, DestinationChanged).1, "Paths f");
    schedule.handle_change(now, b"g", Contents);
    let refusals: Vec<_> = (0..8).map(|_| run(&mut schedule, &mut now, DestinationChanged)).collect();
    assert!(refusals.iter().all(|(_, names)| names == "Everything"), "{refusals:?}");
    assert_eq!(refusals[7].0 - refusals[6].0, 30_000);
    assert_eq!(schedule.delivered_until(now), None);
    let sent = [(); 3].map(|()| run(&mut schedule, &mut now, Done).1);
    assert_eq!(sent, ["Everything", "Paths f", "Paths g"]);
    assert_eq!(schedule.poll_timeout(), None);
}

#[test]
fn new_permissions_end_the_backoff_of_the_paths_below_them() {
    let mut schedule = Schedule::new(false, 1 << 20, Duration::ZERO);
    let mut now = ms(0);
    schedule.handle_change(now, b"d/f", Contents);
    (0..5).for_each(|_| drop(run(&mut schedule, &mut now, Partial)));
    let changed_at = now.as_millis();
    schedule.handle_change(now, b"d", Attributes);
    assert_eq!(run(&mut schedule, &mut now, Done).1, "Attributes d");
    assert_eq!(run(&mut schedule, &mut now, Done), (changed_at + 1000, "Paths d/f".into()));
}

#[test]
fn a_slow_periodic_comparison_lengthens_the_next_pause() {
    let mut schedule = Schedule::new(false, 1 << 20, ms(60_000));
    let mut now = ms(0);
    for (cause, duration_ms, pause_ms) in
        [(Cause::UnknownDestination, 900_000, 60_000), (Cause::Periodic, 30_000, 300_000)]
    {
        schedule.require_comparison(now, cause);
        now = schedule.poll_timeout().unwrap();
        let batch = schedule.poll_batch(now, &examine).unwrap();
        now += ms(duration_ms);
        schedule.handle_outcome(now, batch, Done);
        now += ms(pause_ms);
        assert_eq!([now - ms(1), now, now].map(|at| schedule.poll_rescan(at)), [false, true, false]);
    }
}

/// Runs the next batch. Returns its paths, after `-` if it may delete, and after `&` if it runs aside.
fn marked(schedule: &mut Schedule, now: &mut Duration, outcome: BatchOutcome) -> String {
    let batch = next(schedule, now);
    let marked = format!(
        "{}{}{}",
        if batch.deletes { "-" } else { "" },
        if batch.is_aside { "&" } else { "" },
        names(&batch)
    );
    schedule.handle_outcome(*now, batch, outcome);
    marked
}

#[test]
fn a_failing_file_holds_deletions_back_but_delays_no_later_change() {
    let mut schedule = Schedule::new(true, 1 << 20, Duration::ZERO);
    let now = &mut ms(0);
    schedule.handle_change(*now, b"bad", Contents);
    assert_eq!(marked(&mut schedule, now, Partial), "-Paths bad");
    schedule.handle_change(*now, b"new", Contents);
    assert_eq!(marked(&mut schedule, now, Done), "Paths new");
    let retries: Vec<_> = (0..6).map(|_| run(&mut schedule, now, Partial).0 / 1000).collect();
    assert_eq!(retries, [5, 25, 105, 425, 1325, 2225]);
    schedule.handle_change(*now, b"old", Removed);
    schedule.handle_change(*now, b"dir", Contents);
    assert_eq!(marked(&mut schedule, now, Done), "Paths dir");
    assert_eq!(marked(&mut schedule, now, Done), "-Paths bad dir old");
    assert!(*now < ms(2_260_000) && !schedule.has_retries(), "{now:?}");
}

#[test]
fn nothing_is_deleted_until_a_failed_comparison_has_succeeded() {
    let mut schedule = Schedule::new(true, 1 << 20, Duration::ZERO);
    let now = &mut ms(0);
    schedule.require_comparison(*now, Cause::UnknownDestination);
    assert_eq!(marked(&mut schedule, now, Partial), "-Everything");
    schedule.handle_change(*now, b"old", Removed);
    let sent = [Partial, Done, Done].map(|outcome| marked(&mut schedule, now, outcome));
    assert_eq!(
        (sent, schedule.poll_timeout()),
        (["-Everything", "-Everything", "-Paths old"].map(String::from), None)
    );
}

#[test]
fn deletions_over_the_limit_wait_for_a_confirmation() {
    let mut schedule = Schedule::new(true, 1 << 20, Duration::ZERO);
    let now = &mut ms(0);
    schedule.handle_change(*now, b"one", Removed);
    assert_eq!(marked(&mut schedule, now, OverMaxDelete), "-Paths one");
    schedule.handle_change(*now, b"two", Removed);
    schedule.handle_change(*now, b"new", Contents);
    assert_eq!(marked(&mut schedule, now, Done), "Paths new");
    schedule.handle_confirmation(*now);
    assert_eq!((marked(&mut schedule, now, Done), *now), ("-Paths one two".to_owned(), ms(1200)));
}

#[test]
fn a_growing_large_file_rests_between_its_transfers() {
    let (mut schedule, mut starts) = (Schedule::new(false, 1 << 20, Duration::ZERO), Vec::new());
    schedule.run_large_files_aside();
    for now in (0..40_000).step_by(100) {
        if now < 25_000 {
            schedule.handle_change(ms(now), b"big", Written);
        }
        if let Some(batch) = schedule.poll_batch(ms(now), &examine) {
            starts.push(now / 1000);
            schedule.handle_outcome(ms(now), batch, Done);
        }
    }
    assert_eq!((starts, schedule.poll_timeout()), (vec![1, 11, 21, 31], None));
}

#[test]
fn other_files_pass_a_large_one_but_deletions_and_its_own_rename_do_not() {
    let mut schedule = Schedule::new(true, 1 << 20, Duration::ZERO);
    schedule.run_large_files_aside();
    let now = &mut ms(0);
    schedule.handle_change(*now, b"big", Contents);
    let large = next(&mut schedule, now);
    for (path, change) in [("small", Contents), ("old", Removed), ("big", Removed)] {
        schedule.handle_change(*now, path.as_bytes(), change);
    }
    assert_eq!(marked(&mut schedule, now, Done), "Paths small");
    schedule.handle_outcome(*now, large, Done);
    assert_eq!(marked(&mut schedule, now, Done), "-Paths big old");
}

#[test]
fn deletions_wait_for_a_finished_archive_but_not_for_a_growing_log() {
    for (last_write_ms, expected_s) in [(3000, 11..14), (30_000, 3..6)] {
        let (mut schedule, mut deleted_at) = (Schedule::new(true, 1 << 20, Duration::ZERO), None);
        schedule.run_large_files_aside();
        for now in (0..30_000).step_by(100) {
            if now <= last_write_ms {
                schedule.handle_change(ms(now), b"big", Written);
            }
            if now == 3000 {
                schedule.handle_change(ms(now), b"dir", Removed);
            }
            if let Some(batch) = schedule.poll_batch(ms(now), &examine) {
                deleted_at = deleted_at.or(batch.deletes.then_some(now / 1000));
                schedule.handle_outcome(ms(now), batch, Done);
            }
        }
        assert!(deleted_at.is_some_and(|at| expected_s.contains(&at)), "{last_write_ms}: {deleted_at:?}");
    }
}

#[test]
fn a_large_file_that_replaces_a_directory_gets_a_batch_that_deletes() {
    let (mut schedule, now) = (Schedule::new(true, 1 << 20, Duration::ZERO), &mut ms(0));
    schedule.run_large_files_aside();
    schedule.handle_change(*now, b"big", Removed);
    schedule.handle_change(*now, b"big", Contents);
    assert_eq!(marked(&mut schedule, now, Partial), "&Paths big");
    assert_eq!(marked(&mut schedule, now, Done), "-Paths big");
    assert_eq!(schedule.poll_timeout(), None);
}

#[test]
fn a_failure_below_waiting_deletions_is_retried_while_a_large_file_travels() {
    let (mut schedule, now) = (Schedule::new(true, 1 << 20, Duration::ZERO), &mut ms(0));
    schedule.run_large_files_aside();
    schedule.handle_change(*now, b"big", Contents);
    assert!(next(&mut schedule, now).is_aside);
    schedule.handle_change(*now, b"dir", Contents);
    assert_eq!(marked(&mut schedule, now, Done), "Paths dir");
    schedule.handle_change(*now, b"dir/x", Contents);
    assert_eq!(marked(&mut schedule, now, Failed), "Paths dir/x");
    assert_eq!(marked(&mut schedule, now, Done), "Paths dir");
}

#[test]
fn a_failing_peer_gets_few_transfers_and_then_every_change() {
    let (mut schedule, mut attempts) = (Schedule::new(false, 1 << 20, Duration::ZERO), 0);
    for second in 0..600 {
        schedule.handle_change(ms(second * 1000), second.to_string().as_bytes(), Contents);
        while let Some(batch) = schedule.poll_batch(ms(second * 1000), &examine) {
            attempts += 1;
            schedule.handle_outcome(ms(second * 1000), batch, Failed);
        }
    }
    assert!((20..30).contains(&attempts), "{attempts}");
    let (mut now, mut sent) = (ms(600_000), 0);
    while schedule.poll_timeout().is_some() {
        sent += run(&mut schedule, &mut now, Done).1.split(' ').count() - 1;
    }
    assert_eq!(sent, 600);
    assert!(now <= ms(630_000), "{now:?}");
}

#[test]
fn deletions_wait_for_the_end_of_a_burst_up_to_a_limit() {
    for (burst_ms, expected) in [(10_000, 10_000..12_000), (400_000, 300_000..302_000)] {
        let (mut schedule, mut deleted_at, mut sent_at) =
            (Schedule::new(true, 1 << 30, Duration::ZERO), None, None);
        for now in (0..burst_ms + 2000).step_by(25) {
            if now < burst_ms {
                schedule.handle_change(ms(now), format!("gone{}", now % 1000).as_bytes(), Removed);
            }
            if now == 5000 {
                schedule.handle_change(ms(now), b"new", Contents);
            }
            let Some(batch) = schedule.poll_batch(ms(now), &examine) else { continue };
            let first = if names(&batch).contains("gone") { &mut deleted_at } else { &mut sent_at };
            first.get_or_insert(now);
            schedule.handle_outcome(ms(now), batch, Done);
        }
        assert!(expected.contains(&deleted_at.unwrap()), "{deleted_at:?}");
        assert!((5000..=6000).contains(&sent_at.unwrap()), "{sent_at:?}");
    }
}

#[test]
fn every_change_is_covered_by_a_later_successful_batch() {
    for seed in 1..=200_u64 {
        let mut generator = SplitMix64::seed_from_u64(seed);
        let mut random = |bound: u64| generator.next_u64() % bound;
        let (mut schedule, mut now) = (Schedule::new(seed % 2 == 0, 600, Duration::ZERO), ms(0));
        let mut stale: BTreeSet<(Vec<u8>, bool)> = BTreeSet::new();
        let mut in_flight: Option<(Batch, Vec<_>)> = None;
        for step in 0.. {
            let is_busy = step < 300;
            now += ms(random(300));
            if is_busy && random(2) == 0 {
                let path =
                    (0..=random(3)).map(|_| vec![b'a' + random(3) as u8]).collect::<Vec<_>>().join(&b'/');
                let change = [Attributes, Contents, Removed][random(3) as usize];
                schedule.handle_change(now, &path, change);
                stale.insert((path, change == Attributes));
            } else if let Some((batch, covered)) = in_flight.take() {
                let outcome = if is_busy {
                    [Done, Partial, Failed, DestinationChanged][random(4) as usize]
                } else {
                    Done
                };
                stale.extend(covered.into_iter().filter(|_| outcome != Done));
                schedule.handle_outcome(now, batch, outcome);
            } else if let Some(batch) = schedule.poll_batch(now, &examine) {
                let covers = |(path, is_attributes): &(Vec<u8>, bool)| match batch.kind {
                    BatchKind::Everything => true,
                    BatchKind::Paths => batch.paths.iter().any(|(listed, _)| path.starts_with(listed)),
                    BatchKind::Attributes => {
                        *is_attributes && batch.paths.iter().any(|(listed, _)| listed == path)
                    }
                };
                let covered = stale.extract_if(.., covers).collect();
                in_flight = Some((batch, covered));
            } else if !is_busy {
                let Some(due) = schedule.poll_timeout() else { break };
                now = now.max(due);
            }
        }
        assert!(stale.is_empty(), "seed {seed}: {stale:?}");
    }
}
