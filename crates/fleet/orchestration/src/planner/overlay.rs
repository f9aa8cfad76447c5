//! Plans an order whose receivers know only their neighbours in an overlay.
//!
//! A receiver pulls from the source only if no neighbour with a lower name can supply it. Every receiver thus has a path
//! to the source along falling names, and the source serves only a fraction of them.
use std::collections::{BTreeMap, BTreeSet};

use super::{Node, PARTNERS_MAX, PartnerPlan, Partners, Reach};

/// Like [`plan`](super::plan). A receiver's partners depend only on the sources and on its `neighbours`.
pub fn plan_in_overlay(
    sources: &[String],
    nodes: &[Node],
    neighbours: &BTreeMap<&str, BTreeSet<&str>>,
) -> PartnerPlan {
    let (origins, receivers): (Vec<&Node>, Vec<&Node>) =
        nodes.iter().partition(|node| sources.contains(&node.name));
    let receivers: BTreeMap<&str, &Node> =
        receivers.into_iter().map(|node| (node.name.as_str(), node)).collect();
    let mut plan = BTreeMap::<String, Partners>::new();
    for (name, receiver) in receivers.iter().filter(|(_, node)| !node.is_complete) {
        let near = neighbours.get(name).into_iter().flatten().filter_map(|name| receivers.get(name).copied());
        let mut upstream = suppliers(receiver, near.collect(), &origins);
        upstream.truncate(PARTNERS_MAX);
        upstream.sort_by_key(|node| &node.name);
        for supplier in upstream {
            plan.entry(receiver.name.clone()).or_default().upstream.push(supplier.name.clone());
            plan.entry(supplier.name.clone()).or_default().downstream.push(receiver.name.clone());
        }
    }
    PartnerPlan(plan)
}

/// The nodes from which a receiver pulls, the essential ones first. `near` is sorted by name.
fn suppliers<'a>(receiver: &Node, mut near: Vec<&'a Node>, origins: &[&'a Node]) -> Vec<&'a Node> {
    let is_direct = |node: &&Node| node.reach == Reach::Dialable || receiver.reach == Reach::Dialable;
    // A relayed piece costs the relay's uplink as much as it would cost the source's.
    let uses_relay = receiver.reach == Reach::DialsOutWithRelay && !origins.iter().any(is_direct);
    near.retain(|node| node.forwards && (is_direct(node) || uses_relay));
    let is_ahead = |node: &&Node| node.is_complete || node.name < receiver.name;
    let at_site: Vec<&Node> =
        near.iter().copied().filter(|node| is_ahead(node) && node.site == receiver.site).collect();
    // Each piece should cross the site's link only once.
    if !at_site.is_empty() {
        return at_site;
    }
    near.sort_by_key(|node| !is_ahead(node));
    if near.iter().any(is_ahead) { near } else { [origins, &near].concat() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The suppliers of the receivers `a` to `d`, which form a line.
    fn upstreams(change: fn(&mut [Node])) -> [String; 4] {
        let mut nodes = ["a", "b", "c", "d", "hub"].map(|name| Node {
            name: name.into(),
            site: name.into(),
            region: String::new(),
            uplink_bytes_per_s: None,
            downlink_bytes_per_s: None,
            forwards: true,
            reach: Reach::Dialable,
            is_complete: false,
        });
        change(&mut nodes);
        let line = [("a", "b"), ("b", "a c"), ("c", "b d"), ("d", "c")];
        let neighbours = line.map(|(name, near)| (name, near.split(' ').collect())).into();
        let plan = plan_in_overlay(&["hub".into()], &nodes, &neighbours);
        line.map(|(name, _)| plan.partners(name).upstream.join(" "))
    }

    #[test]
    fn a_receiver_uses_the_source_only_if_no_neighbour_is_ahead_of_it() {
        assert_eq!(upstreams(|_| {}), ["b hub", "a c", "b d", "c"]);
        assert_eq!(upstreams(|nodes| nodes[1].forwards = false), ["hub", "a c", "d hub", "c"]);
        assert_eq!(upstreams(|nodes| nodes[1].is_complete = true), ["b", "", "b d", "c"]);
        assert_eq!(upstreams(|nodes| nodes[2].site = "b".into()), ["b hub", "a c", "b", "c"]);
        assert_eq!(
            upstreams(|nodes| nodes[..4].iter_mut().for_each(|it| it.reach = Reach::DialsOutWithRelay)),
            ["hub"; 4]
        );
    }
}
