//! Links that do not change, and senders that do not always have data.
use dwcp_abi::ipc::Fairness;
use dwcp_ratesim::Sender;

use crate::{FAIR, link, share, started};

#[test]
fn any_link_is_filled_with_a_short_queue_and_few_retransmissions() {
    for text in [
        "rate=1mbit,delay=40ms,buffer=100kib",
        "rate=8mbit,delay=4ms",
        "rate=20mbit,delay=300ms",
        "rate=50mbit,delay=30ms,loss=5%",
        "rate=100mbit,delay=100ms,loss=2%",
        "rate=100mbit,delay=50ms,buffer=60kib",
        "rate=1gbit,delay=10ms",
        "rate=1gbit,delay=50ms,loss=1%",
    ] {
        let link = link(text);
        let rtt = link.rtt_ns() as f64 / 1e9;
        let totals = started(&link, FAIR, 3.0 + 25.0 * rtt).run(5.0).remove(0);
        let (used, resent) = (share(&totals, &link, 5.0), totals.resent_share());
        assert!(
            used > 0.96 && resent < link.there.loss.mean() + 0.02,
            "{text}: {used}, {resent} retransmitted"
        );
        // A slow link needs that long for the bursts of its lanes.
        let bursts = 16_000.0 / link.capacity_bytes(0.0, 1.0);
        let median = totals.rtt_quantile(0.5);
        assert!(median < 1.2 * rtt + 0.005 + bursts, "{text}: {median} s");
    }
}

#[test]
fn a_policer_is_not_flooded() {
    let link = link("rate=200mbit,delay=20ms,police=20mbit+1mib");
    let totals = started(&link, FAIR, 5.0).run(20.0).remove(0);
    let (used, resent) = (share(&totals, &link, 20.0), totals.resent_share());
    assert!(used > 0.97 && resent < 0.08, "{used}, {resent} retransmitted");
}

#[test]
fn every_policy_fills_a_link_that_it_has_to_itself() {
    let jittery = link("rate=20mbit,delay=20ms,buffer=2500kib").with_jitter(20e6, 0.3e6);
    let others = ["rate=10mbit,delay=15ms,buffer=600kib", "rate=100mbit,delay=50ms,loss=1%"].map(link);
    for (index, link) in others.iter().chain([&jittery]).enumerate() {
        for fairness in [Fairness::Background, Fairness::Aggressive] {
            let totals = started(link, Sender::Dwcp(fairness), 5.0).run(20.0).remove(0);
            assert!(share(&totals, link, 20.0) > 0.9, "{fairness:?} {index}: {}", share(&totals, link, 20.0));
        }
    }
}

#[test]
fn lanes_follow_the_bandwidth_delay_product() {
    for (text, seconds, expected) in
        [("rate=8mbit,delay=10ms", 8.0, 2..=4), ("rate=1gbit,delay=300ms", 14.0, 30..=128)]
    {
        let link = link(text);
        let mut world = started(&link, FAIR, seconds);
        let used = share(&world.run(2.0)[0], &link, 2.0);
        let lanes = world.control(0).unwrap().decision().lanes.unwrap();
        assert!(used > 0.9 && expected.contains(&lanes), "{text}: {used} with {lanes} lanes");
    }
}

#[test]
fn a_job_after_a_pause_starts_at_the_previous_rate() {
    let link = link("rate=200mbit,delay=50ms");
    let mut world = started(&link, FAIR, 4.0);
    world.set_demand(0, 0.0);
    world.run(30.0);
    world.set_demand(0, f64::INFINITY);
    world.run(0.1);
    let totals = world.run(1.0).remove(0);
    let used = share(&totals, &link, 1.0);
    assert!(used > 0.85 && totals.resent_share() < 0.01, "{used}, {}", totals.resent_share());
}

#[test]
fn app_limited_samples_do_not_lower_the_estimate() {
    let mut world = started(&link("rate=200mbit,delay=50ms"), FAIR, 4.0);
    world.set_demand(0, 1e6);
    world.run(30.0);
    let capacity = world.control(0).unwrap().decision().capacity_bytes_per_s.unwrap();
    assert!((22_000_000..32_000_000).contains(&capacity), "{capacity}");
}

#[test]
fn a_slow_application_is_not_slowed_down_further() {
    let link = link("rate=200mbit,delay=25ms");
    let mut world = started(&link, FAIR, 0.0);
    world.set_demand(0, 8e6);
    world.run(5.0);
    let delivered = world.run(5.0)[0].delivered_bytes;
    assert!(delivered > 39_000_000, "{delivered}");
    world.set_demand(0, f64::INFINITY);
    world.run(2.0);
    assert!(share(&world.run(3.0)[0], &link, 3.0) > 0.95);
}
