//! Enforces the allocation on one direction of a real node, whose capacity and bottlenecks are not known.
//!
//! Jobs on one path get weights, which rarely idle a link. Only rate caps can move bandwidth between paths, and a cap
//! wastes capacity unless the paths have a common bottleneck. Steering assumes that they have one, so that it can act
//! before anything is measured, and corrects that assumption in two ways:
//!
//! - A path that does not take its allocation while the link has spare capacity gets a *ceiling*, and the other paths
//!   get the rest.
//! - A *probe* lifts all caps, which shows whether the paths together can carry more. It waits until the deadlines have
//!   the slack for it.

mod capacity;
mod history;
mod meter;
mod path;
mod plan;

use std::collections::BTreeMap;

pub(crate) use capacity::Capacity;
pub use meter::Meter;
use path::{PathState, Progress};
pub(crate) use plan::site_queue;
use plan::{DISTANT_S, LinkRates, PROBE_SLACK_S, QueuePlan, is_arriving, within_reach};

use super::allocation::Rule;
use super::queue::{Job, Queue, required_rate};

/// What the dataplane should apply to one job, in place of its own priority and in addition to its own limit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Share {
    /// The weight among the jobs to the same peer, or `None` to keep that of its priority.
    pub weight: Option<u8>,
    /// The rate cap, which may be zero.
    pub cap: Option<f64>,
}

/// The state of the feedback loop. Times are on any monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Steering {
    paths: BTreeMap<String, PathState>,
    capacity: Capacity,
    /// The start of the present period without caps.
    open_since_s: Option<f64>,
    /// When the rates without caps were last measured on several paths.
    probed_s: Option<f64>,
    is_probing: bool,
    /// The number of deadlines in the last step.
    deadlines: usize,
    /// The paths whose caps demonstrably move bandwidth between them.
    sharing: Vec<String>,
    /// The queue of the last step at the measured rates.
    measured: Option<Queue>,
}

impl Steering {
    /// Records wire bytes that the path to `peer` has delivered since the last step.
    pub fn record(&mut self, peer: &str, bytes: f64) {
        self.paths.entry(peer.to_owned()).or_default().meter.add(bytes);
        self.capacity.add(bytes);
    }

    /// The peers that are known to be behind a common bottleneck.
    pub fn sharing_peers(&self) -> impl Iterator<Item = &str> {
        self.sharing.iter().map(String::as_str)
    }

    /// The rate that the path to `peer` could have at `now_s` if it came first. A path that shares a bottleneck is
    /// measured at only a part of its capacity.
    pub fn attainable(&self, peer: &str, now_s: f64) -> f64 {
        let is_current = |path: &&PathState| path.meter.is_full() && now_s - path.used_s < SETTLE_S;
        let Some(path) = self.paths.get(peer).filter(is_current) else { return 0.0 };
        if !self.sharing_peers().any(|other| other == peer) {
            return path.sustained_rate();
        }
        let total = self.capacity.typical().unwrap_or(f64::INFINITY).min(self.capacity.rate());
        within_reach(path.sustained_rate(), total).min(total)
    }

    /// The queue of the last step with the measured capacity and ceilings as its rates, once the link is measured.
    pub fn measured_queue(&self) -> Option<&Queue> {
        self.measured.as_ref()
    }

    /// Returns the share of each job in `queue`. `peers` names its paths, each of which must have a job. The `rate` of
    /// each link in `queue` is its configured limit, or infinity. Call it at least once a second.
    pub fn step(&mut self, now_s: f64, queue: &Queue, peers: &[String], rule: &Rule) -> Vec<Share> {
        if queue.jobs.is_empty() {
            // The next jobs may use other paths, at another time of day.
            *self = Self::default();
            return Vec::new();
        }
        self.measure(now_s, queue, peers);
        let link = self.link_rates(now_s, queue, peers);
        let states: Vec<&PathState> = peers.iter().map(|peer| &self.paths[peer]).collect();
        let plan = QueuePlan::new(queue, &states, link, rule);
        // A cap can waste capacity, so none is set if weights or TCP's own sharing give the right result.
        let is_contested = peers.len() > 1 && needs_ranking(queue);
        if is_contested && !self.is_probing && self.is_probe_due(now_s, queue, peers, &plan) {
            self.is_probing = true;
            self.open_since_s = None;
        }
        // An urgent deadline that arrives during a probe ends it. The others are not judged again, because a probe that
        // finds more capacity makes more of them fit, with little slack until the new rate is fully measured.
        let deadlines = queue.jobs.iter().filter_map(Job::due_in_s).count();
        let has_arrival = deadlines > std::mem::replace(&mut self.deadlines, deadlines);
        let is_interrupted = has_arrival && !self.affords_probe(queue, &plan, PROBE_SLACK_S / 2.0);
        self.is_probing = self.is_probing && is_contested && !is_interrupted;
        let is_capping = is_contested && !self.is_probing && !self.is_allocated_anyway(peers, &plan);
        let caps = if is_capping {
            self.check_caps(now_s, peers, &plan);
            plan.caps()
        } else {
            self.measure_open_rates(now_s, peers);
            vec![None; queue.jobs.len()]
        };
        // The dataplane divides a configured limit of the node by weight, across all peers.
        let weights = plan.weights(queue.uplink.rate.is_finite());
        self.measured = self.capacity.measured().map(|_| self.without_reach(queue, peers, plan.queue));
        weights.into_iter().zip(caps).map(|(weight, cap)| Share { weight, cap }).collect()
    }

