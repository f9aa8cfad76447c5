//! Free slots go by priority.
use dwcp_abi::wire::TreeOptions;
use dwcp_api::{Priority, TransferChange};

use super::*;

fn submit(bench: &mut Fixture, peer: &str, options: JobOptions) -> u64 {
    let request = JobRequest {
        deadline: None,
        direction: Direction::Send,
        peer: peer.into(),
        sources: vec![PathText::new("/srv/a").unwrap()],
        destination: PathText::new("in/a").unwrap(),
        options,
    };
    let (id, _durable) = bench.jobs.create(Arc::new(request), None, PinnedAt::Neither, bench.now);
    bench.settle();
    id
}

fn with(priority: Priority) -> JobOptions {
    JobOptions { priority, ..JobOptions::default() }
}

fn attempt(bench: &Fixture, id: u64) -> u32 {
    bench.jobs.active[&id].record.attempt
}

/// Our own worker refuses with `Interrupted`, the peer with `Postponed`.
fn refuse(bench: &mut Fixture, id: u64, outcome: Outcome) {
    let elapsed_ns = std::mem::take(&mut bench.elapsed_ns);
    bench.finish(id, attempt(bench, id), outcome);
    bench.elapsed_ns = elapsed_ns;
}

fn refused(bench: &mut Fixture, peer: &str, priority: Priority, outcome: Outcome) -> u64 {
    let id = submit(bench, peer, with(priority));
    refuse(bench, id, outcome);
    id
}

/// The jobs that the worker was told to start since the last call, in order.
fn started(bench: &mut Fixture) -> Vec<u64> {
    let mut ids = Vec::new();
    while let Some(bytes) = bench.jobs.next_command(0) {
        if let Command::Send(send) = Command::decode(bytes).unwrap() {
            let priority = bench.jobs.show(send.job).map(|(record, _)| record.request.options.priority);
            assert!(priority.is_none_or(|priority| send.options.is_urgent == (priority == Priority::High)));
            ids.push(send.job);
        }
        bench.jobs.handle_command_taken(0);
    }
    ids
}

#[test]
fn a_freed_slot_goes_to_the_highest_priority_whichever_end_was_full() {
    for outcome in [Outcome::Interrupted, Outcome::Postponed] {
        let mut bench = Fixture::attached();
        let running = bench.create_job();
        let [_, _, high] = [Priority::Low, Priority::Normal, Priority::High]
            .map(|priority| refused(&mut bench, "paris", priority, outcome));
        started(&mut bench);
        bench.finish(running, 1, Outcome::Done);
        assert_eq!(started(&mut bench), [high], "{outcome:?}");
    }
}

#[test]
fn neither_a_retry_nor_a_new_job_overtakes_a_higher_priority() {
    for outcome in [Outcome::Interrupted, Outcome::Postponed] {
        let mut bench = Fixture::attached();
        let old = refused(&mut bench, "paris", Priority::Low, outcome);
        let normal = refused(&mut bench, "paris", Priority::Normal, outcome);
        started(&mut bench);
        let new = submit(&mut bench, "paris", with(Priority::Low));
        bench.advance(20);
        assert_eq!(started(&mut bench), [normal], "{outcome:?}");
        assert!(bench.jobs.show(new).unwrap().0.error().unwrap().contains("higher priority"));
        bench.progress(normal, 2);
        assert_eq!(started(&mut bench), [old, new], "{outcome:?}");
    }
}

#[test]
fn a_cancelled_job_outranks_none() {
    let mut bench = Fixture::attached();
    let high = refused(&mut bench, "paris", Priority::High, Outcome::Interrupted);
    let low = submit(&mut bench, "paris", with(Priority::Low));
    bench.jobs.cancel(high, bench.now);
    bench.settle();
    bench.finish(high, 2, Outcome::Cancelled);
    bench.advance(1);
    assert_eq!(attempt(&bench, low), 1);
}

#[test]
fn an_urgent_job_for_a_busier_peer_is_offered_the_slot_first() {
    let (mut bench, mut config) = (Fixture::new(), config());
    let identity = dwcp_config::Identity([2; 32]);
    config.peers.push(dwcp_config::Peer { name: "berlin".into(), identity, ..dwcp_config::Peer::default() });
    bench.jobs.handle_config(&config, bench.now);
    bench.attach(7);
    let running = bench.create_job();
    submit(&mut bench, "berlin", with(Priority::Normal));
    let low = refused(&mut bench, "paris", Priority::Low, Outcome::Interrupted);
    let high = refused(&mut bench, "berlin", Priority::High, Outcome::Interrupted);
    started(&mut bench);
    bench.finish(running, 1, Outcome::Done);
    assert_eq!(started(&mut bench), [high, low]);
}

#[test]
fn jobs_that_waited_together_start_by_priority() {
    let mut bench = Fixture::new();
    let [low, normal, high] = [Priority::Low, Priority::Normal, Priority::High]
        .map(|priority| submit(&mut bench, "paris", with(priority)));
    bench.attach(7);
    assert_eq!(started(&mut bench), [high, normal, low]);
}

#[test]
fn a_refused_job_retries_when_its_priority_is_raised_or_its_peer_connects() {
    let mut bench = Fixture::attached();
    let id = refused(&mut bench, "paris", Priority::Low, Outcome::Interrupted);
    for attempts in 2..6 {
        bench.jobs.handle_peer_back(b"paris", bench.now);
        bench.settle();
        assert_eq!(attempt(&bench, id), attempts);
        refuse(&mut bench, id, Outcome::Interrupted);
    }
    bench.jobs.change(id, TransferChange { priority: Some(Priority::High), bandwidth_limit: None });
    bench.advance(1);
    assert_eq!(attempt(&bench, id), 6);
}

#[test]
fn dry_runs_are_not_counted_and_typos_are_counted_separately() {
    let mut bench = Fixture::attached();
    let typo = &b"/srv/a: cannot open: No such file or directory"[..];
    for (dry_run, text) in [(true, typo), (false, typo), (false, b"/srv/a: cannot read: I/O error")] {
        let tree = TreeOptions::NONE.with(TreeOptions::DRY_RUN, dry_run);
        let id = submit(&mut bench, "paris", JobOptions { tree, ..JobOptions::default() });
        bench.finish_with_text(id, 1, Outcome::Failed, 0, text);
    }
    let finished = bench.jobs.finished();
    assert_eq!((finished.all, finished.failed, bench.jobs.request_errors()), (2, 2, 1));
}
