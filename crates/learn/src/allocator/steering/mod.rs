//! Enforces the allocation on real links, whose capacities and shared bottlenecks are not known.
//!
//! Jobs to one peer get weights, which never idle a link. Bandwidth can be moved between peers only with rate caps, and
//! a cap wastes capacity unless the paths have a common bottleneck. Caps are therefore derived from measured rates,
//! never from forecasts, and stay only while the other paths take up what the capped ones give away.
//!
//! ```text
//!          a path of unknown coupling should give or get
//!   Open ───────────────────────────────────────────────► Probing ──(4 to 12 s)──► Open or Capping
//!     │    paths with a common bottleneck should shift
//!     └─────────────────────────────────────────────────► Capping ──(60 s, or the total falls)──► Open
//! ```

mod path;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use path::PathState;
pub use path::Sample;
use plan::{Inputs, Plan, within_reach};

use super::allocation::Rule;
use super::queue::Queue;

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
    /// The peers whose paths have jobs and carry data.
    active: BTreeSet<String>,
    phase: Phase,
    /// The time from which the measured rates reflect the last change.
    settled_s: f64,
    /// The number of consecutive capping phases that lowered the total rate.
    failures: i32,
}

#[derive(Clone, Debug, Default)]
enum Phase {
    #[default]
    Open,
    Probing(Probe),
    Capping(Capping),
}

/// Slows `donors` down to see whether other paths speed up.
#[derive(Clone, Debug)]
struct Probe {
    before: Rates,
    donors: BTreeSet<String>,
    /// The paths that should get more.
    wanting: BTreeSet<String>,
    /// The latest end, for a probe whose effect is slow to show.
    ends_s: f64,
}

/// Caps all but one of the paths in `before` at their allocation.
#[derive(Clone, Debug)]
struct Capping {
    before: Rates,
    ends_s: f64,
    /// The most that the plan has taken from the capped paths.
    taken_max: f64,
    shortfall: Option<Shortfall>,
    has_ceilings: bool,
}

/// A period in which the total rate is too low and the uncapped path does not grow: its start, and that path's rate.
#[derive(Clone, Copy, Debug)]
struct Shortfall {
    since_s: f64,
    first_rate: f64,
}

/// The rates of some paths without caps, by peer.
type Rates = BTreeMap<String, f64>;

impl Steering {
    /// Records a path's delivery rate. A sample may be passed more than once.
    pub fn observe(&mut self, peer: &str, sample: Sample) {
        self.paths.entry(peer.to_owned()).or_default().observe(sample);
    }

