//! Measures this node's transfers by group: errors, stalls, goodput, and the latency of the data path.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use dwcp_abi::ipc::is_in_rollout;
use dwcp_abi::shm::TraceRecord;
use dwcp_api::TransferState;
use dwcp_orchestration::rollout::{
    Baseline, Comparison, GoodputSample, GoodputStrata, StallDetector, Tally, WatchedTransfer,
};

use crate::jobs::JobRecord;
use crate::util::{Histogram, Now, RecentHistogram};

/// How this node's transfers are assigned to the groups.
#[derive(Debug, Clone)]
pub(crate) enum Role {
    /// By their ID, with this share in the canary.
    Split(u8),
    /// All are in one group, and count relative to the node's baseline.
    Member { is_canary: bool, baseline: Baseline },
}

/// The condition of the node itself.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Vitals {
    /// The node is ready, or was drained on purpose.
    pub(crate) is_ready: bool,
    /// The restarts of the dataplane, and those of control during the step.
    pub(crate) restarts: u64,
    pub(crate) integrity_failures: u64,
}

/// The state of the node's unfinished transfers.
pub(crate) struct Backlog<'a> {
    /// The unfinished jobs; empty while the node is draining.
    pub(crate) jobs: &'a [JobRecord],
    /// The jobs that wait for a reason that is not a fault of this node.
    pub(crate) postponed: BTreeSet<u64>,
    /// The peers whose circuit breakers are open.
    pub(crate) open_breakers: BTreeSet<String>,
    /// The peers whose failures say nothing about this node's group.
    pub(crate) excused: BTreeSet<String>,
}

/// The transfers of one group since control started.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) ok: u64,
    pub(crate) failed: u64,
    pub(crate) bytes: u64,
}

pub(crate) struct Observer {
    /// The groups v1 and v3.
    pub(crate) totals: [Totals; 2],
    pub(crate) latency: Histogram,
    pub(crate) recent_latency: RecentHistogram,
    /// The end of each worker's newest chunk that was counted.
    newest_ns: BTreeMap<usize, u64>,
    /// The slowest timed chunk of each recent job.
    slowest: BTreeMap<u64, Duration>,
    /// The period and the slowest chunk of the last ended transfers, for the baseline.
    history: VecDeque<(Range<u64>, Duration)>,
    /// Ended transfers wait for two ticks, because the workers publish their chunks' times with a delay.
    ended: [Vec<Ended>; 2],
    /// The peers whose circuit breakers were not closed at the last tick.
    failing: BTreeSet<String>,
    /// The peers that have worked since the last call of [`Self::take_recovered`].
    recovered: BTreeSet<String>,
    /// When each peer last lacked one of its paths, in Unix milliseconds.
    path_lost_ms: BTreeMap<String, u64>,
    step: Option<Step>,
}

struct Ended {
    id: u64,
    started_ms: u64,
    finished_ms: u64,
    has_failed: bool,
    goodput: Option<GoodputSample>,
}

struct Step {
    role: Role,
    since_ms: u64,
    latency_max: Duration,
    at_start: Vitals,
    tallies: Comparison,
    /// The goodput in the role of a member.
    strata: GoodputStrata,
    /// Running transfers whose goodput is already counted.
    sampled: BTreeSet<u64>,
    /// The detectors of the control group and of the canary.
    stalls: [StallDetector; 2],
}

impl Default for Observer {
    fn default() -> Self {
        Self {
            totals: Default::default(),
            latency: Histogram::new(BOUNDS_US),
            recent_latency: RecentHistogram::new(BOUNDS_US),
            newest_ns: BTreeMap::new(),
            slowest: BTreeMap::new(),
            history: VecDeque::new(),
            ended: Default::default(),
            failing: BTreeSet::new(),
            recovered: BTreeSet::new(),
            path_lost_ms: BTreeMap::new(),
            step: None,
        }
    }
}

