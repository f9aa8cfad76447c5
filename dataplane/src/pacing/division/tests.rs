//! Runs flows against the division in virtual time. Each flow sends what it has, as far as its rate and its link allow.
use std::time::Duration;

use super::*;
use crate::pacing::{Measurement, PathLimits};

const MB: f64 = 1e6;
const UNLIMITED: f64 = f64::INFINITY;

/// A flow on four lanes.
#[derive(Clone, Copy)]
struct Sender {
    peer: u16,
    id: FlowId,
    weight: u32,
    cap: Option<u64>,
    /// The rate at which it has data.
    demand: f64,
}

const fn jobs(peer: u16, weight: u32) -> Sender {
    Sender { peer, id: FlowId::Jobs, weight, cap: None, demand: UNLIMITED }
}

const fn part(peer: u16, weight: u32) -> Sender {
    Sender { id: FlowId::Part(1), ..jobs(peer, weight) }
}

#[derive(Clone, Copy)]
struct Network {
    limits: PathLimits,
    /// The capacity of each path. Flows that exceed it together share it equally, as TCP does.
    link: f64,
    rtt_ns: u64,
}

impl Network {
    /// The mean rate of each sender after the start, in MB/s.
    fn run<const N: usize>(self, senders: [Sender; N]) -> [f64; N] {
        let mut paths = Paths::default();
        let mut now = Instant::now();
        let mut allowed = [MB; N];
        let mut means = [0.0; N];
        let mut queue_bytes = 0.0;
        for round in 0..400 {
            now += INTERVAL;
            for peer in 0..=senders.iter().map(|sender| sender.peer).max().unwrap() {
                let here: Vec<usize> = (0..N).filter(|&index| senders[index].peer == peer).collect();
                let offered = |index: usize| allowed[index].min(senders[index].demand).min(2.0 * self.link);
                let claims = here.iter().map(|&index| Claim { weight: 1.0, most: offered(index) });
                let equal_share = level(self.link, claims.clone());
                let excess = claims.map(|claim| claim.most).sum::<f64>() - self.link;
                queue_bytes = (queue_bytes + excess * INTERVAL.as_secs_f64()).clamp(0.0, self.link / 50.0);
                let mut flows = Vec::new();
                for &index in &here {
                    let rate = offered(index).min(equal_share);
                    means[index] += if round < 200 { 0.0 } else { rate / MB / 200.0 };
                    flows.push(senders[index].measurement(rate));
                }
                let measured = self.measurement(&flows, queue_bytes);
                let decision = paths.report(
                    PathId::first(dwcp_engine::PeerId(peer)),
                    0,
                    &measured,
                    &flows,
                    &self.limits,
                    now,
                );
                for (&index, flow) in here.iter().zip(&flows) {
                    allowed[index] = limit(decision.flow(flow.id).tcp.of(true)) * f64::from(flow.busy);
                }
            }
        }
        means
    }

    fn measurement(&self, flows: &[FlowMeasurement], queue_bytes: f64) -> Measurement {
        let delivered_bytes = flows.iter().map(|flow| flow.delivered_bytes).sum();
        let busy = flows.iter().map(|flow| flow.busy).sum();
        let unqueued_bytes = delivered_bytes as f64 * self.rtt_ns as f64 / INTERVAL.as_nanos() as f64;
        Measurement {
            delivered_bytes,
            sent_bytes: delivered_bytes,
            in_flight_bytes: (unqueued_bytes + queue_bytes) as u64,
            rtt_ns: self.rtt_ns + (queue_bytes / self.link * 1e9) as u64,
            rtt_min_ns: self.rtt_ns,
            busy,
            sharing: busy,
            established: 4 * flows.len() as u16,
            ..Measurement::default()
        }
    }
}

impl Sender {
    fn measurement(&self, bytes_per_s: f64) -> FlowMeasurement {
        let busy = if bytes_per_s < self.demand { 4 } else { 1 };
        FlowMeasurement {
            id: self.id,
            weight: self.weight,
            cap: self.cap,
            delivered_bytes: (bytes_per_s * INTERVAL.as_secs_f64()) as u64,
            established: 4,
            sharing: busy,
            busy,
            spare_thousandths: 0,
            backlogged: busy,
            starved: 4 - busy,
        }
    }
}

#[track_caller]
fn assert_near<const N: usize>(rates: [f64; N], expected: [f64; N], tolerance: f64) {
    let is_near =
        rates.iter().zip(expected).all(|(rate, expected)| (rate / expected - 1.0).abs() <= tolerance);
    assert!(is_near, "{rates:?} instead of {expected:?}");
}

fn lan(limits: PathLimits) -> Network {
    Network { limits, link: UNLIMITED, rtt_ns: 100_000 }
}

#[test]
fn jobs_and_parts_share_node_and_peer_limits_by_weight() {
    let node = lan(PathLimits { total: Some(10_000_000), ..PathLimits::default() });
    let peer = lan(PathLimits { peer: Some(10_000_000), ..PathLimits::default() });
    for network in [node, peer] {
        assert_near(network.run([jobs(0, 1), part(0, 16)]), [10.0 / 17.0, 160.0 / 17.0], 0.04);
        assert_near(network.run([jobs(0, 16), part(0, 4)]), [8.0, 2.0], 0.04);
        assert_near(network.run([jobs(0, 1), part(0, 255)]), [10.0 / 33.0, 320.0 / 33.0], 0.04);
    }
    assert_near(node.run([jobs(0, 4), part(1, 16)]), [2.0, 8.0], 0.04);
    assert_near(node.run([jobs(0, 4), part(1, 4), part(2, 4)]), [5.0, 2.5, 2.5], 0.04);
}

#[test]
fn the_rate_that_a_flow_cannot_use_goes_to_the_others() {
    let limited = lan(PathLimits { total: Some(10_000_000), ..PathLimits::default() });
    let unlimited = Network { link: 10.0 * MB, ..lan(PathLimits::default()) };
    let capped = Sender { cap: Some(2_000_000), ..part(0, 16) };
    let app_limited = Sender { demand: 2.0 * MB, ..part(0, 16) };
    for network in [limited, unlimited] {
        assert_near(network.run([jobs(0, 1), capped]), [8.0, 2.0], 0.04);
        assert_near(network.run([jobs(0, 1), app_limited]), [8.0, 2.0], 0.04);
    }
}

#[test]
fn a_cap_covers_all_links_of_a_part() {
    let link = |peer, demand| Sender { cap: Some(9_000_000), demand, ..part(peer, 4) };
    let rates = lan(PathLimits::default()).run([link(0, UNLIMITED), link(1, UNLIMITED), link(2, MB)]);
    assert_near(rates, [4.0, 4.0, 1.0], 0.04);
}

#[test]
fn jobs_and_parts_share_a_full_path_by_weight() {
    for rtt_ns in [100_000, 50_000_000] {
        let network = Network { limits: PathLimits::default(), link: 10.0 * MB, rtt_ns };
        assert_near(network.run([jobs(0, 1), part(0, 16)]), [10.0 / 17.0, 160.0 / 17.0], 0.15);
        assert_near(network.run([jobs(0, 16), part(0, 4)]), [8.0, 2.0], 0.15);
        assert_near(network.run([jobs(0, 4), part(0, 4)]), [5.0, 5.0], 0.15);
    }
}

const INTERVAL: Duration = Duration::from_millis(50);
