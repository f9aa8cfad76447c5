//! Short links, from a cold start, beside one BBR connection.
use dwcp_engine::Congestion;
use dwcp_ratesim::Sender;
use dwcp_ratesim::links::Link;

use crate::{FAIR, link, started};

const SECONDS: f64 = 10.0;

/// Describes the result if DWCP is slower than one connection, or retransmits far more.
fn shortfall(link: &Link) -> Option<String> {
    let run = |sender| started(link, sender, 0.0).run(SECONDS).remove(0);
    let ours = run(FAIR);
    let bbr = run(Sender::Tcp(Congestion::Bbr));
    let speed = ours.delivered_bytes as f64 / bbr.delivered_bytes as f64;
    let resent = ours.resent_share() - bbr.resent_share();
    let text = format!(
        "{:?} bit/s, {} µs, {:?}, {:?}: {speed:.2} of the speed, {resent:.2} more retransmitted",
        link.there.rate_bits_per_s,
        link.rtt_ns() / 1000,
        link.there.buffer,
        link.there.loss,
    );
    // Above 6 ms the path is paced, and starts 16 lanes. The simulator lacks the engine's in-flight limit, which keeps
    // most of them idle on a slow link.
    let is_paced = link.rtt_ns() > 6_000_000;
    let is_good = if is_paced { speed > 0.9 } else { speed > 0.97 && resent < 0.03 };
    (!is_good).then_some(text)
}

#[test]
fn short_links_are_as_fast_as_with_one_connection() {
    let seeds = std::env::var("DWCP_LINK_SEEDS").map_or(60, |seeds| seeds.parse().unwrap());
    let shallow = [
        "rate=4mbit,delay=0.25ms,buffer=19kib",
        "rate=26mbit,delay=0.45ms,buffer=89kib,loss=0.01%",
        "rate=41mbit,delay=0.55ms,buffer=45kib",
        "rate=50mbit,delay=1.5ms,loss=0.5%",
        "rate=100mbit,delay=0.5ms,loss=0.2%x10",
        "rate=500mbit,delay=1ms",
        "rate=1gbit,delay=0.5ms,buffer=200kib",
    ];
    let links = shallow.map(link).into_iter().chain((1..=seeds).map(Link::drawn_short));
    let shortfalls: Vec<String> = links.filter_map(|link| shortfall(&link)).collect();
    assert!(shortfalls.is_empty(), "{}", shortfalls.join("\n"));
}

/// As on Wi-Fi, the rate varies, and jitter and loss look like another flow.
#[test]
fn a_varying_short_link_is_not_taken_for_a_shared_one() {
    let speed = |seed: u64| {
        let mut link = Link::drawn(seed);
        for direction in [&mut link.there, &mut link.back] {
            direction.delay_ns = 1_000_000;
            direction.delays = None;
        }
        let link = link.with_jitter(1e6 * (1 + seed % 5) as f64, 1e6);
        let delivered = |sender| started(&link, sender, 0.0).run(30.0)[0].delivered_bytes as f64;
        (delivered(FAIR) / delivered(Sender::Tcp(Congestion::Bbr)), seed)
    };
    let slow: Vec<_> = (1..=60).map(speed).filter(|&(speed, _)| speed < 0.95).collect();
    assert!(slow.is_empty(), "{slow:.2?}");
}
