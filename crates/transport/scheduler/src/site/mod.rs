//! Shares a site's uplink among its nodes. A protocol decides which paths yield, and a rule or the actor decides how
//! much. docs/design/yielding.md has the design. Control and the simulator run this code.
//!
//! Four rules, the *shield*, hold whatever the actor chooses:
//!
//! 1. A path is capped only while a fresh summary has a deadline that outranks it (`neighbours`, `ranking`).
//! 2. If a neighbour's promise falls behind, the path gets the lowest factor.
//! 3. A promise of this node that needs the link is never capped (`ranking`), and no cap raises a limit.
//! 4. A cap from which the winner does not gain is lifted, even against rule 2 (`probation`).

mod neighbours;
mod observation;
mod probation;
mod ranking;
mod speaker;
mod summary;
mod trials;

use std::collections::BTreeMap;

use dwcp_inference::allocator::Observation;
use dwcp_inference::gate::Source;
use neighbours::Neighbours;
pub use neighbours::{DEBT_MAX_S, NEIGHBOURS_MAX, PEER_SHARE, SUMMARY_LIFETIME_S};
use observation::PathView;
use probation::Probation;
use rand::{SeedableRng, rngs::StdRng};
use ranking::{Contest, Ranking};
pub use speaker::Announcement;
use speaker::{Speaker, summarise};
pub use summary::{DEADLINES_MAX, StatedDeadline, Summary, Work};
pub use trials::Trials;

use crate::allocation::divide;
use crate::queue::{FLOOR_SHARE, Job, bounded};
use crate::steering::Capacity;

/// One node's view of its site. `K` names neighbours and paths. Times are on any monotonic clock.
#[derive(Debug)]
pub struct Site<K> {
    neighbours: Neighbours<K>,
    speaker: Speaker,
    paths: BTreeMap<K, PathState<K>>,
    load: Load,
    rng: StdRng,
    stepped_s: Option<f64>,
}

/// What the node sends over the site's uplink.
pub struct Sending<'a, K> {
    /// The path of each job is an index into `paths`.
    pub flows: &'a [Flow],
    /// Each has a flow.
    pub paths: &'a [PathReport<K>],
    /// The node's own median forecast of its uplink.
    pub forecast: Option<f64>,
    /// The time that a job may need to end on a shared link, beyond that for its bytes. Fluid data needs none.
    pub ending_s: f64,
}

/// One user of the uplink.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    /// Its name.
    pub work: Work,
    /// What it needs. Its limit includes those of its path and of the node.
    pub job: Job,
    /// The rate that it has achieved in the last seconds.
    pub rate: f64,
}

/// What the node measures on a path.
#[derive(Clone, Debug)]
pub struct PathReport<K> {
    /// Identifies the path from round to round.
    pub name: K,
    /// The RTT above the minimum RTT.
    pub queue_delay_s: f64,
    /// The share of the bytes that were retransmitted.
    pub loss: f64,
}

/// The result of one round.
#[derive(Clone, Debug)]
pub struct Round<K> {
    /// The paths that give way.
    pub yields: Vec<Yield<K>>,
    /// The summary to send.
    pub announcement: Option<Announcement>,
    /// If a path is outranked, what the winners lack of the rate that they need, plus the share of the link that is unused.
    pub loss: Option<f64>,
    /// The time since the last round.
    pub elapsed_s: f64,
}

/// The cap on the outranked flows of one path.
#[derive(Clone, Debug)]
pub struct Yield<K> {
    /// The index of each flow, and its part of the cap.
    pub flows: Vec<(usize, f64)>,
    /// The cap on all of them.
    pub cap: f64,
    /// The neighbour with the earliest deadline that outranks them.
    pub neighbour: K,
    /// That deadline. Its time counts from now.
    pub deadline: StatedDeadline,
    /// Who chose the factor, or `None` if the shield imposed it.
    pub source: Option<Source>,
}

#[derive(Clone, Debug)]
struct PathState<K> {
    probation: Probation<K>,
    decision: Option<Decision<K>>,
    used_s: f64,
}

#[derive(Clone, Debug)]
struct Decision<K> {
    at_s: f64,
    winner: (K, Work),
    factor: f64,
    source: Option<Source>,
}

/// The rate of the whole site.
#[derive(Clone, Debug, Default)]
struct Load {
    capacity: Capacity,
    /// The highest rate of the last minutes. Unlike the capacity, it remembers what the link carried before the caps.
    peak: f64,
}

