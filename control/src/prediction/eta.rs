//! Gives each running job an ETA, and scores the ETAs on the jobs that succeed.
//!
//! A job's backlog is the wire bytes that must pass its bottleneck before it ends, and the bottleneck's forecast turns
//! those bytes into a time. If claims of different rank compete, the backlog comes from the scheduler. Jobs of one rank
//! are modelled as generalised processor sharing (Parekh and Gallager, 1993) with their measured rates as weights.
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use dwcp_api::{EtaBasis, TransferEta};
use dwcp_inference::predictor::{Backlog, Eta, Forecast, RecentRate};

use super::busy::BusyLink;
use super::link::ForecastLink;
use super::progress::{
    GREEDY_WIRE_RATIO_MIN, IncomingFlow, JobProgress, Progress, STARTUP_SAMPLES, bytes_left,
};
use super::sampling::Load;
use crate::jobs::Completion;

/// The scores of the ETAs.
#[derive(Default)]
pub(super) struct Etas {
    pub(super) scored: u64,
    pub(super) covered: u64,
    /// For each job, the randomly drawn ETA that will be scored if the job succeeds.
    drawn: BTreeMap<u64, Drawn>,
}

/// The inputs of one round of ETAs.
pub(super) struct Context<'a> {
    pub(super) progress: &'a Progress,
    pub(super) incoming: &'a [IncomingFlow],
    pub(super) busy: &'a BTreeMap<ForecastLink, BusyLink>,
    /// The scheduler's backlogs, by job ID.
    pub(super) backlogs: &'a BTreeMap<u64, f64>,
    pub(super) uptime: Duration,
    pub(super) confidence: f64,
    /// A link's capacity over a horizon in seconds, if it has been measured.
    pub(super) capacity: &'a dyn Fn(&ForecastLink, f64) -> Option<Forecast>,
    /// The rate limit that the configuration sets for a link, in bytes per second.
    pub(super) limit: &'a dyn Fn(&ForecastLink) -> Option<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Candidate {
    eta: Eta,
    basis: EtaBasis,
}

struct Drawn {
    eta: Eta,
    attempt: u32,
    uptime: Duration,
    /// The number of ETAs from which this one was drawn.
    issued: u64,
}

/// A transfer as a user of a bottleneck.
struct Flow<'a> {
    link: &'a ForecastLink,
    /// Its rate on the wire, or any number that is proportional to it.
    share: f64,
    /// Wire bytes; infinite if the size is unknown.
    left: Backlog,
}

impl Etas {
    /// Scores the drawn ETA of a job that has succeeded.
    pub(super) fn handle_completion(&mut self, completion: Completion) {
        let drawn = self.drawn.remove(&completion.id).filter(|drawn| drawn.attempt == completion.attempt);
        let Some(Drawn { eta, uptime, .. }) = drawn else { return };
        self.scored += 1;
        self.covered += u64::from(eta.contains(completion.uptime.saturating_sub(uptime).as_secs_f64()));
    }

    /// The ETAs of all jobs whose size and rate are known.
    pub(super) fn issue(&mut self, context: &Context<'_>) -> BTreeMap<u64, TransferEta> {
        let flows = flows(context);
        let mut previous = std::mem::take(&mut self.drawn);
        let mut etas = BTreeMap::new();
        for (progress, flow) in context.progress.jobs().zip(&flows) {
            let job = &progress.job;
            // A job without samples has restarted or was changed. Its earlier ETAs could not foresee that.
            let mut drawn = previous.remove(&job.id).filter(|_| progress.rate.samples() > 0);
            let has_end = flow.left.bytes.is_finite() && !job.is_finishing;
            let candidate = has_end.then(|| estimate(progress, flow, &flows, context)).flatten();
            if let Some(candidate) = candidate.filter(|candidate| candidate.eta.median_s <= ETA_MAX_S) {
                etas.insert(job.id, candidate.document(context.confidence));
                // Reservoir sampling gives every stage of the job the same weight in the score.
                let issued = drawn.as_ref().map_or(0, |drawn| drawn.issued) + 1;
                let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((job.id, issued));
                let new = Drawn { eta: candidate.eta, attempt: job.attempt, uptime: context.uptime, issued };
                drawn = Some(
                    drawn.filter(|_| !hash.is_multiple_of(issued)).map_or(new, |old| Drawn { issued, ..old }),
                );
            }
            self.drawn.extend(drawn.map(|drawn| (job.id, drawn)));
        }
        etas
    }
}

