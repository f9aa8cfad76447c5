//! Paces tunnel lanes to the configured rate limits, which they share with bulk traffic ([`crate::pacing`]). Called by
//! the tunnel thread between batches.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_sys::socket::{TcpStats, set_pacing_rate, tcp_stats};

use super::lane::Lane;
use super::peer::Peer;
use crate::network::peer::PeerName;
use crate::network::tcp_control::CongestionState;
use crate::shared::SharedState;

/// Tracks when the lanes were last measured.
pub(super) struct Pacer {
    since: Instant,
}

/// A lane's pacing state.
#[derive(Debug)]
pub(super) struct PacingState {
    arrived_bytes: u64,
    /// The lane's share of the configured limits, in bytes per second.
    rate_limit: Option<u64>,
    /// A stripe lane's share of the rate controller's rate.
    pub(super) controlled_rate: Option<u64>,
    /// The statistics that were last reported to the rate controller.
    pub(super) reported: Option<TcpStats>,
    pub(super) congestion: CongestionState,
}

impl PacingState {
    pub(super) fn new(now: Instant) -> Self {
        let congestion = CongestionState::new(now);
        Self { arrived_bytes: 0, rate_limit: None, controlled_rate: None, reported: None, congestion }
    }

    fn rate(&self) -> Option<u64> {
        self.rate_limit.into_iter().chain(self.controlled_rate).min()
    }
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now }
    }

    /// Measures the tunnels' rates and updates their pacing, about ten times a second if there is a limit.
    pub(super) fn update(&mut self, node: &SharedState, peers: &mut HashMap<PeerName, Peer>, now: Instant) {
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed < INTERVAL {
            return;
        }
        self.since = now;
        for peer in peers.values_mut() {
            let Some(path) = peer.path() else { continue };
            let limits = node.path_limits(path);
            if limits.has_rate_limit() {
                let (bytes, busy) = peer.lanes().map(measure).fold((0, 0), |(bytes, busy), lane| {
                    (bytes + lane.delivered_bytes, busy + u16::from(lane.is_busy))
                });
                let bytes_per_s = bytes * 1000 / elapsed.as_millis().max(1) as u64;
                let each = node.pacing().report_tunnels(path, bytes_per_s, busy, &limits, now);
                // All stripe lanes start to send together, so an idle one gets no more than its share either.
                let stripes = u64::from(peer.active_stripes().max(1));
                let each_stripe = each.map(|each| each.min(each * u64::from(busy.max(1)) / stripes).max(1));
                peer.lanes().for_each(|lane| limit(lane, if lane.is_stripe { each_stripe } else { each }));
            } else {
                peer.lanes().for_each(|lane| limit(lane, None));
            }
        }
    }
}

struct Measured {
    delivered_bytes: u64,
    is_busy: bool,
}

fn measure(lane: &mut Lane) -> Measured {
    // Ignore a dead socket here; the lane's next operation reports the error.
    let Ok(info) = tcp_stats(lane.stream()) else {
        return Measured { delivered_bytes: 0, is_busy: false };
    };
    let before = std::mem::replace(&mut lane.paced.arrived_bytes, info.arrived_bytes());
    Measured { delivered_bytes: info.arrived_bytes().saturating_sub(before), is_busy: info.unsent_bytes > 0 }
}

fn limit(lane: &mut Lane, rate_limit: Option<u64>) {
    change_rate(lane, |paced| paced.rate_limit = rate_limit);
}

/// Lets `change` update a lane's rates, and paces the lane to the lower one.
pub(super) fn change_rate(lane: &mut Lane, change: impl FnOnce(&mut PacingState)) {
    let before = lane.paced.rate();
    change(&mut lane.paced);
    if lane.paced.rate() != before
        && let Err(error) = set_pacing_rate(lane.stream(), lane.paced.rate())
    {
        tracing::warn!(%error, "cannot pace a tunnel lane");
    }
}

const INTERVAL: Duration = Duration::from_millis(100);