    /// Forgets the peers for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.paths.retain(|peer, _| keep(peer));
    }

    /// The measured rate of the path to `peer`.
    pub fn rate(&self, peer: &str, now_s: f64) -> f64 {
        self.paths.get(peer).map_or(0.0, |path| path.rate(now_s))
    }

    /// The peers that are known to be behind a common bottleneck.
    pub fn sharing_peers(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().filter(|(_, path)| path.is_shared()).map(|(peer, _)| peer.as_str())
    }

    /// The rate that the path to `peer` could have now if it came first. A path that shares a bottleneck is measured at
    /// only a part of its capacity.
    pub fn attainable(&self, peer: &str, now_s: f64) -> f64 {
        let Some(path) = self.paths.get(peer) else { return 0.0 };
        if !path.is_shared() {
            return path.rate(now_s);
        }
        let total = self.sharing_peers().map(|peer| self.rate(peer, now_s)).sum();
        within_reach(path.rate(now_s), total).min(total).min(path.ceiling(now_s))
    }

    /// Returns the share of each job in `queue`. `peers` names its paths. The `rate` of each link in `queue` is its
    /// configured limit, or infinity.
    pub fn step(&mut self, now_s: f64, queue: &Queue, peers: &[String], rule: &Rule) -> Vec<Share> {
        let inputs = Inputs { now_s, queue, peers, rule };
        self.update_paths(&inputs);
        match std::mem::take(&mut self.phase) {
            Phase::Probing(probe) if now_s >= self.settled_s => self.conclude(&inputs, probe),
            Phase::Open if now_s >= self.settled_s => self.begin(&inputs),
            phase @ (Phase::Open | Phase::Probing(_) | Phase::Capping(_)) => self.phase = phase,
        }
        let mut plan = inputs.plan_separate(&self.states(&inputs));
        let mut caps = vec![None; queue.jobs.len()];
        match std::mem::take(&mut self.phase) {
            Phase::Open => {}
            Phase::Probing(probe) => {
                for ((job, rate), cap) in queue.jobs.iter().zip(&plan.jobs).zip(&mut caps) {
                    let peer = &peers[job.path];
                    let part = rate / plan.paths[job.path].max(f64::MIN_POSITIVE);
                    *cap = probe.donors.contains(peer).then(|| (1.0 - PROBE_CUT) * probe.before[peer] * part);
                }
                self.phase = Phase::Probing(probe);
            }
            Phase::Capping(capping) => self.cap(&inputs, capping, &mut plan, &mut caps),
        }
        inputs.weights(&plan.jobs).into_iter().zip(caps).map(|(weight, cap)| Share { weight, cap }).collect()
    }

    /// Finds the active paths. A change ends the phase, because its measurements no longer apply.
    fn update_paths(&mut self, inputs: &Inputs) {
        let now_s = inputs.now_s;
        let is_active = |peer: &&String| {
            let is_watched = match &self.phase {
                Phase::Open => false,
                Phase::Probing(Probe { before, .. }) | Phase::Capping(Capping { before, .. }) => {
                    before.contains_key(*peer)
                }
            };
            is_watched || self.paths.get(*peer).is_some_and(|path| path.is_active(now_s))
        };
        let with_jobs: BTreeSet<&String> =
            inputs.queue.jobs.iter().map(|job| &inputs.peers[job.path]).collect();
        let active: BTreeSet<String> = with_jobs.into_iter().filter(is_active).cloned().collect();
        if active != self.active {
            let was_open = matches!(std::mem::take(&mut self.phase), Phase::Open);
            self.settled_s = self.settled_s.max(now_s + if was_open { BASELINE_S } else { SETTLE_S });
            self.active = active;
        }
        let total: f64 = self.paths.values().map(|path| path.rate(now_s)).sum();
        let is_at_limit = total >= LIMIT_BINDS * inputs.queue.uplink.rate;
        for (peer, path) in &mut self.paths {
            path.expire(now_s, &self.active);
            if is_at_limit && self.active.contains(peer) {
                path.set_shared(now_s);
            }
        }
    }

    /// The state of each path of the queue.
    fn states(&self, inputs: &Inputs) -> Vec<PathState> {
        inputs.peers.iter().map(|peer| self.paths.get(peer).cloned().unwrap_or_default()).collect()
    }

    /// Starts a probe or caps if the measured rates are far from the allocation.
    fn begin(&mut self, inputs: &Inputs) {
        let (now_s, states) = (inputs.now_s, self.states(inputs));
        let is_candidate =
            |path: &usize| self.active.contains(&inputs.peers[*path]) && !states[*path].is_separate();
        let candidates: Vec<usize> = (0..states.len()).filter(is_candidate).collect();
        let is_starting =
            candidates.iter().any(|path| states[*path].is_starting(now_s) && !states[*path].is_shared());
        if candidates.len() < 2
            || !inputs.needs_ranking(&candidates)
            || is_starting && now_s < self.settled_s + STARTUP_MAX_S
        {
            return;
        }
        let rate = |path: usize| states[path].rate(now_s);
        let total: f64 = candidates.iter().map(|path| rate(*path)).sum();
        let plan = inputs.plan_shared(&states, &candidates, total);
        let select = |keep: &dyn Fn(usize) -> bool| {
            candidates.iter().copied().filter(|p| keep(*p)).collect::<Vec<_>>()
        };
        let mut donors = select(&|path| rate(path) > TOLERANCE * plan.paths[path]);
        let wanting = select(&|path| plan.paths[path] > TOLERANCE * rate(path));
        let missing: f64 = wanting.iter().map(|path| plan.paths[*path] - rate(*path)).sum();
        if donors.is_empty() || missing < SHIFT_MIN * total {
            return;
        }
        let names = |paths: &[usize]| paths.iter().map(|path| inputs.peers[*path].clone()).collect();
        let rates =
            |paths: &[usize]| paths.iter().map(|path| (inputs.peers[*path].clone(), rate(*path))).collect();
        self.settled_s = now_s + SETTLE_S;
        if donors.iter().chain(&wanting).all(|path| states[*path].is_shared()) {
            self.phase =
                Phase::Capping(Capping::new(rates(&select(&|path| states[path].is_shared())), now_s));
            return;
        }
        // A verdict covers all donors of a probe, so take only as many as are needed for a measurable change.
        donors.sort_by(|a, b| {
            states[*a].is_shared().cmp(&states[*b].is_shared()).then(rate(*b).total_cmp(&rate(*a)))
        });
        let mut cut = 0.0;
        donors.retain(|path| {
            let is_needed = cut < SHIFT_MIN * total;
            cut += PROBE_CUT * rate(*path);
            is_needed
        });
        self.phase = Phase::Probing(Probe {
            before: rates(&candidates),
            donors: names(&donors),
            wanting: names(&wanting),
            ends_s: now_s + PROBE_MAX_S,
        });
    }

    /// Ends a probe. The paths share a bottleneck if the others gained most of what the donors lost.
    fn conclude(&mut self, inputs: &Inputs, probe: Probe) {
        let now_s = inputs.now_s;
        let gains: Rates =
            probe.before.iter().map(|(peer, rate)| (peer.clone(), self.rate(peer, now_s) - rate)).collect();
        let lost = -probe.donors.iter().map(|peer| gains[peer]).sum::<f64>();
        let gained = gains.values().sum::<f64>() + lost;
        let intended = PROBE_CUT * probe.donors.iter().map(|peer| probe.before[peer]).sum::<f64>();
        let growth = probe.wanting.iter().map(|peer| gains[peer]).sum::<f64>()
            / probe.wanting.iter().map(|peer| probe.before[peer]).sum::<f64>();
        let (has_slowed, is_over) = (lost > intended / 3.0, now_s >= probe.ends_s);
        let is_conserved = has_slowed && (gained > lost / 2.0 || is_over && growth > GROWTH_CONCLUSIVE);
        // Queued data delays a cap, and rate control fills freed capacity by only a few per cent a second.
        if !is_conserved && !is_over && (!has_slowed || growth > GROWTH_PROMISING) {
            self.phase = Phase::Probing(probe);
            return;
        }
        if !has_slowed {
            self.settled_s = now_s + SETTLE_S;
            return;
        }
        let were_donors_shared =
            probe.donors.iter().all(|peer| self.paths.get(peer).is_some_and(PathState::is_shared));
        for (peer, gain) in &gains {
            let Some(path) = self.paths.get_mut(peer) else { continue };
            let is_donor = probe.donors.contains(peer);
            let has_gained = *gain > (lost / (4.0 * gains.len() as f64)).max(NOISE * probe.before[peer]);
            let is_refuted =
                if is_conserved || were_donors_shared { probe.wanting.contains(peer) } else { is_donor };
            if is_conserved && (is_donor || has_gained) {
                path.set_shared(now_s);
            } else if is_refuted && !path.is_shared() {
                path.set_separate(now_s, &self.active);
            }
        }
        self.settled_s = now_s + SETTLE_S;
        if is_conserved {
            let mut before = probe.before.clone();
            before.retain(|peer, _| self.paths.get(peer).is_some_and(PathState::is_shared));
            self.phase = Phase::Capping(Capping::new(before, now_s));
        }
    }

    /// Sets the caps and stays in the capping phase, or leaves it. The path that should gain most is not capped, so it
    /// takes whatever the others leave.
    fn cap(&mut self, inputs: &Inputs, mut capping: Capping, plan: &mut Plan, caps: &mut [Option<f64>]) {
        let (now_s, states) = (inputs.now_s, self.states(inputs));
        let members: Vec<usize> =
            (0..states.len()).filter(|path| capping.before.contains_key(&inputs.peers[*path])).collect();
        let reference: f64 = capping.before.values().sum();
        let total: f64 = members.iter().map(|path| states[*path].rate(now_s)).sum();
        let shared = inputs.plan_shared(&states, &members, reference.max(total));
        let gain = |path: usize| shared.paths[path] - capping.before[&inputs.peers[path]];
        let first = members.iter().copied().max_by(|a, b| gain(*a).total_cmp(&gain(*b)));
        let taken: f64 = members.iter().map(|path| (-gain(*path)).max(0.0)).sum();
        let is_stuck =
            |path: &usize| gain(*path) > 0.0 && TOLERANCE * states[*path].rate(now_s) < shared.paths[*path];
        let stuck: Vec<usize> = members.iter().copied().filter(is_stuck).collect();
        if now_s >= capping.ends_s || taken < SHIFT_MIN / 2.0 * reference || !inputs.needs_ranking(&members) {
            if now_s >= capping.ends_s {
                self.failures = 0;
                self.update(capping.before.keys(), |path| path.set_shared(now_s));
            }
            self.settled_s = now_s + SETTLE_S;
            return;
        }
        capping.taken_max = capping.taken_max.max(taken);
        if now_s >= self.settled_s
            && capping.is_wasteful(now_s, total, first.map_or(0.0, |path| states[path].rate(now_s)))
        {
            if capping.has_ceilings {
                self.update(capping.before.keys(), PathState::forget_conclusions);
                self.settled_s = now_s + SETTLE_S * 2_f64.powi(self.failures);
                self.failures = (self.failures + 1).min(PAUSE_DOUBLINGS_MAX);
                return;
            }
            self.update(stuck.iter().map(|path| &inputs.peers[*path]), |path| path.set_ceiling(now_s));
            (capping.has_ceilings, capping.shortfall, self.settled_s) = (true, None, now_s + SETTLE_S);
            // This call cannot recurse further, because the rates are no longer settled.
            return self.cap(inputs, capping, plan, caps);
        }
        for (at, job) in inputs.queue.jobs.iter().enumerate().filter(|(_, job)| members.contains(&job.path)) {
            plan.jobs[at] = shared.jobs[at];
            caps[at] = (Some(job.path) != first).then_some(shared.jobs[at]);
        }
        self.phase = Phase::Capping(capping);
    }

    fn update<'a>(&mut self, peers: impl Iterator<Item = &'a String>, change: impl Fn(&mut PathState)) {
        peers.for_each(|peer| self.paths.get_mut(peer).into_iter().for_each(&change));
    }
}