/// Finds the job's bottleneck: its own rate limit or a host, its path, or the site's link.
fn estimate(
    progress: &JobProgress,
    flow: &Flow<'_>,
    flows: &[Flow<'_>],
    context: &Context<'_>,
) -> Option<Candidate> {
    let by_recent_rate = |backlog, rate: &RecentRate| context.by_recent_rate(backlog, rate);
    let by_forecast = |link: &ForecastLink| context.by_forecast(flow.backlog(link, flows), link);
    let by_link = |link: &ForecastLink| {
        let busy = context.busy.get(link)?;
        // The capacity describes a link that the transfers fill, or will fill after slow start.
        let is_filled = busy.is_filled_by_transfers() || busy.wire.samples() <= STARTUP_SAMPLES;
        let forecast = is_filled.then(|| by_forecast(link)).flatten();
        forecast.or_else(|| by_recent_rate(flow.backlog(link, flows), &busy.wire))
    };
    // When the other paths have finished, this one still cannot exceed its own capacity.
    let within_path = |shared: Candidate| {
        by_forecast(flow.link).filter(|own| own.eta.median_s > shared.eta.median_s).unwrap_or(shared)
    };
    let job = &progress.job;
    let Some(busy) = context.busy.get(flow.link) else { return by_forecast(flow.link) };
    let has_own_limit = job.is_capped && !job.request.options.bandwidth_limit.is_empty();
    let is_highly_compressed = progress.rate.mean() < GREEDY_WIRE_RATIO_MIN * progress.plain_rate.mean();
    match busy.load {
        // The job's limit matters only if the job does not fill the path all the same.
        load if has_own_limit && (load != Load::Full || context.progress.jobs().count() > 1) => {
            by_recent_rate(Backlog { bytes: job.size.left, error: job.size.error }, &progress.rate)
        }
        // A disk or a CPU sets the pace, and it does so in bytes before compression.
        Load::Partial
            if is_highly_compressed && job.size.left < GREEDY_WIRE_RATIO_MIN * job.size.payload_left =>
        {
            by_recent_rate(Backlog { bytes: job.size.payload_left, error: 0.0 }, &progress.plain_rate)
        }
        // The present shares say little, because the scheduler changes them whenever a claim ends.
        _ if let Some(&bytes) = context.backlogs.get(&job.id) => {
            context.by_schedule(flow.with_others(bytes), flow.link)
        }
        Load::Full | Load::Partial => by_link(flow.link),
        Load::SiteFull | Load::SiteCapped => by_link(&flow.link.site()).map(within_path),
    }
}

impl Context<'_> {
    /// Divides a backlog of the site's link, which includes the bytes of orders, by the rate of that link.
    fn by_schedule(&self, backlog: Backlog, path: &ForecastLink) -> Option<Candidate> {
        let site = path.site();
        // A path is at its capacity only while it carries all of the site's traffic.
        let is_full = |link: &&ForecastLink| self.busy.get(*link).is_some_and(|busy| busy.is_at_capacity);
        let full_link = [path, &site].into_iter().find(is_full);
        let by_forecast = full_link.and_then(|link| self.by_forecast(backlog, link));
        by_forecast.or_else(|| self.by_recent_rate(backlog, &self.busy.get(&site)?.total))
    }

    fn by_forecast(&self, backlog: Backlog, link: &ForecastLink) -> Option<Candidate> {
        // A forecast describes the link, and ignores that this node may be allowed to use only a part of it.
        let limit = (self.limit)(link).map_or(f64::INFINITY, |limit| limit as f64);
        let within_limit = |rate: Forecast| Forecast {
            low: rate.low.min(LIMIT_SHARE_MIN * limit),
            median: rate.median.min(limit),
            high: rate.high.min(limit),
        };
        let eta = Eta::new(backlog, |horizon_s| (self.capacity)(link, horizon_s).map(within_limit))?;
        Some(Candidate { eta, basis: EtaBasis::Forecast })
    }

    fn by_recent_rate(&self, backlog: Backlog, rate: &RecentRate) -> Option<Candidate> {
        let eta = Eta::new(backlog, |horizon_s| rate.forecast_over(horizon_s, self.confidence))?;
        Some(Candidate { eta, basis: EtaBasis::RecentRate })
    }
}

