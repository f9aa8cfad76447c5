//! Gives each running job an ETA, and calibrates the ETAs on the jobs that succeed.
//!
//! The jobs at one bottleneck are modelled as generalised processor sharing (Parekh and Gallager, 1993) with their
//! measured rates as weights. That gives the bytes which must pass the bottleneck before a job ends, including the
//! speed-up as shorter jobs finish. The bottleneck's forecast turns those bytes into a time.
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use dwcp_api::{EtaBasis, Priority, TransferEta};
use dwcp_learn::predictor::{Eta, EtaCalibration, Forecast, RecentRate};
use serde::{Deserialize, Serialize};

use super::link::Link;
use super::progress::{IncomingFlow, JobProgress, Progress, STARTUP_SAMPLES, wire_ratio};
use super::sampling::{Load, Reading};
use crate::jobs::Completion;

/// The state behind the ETAs.
#[derive(Default)]
pub(super) struct Etas {
    pub(super) calibrations: Calibrations,
    pub(super) scored: u64,
    pub(super) covered: u64,
    busy: BTreeMap<Link, BusyLink>,
    /// For each job, the randomly drawn ETA that will be scored if the job succeeds.
    drawn: BTreeMap<u64, Drawn>,
}

/// One calibration for each [`Class`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Calibrations([EtaCalibration; 4]);

/// The inputs of one round of ETAs.
pub(super) struct Context<'a> {
    pub(super) progress: &'a Progress,
    pub(super) incoming: &'a [IncomingFlow],
    pub(super) uptime: Duration,
    pub(super) confidence: f64,
    /// A link's capacity over a horizon in seconds, if it has enough history.
    pub(super) capacity: &'a dyn Fn(&Link, f64) -> Option<Forecast>,
}

/// The last seconds of a link that has a running transfer.
#[derive(Default)]
struct BusyLink {
    plain: RecentRate,
    wire: RecentRate,
    /// The last load other than `Partial`, and its age in ticks.
    load: Load,
    load_age: u32,
}

/// ETAs are calibrated by class, because their errors have different causes. Fixed costs dominate in short transfers,
/// and the rate dominates in long ones.
#[derive(Debug, Clone, Copy)]
struct Class {
    basis: EtaBasis,
    is_long: bool,
}

#[derive(Debug, Clone, Copy)]
struct Candidate {
    eta: Eta,
    class: Class,
}

struct Drawn {
    candidate: Candidate,
    attempt: u32,
    uptime: Duration,
    /// The number of ETAs from which this one was drawn.
    issued: u64,
}

/// A transfer as a user of a bottleneck.
struct Flow<'a> {
    link: &'a Link,
    /// Its rate before compression, or any number that is proportional to it.
    share: f64,
    /// Infinite if the size is unknown.
    bytes_left: f64,
    wire_ratio: f64,
}

impl Etas {
    pub(super) fn new(calibrations: Calibrations) -> Self {
        Self { calibrations, ..Self::default() }
    }

    /// Follows the busy links, and forgets the idle ones.
    pub(super) fn handle_readings(&mut self, readings: &BTreeMap<Link, Reading>) {
        self.busy.retain(|link, _| readings.contains_key(link));
        for (link, reading) in readings {
            let busy = self.busy.entry(link.clone()).or_default();
            busy.plain.push(reading.plain);
            busy.wire.push(reading.wire);
            busy.load_age += 1;
            if reading.load != Load::Partial || busy.load_age > SETTLING_TICKS {
                (busy.load, busy.load_age) = (reading.load, 0);
            }
        }
    }

    /// The wire rate of a busy link.
    pub(super) fn measured(&self, link: &Link) -> Option<f64> {
        self.busy.get(link).map(|busy| busy.wire.mean())
    }

