//! The results of rate control for a path: pacing decisions for workers, and events for control.
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{PathDecision, PathStats};
use dwcp_engine::{Congestion, PathMode, Reason};

use super::bottleneck::{self, Evidence};
use super::flow::FlowId;

/// The settings that a worker applies to its lanes on a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PacingDecision {
    /// The rates of the path's flows.
    pub(super) flows: Vec<FlowRates>,
    /// The controller's rate for all lanes, once startup has ended.
    pub steady_bytes_per_s: Option<u64>,
    /// The controller's rate, divided equally among the busy lanes. It applies to the stripe lanes of tunnels.
    pub stripe_bytes_per_s: Option<u64>,
    /// The target number of lanes; `None` means as configured.
    pub lanes: Option<u16>,
    /// The number of lanes that should carry data on a short path; `None` means all.
    pub unpaced_lanes: Option<u16>,
    /// The congestion control algorithm for the path.
    pub congestion: Congestion,
    /// Whether the RTT is longer than on a LAN.
    pub is_long: bool,
    /// The highest recent delivery rate, or the pacing rate.
    pub peak_bytes_per_s: Option<u64>,
    /// The bottleneck rate, if it was found by saturating the path.
    pub bottleneck_bytes_per_s: Option<u64>,
    /// The bandwidth-delay product in bytes. Until it is known, one piece per lane.
    pub window_bytes: u64,
    /// When to measure next, in nanoseconds from now.
    pub interval_ns: u64,
    /// A status update for control, if one is due.
    pub status: Option<PathStatus>,
    /// A changed decision, if there is one.
    pub change: Option<PathChange>,
}

impl PacingDecision {
    /// The rates of a flow. One that was not reported is not paced.
    #[must_use]
    pub fn flow(&self, id: FlowId) -> FlowRates {
        self.flows.iter().copied().find(|flow| flow.id == id).unwrap_or_default()
    }
}

/// A flow's share of a path.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct FlowRates {
    pub(super) id: FlowId,
    /// Rates of TCP lanes.
    pub tcp: Rates,
    /// Rates of RDMA lanes, which do not follow the rate controller.
    pub rdma: Rates,
    /// The rate of all its lanes, if a limit or another flow keeps it below the path's.
    pub bytes_per_s: Option<u64>,
    /// Whether that rate is set by the part's own cap.
    pub is_capped: bool,
}

/// Per-lane pacing rates in bytes per second; `None` means unpaced.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Rates {
    /// For a lane that recently had data to send.
    pub(super) sharing: Option<u64>,
    /// The initial rate of an idle lane.
    pub(super) idle: Option<u64>,
}

impl Rates {
    /// The rate of a recently active lane if `shares`, otherwise of an idle one.
    #[must_use]
    pub fn of(&self, shares: bool) -> Option<u64> {
        if shares { self.sharing } else { self.idle }
    }
}

/// A decision that applies to all lanes of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathChange {
    pub(super) mode: PathMode,
    pub(super) active: u16,
    pub(super) target: Option<u16>,
    pub(super) reason: Reason,
    pub(super) congestion: Congestion,
    pub(super) rtt_min_us: u32,
    /// The bottleneck rate reported to control, in bytes per second; 0 if unknown.
    pub(super) rate: u64,
}

impl PathChange {
    /// Converts to an event. `congestion` is the kernel's name of the algorithm in use, or empty if it is fixed by
    /// configuration. An algorithm that the kernel refused is not reported.
    #[must_use]
    pub fn event<'a>(&self, peer: &'a [u8], congestion: &str) -> PathDecision<'a> {
        PathDecision {
            peer,
            internet: self.mode == PathMode::Internet,
            congestion: match (self.congestion, congestion) {
                (Congestion::Bbr, "bbr") => 1,
                (Congestion::Cubic, "cubic") => 2,
                _ => 0,
            },
            active: self.active,
            target: self.target.unwrap_or(0),
            limit: bottleneck::limit(self.reason),
            rtt_min_us: self.rtt_min_us,
            rate_bytes_per_s: self.rate,
        }
    }
}

/// The bottleneck rate last reported to control, and when.
#[derive(Debug)]
pub(super) struct ReportedRate {
    bytes_per_s: u64,
    since: Instant,
}

impl ReportedRate {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes_per_s: 0, since: now }
    }

    pub(super) fn bytes_per_s(&self) -> u64 {
        self.bytes_per_s
    }

    /// Whether to report `found` (0 if unknown) as the new rate. Small fluctuations are not reported.
    pub(super) fn update(&mut self, found: u64, now: Instant) -> bool {
        let has_changed = found.abs_diff(self.bytes_per_s) > self.bytes_per_s / 4;
        // A radio link fluctuates constantly and must not crowd out other events.
        let is_due = self.bytes_per_s == 0 || now.saturating_duration_since(self.since) >= RATE_INTERVAL;
        let should_report = has_changed && is_due;
        if should_report {
            *self = Self { bytes_per_s: found, since: now };
        }
        should_report
    }
}

/// A path's status, as reported to control.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathStatus {
    pub(super) mode: PathMode,
    pub(super) evidence: Evidence,
    pub(super) rtt_us: u32,
    pub(super) rtt_min_us: u32,
    pub(super) busy: u16,
    pub(super) transitions: u32,
    pub(super) others: OtherPaths,
}

/// The sums over a peer's other paths. A path without a pacing rate or a limit counts with its delivery rate.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct OtherPaths {
    delivered: u64,
    pacing_rate: u64,
    configured: u64,
    busy: u16,
}

impl OtherPaths {
    pub(super) fn add(&mut self, status: &PathStatus) {
        let Evidence { delivered, pacing_rate, configured, .. } = status.evidence;
        self.delivered += delivered;
        self.pacing_rate += pacing_rate.unwrap_or(delivered);
        self.configured += configured.unwrap_or(delivered).min(pacing_rate.unwrap_or(u64::MAX));
        self.busy += status.busy;
    }
}

impl PathStatus {
    /// Converts to an event. `congestion` is the kernel's name of the algorithm in use.
    #[must_use]
    pub fn to_event<'a>(&self, peer: &'a [u8], congestion: &'a [u8]) -> PathStats<'a> {
        PathStats {
            peer,
            internet: self.mode == PathMode::Internet,
            limit: self.evidence.limit(congestion),
            rtt_us: self.rtt_us,
            rtt_min_us: self.rtt_min_us,
            resent_millionths: self.evidence.resent_millionths,
            delivered_bytes_per_s: self.evidence.delivered + self.others.delivered,
            pacing_bytes_per_s: self.evidence.pacing_rate.map_or(0, |rate| rate + self.others.pacing_rate),
            // Only the worker knows this.
            is_paced_by_ebpf: false,
            busy: self.busy + self.others.busy,
            transitions: self.transitions,
            configured_bytes_per_s: self.evidence.configured.map_or(0, |rate| rate + self.others.configured),
            congestion,
        }
    }
}

/// Minimum time between rate reports for one path.
const RATE_INTERVAL: Duration = Duration::from_secs(60);