impl Observer {
    /// Starts to measure a step. Only transfers that start from now on count.
    pub(crate) fn begin(&mut self, role: Role, latency_max: Duration, at_start: Vitals, now: Now) {
        self.step = Some(Step {
            role,
            since_ms: now.unix_ms,
            latency_max,
            at_start,
            tallies: Comparison::default(),
            strata: GoodputStrata::default(),
            sampled: BTreeSet::new(),
            stalls: Default::default(),
        });
    }

    pub(crate) fn stop(&mut self) {
        self.step = None;
        self.path_lost_ms.clear();
    }

    /// Adds the latencies of the latest transfers to a baseline, selected by their period. The store does not have them.
    pub(crate) fn add_latencies(
        &self,
        baseline: &mut Baseline,
        latency_max: Duration,
        is_included: impl Fn(&Range<u64>) -> bool,
    ) {
        let earlier = self.history.iter().filter(|transfer| is_included(&transfer.0));
        earlier.for_each(|transfer| baseline.slow.count(transfer.1 > latency_max));
    }

    /// Counts a job that has ended while `percent` of the transfers are in the group v3.
    pub(crate) fn handle_end(&mut self, job: &JobRecord, percent: u8) {
        let Some(ended) = Ended::of(job) else { return };
        let totals = &mut self.totals[usize::from(is_in_rollout(job.id, percent))];
        *if ended.has_failed { &mut totals.failed } else { &mut totals.ok } += 1;
        totals.bytes += job.counts.bytes_moved;
        if !ended.has_failed {
            self.recovered.insert(job.request.peer.clone());
        }
        if !ended.has_failed
            && let Some(step) = &mut self.step
        {
            step.stalls.iter_mut().for_each(|detector| detector.handle_success(&job.request.peer));
        }
        if self.ended[0].len() < JOBS_MAX {
            self.ended[0].push(ended);
        }
    }

    /// Counts a worker's timed chunks that are new.
    pub(crate) fn handle_chunks(
        &mut self,
        worker: usize,
        chunks: impl Iterator<Item = TraceRecord>,
        now: Now,
    ) {
        let newest_ns = self.newest_ns.entry(worker).or_default();
        let counted_ns = *newest_ns;
        for chunk in chunks.filter(|chunk| chunk.ended_ns > counted_ns) {
            *newest_ns = chunk.ended_ns.max(*newest_ns);
            let stages = if chunk.received { RECEIVED } else { SENT };
            let latency = stages.iter().map(|stage| Duration::from_nanos(chunk.stages_ns[*stage])).sum();
            self.latency.observe(latency);
            self.recent_latency.observe(now.uptime, latency);
            if !chunk.foreign {
                let slowest = self.slowest.entry(chunk.job).or_default();
                *slowest = latency.max(*slowest);
            }
        }
        while self.slowest.len() > JOBS_MAX {
            self.slowest.pop_first();
        }
    }

    /// Samples the goodput of a long transfer early, so that a change that stalls transfers is noticed too.
    pub(crate) fn handle_running(&mut self, job: &JobRecord, now: Now) {
        if job.started_ms.is_some_and(|started_ms| self.has_lost_path(&job.request.peer, started_ms)) {
            return;
        }
        let Some((step, started_ms)) = self.step.as_mut().zip(job.started_ms) else { return };
        let is_due = started_ms >= step.since_ms && now.unix_ms.saturating_sub(started_ms) >= LONG_MS;
        if is_due
            && let Some(goodput) = goodput(job, now.unix_ms)
            && step.sampled.insert(job.id)
        {
            step.count_goodput(job.id, goodput);
        }
    }

    /// Takes the peers that have lost a path while another one works.
    pub(crate) fn handle_lost_paths(&mut self, peers: Vec<String>, now: Now) {
        self.path_lost_ms.extend(peers.into_iter().map(|peer| (peer, now.unix_ms)));
    }

