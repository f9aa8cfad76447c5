//! Short runs with three members, in which earlier traffic has given only low bounds on the rates of fast links.
use dwcp_api::{Order, Priority};
use dwcp_member::fleet::commands;

use super::testbed::{OPERATOR, Shape, Testbed};
use crate::Site;
use crate::fluid::{Connection, Timing};

/// Runs an order to its end. Returns the order as it was accepted, and its end in Unix milliseconds.
fn run(testbed: &mut Testbed, shape: &Shape, due_in_s: Option<f64>) -> (Order, u64) {
    let source = shape.sites[0];
    let request = shape.request(Priority::Normal, due_in_s);
    let create = async move |fleet: &_| commands::create(fleet, &request, None, OPERATOR).await;
    let id = testbed.world.command(source, create).unwrap().unwrap().id;
    let order = commands::show(testbed.fleet(source), id).unwrap();
    testbed.world.run(20);
    let end_ms = testbed.last_end_ms(testbed.key(source, id), &shape.sites).expect("the order has ended");
    (order, testbed.unix_ms(end_ms))
}

/// Sends 1.5 GB between two sites with 100 MB/s, which have so far only exchanged data with a site that has 1 MB/s.
fn run_on_underrated_links(due_in_s: Option<f64>) -> (Order, u64) {
    let connections = [1e8, 1e6, 1e8].map(|rate| Connection::steady(Site::new(rate, rate)));
    let mut testbed = Testbed::new(0, connections.to_vec(), Timing { step_ms: 100, rtt_ms: 40 });
    run(&mut testbed, &Shape { name: 1, sites: vec![0, 1], bytes: 10_000_000 }, None);
    run(&mut testbed, &Shape { name: 2, sites: vec![1, 2], bytes: 10_000_000 }, None);
    run(&mut testbed, &Shape { name: 3, sites: vec![0, 2], bytes: 1_500_000_000 }, due_in_s)
}

#[test]
fn the_first_interval_allows_for_a_link_that_exceeds_its_lower_bound() {
    let (order, end_ms) = run_on_underrated_links(None);
    let eta = order.outlook.first_eta.unwrap();
    assert!((eta.low_at.unix_ms()..=eta.high_at.unix_ms()).contains(&end_ms), "{end_ms} {eta:?}");
}

#[test]
fn an_order_that_is_promised_after_its_probation_has_the_first_eta_of_that_promise() {
    let (order, end_ms) = run_on_underrated_links(Some(200.0));
    let eta = order.outlook.first_eta.unwrap();
    assert!(end_ms <= eta.high_at.unix_ms(), "{end_ms} {eta:?}");
    assert!(eta.high_at.unix_ms() <= order.deadline.unwrap().unix_ms(), "{order:?}");
}
