//! What a member publishes about its links. Reports come from other members, so readers accept any values.
use dwcp_scheduler::FLOOR_SHARE;
use serde::{Deserialize, Serialize};

/// A member's view of its site's connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The sending direction.
    pub uplink: AccessLink,
    /// The receiving direction.
    pub downlink: AccessLink,
    /// Whether the member passes pieces on.
    pub forwards: bool,
    /// The member's plain transfers that have a promised deadline, at most [`TRANSFERS_MAX`].
    pub transfers: Vec<PromisedTransfer>,
    /// The same for the transfers that the member receives, at most [`INCOMING_MAX`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incoming: Vec<PromisedTransfer>,
}

/// One direction of a site's connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessLink {
    /// The capacity before any limit; `None` if the link has never carried data.
    pub forecast: Option<Forecast>,
    /// The configured limits from now on, at most [`LIMITS_MAX`]. The last one never ends.
    pub limits: Vec<Limit>,
    /// The rate by which partners are chosen. It follows only large changes, so that plans are stable.
    pub planning_bytes_per_s: Option<u64>,
    /// The share of the capacity that was used in about the last hour, in per cent.
    pub busy_percent: u8,
    /// Whether a quote should probe the link first.
    pub needs_probe: bool,
}

/// A link's mean goodput in bytes per second, with a 95 % interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forecast {
    /// The rate on which promises are based.
    pub low: u64,
    /// The expected rate.
    pub median: u64,
    /// The upper end of the interval.
    pub high: u64,
    /// The link was never full, so it may be much faster.
    pub is_lower_bound: bool,
}

/// A configured limit, which holds until the next one begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// The start in Unix seconds.
    #[serde(rename = "t")]
    pub from_s: u64,
    /// `None` means unlimited.
    #[serde(rename = "r")]
    pub bytes_per_s: Option<u64>,
}

/// The uplink that a member has promised to a `dwcp send --by`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromisedTransfer {
    /// The bytes that remain to be sent.
    #[serde(rename = "b")]
    pub bytes_left: u64,
    /// The deadline in Unix milliseconds.
    #[serde(rename = "t")]
    pub deadline_ms: u64,
}

/// The most limits in one direction of a report.
pub const LIMITS_MAX: usize = 16;
/// The most transfers in a report.
pub const TRANSFERS_MAX: usize = 8;
/// The most incoming transfers in a report. More would not fit into a fact, which is limited to 2 KiB.
pub const INCOMING_MAX: usize = 4;

impl Limit {
    /// Merges samples of a schedule, which are in the order of time, into at most [`LIMITS_MAX`] limits. The last limit
    /// is the lowest of the samples that follow it, so the result never allows more than the schedule.
    pub fn merge(samples: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut limits: Vec<Self> = Vec::new();
        for sample in samples {
            let is_full = limits.len() == LIMITS_MAX;
            match limits.last_mut() {
                Some(last) if is_full => {
                    last.bytes_per_s = last.bytes_per_s.into_iter().chain(sample.bytes_per_s).min();
                }
                Some(last) if last.bytes_per_s == sample.bytes_per_s => {}
                None if sample.bytes_per_s.is_none() => {}
                Some(_) | None => limits.push(sample),
            }
        }
        limits
    }
}

impl PromisedTransfer {
    /// Reduces `transfers` to `count_max`, which is positive. The latest ones are merged under the earliest of their
    /// deadlines, so the result never reserves too little.
    pub fn merge(mut transfers: Vec<Self>, count_max: usize) -> Vec<Self> {
        transfers.sort_by_key(|transfer| transfer.deadline_ms);
        for later in transfers.split_off(transfers.len().min(count_max)) {
            let last = &mut transfers[count_max - 1];
            last.bytes_left = last.bytes_left.saturating_add(later.bytes_left);
        }
        transfers
    }
}

impl AccessLink {
    /// Lowers the forecast by the rate of traffic that does not yield to promises. The floor remains, because orders
    /// still get a small part of a full link.
    pub fn subtract_cross_traffic(&mut self, bytes_per_s: u64) {
        let rest = |rate: u64| rate.saturating_sub(bytes_per_s).max((FLOOR_SHARE * rate as f64) as u64);
        if let Some(forecast) = &mut self.forecast {
            forecast.low = rest(forecast.low);
            forecast.median = rest(forecast.median);
        }
    }

    /// The lowest limit between two Unix times, or infinity. The limits must be in the order of time.
    pub fn lowest_limit(&self, from_s: f64, until_s: f64) -> f64 {
        let first = self.limits.partition_point(|limit| limit.from_s as f64 <= from_s).saturating_sub(1);
        let overlapping = self.limits[first..].iter().take_while(|limit| (limit.from_s as f64) < until_s);
        overlapping.filter_map(|limit| limit.bytes_per_s).min().map_or(f64::INFINITY, |rate| rate as f64)
    }
}