    /// The goodput of a transfer that has lacked a path says nothing about the change.
    fn has_lost_path(&self, peer: &str, since_ms: u64) -> bool {
        self.path_lost_ms.get(peer).is_some_and(|lost_ms| *lost_ms >= since_ms)
    }

    /// Takes the peers whose circuit breakers are not closed.
    pub(crate) fn handle_failing(&mut self, failing: BTreeSet<String>) {
        // Every breaker is closed when control starts, so only the transition to closed shows a recovery.
        self.recovered.extend(self.failing.difference(&failing).cloned());
        self.failing = failing;
    }

    /// The peers whose circuit breakers are not closed.
    pub(crate) fn failing(&self) -> BTreeSet<String> {
        self.failing.clone()
    }

    /// The peers whose breaker has closed, or with which a transfer has succeeded, since the last call.
    pub(crate) fn take_recovered(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.recovered)
    }

    /// Looks for stalled transfers and open breakers.
    pub(crate) fn handle_backlog(&mut self, backlog: &Backlog<'_>, now: Now) {
        let Some(step) = &mut self.step else { return };
        let counts = |peer: &String| !backlog.excused.contains(peer);
        let is_watched = |job: &&JobRecord| counts(&job.request.peer) && !backlog.postponed.contains(&job.id);
        let watched = backlog.jobs.iter().filter(is_watched);
        let mut groups = [Vec::new(), Vec::new()];
        for transfer in watched.filter_map(watched_transfer) {
            groups[usize::from(step.is_canary(transfer.id))].push(transfer);
        }
        let has_open_breaker = backlog.open_breakers.iter().any(counts);
        for (is_canary, transfers) in [false, true].into_iter().zip(groups) {
            let is_stalled = step.stalls[usize::from(is_canary)].poll(now.uptime, &transfers);
            // If the node's transfers are split, both groups share its breakers, so those favour neither.
            let owns_breakers = matches!(step.role, Role::Member { is_canary: own, .. } if own == is_canary);
            step.group(is_canary).stalled = (is_stalled || owns_breakers && has_open_breaker).into();
        }
    }

    /// Returns this node's part of the comparison, if a step is being measured. `is_rejected` says that the node cannot
    /// apply the change.
    pub(crate) fn tick(&mut self, vitals: Vitals, is_rejected: bool) -> Option<Comparison> {
        self.ended.swap(0, 1);
        for mut ended in std::mem::take(&mut self.ended[0]) {
            ended.goodput.take_if(|sample| self.has_lost_path(&sample.peer, ended.started_ms));
            let latency = self.slowest.remove(&ended.id);
            self.history.extend(latency.map(|latency| (ended.started_ms..ended.finished_ms, latency)));
            if let Some(step) = self.step.as_mut().filter(|step| ended.started_ms >= step.since_ms) {
                step.count(ended, latency);
            }
        }
        self.history.drain(..self.history.len().saturating_sub(JOBS_MAX));
        let Step { role, at_start, tallies, strata, .. } = self.step.as_ref()?;
        let is_alarmed = is_rejected
            || at_start.is_ready && !vitals.is_ready
            || vitals.restarts >= at_start.restarts + RESTARTS_MAX
            || vitals.integrity_failures > at_start.integrity_failures;
        let mut own = *tallies;
        let group = if matches!(role, Role::Member { is_canary: false, .. }) {
            &mut own.control
        } else {
            &mut own.canary
        };
        if let Role::Member { baseline, .. } = role {
            *group = group.relative_to(baseline, strata);
        }
        group.alarms = is_alarmed.into();
        Some(own)
    }
}

impl Step {
    fn is_canary(&self, job: u64) -> bool {
        match self.role {
            Role::Split(percent) => is_in_rollout(job, percent),
            Role::Member { is_canary, .. } => is_canary,
        }
    }

    fn tally(&mut self, job: u64) -> &mut Tally {
        self.group(self.is_canary(job))
    }

    fn group(&mut self, is_canary: bool) -> &mut Tally {
        if is_canary { &mut self.tallies.canary } else { &mut self.tallies.control }
    }

