//! Divides rates among flows, in proportion to their weights: a part's cap among the part's links, the node's limit
//! among all flows, and the limit of an uplink or a peer and the rate of a path among their flows. This is the only place
//! that decides between jobs and orders.
//!
//! Each flow is paced at the rate that it would get if it were backlogged, so it can speed up at once. While it uses
//! less, the other flows get the rest.
use std::time::Instant;

use dwcp_engine::{LONG_RTT_NS, PathId, lanes_in_use};

use super::decision::{FlowRates, Rates};
use super::fair_share::{Claim, first_rate, level, share};
use super::flow::{FlowId, FlowMeasurement, FlowSummary};
use super::{Path, Paths, bulk_share};

/// The rates of the flows of one path.
#[derive(Debug, Default)]
pub(super) struct Division {
    pub(super) flows: Vec<FlowRates>,
    /// What the configured limits leave to the flows that are sending.
    pub(super) configured_bytes_per_s: Option<u64>,
}

/// A flow during a division. Rates are in bytes per second, and infinite if there is no limit.
#[derive(Debug, Clone, Copy)]
struct Entry {
    path: PathId,
    lanes: FlowMeasurement,
    used: f64,
    weight: f64,
    /// The number of paths over which its sender's weight is spread, for the node's limit.
    paths: f64,
    /// The lowest of its peer's limit, its uplink's limit and its path's rate.
    ceiling: f64,
    /// The most that it will use, according to the steps so far.
    most: f64,
    /// Its shares of its part's cap and of the limits that span several paths.
    of_cap: f64,
    of_limits: f64,
}

impl Paths {
    pub(super) fn divide(&self, id: PathId, now: Instant) -> Division {
        let Some(path) = self.paths.get(&id) else { return Division::default() };
        let mut entries = self.entries(id, now);
        entries.sort_unstable_by_key(|entry| (entry.lanes.id, entry.path));
        // The jobs to different peers are different senders.
        let is_same_sender = |a: &Entry, b: &Entry| {
            a.lanes.id == b.lanes.id && (a.lanes.id != FlowId::Jobs || a.path.peer == b.path.peer)
        };
        entries.chunk_by_mut(is_same_sender).for_each(divide_cap);
        entries.sort_unstable_by_key(|entry| entry.path);
        let mut divide = |rate: Option<u64>, applies: &dyn Fn(PathId) -> bool| {
            let Some(rate) = rate else { return };
            let members = self.paths.iter().filter(|(id, _)| applies(**id));
            let tunnels = members.map(|(_, path)| path.tunnels_use(now)).sum();
            let mut flows: Vec<&mut Entry> = entries.iter_mut().filter(|entry| applies(entry.path)).collect();
            divide_limit(&mut flows, id, bulk_share(rate, tunnels) as f64);
        };
        let limits_of = |other: PathId| &self.paths[&other].limits;
        let uplink = path.limits.uplink;
        divide(uplink.map(|uplink| uplink.bytes_per_s), &|other| limits_of(other).uplink == uplink);
        let peer_uplink = path.limits.peer_uplink;
        divide(peer_uplink.map(|uplink| uplink.bytes_per_s), &|other| {
            limits_of(other).peer_uplink == peer_uplink
        });
        // The limit of a peer with one path is divided together with the path's rate.
        divide(path.limits.peer.filter(|_| self.siblings(id).next().is_some()), &|other| {
            other.peer == id.peer
        });
        divide(path.limits.total, &|_| true);
        entries.retain(|entry| entry.path == id);
        path.divide(&entries, now)
    }

    /// The flows of a path, and those of other paths that may share a limit or a cap with them.
    fn entries(&self, own: PathId, now: Instant) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (&id, path) in &self.paths {
            let shares_limit =
                path.limits.total.is_some() || path.limits.uplink.is_some() || id.peer == own.peer;
            let is_coupled = |entry: &Entry| shares_limit || entry.lanes.cap.is_some();
            let ceiling = || {
                path.peer_limit(now)
                    .min(path.controlled_rate(now))
                    .min(limit(path.limits.uplink_bytes_per_s()))
            };
            let all = path.flows.summaries(now).map(|flow| Entry::new(id, &flow, ceiling()));
            entries.extend(all.filter(|entry| id == own || entry.most >= 1.0 && is_coupled(entry)));
        }
        let sending = entries.iter().filter(|entry| entry.lanes.is_backlogged());
        let heaviest = sending.map(|entry| entry.weight).fold(0.0, f64::max);
        for entry in entries.iter_mut().filter(|entry| entry.lanes.id == FlowId::Jobs) {
            entry.weight = entry.weight.max(heaviest / JOB_WEIGHT_RATIO_MAX);
        }
        entries
    }
}

