//! Chooses each participant's partners: the nodes from which it requests an order's pieces, and the nodes that request
//! pieces from it. docs/design/scheduling.md explains the rules.
//!
//! [`plan`] is a pure function of the participants, so every node computes the plan for itself and no node has to be
//! elected. A plan carries no rights, and a wrong one can only cost time.
mod graph;
mod overlay;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use graph::Graph;
pub use overlay::plan_in_overlay;

/// The most partners that a node has in each direction.
pub const PARTNERS_MAX: usize = 8;

/// A participant that is running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The member's name.
    pub name: String,
    /// Nodes with the same site share one uplink and one downlink.
    pub site: String,
    /// Partners in the same region are preferred.
    pub region: String,
    /// The site's uplink, if it is known.
    pub uplink_bytes_per_s: Option<u64>,
    /// The site's downlink, if it is known.
    pub downlink_bytes_per_s: Option<u64>,
    /// Whether the node passes pieces on. A source serves its pieces in either case.
    pub forwards: bool,
    /// Which partners it can connect to.
    pub reach: Reach,
    /// Whether the node has received all pieces.
    pub is_complete: bool,
}

/// How a node connects to others. Any node can connect to a dialable one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// It accepts connections.
    Dialable,
    /// It only dials out, so it cannot connect to another such node.
    DialsOut,
    /// It only dials out, and a relay connects it to other such nodes.
    DialsOutWithRelay,
}

/// One node's partners, sorted by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Partners {
    /// The nodes from which this node requests pieces.
    pub upstream: Vec<String>,
    /// The nodes that request pieces from this node.
    pub downstream: Vec<String>,
}

/// The partners of all participants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartnerPlan(BTreeMap<String, Partners>);

impl PartnerPlan {
    /// The partners of a node. A node that is not in the plan has none.
    pub fn partners(&self, name: &str) -> Partners {
        self.0.get(name).cloned().unwrap_or_default()
    }
}

/// Plans one order. `nodes` includes those of `sources` that are running, and its order does not matter. `seed` breaks
/// ties, so that different orders use different paths.
///
/// If too few nodes forward, some receivers get no partner until others are complete.
pub fn plan(seed: u64, sources: &[String], nodes: &[Node]) -> PartnerPlan {
    let mut graph = Graph::new(seed, sources, nodes);
    let gateways = connect_within_sites(&mut graph);
    let mut receivers: Vec<usize> = gateways.iter().copied().filter(|&node| !graph[node].has_all).collect();
    receivers.sort_by(|&a, &b| graph[b].forwarding_rate().total_cmp(&graph[a].forwarding_rate()));
    let (origins, forwarders): (Vec<usize>, Vec<usize>) =
        gateways.iter().filter(|&&node| graph[node].serves).partition(|&&node| graph[node].is_source);
    let origin_rate: f64 = origins.iter().map(|&node| graph[node].uplink).sum();
    let best_rate = receivers.first().map_or(0.0, |&node| graph[node].forwarding_rate());
    let slow_below = SLOW_SHARE * if origins.is_empty() { best_rate } else { best_rate.min(origin_rate) };
    let is_fast = |node: &usize| graph[*node].serves && graph[*node].forwarding_rate() >= slow_below;
    let fast: Vec<usize> = receivers.iter().copied().filter(is_fast).collect();
    for &origin in &origins {
        connect_source(&mut graph, origin, &receivers, fast.len());
    }
    connect_ring(&mut graph, &fast);
    connect_tree(&mut graph, &gateways, &receivers);
    fill(&mut graph, &forwarders, &receivers);
    PartnerPlan(graph.into_partners())
}

/// Picks a gateway for each site and connects the site's other nodes to it in a tree, so that each piece crosses the
/// site's link once. Returns the nodes that may have partners at other sites.
fn connect_within_sites(graph: &mut Graph) -> Vec<usize> {
    let mut sites: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    let mut gateways = Vec::new();
    for node in graph.nodes() {
        match graph[node].reach {
            Reach::Dialable => sites.entry(graph[node].site).or_default().push(node),
            // Its neighbours cannot dial it either, so it stays out of the site's tree.
            Reach::DialsOut | Reach::DialsOutWithRelay => gateways.push(node),
        }
    }
    let gateway_children = if sites.len() + gateways.len() > 1 { GATEWAY_CHILDREN_MAX } else { PARTNERS_MAX };
    for mut site in sites.into_values() {
        site.sort_by_key(|&node| (!graph[node].is_source, !graph[node].serves, !graph[node].has_all));
        let gateway = site[0];
        if !graph[gateway].serves {
            gateways.extend(site);
            continue;
        }
        gateways.push(gateway);
        for (position, &node) in site.iter().enumerate().skip(1) {
            let has_slot = |parent: &usize| {
                let children = if *parent == gateway { gateway_children } else { PARTNERS_MAX };
                graph[*parent].serves && graph[*parent].downstream.len() < children
            };
            if let Some(parent) = site[..position].iter().copied().find(has_slot)
                && !graph[node].has_all
            {
                graph.connect(parent, node);
            }
        }
    }
    graph.limit_slow_senders(&gateways);
    gateways
}

/// Gives a source the receivers that pass pieces on fastest; the first `fast` of `receivers` qualify. A piece that only
/// a slow node has would delay all others, so slow nodes are added only if the fast ones cannot use the source's uplink.
fn connect_source(graph: &mut Graph, source: usize, receivers: &[usize], fast: usize) {
    let mut forwarded = 0.0;
    for (rank, &node) in receivers.iter().enumerate() {
        if (rank < fast || forwarded < graph[source].uplink) && graph.can_connect(source, node) {
            graph.connect(source, node);
            forwarded += graph[node].forwarding_rate();
        }
    }
}

/// Connects the fast receivers in a ring, so that a piece that the source gave to one of them can reach all.
fn connect_ring(graph: &mut Graph, fast: &[usize]) {
    let mut ring = fast.to_vec();
    ring.sort_by_key(|&node| (graph[node].region, node));
    for (position, &from) in ring.iter().enumerate() {
        let to = ring[(position + 1) % ring.len()];
        if graph.can_connect(from, to) {
            graph.connect(from, to);
        }
    }
}

/// Gives every receiver a path from a node that has all pieces.
fn connect_tree(graph: &mut Graph, gateways: &[usize], receivers: &[usize]) {
    for &node in receivers {
        let is_reached = graph.reached();
        if is_reached[node] {
            continue;
        }
        let (sources, forwarders): (Vec<usize>, Vec<usize>) = gateways
            .iter()
            .filter(|&&sender| is_reached[sender])
            .partition(|&&sender| graph[sender].is_source);
        if let Some(sender) = graph.best_sender(&forwarders, node).or(graph.best_sender(&sources, node)) {
            graph.connect(sender, node);
        }
    }
}

/// Hands out the remaining slots. The receiver with the lowest supply chooses first, and takes the sender that has the
/// most to give.
fn fill(graph: &mut Graph, forwarders: &[usize], receivers: &[usize]) {
    let mut open = receivers.to_vec();
    while let Some(position) =
        (0..open.len()).min_by(|&a, &b| graph.supply(open[a]).total_cmp(&graph.supply(open[b])))
    {
        match graph.best_sender(forwarders, open[position]) {
            Some(sender) => graph.connect(sender, open[position]),
            None => drop(open.remove(position)),
        }
    }
}

/// A receiver is slow if it passes pieces on at less than this share of the best receiver's rate.
const SLOW_SHARE: f64 = 0.3;
/// A gateway keeps its other slots for other sites.
const GATEWAY_CHILDREN_MAX: usize = 2;
