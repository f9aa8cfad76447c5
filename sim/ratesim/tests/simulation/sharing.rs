//! Links that a CUBIC connection, or other paths of DWCP, use too.
use dwcp_abi::ipc::Fairness;
use dwcp_engine::Congestion;
use dwcp_ratesim::links::Link;
use dwcp_ratesim::{Sender, World};
use dwcp_wan::DelayTrace;

use crate::{FAIR, link, share, started};

const CUBIC: Sender = Sender::Tcp(Congestion::Cubic);

/// Each buffer holds one bandwidth-delay product.
const LINKS: [&str; 4] = [
    "rate=100mbit,delay=5ms,buffer=122kib",
    "rate=100mbit,delay=20ms",
    "rate=100mbit,delay=40ms",
    "rate=20mbit,delay=75ms",
];

fn shares(world: &mut World, link: &Link, seconds: f64) -> Vec<f64> {
    world.run(seconds).iter().map(|totals| share(totals, link, seconds)).collect()
}

/// A link on which a CUBIC connection has started five seconds after `first`.
fn contended(link: &Link, first: Sender) -> World {
    let mut world = started(link, first, 5.0);
    world.start(CUBIC);
    world
}

#[test]
fn the_share_beside_cubic_follows_the_policy() {
    for text in LINKS {
        let link = link(text);
        let of = |fairness| shares(&mut contended(&link, Sender::Dwcp(fairness)), &link, 60.0);
        let [background, fair, aggressive] =
            [Fairness::Background, Fairness::Fair, Fairness::Aggressive].map(of);
        let name = format!("{text}: {background:.2?} {fair:.2?} {aggressive:.2?}");
        println!("{name}");
        // The least margin is a third of the first link's buffer.
        let left = if text == LINKS[0] { 0.6 } else { 0.8 };
        assert!(
            background[1] > left && fair.iter().all(|share| *share > 0.3) && aggressive[0] > 0.7,
            "{name}"
        );
        assert!([background, fair, aggressive].iter().all(|both| both[0] + both[1] > 0.95), "{name}");
    }
}

#[test]
fn a_short_path_yields_to_cubic_only_while_that_sends() {
    let mut failures = Vec::new();
    for text in [
        "rate=10mbit,delay=1ms,buffer=25kib",
        "rate=20mbit,delay=2ms,buffer=75kib",
        "rate=40mbit,delay=0.5ms,buffer=49kib",
        "rate=50mbit,delay=1ms,buffer=610kib",
        "rate=100mbit,delay=2.5ms,buffer=100kib",
        "rate=400mbit,delay=1ms,buffer=500kib",
    ] {
        let link = link(text);
        for (fairness, least, regained) in [(Fairness::Fair, 0.25, 0.95), (Fairness::Background, 0.65, 0.75)]
        {
            let mut world = started(&link, Sender::Dwcp(fairness), 5.0);
            let cubic = world.start(CUBIC);
            let both = shares(&mut world, &link, 30.0);
            world.set_demand(cubic, 0.0);
            world.run(1.5);
            let alone = shares(&mut world, &link, 5.0)[0];
            let name = format!("{text}, {fairness:?}: {both:.2?}, then {alone:.2}");
            println!("{name}");
            failures.extend((both[1] < least || both[0] + both[1] < 0.9 || alone < regained).then_some(name));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_large_buffer_does_not_let_cubic_take_everything() {
    let link = link("rate=10mbit,delay=15ms,buffer=600kib");
    let mut world = contended(&link, FAIR);
    world.run(20.0);
    let both = shares(&mut world, &link, 100.0);
    assert!((0.2..0.6).contains(&both[0]), "{both:?}");
}

/// Pauses in the ACKs, as on Wi-Fi or a busy host, make the delivery rate vary, which asks for a large margin.
#[test]
fn pauses_in_the_acks_do_not_make_it_overflow_the_buffer() {
    let mut link = link(LINKS[1]);
    let pause_ms = |step: u64| if step % 47 == 46 { 15 + step * 7 % 60 } else { 0 };
    link.back.delays =
        DelayTrace::new(10_000_000, (0..3000).map(|step| pause_ms(step) * 1_000_000).collect()).ok();
    let mut world = started(&link, FAIR, 5.0);
    let alone = world.run(10.0).remove(0);
    let (used, resent) = (share(&alone, &link, 10.0), alone.resent_share());
    assert!(used > 0.9 && resent < 0.01, "{used} of the link, {resent} retransmitted");
    world.start(CUBIC);
    let both = shares(&mut world, &link, 30.0);
    assert!(both[1] > 0.15, "{both:?}");
}

#[test]
fn the_link_is_taken_back_once_the_other_flow_stops() {
    for text in LINKS {
        for fairness in [Fairness::Background, Fairness::Fair] {
            let link = link(text);
            let mut world = contended(&link, Sender::Dwcp(fairness));
            world.run(20.0);
            world.set_demand(1, 0.0);
            world.run(5.0);
            let alone = shares(&mut world, &link, 5.0);
            assert!(alone[0] > 0.9, "{text} {fairness:?}: {alone:?}");
        }
    }
}

#[test]
fn the_policy_can_change_during_a_transfer() {
    let link = link(LINKS[1]);
    let mut world = contended(&link, Sender::Dwcp(Fairness::Aggressive));
    let before = shares(&mut world, &link, 20.0);
    world.control(0).unwrap().set_fairness(Fairness::Background);
    world.run(20.0);
    let after = shares(&mut world, &link, 20.0);
    assert!(before[0] > 0.7 && after[1] > 0.7, "{before:?}, then {after:?}");
}

#[test]
fn a_path_that_has_yielded_in_the_background_regains_its_fair_share() {
    let link = link(LINKS[1]);
    let mut world = contended(&link, Sender::Dwcp(Fairness::Background));
    world.run(20.0);
    world.control(0).unwrap().set_fairness(Fairness::Fair);
    world.run(10.0);
    let both = shares(&mut world, &link, 40.0);
    assert!(both.iter().all(|share| *share > 0.3), "{both:?}");
}

#[test]
fn paths_behind_one_bottleneck_share_it() {
    for text in [LINKS[1], "rate=10mbit,delay=15ms,buffer=600kib"] {
        let link = link(text);
        let mut world = World::new(&link, 1);
        for _ in 0..3 {
            world.start(FAIR);
            world.run(4.0);
        }
        let all = shares(&mut world, &link, 40.0);
        assert!(all.iter().all(|share| *share > 0.2) && all.iter().sum::<f64>() > 0.97, "{text}: {all:?}");
    }
}