impl<K: Ord + Clone> Site<K> {
    /// `seed` should differ between the nodes of a site.
    pub fn new(seed: u64) -> Self {
        Self {
            neighbours: Neighbours::new(),
            speaker: Speaker::default(),
            paths: BTreeMap::new(),
            load: Load::default(),
            rng: StdRng::seed_from_u64(seed),
            stepped_s: None,
        }
    }

    /// Takes an untrusted summary that arrived at `at_s`.
    pub fn handle_summary(&mut self, at_s: f64, from: K, summary: Summary) {
        self.neighbours.handle_summary(at_s, from, summary);
    }

    /// The neighbours that have a summary.
    pub fn neighbours(&self) -> impl Iterator<Item = &K> {
        self.neighbours.iter().map(|(neighbour, _)| neighbour)
    }

    /// The neighbours' deadlines that admission must allow for. Their path is 0.
    pub fn deadlines(&self, now_s: f64) -> Vec<Job> {
        let is_apart =
            |neighbour| self.paths.values().any(|path| path.probation.is_apart_from(now_s, neighbour));
        let mut jobs = Vec::new();
        for (neighbour, heard) in self.neighbours.iter() {
            let age_s = now_s - heard.at_s;
            if age_s < SUMMARY_LIFETIME_S && !self.neighbours.is_ignored(neighbour) && !is_apart(neighbour) {
                let served = heard.summary.deadlines.iter().filter(|deadline| deadline.is_served);
                jobs.extend(
                    served.map(|deadline| deadline.job(0, age_s)).filter(|job| job.due_in_s().is_some()),
                );
            }
        }
        jobs
    }

    /// Runs one round. Call it at least every [`DECISION_INTERVAL_S`], and soon after a summary or a change of the flows.
    ///
    /// `decide` gets the index of a path and its observation. It returns the share of the site's capacity that all
    /// yielding paths should keep together, and who chose it. With 1 or more, or NaN, the path is not capped.
    pub fn step(
        &mut self,
        now_s: f64,
        sending: &Sending<K>,
        mut decide: impl FnMut(usize, &Observation) -> (f64, Source),
    ) -> Round<K> {
        let elapsed_s = now_s - self.stepped_s.replace(now_s).unwrap_or(now_s);
        self.neighbours.expire(now_s);
        self.measure(now_s, elapsed_s, sending);
        let mut round = Round { yields: Vec::new(), announcement: None, loss: None, elapsed_s };
        let has_deadline = sending.flows.iter().any(|flow| flow.job.due_in_s().is_some());
        let mut taken = BTreeMap::new();
        // Without a deadline anywhere, there is nothing to rank and nothing to say.
        let summary = if sending.flows.is_empty() || !(has_deadline || self.neighbours.have_deadlines()) {
            self.paths.values_mut().for_each(|path| path.open(now_s));
            Summary::default()
        } else {
            let ranking = Ranking::new(now_s, sending, &self.neighbours, &self.load.capacity);
            let others = self.neighbours.iter().filter(|(_, heard)| heard.summary.is_yielding).count();
            let mut contests = Vec::new();
            for (at, report) in sending.paths.iter().enumerate() {
                let path = self.paths.entry(report.name.clone()).or_insert_with(|| PathState::new(now_s));
                contests.extend(path.contest(now_s, at, &ranking, others, &mut self.rng).map(|it| (at, it)));
            }
            let yielders = (contests.len() + others) as f64;
            let planned = if contests.is_empty() { Vec::new() } else { ranking.planned_shares() };
            for (at, contest) in &contests {
                let Some(path) = self.paths.get_mut(&sending.paths[*at].name) else { continue };
                let jobs: Vec<Job> = contest.flows.iter().map(|flow| sending.flows[*flow].job).collect();
                let view = PathView {
                    report: &sending.paths[*at],
                    contest,
                    jobs: &jobs,
                    capacity: self.load.capacity.peak().max(1.0),
                    yielders,
                    last_factor: path.decision.as_ref().map_or(1.0, |decision| decision.factor),
                    planned_factor: yielders * contest.flows.iter().map(|flow| planned[*flow]).sum::<f64>(),
                    response: path.probation.response(contest.rates),
                    unused_share: self.load.unused_share(),
                };
                let decision = path.decide(now_s, &view, |observation| decide(*at, observation));
                taken.insert(contest.winner.neighbour.clone(), 1.0 - decision.factor);
                round.yields.extend(decision.apply(&view));
                let loss = bounded(1.0 - contest.progress) + view.unused_share;
                round.loss = Some(round.loss.map_or(loss, |other| other.max(loss)));
            }
            summarise(sending.flows, |flow| ranking.serves(flow), !contests.is_empty())
        };
        self.neighbours.charge(elapsed_s, &taken);
        round.announcement = self.speaker.poll(now_s, summary);
        round
    }

