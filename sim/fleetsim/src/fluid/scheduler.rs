//! Stands in for control's scheduler on a node that runs only orders. It gives the production steering the claims that
//! `control/src/scheduler` derives from the core's summary and from the reports on the parts.
use std::collections::BTreeMap;

use dwcp_member::fleet::reports::Summary;
use dwcp_member::swarm::{OrderKey, PartState, PartStatus};
use dwcp_orchestration::order::Ledger;
use dwcp_scheduler::steering::{CAP_MIN_BYTES_PER_S, Steering};
use dwcp_scheduler::{Deadline, Job, LinkCapacity, Path, Priority, Queue, Rule, Weights};

use crate::fleet::Part;

/// The most bytes per second that a part may send, and that it may receive.
pub(super) type Caps = [Option<f64>; 2];

/// One node's uplink, and its downlink.
#[derive(Default)]
pub(super) struct Scheduler([Direction; 2]);

#[derive(Default)]
struct Direction {
    steering: Steering,
    counters: BTreeMap<OrderKey, Counter>,
}

struct Counter {
    moved_bytes: u64,
    /// When the claim last moved data or was held back.
    active_s: f64,
}

/// One part's use of one direction. It is a path by itself.
struct Claim {
    key: OrderKey,
    path: String,
    job: Job,
    moved_bytes: u64,
}

/// What a part has moved in one direction, and what remains.
struct Load {
    bytes_left: f64,
    moved_bytes: u64,
}

impl Scheduler {
    /// Runs one round, and returns the caps of the parts that have one.
    pub(super) fn run(
        &mut self,
        unix_ms: u64,
        summary: &Summary,
        parts: &BTreeMap<OrderKey, Part>,
    ) -> BTreeMap<OrderKey, Caps> {
        let mut claims = [Vec::new(), Vec::new()];
        for ledger in summary.ledgers.values().filter(|ledger| !ledger.state().is_final()) {
            let key = ledger.swarm_key();
            let Some(status) = parts.get(&key).and_then(|part| part.status.as_ref()) else { continue };
            let loads = [sending(summary, ledger, status), receiving(ledger, status)];
            for (claims, load) in claims.iter_mut().zip(loads) {
                claims.extend(load.map(|load| Claim::new(key, ledger, &load, unix_ms)));
            }
        }
        let mut caps = BTreeMap::<OrderKey, Caps>::new();
        for (position, (direction, claims)) in self.0.iter_mut().zip(claims).enumerate() {
            for (key, cap) in direction.run(unix_ms as f64 / 1000.0, claims) {
                caps.entry(key).or_default()[position] = Some(cap.max(CAP_MIN_BYTES_PER_S as f64));
            }
        }
        caps
    }
}

impl Direction {
    fn run(&mut self, now_s: f64, mut claims: Vec<Claim>) -> Vec<(OrderKey, f64)> {
        self.measure(now_s, &claims);
        // A claim that waits for its partners must not keep the link from the others.
        claims.retain(|claim| {
            let job = &claim.job;
            let is_flushing = job.deadline.is_some() && job.bytes_left == 0.0 && claim.moved_bytes > 0;
            !is_flushing && now_s - self.counters[&claim.key].active_s < IDLE_S
        });
        let queue = Queue {
            uplink: UNLIMITED,
            paths: claims.iter().map(|_| Path { link: UNLIMITED, contention: 0.0 }).collect(),
            jobs: claims.iter().enumerate().map(|(path, claim)| Job { path, ..claim.job }).collect(),
        };
        let paths: Vec<String> = claims.iter().map(|claim| claim.path.clone()).collect();
        let shares = self.steering.step(now_s, &queue, &paths, &Rule::Index(Weights::HEURISTIC));
        let weight_max = shares.iter().filter_map(|share| share.weight).max().unwrap_or(0);
        let mut caps = Vec::new();
        for (claim, share) in claims.iter().zip(shares) {
            // A claim that is held back may move nothing for seconds. If that counted as idle, it would lose its cap.
            if share.cap.is_some() || share.weight.is_some_and(|weight| weight < weight_max) {
                self.counters.insert(claim.key, Counter { moved_bytes: claim.moved_bytes, active_s: now_s });
            }
            caps.extend(share.cap.map(|cap| (claim.key, cap)));
        }
        caps
    }

    fn measure(&mut self, now_s: f64, claims: &[Claim]) {
        let before = std::mem::take(&mut self.counters);
        for claim in claims {
            let last = before.get(&claim.key);
            let recent_bytes = last.map_or(0, |last| claim.moved_bytes.saturating_sub(last.moved_bytes));
            let active_s = last.filter(|_| recent_bytes == 0).map_or(now_s, |last| last.active_s);
            self.steering.record(&claim.path, recent_bytes as f64);
            self.counters.insert(claim.key, Counter { moved_bytes: claim.moved_bytes, active_s });
        }
    }
}

impl Claim {
    fn new(key: OrderKey, ledger: &Ledger, load: &Load, unix_ms: u64) -> Self {
        let terms = &ledger.terms;
        let deadline = terms.deadline_ms.filter(|at_ms| *at_ms > unix_ms).map(|at_ms| Deadline {
            due_in_s: (at_ms - unix_ms) as f64 / 1000.0,
            is_promised: terms.quote.is_promised,
        });
        let job = Job {
            path: 0,
            priority: Priority::from_weight(terms.priority.weight()),
            bytes_left: load.bytes_left,
            bytes_total: load.bytes_left + load.moved_bytes as f64,
            rate_max: f64::INFINITY,
            deadline,
        };
        Self { key, path: ledger.id.to_string(), job, moved_bytes: load.moved_bytes }
    }
}

fn sending(summary: &Summary, ledger: &Ledger, status: &PartStatus) -> Option<Load> {
    let has_one_receiver = ledger.order.receivers.len() == 1;
    // A receiver may have no partner to forward to.
    let is_sender = ledger.order.sources.contains(&summary.name) || status.sent_bytes > 0;
    if !is_sender || (has_one_receiver && status.source_can_leave) {
        return None;
    }
    let one_copy = status.total_bytes as f64;
    let planned = summary.uplink_bytes.get(&ledger.id).copied().unwrap_or(one_copy);
    // The calendar rests on gossip. If only one copy is sent, the part's own count is fresher.
    let unsent = (one_copy - status.sent_bytes as f64).max(one_copy / 100.0);
    let bytes_left = if has_one_receiver { planned.min(unsent) } else { planned };
    Some(Load { bytes_left, moved_bytes: status.sent_bytes })
}

/// A source's part is complete from its start.
fn receiving(ledger: &Ledger, status: &PartStatus) -> Option<Load> {
    let bytes_left = (ledger.order.bytes - status.verified_bytes) as f64;
    (status.state != PartState::Complete).then_some(Load { bytes_left, moved_bytes: status.received_bytes })
}

const UNLIMITED: LinkCapacity = LinkCapacity { rate: f64::INFINITY, forecast: None };
/// A claim that could have moved data for this long and has not is left out until it does.
const IDLE_S: f64 = 3.0;
