//! Tests of the plans for chosen and for random fleets.
use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn nodes(count: usize) -> Vec<Node> {
    let node = |number| Node {
        name: format!("n{number}"),
        site: format!("n{number}"),
        region: String::new(),
        uplink_bytes_per_s: Some(1000),
        downlink_bytes_per_s: Some(2000),
        forwards: true,
        reach: Reach::Dialable,
        is_complete: false,
    };
    (0..count).map(node).collect()
}

fn from_first(nodes: &[Node]) -> PartnerPlan {
    plan(7, &["n0".into()], nodes)
}

fn reached(plan: &PartnerPlan, holders: Vec<String>) -> BTreeSet<String> {
    let (mut reached, mut pending) = (BTreeSet::new(), holders);
    while let Some(name) = pending.pop() {
        if reached.insert(name.clone()) {
            pending.extend(plan.partners(&name).downstream);
        }
    }
    reached
}

#[test]
fn random_fleets_respect_the_limits_and_complete() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut nodes = nodes(random.random_range(2..40));
        let (forwarding, sites) = (random.random_range(0.0..1.0), random.random_range(1..60));
        for node in &mut nodes {
            node.site = random.random_range(0..sites).to_string();
            node.region = random.random_range(0..3).to_string();
            node.forwards = random.random_bool(forwarding);
            node.uplink_bytes_per_s =
                [None, Some(0), Some(10), Some(500), Some(u64::MAX)][random.random_range(0..5)];
        }
        nodes[0].is_complete = true;
        while nodes.iter().any(|node| !node.is_complete) {
            let plan = from_first(&nodes);
            let reversed: Vec<Node> = nodes.iter().rev().cloned().collect();
            assert_eq!(plan, from_first(&reversed), "seed {seed}");
            let holders: Vec<String> =
                nodes.iter().filter(|node| node.is_complete).map(|node| node.name.clone()).collect();
            let reached = reached(&plan, holders.clone());
            assert!(reached.len() > holders.len(), "seed {seed} is stuck");
            for node in &mut nodes {
                let Partners { upstream, downstream } = plan.partners(&node.name);
                assert!(upstream.len() <= PARTNERS_MAX && downstream.len() <= PARTNERS_MAX, "seed {seed}");
                assert!(node.forwards || node.name == "n0" || downstream.is_empty(), "seed {seed}");
                assert!(upstream.iter().all(|name| plan.partners(name).downstream.contains(&node.name)));
                node.is_complete = reached.contains(&node.name);
            }
        }
    }
}

#[test]
fn nodes_that_dial_out_are_partners_only_with_a_relay() {
    for (reach, expects_pairs) in [(Reach::DialsOut, false), (Reach::DialsOutWithRelay, true)] {
        // Only n1 accepts connections, and the last two share a site.
        let mut nodes = nodes(6);
        nodes.iter_mut().filter(|node| node.name != "n1").for_each(|node| node.reach = reach);
        nodes[5].site = "n4".into();
        let plan = from_first(&nodes);
        assert_eq!(reached(&plan, vec!["n0".into()]).len(), 6);
        let has_pair = |name: &&str| plan.partners(name).upstream.iter().any(|partner| partner != "n1");
        assert_eq!(["n2", "n3", "n4", "n5"].iter().any(has_pair), expects_pairs);
    }
}

#[test]
fn a_hundred_forwarders_are_all_reached_by_one_plan() {
    let plan = from_first(&nodes(100));
    assert_eq!(reached(&plan, vec!["n0".into()]).len(), 100);
    assert!((1..100).all(|number| plan.partners(&format!("n{number}")).upstream.len() >= 6));
}

#[test]
fn the_source_does_not_feed_slow_or_non_forwarding_nodes() {
    let mut nodes = nodes(6);
    nodes[1].uplink_bytes_per_s = Some(100);
    nodes[2].downlink_bytes_per_s = Some(200);
    nodes[3].forwards = false;
    let plan = from_first(&nodes);
    assert_eq!(plan.partners("n0").downstream, ["n4", "n5"]);
    assert_eq!(reached(&plan, vec!["n0".into()]).len(), 6);
}

#[test]
fn one_node_of_a_site_receives_from_other_sites() {
    let mut nodes = nodes(20);
    nodes[8..].iter_mut().for_each(|node| node.site = "big".into());
    nodes[1].site = "n0".into();
    let plan = from_first(&nodes);
    let is_inside = |name: &String| nodes[8..].iter().any(|node| node.name == *name);
    let is_gateway = |node: &&Node| !plan.partners(&node.name).upstream.iter().all(is_inside);
    assert_eq!(nodes[8..].iter().filter(is_gateway).count(), 1);
    assert_eq!(plan.partners("n1").upstream, ["n0"]);
    assert_eq!(reached(&plan, vec!["n0".into()]).len(), 20);
}

#[test]
fn most_partners_but_not_all_are_in_the_same_region() {
    let mut nodes = nodes(60);
    nodes.iter_mut().enumerate().for_each(|(number, node)| node.region = (number % 3).to_string());
    let plan = from_first(&nodes);
    let region = |name: &str| name[1..].parse::<usize>().unwrap() % 3;
    let (mut near, mut all) = (0, 0);
    for node in &nodes {
        let upstream = plan.partners(&node.name).upstream;
        near += upstream.iter().filter(|name| region(name) == region(&node.name)).count();
        all += upstream.len();
    }
    assert!((50..80).contains(&(100 * near / all)), "{near} of {all}");
}

#[test]
fn receivers_exchange_pieces_without_the_source() {
    let plan = from_first(&nodes(4)[1..]);
    assert_eq!(plan.partners("n1").upstream, ["n2", "n3"]);
}
