//! Rate limits that lanes enforce without eBPF: per node, per bulk connection, per peer and per job.
//!
//! These tests check upper bounds, which hold on any machine. `cargo xtask bench limits` measures how closely a limit
//! is reached.
use std::fs;
use std::time::Instant;

use dwcp_abi::ipc::{Command, LeaseShare, ShareJob};
use dwcp_abi::wire::JobShare;
use dwcp_testkit::data::random_bytes;

use crate::pair::data::assert_same;
use crate::pair::node::{CLEAR, Node, Shape, pair};

#[test]
fn the_node_limit_is_never_exceeded() {
    const LIMIT_BYTES_PER_S: u64 = 8_000_000;
    let (directory, mut sender, receiver) = pair(CLEAR);
    let mut seconds_for = |job: u64, length: usize, limit: u64| {
        sender.transport.pacing_bytes_per_s = limit;
        sender.know(&[receiver.named("peer", receiver.address())]);
        let source = directory.path().join(job.to_string());
        fs::write(&source, random_bytes(length, 2 * job + 1)).unwrap();
        let start = Instant::now();
        sender.send(job, &[&source], "data/");
        sender.end_of(job).assert_done();
        start.elapsed().as_secs_f64()
    };
    // The limit is set on lanes that are already open; they adopt it during the second job.
    seconds_for(1, 9_000_000, 0);
    seconds_for(2, 6_000_000, LIMIT_BYTES_PER_S);
    let share = 30e6 / seconds_for(3, 30_000_000, LIMIT_BYTES_PER_S) / LIMIT_BYTES_PER_S as f64;
    assert!(share <= 1.03, "{share:.3} of the limit");
}

#[test]
fn connection_and_peer_limits_hold_until_they_are_lifted() {
    const UNLIMITED: u64 = 1 << 40;
    let (directory, mut sender, receiver) = pair(CLEAR);
    let source = directory.path().join("source");
    fs::create_dir(&source).unwrap();
    fs::write(source.join("file"), random_bytes(12_000_000, 3)).unwrap();
    sender.transport.initial_streams = 2;
    sender.transport.max_streams = 2;
    let set_limits = |sender: &mut Node, limits: (u64, u64)| {
        (sender.bulk_bytes_per_s, sender.peer_bytes_per_s) = limits;
        sender.know(&[receiver.named("peer", receiver.address())]);
    };
    let finish = |sender: &mut Node, job: u64| {
        sender.end_of(job).assert_done();
        assert_same(&source, &receiver.export().join(format!("{job}/source")));
    };
    set_limits(&mut sender, (UNLIMITED, 0));
    sender.send(1, &[&source], "data/1/");
    finish(&mut sender, 1);
    // Either limit allows 6 MB/s over two lanes, so the job needs two seconds. The socket buffers that fill before the
    // first rate update shorten that.
    for (job, limits) in [(2, (3_000_000, 0)), (3, (UNLIMITED, 6_000_000))] {
        set_limits(&mut sender, limits);
        let start = Instant::now();
        sender.send(job, &[&source], &format!("data/{job}/"));
        finish(&mut sender, job);
        assert!(start.elapsed().as_secs_f64() > 1.0, "{:?} at {limits:?}", start.elapsed());
    }
    // At these limits the job would need two minutes, longer than the test waits, unless lifting them works.
    for (job, limits) in [(4, (50_000, 0)), (5, (UNLIMITED, 100_000))] {
        set_limits(&mut sender, limits);
        sender.send(job, &[&source], &format!("data/{job}/"));
        sender.progress_of(job);
        set_limits(&mut sender, (UNLIMITED, 0));
        finish(&mut sender, job);
    }
}

/// If eight lanes each enforced their share of 2 Mbit/s, they would pause for seconds after their first bytes and
/// appear stalled.
#[test]
fn low_rate_limit_causes_no_resends() {
    let (directory, mut sender, receiver) = pair(CLEAR);
    let (warm, source) = (directory.path().join("warm"), directory.path().join("source"));
    fs::write(&warm, random_bytes(30_000_000, 5)).unwrap();
    fs::create_dir(&source).unwrap();
    // Use odd seeds, because consecutive seeds can give the same bytes, which would compress.
    for seed in (1..90).step_by(2) {
        fs::write(source.join(seed.to_string()), random_bytes(6000, seed)).unwrap();
    }
    // Warm up, so that all lanes are established and expect acknowledgements within milliseconds.
    sender.send(1, &[&warm], "data/");
    sender.end_of(1).assert_done();
    sender.transport.pacing_bytes_per_s = 250_000;
    sender.know(&[receiver.named("peer", receiver.address())]);
    sender.send(2, &[&source], "data/");
    let end = sender.end_of(2);
    end.assert_done();
    assert_same(&source, &receiver.export().join("source"));
    let counts = end.counts;
    assert!(counts.bytes_wire < counts.bytes_total * 5 / 4, "{counts:?}");
    assert_eq!(counts.bytes_resent, 0, "{counts:?}");
}

/// The command goes to the job's home worker. For a fetch, the sending peer enforces the limit.
#[test]
fn a_job_keeps_to_its_own_rate_sent_or_fetched_until_it_gets_another() {
    let (directory, mut near, far) = pair(Shape { workers: 2, ..CLEAR });
    let (here, there) = (directory.path().join("source"), far.export().join("source"));
    for source in [&here, &there] {
        fs::create_dir(source).unwrap();
        fs::write(source.join("file"), random_bytes(24_000_000, 5)).unwrap();
    }
    let share = |near: &mut Node, job: u64, bytes_per_s: u64| {
        let share = JobShare { bytes_per_s, ..JobShare::default() };
        near.submit(job as usize % 2, &Command::Share(ShareJob { job, share }));
    };
    let mut took = |job: u64, rate: u64, then: Option<u64>| {
        let start = Instant::now();
        // Like control, deliver the job and its rate in one wakeup.
        near.holds_bells = true;
        if job < 10 {
            near.send(job, &[&here], &format!("data/{job}/"));
        } else {
            let into = directory.path().join(job.to_string());
            fs::create_dir(&into).unwrap();
            near.fetch(job, &["data/source"], &into);
        }
        near.holds_bells = false;
        share(&mut near, job, rate);
        if let Some(rate) = then {
            near.progress_of(job);
            share(&mut near, job, rate);
        }
        near.end_of(job).assert_done();
        start.elapsed().as_secs_f64()
    };
    for first in [2, 12] {
        let slow = took(first, 12_000_000, None);
        assert!(slow > 1.5, "{slow} s for two seconds of bytes");
        // At its first rate the job would need two minutes, longer than the test waits.
        took(first + 1, 200_000, Some(0));
    }
}

/// At the leased rate the job would need twenty minutes, longer than the test waits.
#[test]
fn a_leased_cap_applies_until_it_expires() {
    let (directory, mut near, _far) = pair(CLEAR);
    let source = directory.path().join("source");
    fs::write(&source, random_bytes(12_000_000, 7)).unwrap();
    let start = Instant::now();
    near.holds_bells = true;
    near.send(1, &[&source], "data/");
    near.holds_bells = false;
    let share = JobShare { weight: 200, bytes_per_s: 10_000 };
    near.submit(0, &Command::Lease(LeaseShare { job: 1, share, duration_ms: 1500 }));
    near.end_of(1).assert_done();
    assert!(start.elapsed().as_secs_f64() > 1.4, "{:?}", start.elapsed());
}
