//! The links that have a forecast, and the stored state of one link.
use std::collections::{BTreeSet, VecDeque};
use std::fmt::{self, Write};

use dwcp_api::{Direction, RateTrace};
use dwcp_inference::predictor::{Event, Model, Sample, Series, Settings};
use serde::{Deserialize, Serialize};

use crate::peers::usage::{PathUsage, PeerUsage};

/// One direction of the path to a peer, or of this site's own connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ForecastLink {
    Uplink,
    Downlink,
    ToPeer(String),
    FromPeer(String),
}

/// The measurements and the forecasting state of a link.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LinkHistory {
    pub(super) series: Series,
    pub(super) is_datacenter: bool,
    /// The measured bins, for export and retraining. It reaches further back than `prediction.history_window`.
    trace: VecDeque<TracePoint>,
    /// Whether the last update exceeded its time limit.
    #[serde(skip)]
    pub(super) is_overrun: bool,
    /// The names of the paths or uplinks that `series` describes; empty if they are unknown.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    paths: BTreeSet<String>,
    /// The series of other combinations of paths, the most recently used one first.
    #[serde(skip)]
    suspended: VecDeque<(BTreeSet<String>, Series)>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct TracePoint {
    /// The start of the bin in Unix time.
    #[serde(rename = "t")]
    time_s: f64,
    #[serde(rename = "r")]
    bytes_per_s: u64,
}

/// A link's bins, copied so that they can be formatted without a lock.
pub(super) struct Trace {
    name: String,
    points: Vec<TracePoint>,
}

/// The result of one tick of a link.
pub(super) struct Update {
    pub(super) events: Vec<Event>,
    /// Whether a measured bin was completed, and so a new forecast was made.
    pub(super) has_new_bin: bool,
}

impl ForecastLink {
    /// The path that a job's payload takes.
    pub(crate) fn of_job(direction: Direction, peer: &str) -> Self {
        match direction {
            Direction::Send => Self::ToPeer(peer.to_owned()),
            Direction::Fetch => Self::FromPeer(peer.to_owned()),
        }
    }

    /// The inverse of `to_string`.
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name.split_once('-') {
            Some(("to", peer)) => Some(Self::ToPeer(peer.to_owned())),
            Some(("from", peer)) => Some(Self::FromPeer(peer.to_owned())),
            None if name == "uplink" => Some(Self::Uplink),
            None if name == "downlink" => Some(Self::Downlink),
            Some(_) | None => None,
        }
    }

    pub(super) fn peer(&self) -> Option<&str> {
        match self {
            Self::ToPeer(peer) | Self::FromPeer(peer) => Some(peer),
            Self::Uplink | Self::Downlink => None,
        }
    }

    /// The site's link in the same direction.
    pub(crate) fn site(&self) -> Self {
        match self {
            Self::Uplink | Self::ToPeer(_) => Self::Uplink,
            Self::Downlink | Self::FromPeer(_) => Self::Downlink,
        }
    }
}

impl fmt::Display for ForecastLink {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uplink => formatter.write_str("uplink"),
            Self::Downlink => formatter.write_str("downlink"),
            Self::ToPeer(peer) => write!(formatter, "to-{peer}"),
            Self::FromPeer(peer) => write!(formatter, "from-{peer}"),
        }
    }
}

impl LinkHistory {
    pub(super) fn new() -> Self {
        let series = Series::new(Settings::default()).expect("the default settings are valid");
        Self {
            series,
            is_datacenter: false,
            trace: VecDeque::new(),
            is_overrun: false,
            paths: BTreeSet::new(),
            suspended: VecDeque::new(),
        }
    }

