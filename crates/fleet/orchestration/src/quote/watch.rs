//! Watches one running order. It corrects the outlook with the receivers' measured progress, which also reflects limits
//! that no forecast knows, such as a slow disk, and decides whether the promise is at risk.
use std::collections::BTreeMap;
use std::fmt;

use dwcp_inference::predictor::{self, Backlog, RecentRate};

use super::{Eta, Outlook, Span};
use crate::calendar::Demand;

/// The recent progress of one order.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// When the progress was last sampled.
    sampled_ms: Option<u64>,
    receivers: BTreeMap<String, Progress>,
    /// The sum over the receivers.
    all: Progress,
    /// When the samples began, and when they last showed progress.
    started_ms: u64,
    progressed_ms: u64,
    /// When the order last had to share a link.
    contended_ms: u64,
    risk: Option<Risk>,
    /// Since when the outlook has contradicted `risk`.
    contradicted_ms: Option<u64>,
}

#[derive(Debug, Clone, Default)]
struct Progress {
    bytes_left: Option<f64>,
    rate: RecentRate,
}

/// The reason why a promise is at risk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Risk {
    /// The order is paused.
    Paused,
    /// A participant that the order needs does not respond.
    Silent(String),
    /// No receiver makes progress.
    Stalled,
    /// The deadline is before the late end of the interval.
    Slow,
    /// The deadline has passed.
    Overdue,
}

impl Watch {
    /// Takes the outlook from the forecasts and returns the corrected one. `is_silent` reports whether a member has
    /// stopped responding.
    pub fn update(
        &mut self,
        now_ms: u64,
        demand: &Demand,
        mut outlook: Outlook,
        is_silent: impl Fn(&str) -> bool,
    ) -> Outlook {
        self.record(now_ms, demand);
        if outlook.is_contended {
            self.contended_ms = now_ms;
        }
        // An order that waited for others, or has only just begun, may yet become faster.
        let undisturbed_ms = now_ms.saturating_sub(self.contended_ms.max(self.started_ms));
        self.correct(now_ms, undisturbed_ms >= SETTLING_MS, &mut outlook);
        let is_stalled = undisturbed_ms.min(now_ms.saturating_sub(self.progressed_ms)) >= STALL_MS
            && demand.bytes_left.values().any(|&bytes| bytes > 0);
        let risk = demand.deadline_ms.filter(|_| demand.is_promised).and_then(|deadline_ms| {
            let open = demand.bytes_left.iter().filter(|(_, bytes)| **bytes > 0).map(|(name, _)| name);
            let needs_source = demand.bytes_left.values().all(|&bytes| bytes > 0)
                && demand.sources.iter().all(|it| is_silent(it));
            let mut needed = open.chain(demand.sources.iter().filter(|_| needs_source));
            match needed.find(|name| is_silent(name)) {
                _ if now_ms > deadline_ms => Some(Risk::Overdue),
                _ if demand.is_paused => Some(Risk::Paused),
                Some(name) => Some(Risk::Silent(name.clone())),
                None if is_stalled => Some(Risk::Stalled),
                None => outlook.eta.filter(|eta| eta.high_ms > deadline_ms).map(|_| Risk::Slow),
            }
        });
        outlook.risk = self.settle(now_ms, risk);
        outlook
    }

    fn record(&mut self, now_ms: u64, demand: &Demand) {
        let last_ms = self.sampled_ms.filter(|&last_ms| last_ms <= now_ms && !demand.is_paused);
        if last_ms.is_none() {
            self.receivers.clear();
            self.all = Progress::default();
            self.started_ms = now_ms;
            self.progressed_ms = now_ms;
        }
        // A request may ask for the outlook between two rounds.
        if last_ms.is_some_and(|last_ms| now_ms - last_ms < SAMPLE_MIN_MS) {
            return;
        }
        let elapsed_s = last_ms.map_or(0.0, |last_ms| (now_ms - last_ms) as f64 / 1000.0);
        self.sampled_ms = Some(now_ms);
        self.receivers.retain(|name, _| demand.bytes_left.get(name).is_some_and(|&bytes| bytes > 0));
        for (name, &bytes_left) in demand.bytes_left.iter().filter(|(_, bytes)| **bytes > 0) {
            self.receivers.entry(name.clone()).or_default().record(bytes_left as f64, elapsed_s);
        }
        let all_left = demand.bytes_left.values().map(|&bytes| bytes as f64).sum();
        if self.all.bytes_left.is_some_and(|before| all_left < before) {
            self.progressed_ms = now_ms;
        }
        self.all.record(all_left, elapsed_s);
    }