    fn measure(&mut self, now_s: f64, queue: &Queue, peers: &[String]) {
        for (at, peer) in peers.iter().enumerate() {
            let path = self.paths.entry(peer.clone()).or_default();
            path.used_s = now_s;
            path.required_rate = required_rate(queue.jobs.iter().filter(|job| job.path == at));
        }
        // A path is remembered between its jobs, but only until its measurements would be due for a probe anyway.
        self.paths.retain(|_, path| now_s - path.used_s < PROBE_INTERVAL_S);
        self.sharing.retain(|peer| peers.len() > 1 && peers.contains(peer));
        for path in self.paths.values_mut() {
            path.sample(now_s);
            path.expire_ceiling(now_s);
        }
        self.capacity.sample(now_s);
    }

    fn link_rates(&mut self, now_s: f64, queue: &Queue, peers: &[String]) -> LinkRates {
        let job_limits: f64 = queue.jobs.iter().map(Job::limit).sum();
        let mut capacity = if self.capacity.peak() >= LIMIT_BINDS * job_limits {
            // The jobs' own limits or their receivers hold all of them back, so their rate says nothing about the link.
            self.capacity.doubt(now_s);
            job_limits
        } else {
            self.capacity.expected(queue)
        };
        // Beside a ceiling, the other paths get the rest of the capacity. If the link has slowed down since its peak,
        // they would take that rest from the path with the ceiling. If a deadline depends on that path, their share
        // therefore grows only in small steps.
        let is_exposed = |path: &PathState| path.ceiling().is_finite() && !path.is_content();
        if self.capacity.measured().is_some() && peers.iter().any(|peer| is_exposed(&self.paths[peer])) {
            capacity = capacity.min(REST_GAIN * self.capacity.rate());
        }
        let capacity = capacity.min(queue.uplink.rate).max(1.0);
        let typical = self.capacity.typical().unwrap_or(capacity).clamp(1.0, capacity);
        LinkRates { capacity, typical }
    }

    fn is_probe_due(&self, now_s: f64, queue: &Queue, peers: &[String], plan: &QueuePlan) -> bool {
        // No probe can find more capacity than the configured limit allows.
        if self.capacity.peak() >= LIMIT_BINDS * queue.uplink.rate {
            return false;
        }
        // The slack of a deadline is not known before its size.
        if queue.jobs.iter().any(is_arriving) {
            return false;
        }
        // The effect of caps on a new path cannot be judged without its uncapped rate, so it is probed sooner.
        let has_new_path = peers.iter().any(|peer| self.paths[peer].open_rate.is_none());
        let interval_s = if has_new_path { NEW_PATH_INTERVAL_S } else { PROBE_INTERVAL_S };
        if self.probed_s.is_some_and(|probed_s| now_s - probed_s < interval_s) {
            return false;
        }
        self.affords_probe(queue, plan, PROBE_SLACK_S)
    }

    fn affords_probe(&self, queue: &Queue, plan: &QueuePlan, slack_min_s: f64) -> bool {
        if self.capacity.measured().is_some() {
            plan.affords_probe(slack_min_s, self.probed_s.is_none())
        } else {
            // Slack cannot be computed without a capacity.
            queue.jobs.iter().filter_map(Job::due_in_s).all(|due_in_s| due_in_s >= DISTANT_S)
        }
    }

    /// Whether the paths get about their allocation without any cap.
    fn is_allocated_anyway(&self, peers: &[String], plan: &QueuePlan) -> bool {
        let excess =
            |(peer, planned): (&String, &f64)| Some((self.paths[peer].open_rate? - planned).max(0.0));
        let shift: Option<f64> = peers.iter().zip(&plan.paths).map(excess).sum();
        shift.is_some_and(|shift| shift < SHIFT_MIN * plan.queue.uplink.rate)
    }

    /// Runs while nothing is capped, and ends a probe once the rates have settled.
    fn measure_open_rates(&mut self, now_s: f64, peers: &[String]) {
        self.paths.values_mut().for_each(PathState::clear_shortfall);
        let is_new =
            |peer: &String| self.paths[peer].open_rate.is_none() && !self.paths[peer].meter.is_full();
        // A path that has just started needs as long to settle as one whose cap was lifted. If it never delivers, the
        // probe ends without it.
        let settle_s = if peers.iter().any(is_new) { 2.0 * SETTLE_S } else { SETTLE_S };
        if !self.is_probing && peers.iter().any(is_new) {
            self.open_since_s = None;
        }
        let since_s = *self.open_since_s.get_or_insert(now_s);
        if now_s - since_s < settle_s {
            return;
        }
        self.is_probing = false;
        // A single path shows nothing about the others.
        if peers.len() > 1 {
            self.probed_s = Some(now_s);
            for (peer, path) in &mut self.paths {
                path.open_rate = peers.contains(peer).then(|| path.rate());
            }
        }
    }

