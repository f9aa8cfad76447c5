//! Holds the histories of all links and updates them once a second. Queries return the forecast of the rule (heuristic
//! or model) that the gate has chosen.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{ForecastScores, LinkForecast, PeerPath, PredictionStats, RateForecast, TransferEta};
use dwcp_config::Config;
use dwcp_inference::gate::{Fallback, Losses, Source};
use dwcp_inference::predictor::{
    Event, Evidence, Forecast, Model, Prediction, Sample, Scores, Signal, Summary,
};

use super::busy::BusyLink;
use super::eta::{self, Etas};
use super::link::{ForecastLink, LinkHistory, Trace};
use super::progress::{IncomingFlow, Progress};
use super::sampling::{self, Reading};
use crate::jobs::{Completion, RunningJob};
use crate::peers::usage::PathUsage;
use crate::util::{Clock, Histogram, Limits, Now};

/// The node's traffic at one tick.
pub(crate) struct Observation<'a> {
    pub(crate) now: Now,
    /// Times the update of each link.
    pub(crate) clock: Clock<'a>,
    pub(crate) config: &'a Config,
    pub(crate) jobs: Vec<RunningJob>,
    pub(crate) completions: Vec<Completion>,
    pub(crate) incoming: Vec<IncomingFlow>,
    /// The dataplane's last report for each peer.
    pub(crate) paths: BTreeMap<String, PeerPath>,
    pub(crate) usage: PathUsage,
    /// The rates at which orders send to and receive from other sites, in bytes per second.
    pub(crate) order_rates: [f64; 2],
    /// The rate at which orders send to each peer.
    pub(crate) order_sends: BTreeMap<String, f64>,
    /// For each job that the scheduler ranks, the wire bytes that the site's link carries until the job ends.
    pub(crate) backlogs: BTreeMap<u64, f64>,
}

/// The model that runs, and the gate's choice.
#[derive(Clone, Copy)]
pub(crate) struct ActiveModel<'a> {
    pub(crate) model: &'a Model,
    pub(crate) id: &'a str,
    pub(crate) source: Source,
}

/// The outputs of one tick, for the job table and the gate.
#[derive(Debug, Default)]
pub(crate) struct TickResult {
    pub(crate) etas: BTreeMap<u64, TransferEta>,
    /// The source of each new forecast, or the reason why the heuristic took the model's place.
    pub(crate) decisions: Vec<Result<Source, Fallback>>,
    pub(crate) losses: Vec<Losses>,
    /// Whether a link has changed so much that the gate's evidence no longer holds.
    pub(crate) has_drifted: bool,
}

pub(super) struct Table {
    /// The links that differ from their files.
    pub(super) unsaved: BTreeSet<ForecastLink>,
    pub(super) usage: Arc<PathUsage>,
    config: dwcp_config::Prediction,
    links: Links,
    model_id: Option<String>,
    /// Whether a link has taken new settings in this tick.
    has_reconfigured: bool,
    progress: Progress,
    busy: BTreeMap<ForecastLink, BusyLink>,
    etas: Etas,
    scores: Scores,
    datacenter_predictions: u64,
    internet_predictions: u64,
    drifts: u64,
    latency: Histogram,
}

/// The histories, and the rule whose forecasts are used.
struct Links {
    histories: BTreeMap<ForecastLink, LinkHistory>,
    source: Source,
}

impl Table {
    pub(super) fn new(
        config: &dwcp_config::Prediction,
        histories: BTreeMap<ForecastLink, LinkHistory>,
        latency: Histogram,
    ) -> Self {
        Self {
            unsaved: BTreeSet::new(),
            usage: Arc::default(),
            config: config.clone(),
            links: Links { histories, source: Source::Heuristic },
            model_id: None,
            has_reconfigured: false,
            progress: Progress::default(),
            busy: BTreeMap::new(),
            etas: Etas::default(),
            scores: Scores::default(),
            datacenter_predictions: 0,
            internet_predictions: 0,
            drifts: 0,
            latency,
        }
    }