impl Capping {
    fn new(before: Rates, now_s: f64) -> Self {
        Self { before, ends_s: now_s + CAPPING_MAX_S, taken_max: 0.0, shortfall: None, has_ceilings: false }
    }

    /// Whether the total rate has been well below the uncapped total for a while, and is not recovering.
    fn is_wasteful(&mut self, now_s: f64, total: f64, first_rate: f64) -> bool {
        let reference: f64 = self.before.values().sum();
        let unchanged = self.shortfall.filter(|shortfall| first_rate <= (1.0 + NOISE) * shortfall.first_rate);
        self.shortfall = (reference - total > WASTE_MAX * self.taken_max)
            .then(|| unchanged.unwrap_or(Shortfall { since_s: now_s, first_rate }));
        self.shortfall.is_some_and(|shortfall| now_s - shortfall.since_s >= SHORTFALL_S)
    }
}

/// The time that a change of caps needs to take effect and to be measured.
const SETTLE_S: f64 = 3.9;
/// The time for which a new path is measured after it has become active.
const BASELINE_S: f64 = 0.9;
const PROBE_MAX_S: f64 = 12.0;
/// A probe goes on if the paths that should gain have grown by the first share, and succeeds at its end with the second.
const GROWTH_PROMISING: f64 = 0.1;
const GROWTH_CONCLUSIVE: f64 = 0.5;
const STARTUP_MAX_S: f64 = 10.0;
/// Caps are lifted after this time, so that the rates without them are measured again.
const CAPPING_MAX_S: f64 = 60.0;
const SHORTFALL_S: f64 = 1.9;
const PAUSE_DOUBLINGS_MAX: i32 = 4;
/// The share of its rate that a probe takes from a donor.
const PROBE_CUT: f64 = 0.4;
/// The smallest shift of rate between paths that can be distinguished from noise, as a fraction of their total rate.
const SHIFT_MIN: f64 = 0.08;
/// The share of the shifted rate that may be lost.
const WASTE_MAX: f64 = 0.25;
/// A path is at its allocation if it is within this factor.
const TOLERANCE: f64 = 1.1;
/// The relative change of a rate that counts as none.
const NOISE: f64 = 0.05;
/// The node's configured limit is the common bottleneck once this share of it is used.
const LIMIT_BINDS: f64 = 0.8;