    fn measure(&mut self, now_s: f64, elapsed_s: f64, sending: &Sending<K>) {
        for (name, path) in &mut self.paths {
            if sending.paths.iter().any(|report| report.name == *name) {
                path.used_s = now_s;
            } else {
                path.open(now_s);
            }
        }
        self.paths.retain(|_, path| now_s - path.used_s < PATH_MEMORY_S);
        if sending.flows.is_empty() && self.neighbours.iter().next().is_none() {
            self.load = Load::default();
            return;
        }
        let own: f64 = sending.flows.iter().map(|flow| flow.rate).sum();
        let stated: f64 = self.neighbours.iter().map(|(_, heard)| heard.summary.rate).sum();
        self.load.capacity.add((own + stated) * elapsed_s);
        self.load.capacity.sample(now_s);
        // The sum of rates that were measured at different times is too high during a handover, but its median is not.
        let typical = self.load.capacity.typical().unwrap_or(0.0);
        self.load.peak = typical.max(self.load.peak * 0.5_f64.powf(elapsed_s / PEAK_HALF_LIFE_S));
    }
}

impl Load {
    fn unused_share(&self) -> f64 {
        bounded(1.0 - self.capacity.rate() / self.peak)
    }
}

impl<K: Ord + Clone> PathState<K> {
    fn new(now_s: f64) -> Self {
        Self { probation: Probation::new(), decision: None, used_s: now_s }
    }

    fn open(&mut self, now_s: f64) {
        self.probation.open(now_s);
        self.decision = None;
    }

    /// What must give way on this path, which has the index `at`, unless the probation forbids a cap now.
    fn contest<'a>(
        &mut self,
        now_s: f64,
        at: usize,
        ranking: &'a Ranking<K>,
        yielders: usize,
        rng: &mut StdRng,
    ) -> Option<Contest<'a, K>> {
        let Some(contest) = ranking.contest(at, |statement| self.probation.admits(now_s, statement)) else {
            self.open(now_s);
            return None;
        };
        if !self.probation.step(now_s, &contest, yielders, rng) {
            self.decision = None;
            return None;
        }
        Some(contest)
    }

    /// The decision in force. It is made again if it is old, if the winner has changed, or if the shield intervenes.
    fn decide(
        &mut self,
        now_s: f64,
        view: &PathView<K>,
        decide: impl FnOnce(&Observation) -> (f64, Source),
    ) -> &Decision<K> {
        let winner = (view.contest.winner.neighbour.clone(), view.contest.winner.deadline.work);
        if view.contest.is_promise_behind {
            return self.decision.insert(Decision { at_s: now_s, winner, factor: FACTOR_MIN, source: None });
        }
        // A round that comes slightly early must not postpone the decision by a whole round.
        self.decision
            .take_if(|last| last.winner != winner || now_s - last.at_s >= 0.95 * DECISION_INTERVAL_S);
        self.decision.get_or_insert_with(|| {
            let (factor, source) = decide(&view.observation());
            let factor = if factor < 1.0 { factor.max(FACTOR_MIN) } else { 1.0 };
            Decision { at_s: now_s, winner, factor, source: Some(source) }
        })
    }
}

impl<K: Clone> Decision<K> {
    fn apply(&self, view: &PathView<K>) -> Option<Yield<K>> {
        let cap = (self.factor < 1.0).then_some(self.factor * view.capacity / view.yielders)?;
        let winner = view.contest.winner;
        Some(Yield {
            flows: view.contest.flows.iter().copied().zip(divide(cap, view.jobs.iter().copied())).collect(),
            cap,
            neighbour: winner.neighbour.clone(),
            deadline: StatedDeadline {
                due_in_s: winner.deadline.due_in_s - winner.age_s,
                ..*winner.deadline
            },
            source: self.source,
        })
    }
}

/// How long the factor of one decision applies.
pub const DECISION_INTERVAL_S: f64 = 2.0;
/// The lowest factor, so that no path starves.
pub const FACTOR_MIN: f64 = FLOOR_SHARE;

const PEAK_HALF_LIFE_S: f64 = 300.0;
/// A path's back-offs outlast its jobs by this time.
const PATH_MEMORY_S: f64 = 1200.0;