    fn count(&mut self, ended: Ended, latency: Option<Duration>) {
        let (was_sampled, latency_max) = (self.sampled.remove(&ended.id), self.latency_max);
        let tally = self.tally(ended.id);
        tally.errors.count(ended.has_failed);
        if let Some(latency) = latency {
            tally.slow.count(latency > latency_max);
        }
        if !was_sampled && let Some(goodput) = ended.goodput {
            self.count_goodput(ended.id, goodput);
        }
    }

    fn count_goodput(&mut self, job: u64, sample: GoodputSample) {
        match self.role {
            Role::Split(_) => self.tally(job).count_goodput(sample.bytes_per_s),
            Role::Member { .. } => self.strata.count(sample),
        }
    }
}

impl Ended {
    /// `None` for a job that says nothing about the node: a dry run, or one that was cancelled or asked for a wrong path.
    fn of(job: &JobRecord) -> Option<Self> {
        let has_failed = matches!(job.state, TransferState::Failed | TransferState::Partial);
        let counts = if has_failed { !job.blames_request() } else { job.state == TransferState::Done };
        let goodput = if !has_failed && job.counts.bytes_moved > 0 { job.finished_ms } else { None };
        (counts && !job.request.options.is_dry_run()).then(|| Self {
            id: job.id,
            started_ms: job.started_ms.unwrap_or(job.created_ms),
            finished_ms: job.finished_ms.unwrap_or(u64::MAX),
            has_failed,
            goodput: goodput.and_then(|finished_ms| self::goodput(job, finished_ms)),
        })
    }
}

/// `None` for a job that is not meant to advance: the user has paused it, or a process sets its pace.
fn watched_transfer(job: &JobRecord) -> Option<WatchedTransfer<'_>> {
    let counts = &job.counts;
    let parts = [counts.bytes_done, counts.bytes_total, counts.entries_done, counts.entries_total];
    let transfer = WatchedTransfer {
        id: job.id,
        peer: &job.request.peer,
        progress: parts.into_iter().fold(0, u64::saturating_add),
        is_connected: matches!(job.state, TransferState::Running | TransferState::Finishing),
    };
    (!job.is_paused && !job.is_cancelled && !job.request.is_stream()).then_some(transfer)
}

/// The goodput until `until_ms`, unless the user or a process sets the job's pace.
fn goodput(job: &JobRecord, until_ms: u64) -> Option<GoodputSample> {
    let is_free = job.request.options.bandwidth_limit.is_empty() && !job.request.is_stream();
    let elapsed_ms = until_ms.saturating_sub(job.started_ms?).max(1);
    let bytes_left = job.counts.bytes_total.saturating_sub(job.counts.bytes_done);
    is_free.then(|| GoodputSample {
        peer: job.request.peer.clone(),
        size_bytes: job.counts.bytes_moved.saturating_add(bytes_left),
        bytes_per_s: job.counts.bytes_moved as f64 * 1000.0 / elapsed_ms as f64,
    })
}

/// Summarises ended jobs.
pub(crate) fn baseline(jobs: &[JobRecord]) -> Baseline {
    let mut baseline = Baseline::default();
    for ended in jobs.iter().filter_map(Ended::of) {
        baseline.errors.count(ended.has_failed);
        ended.goodput.into_iter().for_each(|goodput| baseline.goodput.count(goodput));
    }
    baseline
}

/// The stages of a chunk that count as latency: `read` and `hash`, and `check` to `write`. The others wait for the
/// network, except for `code`, whose time the selector matches to the link on purpose.
const SENT: &[usize] = &[0, 1];
const RECEIVED: &[usize] = &[2, 3, 4, 5, 6];
const BOUNDS_US: &[u64] =
    &[250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000];
const JOBS_MAX: usize = 1000;
const LONG_MS: u64 = 60_000;
/// A single restart may be an operator's.
const RESTARTS_MAX: u64 = 2;

