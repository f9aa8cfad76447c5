//! Paces tunnel lanes to the configured rate limits, which they share with bulk traffic ([`crate::pacing`]). Called by
//! the tunnel thread between batches.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dwcp_sys::socket::{set_pacing_rate, tcp_stats};

use super::lane::Lane;
use super::peer::Peer;
use crate::peer::PeerName;
use crate::runtime_config::RuntimeConfig;
use crate::shared::SharedState;

/// Tracks when the lanes were last measured.
pub(super) struct Pacer {
    since: Instant,
}

/// A lane's pacing state.
#[derive(Debug, Default)]
pub(super) struct PacingState {
    arrived_bytes: u64,
    rate_limit: Option<u64>,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now }
    }

    /// Measures the tunnels' rates and updates their pacing, about ten times a second if there is a limit.
    pub(super) fn update(
        &mut self,
        node: &SharedState,
        config: &RuntimeConfig,
        peers: &mut HashMap<PeerName, Peer>,
        now: Instant,
    ) {
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed < INTERVAL {
            return;
        }
        self.since = now;
        for (name, peer) in peers {
            let limits = config.path_limits(name);
            if limits.has_rate_limit() {
                let (bytes, busy) = peer.lanes().map(measure).fold((0, 0), |(bytes, busy), lane| {
                    (bytes + lane.delivered_bytes, busy + u16::from(lane.is_busy))
                });
                let bytes_per_s = bytes * 1000 / elapsed.as_millis().max(1) as u64;
                let mut paths = node.paths.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                let each = paths.report_tunnels(node.peer_id(name), bytes_per_s, busy, &limits, now);
                drop(paths);
                peer.lanes().for_each(|lane| limit(lane, each));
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
    if std::mem::replace(&mut lane.paced.rate_limit, rate_limit) == rate_limit {
        return;
    }
    if let Err(error) = set_pacing_rate(lane.stream(), rate_limit) {
        tracing::warn!(%error, "cannot pace a tunnel lane");
    }
}

const INTERVAL: Duration = Duration::from_millis(100);
