//! The graph of partners while it is being built: its nodes, their free slots, and the value of a new edge.
use std::collections::BTreeMap;
use std::ops::{Index, Range};

use super::{Node, PARTNERS_MAX, Partners, Reach};

/// The vertices are in an order that depends only on the seed and their names.
pub(super) struct Graph<'a> {
    vertices: Vec<Vertex<'a>>,
    /// The median uplink.
    usual_rate: f64,
}

pub(super) struct Vertex<'a> {
    name: &'a str,
    pub(super) site: &'a str,
    pub(super) region: &'a str,
    hash: u64,
    pub(super) uplink: f64,
    downlink: f64,
    pub(super) is_source: bool,
    pub(super) serves: bool,
    pub(super) has_all: bool,
    pub(super) reach: Reach,
    upstream: Vec<usize>,
    pub(super) downstream: Vec<usize>,
    downstream_max: usize,
}

impl<'a> Graph<'a> {
    /// A graph without edges. An unknown link counts as the median of the known ones.
    pub(super) fn new(seed: u64, sources: &[String], nodes: &'a [Node]) -> Self {
        let usual_rate = median(nodes.iter().filter_map(|node| node.uplink_bytes_per_s)).unwrap_or(1.0);
        let usual_downlink = median(nodes.iter().filter_map(|node| node.downlink_bytes_per_s));
        let rate = |known: Option<u64>, usual: f64| known.map_or(usual, |rate| rate.max(1) as f64);
        let vertex = |node: &'a Node| {
            let is_source = sources.contains(&node.name);
            Vertex {
                name: &node.name,
                site: &node.site,
                region: &node.region,
                hash: node.name.bytes().fold(mix(seed), |hash, byte| mix(hash ^ u64::from(byte))),
                uplink: rate(node.uplink_bytes_per_s, usual_rate),
                downlink: rate(node.downlink_bytes_per_s, usual_downlink.unwrap_or(usual_rate)),
                is_source,
                serves: is_source || node.forwards,
                has_all: is_source || node.is_complete,
                reach: node.reach,
                upstream: Vec::new(),
                downstream: Vec::new(),
                downstream_max: PARTNERS_MAX,
            }
        };
        let mut vertices: Vec<Vertex> = nodes.iter().map(vertex).collect();
        vertices.sort_by_key(|vertex| (vertex.hash, vertex.name));
        Self { vertices, usual_rate }
    }

    pub(super) fn nodes(&self) -> Range<usize> {
        0..self.vertices.len()
    }

    /// Gives slow forwarders fewer slots, so that a piece that is requested from one still arrives soon.
    pub(super) fn limit_slow_senders(&mut self, gateways: &[usize]) {
        for &node in gateways {
            let vertex = &mut self.vertices[node];
            if !vertex.is_source {
                let slots = (2.0 * PARTNERS_MAX as f64 * vertex.uplink / self.usual_rate).ceil() as usize;
                vertex.downstream_max = slots.saturating_add(vertex.downstream.len()).min(PARTNERS_MAX);
            }
        }
    }

    pub(super) fn can_connect(&self, from: usize, to: usize) -> bool {
        let (sender, receiver) = (&self[from], &self[to]);
        from != to
            && sender.serves
            && (sender.reach, receiver.reach) != (Reach::DialsOut, Reach::DialsOut)
            && sender.downstream.len() < sender.downstream_max
            && receiver.upstream.len() < PARTNERS_MAX
            && !receiver.upstream.contains(&from)
    }

    pub(super) fn connect(&mut self, from: usize, to: usize) {
        self.vertices[from].downstream.push(to);
        self.vertices[to].upstream.push(from);
    }

    /// The rate that a node's partners offer it. Its downlink does not matter, because what it cannot take is left for
    /// the others.
    pub(super) fn supply(&self, node: usize) -> f64 {
        let share = |&sender: &usize| self[sender].uplink / self[sender].downstream_max as f64;
        self[node].upstream.iter().map(share).sum()
    }

    /// The one of `senders` that has the most uplink left for `node`. Every second partner is preferably from the
    /// node's region; the others are not, because every piece has to reach every region. A sender that needs
    /// a relay is the last choice, because its bytes cross the relay's links too.
    pub(super) fn best_sender(&self, senders: &[usize], node: usize) -> Option<usize> {
        let receiver = &self[node];
        let value = |sender: &Vertex| {
            let is_preferred = receiver.upstream.len() % 2 == 1 && sender.region == receiver.region;
            let jitter = 1.0 + JITTER * (mix(sender.hash ^ mix(receiver.hash)) as f64 / u64::MAX as f64);
            let bonus = if is_preferred { REGION_BONUS } else { 1.0 };
            sender.uplink / (sender.downstream.len() + 1) as f64 * jitter * bonus
        };
        let candidates = senders.iter().copied().filter(|&sender| self.can_connect(sender, node));
        let is_direct =
            |sender: usize| self[sender].reach == Reach::Dialable || receiver.reach == Reach::Dialable;
        candidates.max_by(|&a, &b| {
            is_direct(a).cmp(&is_direct(b)).then(value(&self[a]).total_cmp(&value(&self[b])))
        })
    }

    /// Whether each node has a path from a node that has all pieces.
    pub(super) fn reached(&self) -> Vec<bool> {
        let mut is_reached: Vec<bool> = self.vertices.iter().map(|vertex| vertex.has_all).collect();
        let mut pending: Vec<usize> = self.nodes().filter(|&node| is_reached[node]).collect();
        while let Some(node) = pending.pop() {
            for &next in &self[node].downstream {
                if !std::mem::replace(&mut is_reached[next], true) {
                    pending.push(next);
                }
            }
        }
        is_reached
    }

    pub(super) fn into_partners(self) -> BTreeMap<String, Partners> {
        let names = |nodes: &[usize]| {
            let mut names: Vec<String> = nodes.iter().map(|&node| self[node].name.to_owned()).collect();
            names.sort_unstable();
            names
        };
        let entry = |vertex: &Vertex| {
            let (upstream, downstream) = (names(&vertex.upstream), names(&vertex.downstream));
            (vertex.name.to_owned(), Partners { upstream, downstream })
        };
        self.vertices.iter().map(entry).collect()
    }
}

impl<'a> Index<usize> for Graph<'a> {
    type Output = Vertex<'a>;

    fn index(&self, node: usize) -> &Vertex<'a> {
        &self.vertices[node]
    }
}

impl Vertex<'_> {
    /// The rate at which the node can take new pieces and pass them on.
    pub(super) fn forwarding_rate(&self) -> f64 {
        if self.serves { self.uplink.min(self.downlink) } else { 0.0 }
    }
}

fn median(rates: impl Iterator<Item = u64>) -> Option<f64> {
    let mut rates: Vec<u64> = rates.collect();
    rates.sort_unstable();
    rates.get(rates.len() / 2).map(|&rate| rate.max(1) as f64)
}

/// The SplitMix64 step (Steele, Lea and Flood, 2014). Members of all versions must compute the same values.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// The random part of a sender's value. It makes the graph an expander if the links are equal.
const JITTER: f64 = 0.3;
const REGION_BONUS: f64 = 2.0;