#[cfg(test)]
mod tests {
    use dwcp_abi::shm::{RECEIVED_STAGES, SENT_STAGES};

    use super::*;

    const WELL: Vitals = Vitals { is_ready: true, restarts: 3, integrity_failures: 1 };
    const NOW: Now = Now { uptime: Duration::ZERO, unix_ms: 1000 };

    #[test]
    fn latency_counts_each_chunk_once_and_only_its_local_stages() {
        assert_eq!(Vec::from_iter(SENT.iter().map(|stage| SENT_STAGES[*stage])), ["read", "hash"]);
        assert_eq!([RECEIVED_STAGES[RECEIVED[0]], RECEIVED_STAGES[RECEIVED[4]]], ["check", "write"]);
        let mut observer = Observer::default();
        observer.begin(Role::Split(100), Duration::from_nanos(5), WELL, NOW);
        let chunk = |job, read_ns| TraceRecord {
            job,
            ended_ns: job,
            stages_ns: [read_ns, 1, 99, 99, 99, 99, 0],
            ..TraceRecord::default()
        };
        for _ in 0..2 {
            observer.handle_chunks(0, [chunk(2, 9), chunk(1, 1)].into_iter(), NOW);
        }
        assert_eq!(observer.latency.snapshot().get_sample_count(), 2);
        // The third transfer started before the step.
        let ended =
            |id, started_ms| Ended { id, started_ms, finished_ms: 1001, has_failed: false, goodput: None };
        observer.ended[1].extend([ended(1, 1000), ended(2, 1000), ended(3, 999)]);
        let canary = observer.tick(WELL, false).unwrap().canary;
        assert_eq!((canary.errors.all, canary.slow.all, canary.slow.bad), (2, 2, 1));
    }

    #[test]
    fn the_goodput_of_a_transfer_that_lacked_a_path_does_not_count() {
        let tally = |started_ms, peer: Option<&str>| {
            let mut observer = Observer::default();
            observer.begin(Role::Split(100), Duration::ZERO, WELL, NOW);
            observer.handle_lost_paths(vec!["paris".into()], NOW);
            let goodput =
                peer.map(|peer| GoodputSample { peer: peer.into(), size_bytes: 1 << 20, bytes_per_s: 1e6 });
            observer.ended[1].push(Ended {
                id: 1,
                started_ms,
                finished_ms: 2000,
                has_failed: false,
                goodput,
            });
            observer.tick(WELL, false).unwrap().canary
        };
        assert_eq!(tally(1000, Some("paris")), tally(1000, None));
        assert_ne!(tally(1001, Some("paris")), tally(1001, None));
        assert_ne!(tally(1000, Some("rome")), tally(1000, None));
    }

    #[test]
    fn a_breaker_that_is_closed_after_a_restart_is_no_recovery() {
        let paris = BTreeSet::from(["paris".to_owned()]);
        let mut observer = Observer::default();
        observer.handle_failing(BTreeSet::new());
        observer.handle_failing(paris.clone());
        assert_eq!(observer.take_recovered(), BTreeSet::new());
        assert_eq!(observer.failing(), paris);
        observer.handle_failing(BTreeSet::new());
        assert_eq!(observer.take_recovered(), paris);
    }

    #[test]
    fn only_a_new_problem_of_the_node_is_an_alarm() {
        let unready = Vitals { is_ready: false, ..WELL };
        for (at_start, vitals, expected) in [
            (WELL, Vitals { restarts: 4, ..WELL }, 0),
            (WELL, Vitals { restarts: 5, ..WELL }, 1),
            (WELL, Vitals { integrity_failures: 2, ..WELL }, 1),
            (WELL, unready, 1),
            (unready, unready, 0),
        ] {
            let mut observer = Observer::default();
            observer.begin(Role::Split(10), Duration::ZERO, at_start, NOW);
            assert_eq!(observer.tick(vitals, false).unwrap().canary.alarms, expected, "{vitals:?}");
        }
    }
}
