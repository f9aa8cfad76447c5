//! Seeded runs of the core in virtual time, measured against the fluid bound for one-to-many distribution (Kumar and
//! Ross, "Peer-Assisted File Distribution: The Minimum Distribution Time", 2006). `--nocapture` prints the ratios.
mod star;

use dwcp_swarm::{Config, Input, Item, Notice, Output, PIPELINE_MAX, Request, Role, Swarm};
use star::{Behaviour, PIECE_BYTES, Site, Star};

const PIECES: u32 = 1024;
const BYTES: f64 = PIECES as f64 * PIECE_BYTES;
const USUAL: Site = site(50.0, 100.0);

const fn site(up_mbit: f64, down_mbit: f64) -> Site {
    Site { up_mbit, down_mbit, behaviour: Behaviour::Honest }
}

/// A source and eight receivers, of which the last one is `last`.
fn nine(last: Site) -> Vec<Site> {
    [USUAL; 8].into_iter().chain([last]).collect()
}

/// The least time in which `sites[1..]` can get the data, in seconds.
fn bound(sites: &[Site]) -> f64 {
    let uplinks = sites.iter().filter(|site| site.behaviour == Behaviour::Honest).map(|site| site.up_mbit);
    let per_receiver = uplinks.sum::<f64>() / (sites.len() - 1) as f64;
    let slowest =
        sites[1..].iter().map(|site| site.down_mbit).fold(sites[0].up_mbit.min(per_receiver), f64::min);
    BYTES / (slowest * 125_000.0)
}

/// Runs until the receivers among the first `count` sites are complete, and checks the time against their bound.
fn assert_within(name: &str, star: &mut Star, sites: &[Site], ratio_max: f64) {
    let ratio = star.run(4.0 * bound(sites), 1..sites.len()) / bound(sites);
    println!("{name}: {ratio:.3} T, {:.3} S from the source", star.nodes[0].sent_bytes / BYTES);
    assert!(ratio <= ratio_max, "{name}: {ratio:.3} T");
}

#[test]
fn eight_equal_receivers_pay_the_sources_uplink_once() {
    for seed in 0..2 {
        let sites = nine(USUAL);
        let mut star = Star::new(&sites, PIECES, seed);
        assert_within("equal", &mut star, &sites, 1.1);
        assert!(star.nodes[0].sent_bytes < 1.1 * BYTES);
    }
}

#[test]
fn a_single_receiver_fills_its_link_and_gets_each_piece_once() {
    let sites = [site(500.0, 500.0); 2];
    let mut star = Star::new(&sites, PIECES, 1);
    assert_within("single", &mut star, &sites, 1.3);
    assert!(star.nodes[0].sent_bytes < 1.001 * BYTES);
}

#[test]
fn an_impaired_receiver_does_not_delay_the_others() {
    let with = |behaviour| Site { behaviour, ..USUAL };
    let cases = [
        ("slow", site(5.0, 10.0)),
        ("slow uplink", site(2.0, 100.0)),
        ("leaf", with(Behaviour::Leaf)),
        ("stalled", with(Behaviour::Stalled)),
        ("unreadable", with(Behaviour::Unreadable)),
        ("corrupt", with(Behaviour::Corrupt)),
    ];
    for (name, last) in cases {
        let sites = nine(last);
        let mut star = Star::new(&sites, PIECES, 2);
        assert_within(name, &mut star, &sites[..8], 1.3);
        assert!(star.run(400.0, 8..9) < 400.0, "{name}: the impaired receiver completes too");
        let rejected = star.nodes.iter().map(|node| node.rejected);
        assert_eq!(rejected.clone().sum::<u32>() > 0, last.behaviour == Behaviour::Corrupt);
        assert!(rejected.max() <= Some(4), "a corrupt forwarder is dropped at once");
    }
}

#[test]
fn a_killed_receiver_does_not_delay_the_others_and_resumes() {
    let sites = nine(USUAL);
    let mut star = Star::new(&sites, PIECES, 3);
    star.run(22.0, 0..0);
    star.kill(8);
    assert_within("killed", &mut star, &sites[..8], 1.15);
    let killed_at = star.run(0.0, 0..0);
    star.start(8);
    assert!(star.run(200.0, 8..9) - killed_at < 14.0, "half of the data takes 11 s");
}

#[test]
fn a_fast_source_and_mixed_links_stay_near_the_bound() {
    let fast_source: Vec<Site> = [site(400.0, 400.0)].into_iter().chain([site(20.0, 100.0); 8]).collect();
    let mixed = [100.0, 20.0, 200.0, 50.0, 10.0, 100.0, 50.0, 20.0, 100.0].map(|up| site(up, 200.0)).to_vec();
    let leaves: Vec<Site> =
        [USUAL].into_iter().chain([Site { behaviour: Behaviour::Leaf, ..USUAL }; 2]).collect();
    let twenty = vec![USUAL; 21];
    for (name, sites) in
        [("fast source", fast_source), ("mixed", mixed), ("leaves", leaves), ("twenty", twenty)]
    {
        assert_within(name, &mut Star::new(&sites, PIECES, 4), &sites, 1.25);
    }
}