    /// Switches to the series of the paths that the link uses now, because measurements of other paths say nothing about
    /// them. Returns whether the series has changed.
    pub(super) fn follow_paths(&mut self, link: &ForecastLink, usage: &PathUsage) -> bool {
        let (paths, has_several) = match link.peer().map(|peer| usage.peers.get(peer)) {
            Some(Some(peer)) => (&peer.paths, peer.has_several),
            Some(None) => return false,
            None => (&usage.uplinks, true),
        };
        if paths.is_empty() || *paths == self.paths {
            return false;
        }
        let previous = std::mem::replace(&mut self.paths, paths.clone());
        let known = self.suspended.iter().position(|(other, _)| other == paths);
        // A peer's only path keeps its history if its address changes.
        let is_renamed = !has_several && previous.len() == 1 && known.is_none();
        if previous.is_empty() || is_renamed {
            return false;
        }
        let resumed = known.and_then(|at| self.suspended.remove(at));
        let series = resumed.map_or_else(|| Self::new().series, |(_, series)| series);
        self.suspended.push_front((previous, std::mem::replace(&mut self.series, series)));
        self.suspended.truncate(SUSPENDED_MAX);
        true
    }

    /// Starts a series that has no forecast from the capacities that the dataplane has measured on each path.
    pub(super) fn seed(&mut self, now_s: f64, usage: &PeerUsage, model: Option<&Model>) {
        if usage.capacity > 0.0 && self.series.forecast(now_s, 0.0).is_none() {
            let sample = if usage.is_lower_bound { Sample::LowerBound } else { Sample::Capacity };
            self.update(now_s, &[sample(usage.capacity)], model);
        }
    }

    /// Applies `prediction.*`. Returns whether the settings changed.
    pub(super) fn configure(&mut self, config: &dwcp_config::Prediction, model: Option<&Model>) -> bool {
        let settings = Settings {
            bin_s: config.update_interval.as_secs_f64(),
            history_s: config.history_window.as_secs_f64(),
            horizon_s: config.prediction_horizon.as_secs_f64(),
            confidence: config.confidence_level.0,
            sequence_length: config.sequence_length(self.is_datacenter).into(),
            ..Settings::default()
        };
        if settings == *self.series.settings() {
            return false;
        }
        // The configuration has narrower limits than a series, so its values are always accepted.
        let Ok(series) = self.series.with_settings(settings, model) else { return false };
        self.series = series;
        true
    }

    /// Completes the open bin if it is over, and adds `samples`.
    pub(super) fn update(&mut self, now_s: f64, samples: &[Sample], model: Option<&Model>) -> Update {
        let before = self.series.bins().next_back();
        let mut events = self.series.advance(now_s, model);
        for &sample in samples {
            events.extend(self.series.observe(now_s, sample, model));
        }
        let new_bin = self.series.bins().next_back().filter(|&bin| Some(bin) != before);
        if let Some(bin) = new_bin {
            let time_s = bin.number as f64 * self.series.settings().bin_s;
            self.trace.drain(..(self.trace.len() + 1).saturating_sub(TRACE_BINS_MAX));
            // A change of settings can complete a bin for the second time.
            self.trace.pop_back_if(|last| last.time_s == time_s);
            self.trace.push_back(TracePoint { time_s, bytes_per_s: bin.rate as u64 });
        }
        Update { events, has_new_bin: new_bin.is_some() }
    }

    pub(super) fn trace_bins(&self) -> usize {
        self.trace.len()
    }

    /// A copy of the last `bins_max` bins.
    pub(super) fn trace(&self, link: &ForecastLink, bins_max: usize) -> Trace {
        let points = self.trace.range(self.trace.len().saturating_sub(bins_max)..).copied().collect();
        Trace { name: link.to_string(), points }
    }
}

impl From<Trace> for RateTrace {
    fn from(trace: Trace) -> Self {
        let mut text = String::from("# seconds Mbit/s\n");
        for point in trace.points {
            let megabits = point.bytes_per_s as f64 * 8.0 / 1e6;
            writeln!(text, "{} {megabits}", point.time_s).expect("writing to a string cannot fail");
        }
        Self { name: trace.name, text }
    }
}

/// Enough for all combinations of two paths, and a standby.
const SUSPENDED_MAX: usize = 3;
/// With the default bins, this is 83 hours of a full link.
const TRACE_BINS_MAX: usize = 10_000;
