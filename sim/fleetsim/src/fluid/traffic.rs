//! Measures a part's traffic with each of its partners, as the dataplane does for its reports.
use std::collections::BTreeMap;

use dwcp_member::swarm::PartnerStatus;
use dwcp_swarm::Member;

/// The traffic of one part.
#[derive(Default)]
pub(super) struct Traffic(BTreeMap<Member, Partner>);

#[derive(Default)]
struct Partner {
    sent: Counter,
    received: Counter,
}

/// A byte count and the EWMA of its rate.
#[derive(Default)]
struct Counter {
    bytes: f64,
    measured_bytes: f64,
    bytes_per_s: f64,
}

impl Traffic {
    pub(super) fn count_sent(&mut self, to: Member, bytes: f64) {
        self.0.entry(to).or_default().sent.bytes += bytes;
    }

    pub(super) fn count_received(&mut self, from: Member, bytes: f64) {
        self.0.entry(from).or_default().received.bytes += bytes;
    }

    /// Updates the rates at the end of a period.
    pub(super) fn measure(&mut self, period_ms: u64) {
        for counter in self.0.values_mut().flat_map(|partner| [&mut partner.sent, &mut partner.received]) {
            let bytes = counter.bytes - std::mem::replace(&mut counter.measured_bytes, counter.bytes);
            counter.bytes_per_s = f64::midpoint(counter.bytes_per_s, bytes * 1000.0 / period_ms as f64);
        }
    }

    /// The members that have exchanged data with the part.
    pub(super) fn partners(&self, rtt_ms: u64, is_connected: impl Fn(Member) -> bool) -> Vec<PartnerStatus> {
        let status = |(member, partner): (&Member, &Partner)| PartnerStatus {
            name: format!("n{member}"),
            is_connected: is_connected(*member),
            sent_bytes: partner.sent.bytes as u64,
            received_bytes: partner.received.bytes as u64,
            send_bytes_per_s: partner.sent.bytes_per_s as u64,
            receive_bytes_per_s: partner.received.bytes_per_s as u64,
            rtt_us: (rtt_ms * 1000) as u32,
            is_banned: false,
        };
        self.0.iter().map(status).collect()
    }
}