    /// Runs while caps apply, and finds the paths that do not take what the caps free.
    fn check_caps(&mut self, now_s: f64, peers: &[String], plan: &QueuePlan) {
        self.open_since_s = None;
        let capacity = self.capacity.peak();
        let has_spare = self.capacity.rate() < FULL * capacity;
        let mut has_gained = false;
        let mut has_fallen = false;
        let mut is_unshared = false;
        for (peer, planned) in peers.iter().zip(&plan.paths) {
            let Some(path) = self.paths.get_mut(peer) else { continue };
            let gain = path.open_rate.map(|open_rate| path.rate() - open_rate);
            has_gained |= gain.is_some_and(|gain| gain > SHIFT_MIN * capacity);
            // A small allocation is a few chunks per window, which is too little to measure or to waste.
            let is_negligible =
                *planned < MEASURABLE * capacity && path.open_rate.is_none_or(|rate| *planned <= rate);
            // A wrong ceiling would cost a deadline that depends on the caps, so it needs clearer evidence.
            let benefit_of_doubt = if path.is_content() { 1.0 } else { DOUBT };
            // Until the link is measured, the plan assumes more than the link has carried.
            let planned = if is_negligible { 0.0 } else { benefit_of_doubt * planned.min(capacity) };
            match path.check(now_s, planned) {
                // The link has capacity that the path does not take, so the path has its own bottleneck.
                Progress::Stuck if has_spare => {
                    is_unshared |= gain.is_some_and(|gain| gain < SHIFT_MIN * path.rate());
                    path.set_ceiling(now_s);
                }
                // On a full link, a shortfall proves nothing: the capped paths may still be sending what they had
                // queued.
                Progress::Stuck | Progress::Normal => {}
                Progress::Fallen => has_fallen = true,
            }
        }
        if has_fallen {
            // The link has become slower, so nothing that was measured before still holds.
            self.capacity.restart();
            self.paths.values_mut().for_each(PathState::forget_rates);
        } else if is_unshared {
            // A stuck path gained nothing from the caps, so there is probably no common bottleneck. Testing the other
            // paths one by one would idle most of a hub's downlink for minutes.
            let content =
                self.paths.iter_mut().filter(|(peer, path)| peers.contains(peer) && path.is_content());
            content.for_each(|(_, path)| path.infer_ceiling(now_s));
        } else if has_gained && !has_spare {
            // The caps have moved bandwidth to another path and the link is still full, so the paths share it.
            self.sharing = peers.to_vec();
        }
    }

    /// Returns `planned` with each path limited only by its configuration and its ceiling.
    fn without_reach(&self, configured: &Queue, peers: &[String], mut planned: Queue) -> Queue {
        for ((path, configured), peer) in planned.paths.iter_mut().zip(&configured.paths).zip(peers) {
            path.link.rate = configured.link.rate.min(self.paths[peer].ceiling());
        }
        planned.jobs.clone_from(&configured.jobs);
        planned
    }
}

/// Whether the jobs differ in a way that TCP's sharing between the paths ignores.
fn needs_ranking(queue: &Queue) -> bool {
    let highest = queue.jobs.iter().map(|job| job.priority).max();
    queue.jobs.iter().any(|job| job.due_in_s().is_some() || Some(job.priority) != highest)
}

/// The lowest cap that a node applies. At this rate a job still sends a slice every 8 s, so nothing times out.
pub const CAP_MIN_BYTES_PER_S: u64 = 8 * 1024;

/// The time that a change of caps needs to take effect and to be measured.
const SETTLE_S: f64 = 2.45;
const PROBE_INTERVAL_S: f64 = 60.0;
/// The least time between probes, so that short jobs to other peers cannot keep the caps lifted.
const NEW_PATH_INTERVAL_S: f64 = 10.0;
/// The smallest shift of rate between paths that can be distinguished from noise, as a share of the capacity.
const SHIFT_MIN: f64 = 0.08;
/// The link has spare capacity below this share of its peak rate.
const FULL: f64 = 0.92;
/// A path whose deadlines depend on the caps is compared with only this share of its allocation.
const DOUBT: f64 = 0.85;
/// An allocation below this share of the capacity is too small to check, unless it exceeds the path's uncapped rate.
const MEASURABLE: f64 = 0.15;
/// While a deadline depends on a path with a ceiling, at most this multiple of the present total rate is allocated.
const REST_GAIN: f64 = 1.05;
/// A configured limit is the bottleneck once this share of it is used.
const LIMIT_BINDS: f64 = 0.8;
