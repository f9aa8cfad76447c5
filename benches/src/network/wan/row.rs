//! One table row: a tool's results as fractions of the link rate.
use dwcp_wan::Snapshot;
use serde_json::{Value, json};

use dwcp_benches::emulated_link::{LinkCounters, LinkProfile};

/// A tool's raw results.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// Payload bytes received, and seconds since the start.
    pub(crate) all: (u64, f64),
    /// The same, excluding the startup phase.
    pub(crate) settled: Option<(u64, f64)>,
    /// When the rate reached 90 % of its final value.
    pub(crate) ramp_up_s: Option<f64>,
    pub(crate) counted: LinkCounters,
}

#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) label: String,
    seconds: f64,
    pub(crate) share: f64,
    /// Fraction of the link rate after the first two seconds.
    share_settled: Option<f64>,
    /// The same, as a fraction of the maximum TCP goodput.
    of_possible: Option<f64>,
    ramp_up_s: Option<f64>,
    /// Whether the ramp-up time met DWCP's target.
    pub(crate) is_ramp_up_on_target: Option<bool>,
    resent: f64,
    queue_mean_ms: f64,
    queue_p95_ms: f64,
    idle: f64,
    relay_cpu: f64,
    pub(crate) void: Option<String>,
}

impl Row {
    pub(crate) fn new(label: String, link: &LinkProfile, outcome: Outcome, link_total: &Snapshot) -> Self {
        let share = |(bytes, seconds): (u64, f64)| bytes as f64 * 8.0 / seconds / link.rate_bits_per_s as f64;
        let settled = &outcome.counted.settled;
        let share_settled = outcome.settled.map(share);
        let ms = |time_ns: u64| time_ns as f64 / 1e6;
        // The time that the bottleneck spent transmitting.
        let busy_ns = settled.bytes as f64 * 8e9 / link.rate_bits_per_s as f64;
        Self {
            label,
            seconds: outcome.all.1,
            share: share(outcome.all),
            share_settled,
            of_possible: share_settled.map(|share| share / (PAYLOAD_SHARE * (1.0 - link.loss))),
            ramp_up_s: outcome.ramp_up_s,
            is_ramp_up_on_target: outcome.ramp_up_s.map(|at_s| at_s <= 10.0 * link.rtt_s() + 2.0),
            resent: outcome.counted.resent,
            queue_mean_ms: ms(settled.queue.mean_ns()),
            queue_p95_ms: ms(settled.queue.quantile_ns(0.95)),
            idle: settled.idle_ns as f64 / (settled.idle_ns as f64 + busy_ns).max(1.0),
            relay_cpu: link_total.cpu_ns as f64 / link_total.at_ns.max(1) as f64,
            void: link_total.void(),
        }
    }

    pub(crate) fn print(&self) {
        let optional = |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.2}"));
        println!(
            "{:<52} {:>7.2} {:>6.2} {:>7} {:>8} {:>9} {:>6.1}% {:>8.1} {:>8.1} {:>5.2} {}",
            self.label,
            self.seconds,
            self.share,
            optional(self.share_settled),
            optional(self.of_possible),
            optional(self.ramp_up_s),
            self.resent * 100.0,
            self.queue_mean_ms,
            self.queue_p95_ms,
            self.idle,
            self.void.as_deref().unwrap_or_default()
        );
    }

    pub(crate) fn json(&self) -> Value {
        let rounded = |value: f64| (value * 1e4).round() / 1e4;
        json!({
            "label": self.label, "seconds": rounded(self.seconds), "share": rounded(self.share),
            "share_settled": self.share_settled.map(rounded), "of_possible": self.of_possible.map(rounded),
            "risen_s": self.ramp_up_s.map(rounded), "resent": rounded(self.resent),
            "queue_mean_ms": rounded(self.queue_mean_ms), "queue_p95_ms": rounded(self.queue_p95_ms),
            "idle": rounded(self.idle), "relay_cpu": rounded(self.relay_cpu), "void": self.void,
        })
    }
}

pub(crate) fn print_header() {
    println!(
        "{:<52} {:>7} {:>6} {:>7} {:>8} {:>9} {:>7} {:>8} {:>8} {:>5}",
        "", "seconds", "share", "from 2s", "possible", "90% after", "resent", "queue ms", "p95 ms", "idle"
    );
}

/// Payload of TCP with time stamps in an IP packet of 1500 bytes.
const PAYLOAD_SHARE: f64 = 1_448.0 / 1_500.0;
