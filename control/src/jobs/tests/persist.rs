//! Tests with a store whose writes fail.
use dwcp_abi::ipc::Outcome;
use dwcp_api::TransferState;

use super::Fixture;

#[test]
fn failed_write_of_the_final_state_is_retried() {
    let mut bench = Fixture::new();
    bench.attach(7);
    let id = bench.create_job();
    bench.commands();
    bench.store_works = false;
    bench.finish(id, 1, Outcome::Done);
    assert_eq!((bench.commands(), bench.jobs.unstored()), (Vec::new(), 1));
    let (document, _) = bench.jobs.show(id).unwrap();
    assert_eq!((document.state, document.error().as_deref()), (TransferState::Finishing, Some("no room")));
    bench.advance(3);
    assert_eq!(bench.commands(), Vec::<String>::new());
    bench.store_works = true;
    bench.advance(1);
    assert_eq!((bench.commands(), bench.jobs.active()), (vec!["forget".to_owned()], 0));
    assert_eq!(bench.stored[&id].state, TransferState::Done);
}

#[test]
fn failed_cancel_write_does_not_replace_the_pending_start() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    bench.store_works = false;
    bench.attach(7);
    bench.jobs.cancel(id, bench.now);
    bench.settle();
    assert_eq!(bench.commands(), ["snapshot"]);
    bench.store_works = true;
    bench.advance(1);
    assert_eq!(bench.commands(), ["start 1", "cancel", "cancel"]);
    bench.finish(id, 1, Outcome::Cancelled);
    assert_eq!(bench.jobs.active(), 0);
}

#[test]
fn attempt_stored_late_goes_to_the_current_dataplane() {
    let mut bench = Fixture::new();
    let id = bench.create_job();
    bench.store_works = false;
    bench.attach(7);
    bench.attach(8);
    bench.commands();
    assert_eq!(bench.jobs.show(id).unwrap().0.error().as_deref(), Some("no room"));
    bench.store_works = true;
    bench.advance(2);
    assert_eq!(bench.jobs.show(id).unwrap().0.error().as_deref(), Some("the dataplane restarted"));
    assert_eq!(bench.commands().last().map(String::as_str), Some("start 2"));
    bench.finish(id, 2, Outcome::Done);
    assert_eq!(bench.jobs.active(), 0);
}

#[test]
fn job_that_cannot_be_stored_is_not_created() {
    let mut bench = Fixture::new();
    bench.attach(7);
    bench.commands();
    bench.store_works = false;
    let id = bench.create_job();
    assert!(bench.jobs.show(id).is_none());
    assert_eq!((bench.commands(), bench.jobs.active()), (Vec::new(), 0));
}