    /// Replaces the ETAs from the forecasts with measured ones, if those contradict them or are more precise.
    fn correct(&self, now_ms: u64, is_settled: bool, outlook: &mut Outlook) {
        let now_ms = self.sampled_ms.unwrap_or(now_ms);
        let width = |eta: Eta| eta.high_ms - eta.low_ms;
        let choose = |forecast: Option<Eta>, measured: Option<Eta>| match (forecast, measured) {
            (Some(forecast), Some(measured)) => {
                let is_faster = measured.expected_ms < forecast.low_ms;
                let is_better = measured.expected_ms > forecast.high_ms || width(measured) < width(forecast);
                Some(if is_faster || is_settled && is_better { measured } else { forecast })
            }
            _ => forecast.or(measured),
        };
        for (name, progress) in &self.receivers {
            let eta = choose(outlook.receivers.get(name).copied(), progress.eta(now_ms));
            outlook.receivers.extend(eta.map(|eta| (name.clone(), eta)));
        }
        // Receivers that wait for their turn have no rate, but count in the total.
        let all = choose(outlook.eta, self.all.eta(now_ms)).filter(|eta| Some(*eta) != outlook.eta);
        let etas = outlook.receivers.values().copied().chain(all);
        outlook.eta = etas.max_by_key(|eta| eta.expected_ms).or(outlook.eta);
    }

    /// A risk is reported almost immediately, but withdrawn only after a while, so that the alert does not flap.
    fn settle(&mut self, now_ms: u64, risk: Option<Risk>) -> Option<Risk> {
        let since_ms = *self.contradicted_ms.get_or_insert(now_ms);
        let delay_ms = if risk.is_some() { RAISE_MS } else { CLEAR_MS };
        if risk.is_some() == self.risk.is_some() || now_ms.abs_diff(since_ms) >= delay_ms {
            (self.risk, self.contradicted_ms) = (risk, None);
        }
        self.risk.clone()
    }
}

impl Progress {
    fn record(&mut self, bytes_left: f64, elapsed_s: f64) {
        let Some(before) = self.bytes_left.replace(bytes_left) else { return };
        let rate = (before - bytes_left).max(0.0) / elapsed_s;
        // The time before the first byte is not part of the rate.
        if rate > 0.0 || self.rate.samples() > 0 {
            self.rate.push(rate);
        }
    }

    fn eta(&self, now_ms: u64) -> Option<Eta> {
        let forecast = |horizon_s| {
            self.rate.forecast_over(horizon_s, 0.95).filter(|_| self.rate.samples() >= SAMPLES_MIN)
        };
        let eta = predictor::Eta::new(Backlog { bytes: self.bytes_left?, error: 0.0 }, forecast)?;
        Some(
            Span { low_s: (eta.low_s - GOSSIP_DELAY_S).max(0.0), median_s: eta.median_s, high_s: eta.high_s }
                .eta(now_ms),
        )
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Paused => formatter.write_str("the order is paused"),
            Self::Silent(name) => write!(formatter, "{name} is unreachable"),
            Self::Stalled => formatter.write_str("no receiver is making progress"),
            Self::Slow => formatter.write_str("the order may end after its deadline"),
            Self::Overdue => formatter.write_str("the deadline has passed"),
        }
    }
}

const SAMPLE_MIN_MS: u64 = 900;
const SAMPLES_MIN: u32 = 3;
/// Progress may be this old when it arrives.
const GOSSIP_DELAY_S: f64 = 1.0;
const SETTLING_MS: u64 = 15_000;
const STALL_MS: u64 = 30_000;
const RAISE_MS: u64 = 2000;
const CLEAR_MS: u64 = 10_000;