    pub(super) fn handle_tick(
        &mut self,
        observation: Observation<'_>,
        active: Option<ActiveModel<'_>>,
    ) -> TickResult {
        let Observation {
            now,
            clock,
            config,
            jobs,
            completions,
            incoming,
            paths,
            usage,
            order_rates,
            order_sends,
            backlogs,
        } = observation;
        self.config.clone_from(&config.prediction);
        self.links.source = active.map_or(Source::Heuristic, |active| active.source);
        self.model_id = active.map(|active| active.id.to_owned());
        for completion in completions {
            self.etas.handle_completion(completion);
        }
        let mut traffic = self.progress.update(jobs, now.uptime);
        traffic.extend(incoming.iter().map(IncomingFlow::traffic));
        let capacity = |link: &ForecastLink| Some(self.links.capacity(link, 0.0, now)?.median);
        let mut readings = sampling::read(
            &traffic,
            &sampling::Context {
                paths: &paths,
                order_rates,
                order_sends: &order_sends,
                starting: &self.progress.starting(),
                config,
                now,
                capacity: &capacity,
            },
        );
        self.busy.retain(|link, _| readings.contains_key(link));
        self.add_and_remove_links(&readings, config);
        for link in self.follow_paths(usage, now, active.map(|active| active.model)) {
            // The last second began on the previous paths.
            readings.remove(&link);
        }
        let mut result = TickResult::default();
        self.has_reconfigured = false;
        for link in self.links.histories.keys().cloned().collect::<Vec<_>>() {
            self.update_link(
                &link,
                readings.get(&link),
                now,
                clock,
                active.map(|active| active.model),
                &mut result,
            );
        }
        let capacity = |link: &ForecastLink, horizon_s| self.links.capacity(link, horizon_s, now);
        let limits = Limits::at(config, now.unix_ms / 1000);
        let limit = |link: &ForecastLink| {
            let is_sending = link.site() == ForecastLink::Uplink;
            limits.sending_to(config, link.peer()).filter(|_| is_sending)
        };
        result.etas = self.etas.issue(&eta::Context {
            progress: &self.progress,
            incoming: &incoming,
            busy: &self.busy,
            backlogs: &backlogs,
            uptime: now.uptime,
            confidence: self.config.confidence_level.0,
            capacity: &capacity,
            limit: &limit,
        });
        result
    }

    /// A link begins with its first traffic, and ends when its peer is removed from the configuration.
    fn add_and_remove_links(&mut self, readings: &BTreeMap<ForecastLink, Reading>, config: &Config) {
        for link in readings.keys() {
            self.links.histories.entry(link.clone()).or_insert_with(LinkHistory::new);
        }
        let peers: BTreeSet<&str> = config.peers.iter().map(|peer| peer.name.as_str()).collect();
        let is_removed =
            |link: &ForecastLink, _: &mut LinkHistory| link.peer().is_some_and(|peer| !peers.contains(peer));
        self.unsaved.extend(self.links.histories.extract_if(.., is_removed).map(|(link, _)| link));
    }

    /// Restarts the links whose paths have changed, and returns them.
    fn follow_paths(&mut self, usage: PathUsage, now: Now, model: Option<&Model>) -> Vec<ForecastLink> {
        let mut changed = Vec::new();
        for (link, history) in &mut self.links.histories {
            if !history.follow_paths(link, &usage) {
                continue;
            }
            history.configure(&self.config, model);
            // The dataplane measures only the direction in which it sends.
            if let ForecastLink::ToPeer(peer) = link
                && let Some(peer) = usage.peers.get(peer)
            {
                history.seed(seconds(now), peer, model);
            }
            self.busy.remove(link);
            changed.push(link.clone());
        }
        self.usage = Arc::new(usage);
        changed
    }

    fn update_link(
        &mut self,
        link: &ForecastLink,
        reading: Option<&Reading>,
        now: Now,
        clock: Clock<'_>,
        model: Option<&Model>,
        result: &mut TickResult,
    ) {
        let Some(history) = self.links.histories.get_mut(link) else { return };
        history.is_datacenter =
            reading.and_then(|reading| reading.is_datacenter).unwrap_or(history.is_datacenter);
        // New settings replay the history under the lock, so only one idle link takes them in each tick.
        let is_reconfigured =
            (reading.is_some() || !self.has_reconfigured) && history.configure(&self.config, model);
        self.has_reconfigured |= is_reconfigured;
        let handle = |reading| self.busy.entry(link.clone()).or_default().handle_reading(reading);
        let samples: Vec<Sample> = reading.map(handle).unwrap_or_default();
        let started = clock();
        let update = history.update(seconds(now), &samples, model);
        let took = clock().saturating_sub(started);
        if is_reconfigured || reading.is_some() || update.has_new_bin {
            self.unsaved.insert(link.clone());
        }
        if update.has_new_bin {
            self.latency.observe(took);
            history.is_overrun = took > UPDATE_TIME_MAX;
            *if history.is_datacenter {
                &mut self.datacenter_predictions
            } else {
                &mut self.internet_predictions
            } += 1;
            let prediction = self.links.predict(link, self.config.prediction_horizon.as_secs_f64(), now);
            result.decisions.extend(prediction.map(|prediction| self.links.decide(&prediction)));
        }
        for event in update.events {
            match event {
                Event::Scored(outcome) => {
                    self.scores.record(outcome);
                    result.losses.extend(outcome.losses());
                }
                Event::Drift(shift) => {
                    self.drifts += 1;
                    result.has_drifted |= shift.is_severe();
                    let signal = if shift.signal == Signal::Rate { "capacity" } else { "rtt" };
                    let (link, ratio) = (link.to_string(), (shift.ratio * 1000.0).round() / 1000.0);
                    tracing::info!(component = "prediction", link, signal, ratio, "Link has shifted");
                }
            }
        }
    }

