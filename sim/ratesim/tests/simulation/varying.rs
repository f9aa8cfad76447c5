//! Links whose rate or delay changes, from a cold start.
use dwcp_engine::Congestion;
use dwcp_ratesim::links::{self, Link};
use dwcp_ratesim::{Sender, Totals, World};
use dwcp_wan::DelayTrace;

use crate::{FAIR, link, share, started};

const SECONDS: f64 = 30.0;

fn cold(link: &Link, sender: Sender, seed: u64) -> Totals {
    let mut world = World::new(link, seed);
    world.start(sender);
    world.run(SECONDS).remove(0)
}

#[test]
fn it_is_as_fast_as_one_connection_and_queues_no_more_than_bbr() {
    for (name, link) in links::named().into_iter().chain(links::recorded().unwrap()) {
        let [ours, bbr, cubic] = [FAIR, Sender::Tcp(Congestion::Bbr), Sender::Tcp(Congestion::Cubic)]
            .map(|sender| cold(&link, sender, 1));
        let speed = ours.delivered_bytes as f64 / bbr.delivered_bytes.max(cubic.delivered_bytes) as f64;
        let rtt = ours.rtt_quantile(0.5) / bbr.rtt_quantile(0.5);
        println!("{name}: {speed:.2} of the speed, {rtt:.2} of the RTT");
        assert!(speed > 0.93 && rtt < 1.25, "{name}: {speed} of the speed, {rtt} of the RTT");
    }
}

#[test]
fn no_drawn_link_makes_the_rate_collapse() {
    let seeds = std::env::var("DWCP_LINK_SEEDS").map_or(200, |seeds| seeds.parse().unwrap());
    let used = |seed| {
        let link = Link::drawn(seed);
        (share(&cold(&link, FAIR, seed), &link, SECONDS), seed)
    };
    let mut shares: Vec<(f64, u64)> = (1..=seeds).map(used).collect();
    shares.sort_by(|a, b| a.0.total_cmp(&b.0));
    let ((lowest, seed), (median, _)) = (shares[0], shares[shares.len() / 2]);
    println!("{seeds} links: {median:.3} of the capacity in the median, and {lowest:.3} on link {seed}");
    assert!(lowest >= 0.8 && median > 0.94, "{:?}", &shares[..shares.len().min(5)]);
}

/// Jitter looks like another flow's queue, and any loss then like its overflow.
#[test]
fn rare_loss_on_a_link_with_jitter_does_not_make_it_yield() {
    for loss in ["0.1%", "0.03%"] {
        let link =
            link(&format!("rate=60mbit,delay=7ms,loss={loss},buffer=1125kib")).with_jitter(30e6, 0.3e6);
        for seed in 0..8 {
            let used = share(&cold(&link, FAIR, seed), &link, SECONDS);
            assert!(used > 0.9, "{loss}, seed {seed}: {used}");
        }
    }
}

/// The delay stays too close to its target to look suspicious, but the window loses a little with every RTT.
#[test]
fn a_slightly_longer_route_does_not_wear_the_rate_down() {
    for (second, rise_us) in (4..9).flat_map(|second| [(second, 6000), (second, 7000)]) {
        let mut link = link("rate=100mbit,delay=20ms");
        let delays = [vec![0; second], vec![rise_us * 1000; 6]].concat();
        link.there.delays = DelayTrace::new(1_000_000_000, delays).ok();
        let used = share(&started(&link, FAIR, second as f64).run(4.0)[0], &link, 4.0);
        assert!(used > 0.8, "{rise_us} µs more after {second} s: {used}");
    }
}

#[test]
fn it_follows_a_step_in_the_rate() {
    let link = link("rate=200mbit,delay=25ms");
    let mut world = started(&link, FAIR, 3.0);
    for (part, settling_s) in [(0.2, 6.0), (1.0, 2.0)] {
        world.set_rate(((200e6 * part) as u64).try_into().unwrap());
        world.run(settling_s);
        let totals = world.run(5.0).remove(0);
        let (used, rtt) = (share(&totals, &link, 5.0) / part, totals.rtt_quantile(0.5));
        assert!(used > 0.97 && rtt < 0.075, "{part}: {used} at {rtt} s");
    }
}