    /// Scores the drawn ETA of a job that has succeeded. Returns whether it had one.
    pub(super) fn handle_completion(&mut self, completion: Completion) -> bool {
        let drawn = self.drawn.remove(&completion.id).filter(|drawn| drawn.attempt == completion.attempt);
        let Some(Drawn { candidate: Candidate { eta, class }, uptime, .. }) = drawn else { return false };
        let actual_s = completion.uptime.saturating_sub(uptime).as_secs_f64();
        self.calibrations.0[class.index()].record(&eta, actual_s);
        self.scored += 1;
        self.covered += u64::from(eta.contains(actual_s));
        true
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
            let has_end = flow.bytes_left.is_finite() && !job.is_finishing;
            let candidate = has_end.then(|| self.estimate(progress, flow, &flows, context)).flatten();
            if let Some(candidate) = candidate.filter(|candidate| candidate.eta.median_s <= ETA_MAX_S) {
                etas.insert(job.id, candidate.document(context.confidence));
                // Reservoir sampling gives every stage of the job the same weight in the calibration.
                let issued = drawn.as_ref().map_or(0, |drawn| drawn.issued) + 1;
                let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((job.id, issued));
                let new = Drawn { candidate, attempt: job.attempt, uptime: context.uptime, issued };
                drawn = Some(
                    drawn.filter(|_| !hash.is_multiple_of(issued)).map_or(new, |old| Drawn { issued, ..old }),
                );
            }
            self.drawn.extend(drawn.map(|drawn| (job.id, drawn)));
        }
        etas
    }

    /// Finds the job's bottleneck: its own rate limit, its path or the site's link.
    fn estimate(
        &self,
        progress: &JobProgress,
        flow: &Flow<'_>,
        flows: &[Flow<'_>],
        context: &Context<'_>,
    ) -> Option<Candidate> {
        let confidence = context.confidence;
        let extrapolate = |bytes: f64, rate: &RecentRate| {
            self.candidate(bytes, EtaBasis::RecentRate, confidence, |horizon_s| {
                rate.forecast(horizon_s, confidence)
            })
        };
        if progress.job.is_capped && !progress.job.request.options.bandwidth_limit.is_empty() {
            return extrapolate(flow.bytes_left, &progress.rate);
        }
        let by_recent_rate =
            |link: &Link| extrapolate(flow.backlog(link, flows, |_| 1.0), &self.busy.get(link)?.plain);
        let by_forecast = |link: &Link| {
            let bytes = flow.backlog(link, flows, |other| other.wire_ratio);
            self.candidate(bytes, EtaBasis::Forecast, confidence, |horizon_s| {
                (context.capacity)(link, horizon_s)
            })
        };
        let by_capacity = |link: &Link| {
            by_forecast(link)
                .filter(|_| !self.is_contradicted(link, context))
                .or_else(|| by_recent_rate(link))
        };
        let (path, site) = (flow.link, &flow.link.site());
        // When the other paths have finished, this one still cannot exceed its own capacity.
        let within_path = |shared: Candidate| {
            by_forecast(path).filter(|own| own.eta.median_s > shared.eta.median_s).unwrap_or(shared)
        };
        let Some(busy) = self.busy.get(path) else { return by_forecast(path) };
        match busy.load {
            Load::Full => by_capacity(path),
            Load::SiteFull => by_capacity(site).map(within_path),
            Load::SiteCapped => by_recent_rate(site).map(within_path),
            Load::Partial if busy.plain.samples() <= STARTUP_SAMPLES => by_capacity(path),
            Load::Partial => by_recent_rate(path),
        }
    }

    /// Whether the link's measured rate contradicts its forecast. The series needs a few bins to follow such a change.
    fn is_contradicted(&self, link: &Link, context: &Context<'_>) -> bool {
        let measured = self.busy.get(link).filter(|busy| busy.wire.samples() > SETTLING_TICKS);
        measured.zip((context.capacity)(link, RECENT_S)).is_some_and(|(busy, forecast)| {
            !forecast.contains(busy.wire.mean())
                && !(1.0 / CONTRADICTION..CONTRADICTION).contains(&(busy.wire.mean() / forecast.median))
        })
    }

    fn candidate(
        &self,
        bytes: f64,
        basis: EtaBasis,
        confidence: f64,
        rate: impl Fn(f64) -> Option<Forecast>,
    ) -> Option<Candidate> {
        let class = Class { basis, is_long: bytes / rate(LONG_S)?.median >= LONG_S };
        Some(Candidate {
            eta: self.calibrations.0[class.index()].estimate(bytes as u64, confidence, rate)?,
            class,
        })
    }
}

