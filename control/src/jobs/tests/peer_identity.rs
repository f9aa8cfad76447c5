//! Jobs whose peer's name is given to another machine.
use super::*;

fn replaced() -> dwcp_config::Config {
    let mut config = config();
    config.peers[0].identity = dwcp_config::Identity([2; 32]);
    config
}

fn reconfigure(bench: &mut Fixture, config: &dwcp_config::Config) {
    bench.jobs.handle_config(config, bench.now);
    bench.settle();
}

#[track_caller]
fn assert_failed_without_a_start(bench: &mut Fixture, id: u64) {
    bench.advance(2);
    let error = bench.stored[&id].error().unwrap();
    assert_eq!(state(bench, id), TransferState::Failed);
    assert!(error.contains("was sha256:0101") && error.contains("is sha256:0202"), "{error}");
    assert!(!bench.commands().iter().any(|command| command.starts_with("start")));
}

#[test]
fn a_job_fails_in_every_phase_if_its_peer_is_replaced() {
    let steps: [fn(&mut Fixture, u64); 3] = [
        |bench, id| bench.finish(id, 1, Outcome::Interrupted),
        |bench, id| {
            bench.jobs.pause(id);
            bench.settle();
            bench.finish(id, 1, Outcome::Interrupted);
        },
        // The next attempt is being stored.
        |bench, id| {
            bench.finish(id, 1, Outcome::Interrupted);
            bench.jobs.resume(id);
            bench.jobs.handle_tick(bench.now);
        },
    ];
    for step in steps {
        let mut bench = Fixture::attached();
        let id = bench.create_job();
        step(&mut bench, id);
        bench.commands();
        reconfigure(&mut bench, &replaced());
        assert_failed_without_a_start(&mut bench, id);
    }
}

#[test]
fn a_running_job_is_halted_first_and_keeps_its_own_result() {
    let mut bench = Fixture::attached();
    let [done, stopped] = [bench.create_job(), bench.create_job()];
    bench.commands();
    reconfigure(&mut bench, &replaced());
    assert_eq!(bench.commands(), ["pause", "pause"]);
    bench.finish(done, 1, Outcome::Done);
    bench.finish(stopped, 1, Outcome::Interrupted);
    assert_failed_without_a_start(&mut bench, stopped);
    assert_eq!(state(&bench, done), TransferState::Done);
}

#[test]
fn a_job_continues_if_the_same_machine_gets_its_name_back() {
    let mut bench = Fixture::new();
    bench.create_job();
    reconfigure(&mut bench, &dwcp_config::Config::default());
    let mut moved = config();
    moved.peers[0].address = "elsewhere:9000".into();
    reconfigure(&mut bench, &moved);
    bench.attach(7);
    assert!(bench.commands().contains(&"start 1".to_owned()));
}

#[test]
fn a_job_that_was_stored_without_an_identity_gets_the_present_one() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    let unfinished = vec![JobRecord { peer_identity: None, ..bench.stored.remove(&id).unwrap() }];
    bench.jobs = Jobs::new(&config());
    bench.jobs.handle_recovered(RecoveredJobs { next_id: id + 1, unfinished });
    bench.advance(1);
    assert_eq!(bench.stored[&id].peer_identity, Some(config().peers[0].identity));
}