#[test]
fn the_order_completes_without_the_source_once_everything_has_left_it() {
    let sites = [site(200.0, 200.0), USUAL, USUAL, USUAL];
    let mut star = Star::new(&sites, 256, 5);
    while !star.nodes[0].core.source_can_leave() {
        assert!(star.run(star.now as f64 / 1e9 + 0.1, 0..0) < 10.0);
    }
    assert!(star.nodes[1].core.pieces_held() < 200);
    star.kill(0);
    assert!(star.run(60.0, 1..4) < 60.0);
}

#[test]
fn receivers_wait_for_a_source_that_dies_early_and_it_sends_only_the_rest() {
    let mut star = Star::new(&[USUAL; 4], 256, 6);
    star.run(5.0, 0..0);
    assert!(!star.nodes[0].core.source_can_leave());
    star.kill(0);
    star.run(30.0, 0..0);
    let available = star.nodes[1].core.pieces_available();
    assert!((64..128).contains(&available), "{available}");
    assert!(star.nodes[1..].iter().all(|node| node.core.pieces_held() == available));
    star.start(0);
    assert!(star.run(60.0, 1..4) < 60.0);
    assert!(star.nodes[0].sent_bytes < 1.3 * 256.0 * PIECE_BYTES);
}

#[test]
fn a_late_receiver_asks_its_only_forwarder_again_for_declined_pieces() {
    let mut star = Star::new(&[USUAL; 3], 64, 7);
    star.kill(2);
    assert!(star.run(20.0, 1..2) < 20.0);
    star.kill(0);
    star.nodes[1].site.behaviour = Behaviour::Unreadable;
    star.start(2);
    star.run(40.0, 0..0);
    assert_eq!(star.nodes[2].core.pieces_held(), 0);
    star.nodes[1].site.behaviour = Behaviour::Honest;
    assert!(star.run(60.0, 2..3) < 60.0);
}

#[test]
fn a_useless_plan_and_unreachable_partners_do_not_stop_the_order() {
    for seed in 0..4 {
        let mut star = Star::new(&[USUAL; 5], 64, seed);
        star.cut = vec![[0, 3], [0, 4], [3, 4]];
        for (member, partner) in [(1, 2), (2, 1), (3, 4), (4, 3)] {
            star.handle(member, Input::Partners(vec![partner]));
        }
        assert!(star.run(40.0, 1..5) < 40.0, "seed {seed}");
    }
}

#[test]
fn requests_stay_within_the_window_and_unrequested_items_are_ignored() {
    let mut swarm =
        Swarm::new(Config { role: Role::Receiver, source: None, rank: 0, forwards: true, seed: 1 });
    let inputs = [
        Input::Participants(vec![1]),
        Input::Manifest { segments: 1, pieces: 10, is_complete: true },
        Input::Window(1),
        Input::Tick,
        Input::Connected { to: 1, rtt: 1_000_000_000 },
        Input::Notice { from: 1, notice: Notice::Have { word: 0, bits: !0 << 8 } },
        Input::Received { from: 1, item: Item::Piece(0) },
        Input::Received { from: 1, item: Item::Fresh(1) },
        Input::Received { from: 1, item: Item::Segment(1) },
    ];
    inputs.into_iter().for_each(|input| swarm.handle(0, input));
    let outputs: Vec<Output> = std::iter::from_fn(|| swarm.poll_output()).skip(2).collect();
    assert!(matches!(outputs[..], [Output::Request { request: Request::Piece(8 | 9), .. }]), "{outputs:?}");
}

#[test]
fn a_member_that_trickles_a_segment_loses_the_request() {
    let mut swarm =
        Swarm::new(Config { role: Role::Receiver, source: None, rank: 0, forwards: true, seed: 1 });
    swarm.handle(0, Input::Participants(vec![1, 2]));
    swarm.handle(0, Input::Tick);
    for member in [1, 2] {
        swarm.handle(0, Input::Connected { to: member, rtt: member.into() });
        swarm.handle(0, Input::Notice { from: member, notice: Notice::Segments(1) });
    }
    for second in 1..=5 {
        swarm.handle(second * star::SECOND, Input::Progress { from: 1 });
        swarm.handle(second * star::SECOND, Input::Tick);
    }
    let asked = std::iter::from_fn(|| swarm.poll_output()).filter_map(|output| match output {
        Output::Request { to, request: Request::Segment(0) } => Some(to),
        _ => None,
    });
    assert_eq!(asked.collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn the_source_evicts_a_member_that_floods_it_with_requests() {
    let mut swarm = Swarm::new(Config { role: Role::Source, source: None, rank: 0, forwards: true, seed: 1 });
    swarm.handle(0, Input::Joined { from: 1, forwards: true });
    (0..=PIPELINE_MAX).for_each(|_| swarm.handle(0, Input::Request { from: 1, request: Request::Fresh }));
    assert_eq!(std::iter::from_fn(|| swarm.poll_output()).last(), Some(Output::Evict { from: 1 }));
}
