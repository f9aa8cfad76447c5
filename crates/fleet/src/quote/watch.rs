//! Watches one running order. It corrects the outlook with the receivers' measured progress, which also reflects limits
//! that no forecast knows, such as a slow disk, and decides whether the promise is at risk.
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use super::{Eta, Outlook, Span};
use crate::calendar::Demand;

/// The recent progress of one order.
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// From the oldest.
    samples: VecDeque<Sample>,
    /// When the order last had to share a link.
    contended_ms: u64,
    risk: Option<Risk>,
    /// Since when the outlook has contradicted `risk`.
    contradicted_ms: Option<u64>,
}

#[derive(Debug, Clone)]
struct Sample {
    at_ms: u64,
    bytes_left: BTreeMap<String, u64>,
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
        let is_stalled = self.correct(now_ms, demand, &mut outlook);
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
        if demand.is_paused || self.samples.back().is_some_and(|last| last.at_ms > now_ms) {
            self.samples.clear();
        }
        while self.samples.get(1).is_some_and(|next| next.at_ms + WINDOW_MS <= now_ms) {
            self.samples.pop_front();
        }
        if self.samples.back().is_none_or(|last| last.at_ms + SAMPLE_INTERVAL_MS <= now_ms) {
            self.samples.push_back(Sample { at_ms: now_ms, bytes_left: demand.bytes_left.clone() });
        }
    }

    /// Replaces the ETAs that the measured progress contradicts. Returns whether the order is stalled.
    fn correct(&self, now_ms: u64, demand: &Demand, outlook: &mut Outlook) -> bool {
        let Some(first) = self.samples.front().filter(|first| first.at_ms + SAMPLE_INTERVAL_MS <= now_ms)
        else {
            return false;
        };
        let elapsed_ms = now_ms - first.at_ms;
        // An order that waited for others, or has only just begun, may yet become faster.
        let may_speed_up = self.contended_ms >= first.at_ms || elapsed_ms < WINDOW_MS / 2;
        let measured = |left: f64, done: f64| {
            let median_s = left / done * elapsed_ms as f64 / 1000.0;
            let span =
                Span { low_s: median_s / MEASURED_SPREAD, median_s, high_s: median_s * MEASURED_SPREAD };
            (done > 0.0).then(|| span.eta(now_ms))
        };
        let choose = |forecast: Option<Eta>, measured: Option<Eta>| match (forecast, measured) {
            (Some(forecast), Some(measured)) => {
                let is_faster = measured.expected_ms < forecast.low_ms;
                let is_slower = measured.expected_ms > forecast.high_ms && !may_speed_up;
                Some(if is_faster || is_slower { measured } else { forecast })
            }
            _ => forecast.or(measured),
        };
        let (mut all_left, mut all_done, mut last) = (0.0, 0.0, None);
        for (name, &left) in &demand.bytes_left {
            let done = first.bytes_left.get(name).map_or(0, |before| before.saturating_sub(left)) as f64;
            (all_left, all_done) = (all_left + left as f64, all_done + done);
            let forecast = outlook.receivers.get(name).copied();
            if let Some(eta) = choose(forecast, measured(left as f64, done)).filter(|_| left > 0) {
                outlook.receivers.insert(name.clone(), eta);
                last = last.into_iter().chain([eta]).max_by_key(|eta: &Eta| eta.expected_ms);
            }
        }
        // Receivers that wait for their turn have no rate, but count in the total.
        let all = choose(outlook.eta, measured(all_left, all_done)).filter(|eta| Some(*eta) != outlook.eta);
        outlook.eta = last.into_iter().chain(all).max_by_key(|eta| eta.expected_ms).or(outlook.eta);
        all_left > 0.0 && all_done == 0.0 && !may_speed_up && elapsed_ms >= WINDOW_MS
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

/// Progress is measured over this time.
const WINDOW_MS: u64 = 30_000;
const SAMPLE_INTERVAL_MS: u64 = 5000;
/// The interval of an ETA that rests on measured progress, as a factor.
const MEASURED_SPREAD: f64 = 1.3;
const RAISE_MS: u64 = 2000;
const CLEAR_MS: u64 = 10_000;