/// The jobs in their order, followed by the incoming transfers. A job that has just started gets the mean share.
fn flows<'a>(context: &Context<'a>) -> Vec<Flow<'a>> {
    let is_measured = |progress: &&JobProgress| progress.rate.samples() > STARTUP_SAMPLES;
    let measured = || context.progress.jobs().filter(is_measured);
    let incoming_rate: f64 = context.incoming.iter().map(|flow| flow.bytes_per_s).sum();
    let total_rate = incoming_rate + measured().map(|progress| progress.rate.mean()).sum::<f64>();
    let measured_flows = context.incoming.len() + measured().count();
    let mean_rate = total_rate / measured_flows.max(1) as f64;
    let jobs = context.progress.jobs().map(|progress| {
        let share = if is_measured(&progress) { progress.rate.mean() } else { mean_rate };
        let left = Backlog { bytes: bytes_left(&progress.job), error: progress.job.size.error };
        Flow { link: &progress.link, share: share.max(1.0), left }
    });
    let incoming = context.incoming.iter().map(|flow| Flow {
        link: &flow.link,
        share: flow.bytes_per_s,
        left: Backlog { bytes: f64::INFINITY, error: 0.0 },
    });
    let mut flows: Vec<Flow<'a>> = jobs.chain(incoming).collect();
    for (link, busy) in context.busy {
        deduct(busy.uncounted_bytes, flows.iter_mut().filter(|flow| flow.link == link).collect());
    }
    flows
}

/// Divides the bytes that have arrived in incomplete chunks among the flows of one path.
fn deduct(uncounted_bytes: f64, flows: Vec<&mut Flow<'_>>) {
    let shares: f64 = flows.iter().map(|flow| flow.share).sum();
    for flow in flows.into_iter().filter(|flow| flow.left.bytes.is_finite()) {
        let bytes = (uncounted_bytes * flow.share / shares).min(UNCOUNTED_SHARE_MAX * flow.left.bytes);
        flow.left.bytes -= bytes;
        flow.left.error += UNCOUNTED_ERROR * bytes;
    }
}

impl Flow<'_> {
    /// The wire bytes that pass `link` until this flow ends.
    fn backlog(&self, link: &ForecastLink, flows: &[Flow<'_>]) -> Backlog {
        let sharing = flows.iter().filter(|other| other.link == link || other.link.site() == *link);
        let bytes: f64 =
            sharing.map(|other| other.left.bytes.min(self.left.bytes * other.share / self.share)).sum();
        self.with_others(bytes)
    }

    /// The backlog of `bytes`, which include this flow's own.
    fn with_others(&self, bytes: f64) -> Backlog {
        let own_error = self.left.error * bytes / self.left.bytes.max(1.0);
        Backlog { bytes, error: own_error + SHARING_ERROR * (bytes - self.left.bytes).max(0.0) }
    }
}

impl Candidate {
    fn document(self, confidence: f64) -> TransferEta {
        let Eta { median_s, low_s, high_s } = self.eta;
        TransferEta {
            seconds: median_s,
            low_seconds: low_s,
            high_seconds: high_s,
            confidence,
            basis: self.basis,
        }
    }
}

/// The bytes that other flows send in the meantime are uncertain by this share, because shares drift.
const SHARING_ERROR: f64 = 0.2;
/// The bytes in incomplete chunks are the difference of two counters that are read at different times.
const UNCOUNTED_ERROR: f64 = 0.1;
const UNCOUNTED_SHARE_MAX: f64 = 0.8;
/// Slow start and pauses keep a job below its limit, by at most this factor.
const LIMIT_SHARE_MIN: f64 = 0.85;
/// A job that would take longer has stalled, and gets no ETA.
const ETA_MAX_S: f64 = 366.0 * 86_400.0;