/// Divides a part's cap equally among its links, and spreads its weight over them.
fn divide_cap(links: &mut [Entry]) {
    let backlogged = links.iter().filter(|link| link.lanes.is_backlogged()).count();
    for index in 0..links.len() {
        let cap = limit(links[index].lanes.cap);
        let claims =
            others(links, index).map(|link| Claim { weight: 1.0, most: link.most.min(link.ceiling) });
        let of_cap = share(cap, 1.0, claims);
        let link = &mut links[index];
        link.of_cap = of_cap;
        link.paths = (backlogged + usize::from(!link.lanes.is_backlogged())) as f64;
    }
    links.iter_mut().for_each(|link| link.most = link.most.min(link.of_cap));
}

/// Gives the flows of `path` their shares of a limit. `entries` are all flows under that limit, sorted by path.
fn divide_limit(entries: &mut [&mut Entry], path: PathId, total: f64) {
    // A flow cannot use more of the limit than its path gives it.
    let mut claims = Vec::with_capacity(entries.len());
    for flows in entries.chunk_by(|a, b| a.path == b.path) {
        let of_path = level(flows[0].ceiling, flows.iter().map(|flow| flow.claim()));
        claims.extend(flows.iter().map(|flow| Claim {
            weight: flow.weight / flow.paths,
            most: flow.most.min(of_path * flow.weight),
        }));
    }
    for (index, entry) in entries.iter_mut().enumerate().filter(|(_, entry)| entry.path == path) {
        entry.of_limits =
            share(total, claims[index].weight, others(&claims, index).copied()).min(entry.of_limits);
        entry.most = entry.most.min(entry.of_limits);
    }
}

impl Path {
    /// Divides the peer's limit and the path's rate among the path's flows.
    fn divide(&self, flows: &[Entry], now: Instant) -> Division {
        let peer_limit = self.peer_limit(now);
        let controlled = self.controlled_rate(now);
        let uses_controlled_rate = flows.iter().map(|flow| flow.used).sum::<f64>() >= controlled * SATISFIED;
        let lane_limit = limit(self.limits.lane);
        let mut configured_sum = 0.0;
        let mut rates = Vec::with_capacity(flows.len());
        for (index, flow) in flows.iter().enumerate() {
            let competitors = others(flows, index).map(Entry::claim);
            let configured = flow.of_limits.min(share(peer_limit, flow.weight, competitors.clone()));
            let of_path = share(controlled, flow.weight, competitors);
            // If the lanes' own congestion control limits the path, shares of the controlled rate restrain no flow.
            let relative = if uses_controlled_rate { f64::INFINITY } else { relative_share(flows, index) };
            if flow.lanes.sharing > 0 {
                configured_sum += configured.min(lane_limit * f64::from(flow.lanes.sharing));
            }
            let allowed = configured.min(flow.of_cap).min(relative);
            let rdma = self.lane_rates(allowed, &flow.lanes);
            let paced = finite(of_path / lanes_in_use(flow.lanes.busy, flow.lanes.spare_thousandths));
            let least = |rate: Option<u64>| rate.into_iter().chain(paced).min();
            let has_competitor = others(flows, index).any(|other| other.lanes.is_backlogged());
            rates.push(FlowRates {
                id: flow.lanes.id,
                tcp: Rates { sharing: least(rdma.sharing), idle: least(rdma.idle) },
                rdma,
                bytes_per_s: finite(if has_competitor { allowed.min(of_path) } else { allowed }),
                is_capped: flow.of_cap < configured.min(of_path) && flow.used >= flow.of_cap * SATISFIED,
            });
        }
        // Flows that are not backlogged have overlapping shares.
        let configured = configured_sum
            .min(peer_limit)
            .min(limit(self.limits.total))
            .min(limit(self.limits.uplink_bytes_per_s()));
        Division { flows: rates, configured_bytes_per_s: finite(configured).filter(|_| configured > 0.0) }
    }