/// The jobs in their order, followed by the incoming transfers. A job that has just started gets a share by priority.
fn flows<'a>(context: &Context<'a>) -> Vec<Flow<'a>> {
    let weight = |progress: &JobProgress| match progress.job.request.options.priority {
        Priority::High => 16.0,
        Priority::Normal => 4.0,
        Priority::Low => 1.0,
    };
    let is_measured = |progress: &&JobProgress| progress.rate.samples() > STARTUP_SAMPLES;
    let measured = || context.progress.jobs().filter(is_measured);
    let incoming_rate: f64 = context.incoming.iter().map(|flow| flow.bytes_per_s).sum();
    let total_rate = incoming_rate + measured().map(|progress| progress.rate.mean()).sum::<f64>();
    let total_weight = 4.0 * context.incoming.len() as f64 + measured().map(weight).sum::<f64>();
    let rate_per_weight = (total_rate / total_weight.max(1.0)).max(1.0);
    let jobs = context.progress.jobs().map(|progress| {
        let (job, counts) = (&progress.job, &progress.job.counts);
        let share =
            if is_measured(&progress) { progress.rate.mean() } else { weight(progress) * rate_per_weight };
        let bytes_left = counts.bytes_total.saturating_sub(counts.bytes_done) as f64;
        let bytes_left = if job.is_scanned { bytes_left } else { f64::INFINITY };
        Flow { link: &progress.link, share: share.max(1.0), bytes_left, wire_ratio: wire_ratio(counts) }
    });
    let incoming = context.incoming.iter().map(|flow| Flow {
        link: &flow.link,
        share: flow.bytes_per_s,
        bytes_left: f64::INFINITY,
        wire_ratio: flow.wire_ratio,
    });
    jobs.chain(incoming).collect()
}

impl Flow<'_> {
    /// The bytes that pass `link` until this flow ends. `size` converts another flow's payload to the link's unit.
    fn backlog(&self, link: &Link, flows: &[Flow<'_>], size: impl Fn(&Flow<'_>) -> f64) -> f64 {
        let sharing = flows.iter().filter(|other| other.link == link || other.link.site() == *link);
        sharing
            .map(|other| size(other) * other.bytes_left.min(self.bytes_left * other.share / self.share))
            .sum()
    }
}

impl Class {
    fn index(self) -> usize {
        2 * usize::from(self.basis == EtaBasis::Forecast) + usize::from(self.is_long)
    }
}

impl Candidate {
    fn document(self, confidence: f64) -> TransferEta {
        let Eta { median_s, low_s, high_s, .. } = self.eta;
        TransferEta {
            seconds: median_s,
            low_seconds: low_s,
            high_seconds: high_s,
            confidence,
            basis: self.class.basis,
        }
    }
}

/// A link keeps its `Load` through a pause of this many ticks. Its rate is trusted after the same number of ticks.
const SETTLING_TICKS: u32 = 5;
/// The period that a [`RecentRate`] averages over.
const RECENT_S: f64 = 20.0;
/// A forecast is contradicted by a rate that is outside its interval and differs by this factor.
const CONTRADICTION: f64 = 1.5;
const LONG_S: f64 = 60.0;
/// A job that would take longer has stalled, and gets no ETA.
const ETA_MAX_S: f64 = 366.0 * 86_400.0;