    pub(super) fn forecast(&self, link: &ForecastLink, horizon: Duration, now: Now) -> Option<RateForecast> {
        let prediction = self.links.predict(link, horizon.as_secs_f64(), now)?;
        let decision = self.links.decide(&prediction);
        let source = decision.unwrap_or(Source::Heuristic);
        let Forecast { median, low, high } = prediction.select(source);
        Some(RateForecast {
            bytes_per_s: median.round() as u64,
            low_bytes_per_s: low as u64,
            high_bytes_per_s: high.ceil() as u64,
            confidence: self.config.confidence_level.0,
            horizon_seconds: horizon.as_secs(),
            lower_bound: prediction.evidence == Evidence::LowerBound,
            age_seconds: prediction.age_s as u64,
            source: source.name().to_owned(),
            model: self.model_id.clone().filter(|_| source == Source::Model),
            fallback: decision.err().map(|reason| reason.name().to_owned()),
        })
    }

    pub(super) fn stats(&self, now: Now) -> PredictionStats {
        let scores = |source| {
            let Summary { accuracy, skill, coverage, outcomes } = self.scores.summary(source)?;
            Some(ForecastScores { accuracy, skill, coverage, forecasts: outcomes as u64 })
        };
        let link = |(link, history): (&ForecastLink, &LinkHistory)| LinkForecast {
            name: link.to_string(),
            measured_bytes_per_s: self.busy.get(link).map(|busy| busy.wire.mean() as u64),
            bins: history.trace_bins() as u64,
            forecast: self.forecast(link, self.config.prediction_horizon, now),
        };
        PredictionStats {
            schema: PredictionStats::SCHEMA,
            source: self.links.source.name().to_owned(),
            model: self.model_id.clone(),
            datacenter_predictions: self.datacenter_predictions,
            internet_predictions: self.internet_predictions,
            drifts: self.drifts,
            heuristic_scores: scores(Source::Heuristic),
            model_scores: self.model_id.as_ref().and_then(|_| scores(Source::Model)),
            etas_scored: self.etas.scored,
            etas_covered: self.etas.covered,
            links: self.links.histories.iter().map(link).collect(),
        }
    }

    pub(super) fn traces(&self) -> Vec<Trace> {
        let measured = || self.links.histories.iter().filter(|(_, history)| history.trace_bins() >= 2);
        let bins_max = EXPORT_BINS_MAX / measured().count().max(1);
        measured().map(|(link, history)| history.trace(link, bins_max)).collect()
    }

    pub(super) fn history(&self, link: &ForecastLink) -> Option<&LinkHistory> {
        self.links.histories.get(link)
    }
}

impl Links {
    fn predict(&self, link: &ForecastLink, horizon_s: f64, now: Now) -> Option<Prediction> {
        let history = self.histories.get(link)?;
        let prediction = history.series.forecast(seconds(now), horizon_s)?;
        Some(if history.is_overrun {
            Prediction { learned: Err(Fallback::Overrun), ..prediction }
        } else {
            prediction
        })
    }

    /// The chosen forecast, unless it is only a lower bound.
    fn capacity(&self, link: &ForecastLink, horizon_s: f64, now: Now) -> Option<Forecast> {
        let prediction = self.predict(link, horizon_s, now)?;
        (prediction.evidence == Evidence::Capacity).then(|| prediction.select(self.source))
    }

    fn decide(&self, prediction: &Prediction) -> Result<Source, Fallback> {
        match self.source {
            Source::Heuristic => Ok(Source::Heuristic),
            Source::Model => prediction.learned.map(|_| Source::Model),
        }
    }
}

fn seconds(now: Now) -> f64 {
    now.unix_ms as f64 / 1000.0
}

/// If a link's update takes longer than this, the heuristic forecasts that link until its next bin.
const UPDATE_TIME_MAX: Duration = Duration::from_millis(100);
/// This keeps a response with all traces below the client's limit of 64 MiB.
const EXPORT_BINS_MAX: usize = 1_000_000;
