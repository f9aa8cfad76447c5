//! Inputs and outputs of the rate controller.
use crate::io::Time;

/// Measurements of all lanes to a peer since the previous sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathSample {
    /// Length of the sample interval, in nanoseconds.
    pub interval_ns: Time,
    /// Bytes that the peer's kernel acknowledged.
    pub delivered_bytes: u64,
    /// Bytes that the kernel sent.
    pub sent_bytes: u64,
    /// The part of `sent_bytes` that was retransmitted.
    pub resent_bytes: u64,
    /// Bytes that are neither acknowledged nor known to be lost, at the end of the interval.
    pub in_flight_bytes: u64,
    /// The largest maximum segment size (MSS) of the lanes; 0 if unknown.
    pub segment_bytes: u32,
    /// Lanes that had data to send.
    pub busy_lanes: u16,
    /// Smoothed RTT of the busy lanes, in nanoseconds.
    pub rtt_ns: Time,
    /// Minimum RTT of any lane, in nanoseconds.
    pub rtt_min_ns: Time,
    /// Whether the sender was backlogged throughout the interval.
    pub demand: Demand,
}

/// Whether the path or the sender was the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// Backlogged: there was always more data to send.
    Backlogged,
    /// App-limited: the sender could not keep most of the lanes supplied with data.
    AppLimited,
}

/// The class of a network path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathMode {
    /// Low RTT: the kernel's congestion control runs without pacing.
    Datacenter,
    /// High RTT: the lanes are paced at a common rate.
    Internet,
}

/// The controller's current decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateDecision {
    /// Total pacing rate of all lanes in bytes per second, or `None` for no pacing.
    pub rate_bytes_per_s: Option<u64>,
    /// The estimate of the path's rate in bytes per second, once startup has found it. It is steadier than the pacing
    /// rate.
    pub capacity_bytes_per_s: Option<u64>,
    /// The number of lanes that fills a paced path, or `None` if the path is not paced.
    pub lanes: Option<u16>,
    /// The number of a short path's lanes that should carry data, or `None` for all of them.
    pub unpaced_lanes: Option<u16>,
    /// The class of the path.
    pub mode: PathMode,
    /// The best congestion control for the lanes, if the choice is automatic.
    pub congestion: Congestion,
}

/// Congestion control of a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Congestion {
    /// Sustains its rate under loss, but overflows buffers, and pauses every ten seconds to measure the minimum RTT
    /// (draft-cardwell-iccrg-bbr-congestion-control-00, ProbeRTT).
    Bbr,
    /// RFC 9438. On a loss-free path, only the pacing rate limits it.
    Cubic,
}

/// The operator's settings for a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathConfig {
    /// A forced path class, or `None` to classify the path by its RTT.
    pub mode: Option<PathMode>,
    /// Minimum lane count on a long path, unless its bandwidth is too low for that many.
    pub lanes_min: u16,
    /// Maximum lane count on a long path.
    pub lanes_max: u16,
    /// The factor by which a trial raises the lane count if lanes are the limit, in thousandths.
    pub scaling_thousandths: u16,
}

impl Default for PathConfig {
    fn default() -> Self {
        Self { mode: None, lanes_min: 16, lanes_max: 256, scaling_thousandths: 1500 }
    }
}

/// The reason for the last rate change, for the log and for `dwcp path`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// Nothing has been measured yet.
    Unknown,
    /// The path has a low RTT.
    Short,
    /// Startup has not found the capacity yet.
    Startup,
    /// A queue had built up.
    Queue,
    /// Loss exceeded the usual rate of this path.
    Loss,
    /// The path had headroom.
    Headroom,
    /// The sender was app-limited.
    AppLimited,
}