    /// Divides a flow's rate among its lanes.
    fn lane_rates(&self, bytes_per_s: f64, lanes: &FlowMeasurement) -> Rates {
        let total = finite(bytes_per_s);
        let sharing = u64::from(lanes.sharing);
        let established = u64::from(lanes.established);
        // On a long path the kernel sends no large bursts, so an idle lane starts at its equal share of the total.
        let competing = if self.rtt_min_ns >= LONG_RTT_NS { established } else { sharing };
        let limited = |rate: Option<u64>| rate.into_iter().chain(self.limits.lane).min().map(with_margin);
        Rates {
            sharing: limited(total.map(|total| total / sharing.max(1))),
            idle: limited(total.map(|total| first_rate(total, competing, established))),
        }
    }

    /// What the peer's tunnels leave of its limit.
    fn peer_limit(&self, now: Instant) -> f64 {
        limit(self.limits.peer.map(|rate| bulk_share(rate, self.tunnels_use(now))))
    }

    /// What the stripe lanes of tunnels leave of the controller's rate. They share it with bulk lane by lane.
    fn controlled_rate(&self, now: Instant) -> f64 {
        let stripes = f64::from(self.busy_stripes(now));
        let bulk = (f64::from(self.busy(now)) - stripes).max(1.0);
        limit(self.control.decision().rate_bytes_per_s) * bulk / (bulk + stripes)
    }
}

/// A flow's share of what it and the other backlogged flows deliver together. It is infinite if nothing competes.
fn relative_share(flows: &[Entry], index: usize) -> f64 {
    let flow = &flows[index];
    // A flow that has reached a limit of its own cannot use what the others give up.
    let is_hungry = |other: &&Entry| other.lanes.is_backlogged() && other.used < other.most * SATISFIED;
    let competitors = others(flows, index).filter(is_hungry);
    let Some(heaviest) = competitors.clone().map(|other| other.weight).reduce(f64::max) else {
        return f64::INFINITY;
    };
    let used = flow.used + competitors.clone().map(|other| other.used).sum::<f64>();
    let weights = flow.weight + competitors.map(|other| other.weight).sum::<f64>();
    let allowed = used * flow.weight / weights * HEADROOM;
    // The heaviest flow is paced only while it is ahead, so that it finds any spare capacity at once.
    if flow.weight >= heaviest && flow.used <= allowed || used < MEASURABLE_BYTES_PER_S {
        return f64::INFINITY;
    }
    allowed.max(LANE_BYTES_PER_S_MIN * f64::from(flow.lanes.sharing.max(1)))
}

impl Entry {
    fn new(path: PathId, flow: &FlowSummary, ceiling: f64) -> Self {
        Self {
            path,
            lanes: flow.lanes,
            used: flow.bytes_per_s,
            weight: f64::from(flow.lanes.weight.max(1)),
            paths: 1.0,
            ceiling,
            most: if flow.lanes.is_backlogged() { f64::INFINITY } else { flow.bytes_per_s },
            of_cap: f64::INFINITY,
            of_limits: f64::INFINITY,
        }
    }

    fn claim(&self) -> Claim {
        Claim { weight: self.weight, most: self.most }
    }
}

/// All items except the one at `index`.
fn others<T>(items: &[T], index: usize) -> impl Iterator<Item = &T> + Clone {
    items[..index].iter().chain(&items[index + 1..])
}

fn limit(bytes_per_s: Option<u64>) -> f64 {
    bytes_per_s.map_or(f64::INFINITY, |rate| rate as f64)
}

/// A rate of zero would mean "unpaced" to the kernel.
fn finite(bytes_per_s: f64) -> Option<u64> {
    bytes_per_s.is_finite().then(|| (bytes_per_s.round() as u64).max(1))
}

/// Lanes that start or stop between measurements exceed their share by about 3% (measured over loopback).
pub(super) fn with_margin(rate: u64) -> u64 {
    (rate - rate / 32).max(1)
}

/// The jobs to a peer count at least this fraction of the heaviest flow, because their lanes time out without progress.
const JOB_WEIGHT_RATIO_MAX: f64 = 32.0;
/// A flow that uses this much of a rate is limited by it.
const SATISFIED: f64 = 0.8;
/// A relative share exceeds the exact one by this factor, so that the total can grow.
const HEADROOM: f64 = 1.125;
/// Flows that deliver less than this together have only just started.
const MEASURABLE_BYTES_PER_S: f64 = 64.0 * 1024.0;
/// The kernel pauses a lane until its last burst is paid for. At this rate, 64 KiB take 16 s.
const LANE_BYTES_PER_S_MIN: f64 = 4096.0;

#[cfg(test)]
mod tests;
