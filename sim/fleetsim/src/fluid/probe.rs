//! A probe of the goodput between two nodes. It is one flow, which competes with the orders and with other probes.
use std::time::Duration;

use dwcp_abi::wire::ErrorCode;
use dwcp_member::ports::{Completion, Reply};
use dwcp_member::swarm::{ProbeDirection, ProbeResult, SwarmError};

/// A running probe. Nodes are given by their index.
pub(super) struct Probe {
    /// The node whose core waits for the result.
    pub(super) prober: usize,
    pub(super) from: usize,
    pub(super) to: usize,
    duration_ms: u64,
    elapsed_ms: u64,
    counted_ms: u64,
    counted_bytes: f64,
    reply: Reply<Result<ProbeResult, SwarmError>>,
}

impl Probe {
    pub(super) fn new(
        prober: usize,
        peer: usize,
        direction: ProbeDirection,
        duration: Duration,
        reply: Reply<Result<ProbeResult, SwarmError>>,
    ) -> Self {
        let (from, to) = match direction {
            ProbeDirection::Send => (prober, peer),
            ProbeDirection::Receive => (peer, prober),
        };
        let duration_ms = duration.as_millis() as u64;
        Self { prober, from, to, duration_ms, elapsed_ms: 0, counted_ms: 0, counted_bytes: 0.0, reply }
    }

    pub(super) fn handle_step(&mut self, step_ms: u64, bytes: f64) {
        self.elapsed_ms += step_ms;
        // The dataplane does not count the first third of a probe, because TCP is in slow start.
        if self.elapsed_ms > self.duration_ms / 3 {
            self.counted_ms += step_ms;
            self.counted_bytes += bytes;
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.elapsed_ms >= self.duration_ms
    }

    pub(super) fn finish(self, rtt_ms: u64) -> Completion {
        let bytes_per_s = (self.counted_bytes * 1000.0 / self.counted_ms as f64) as u64;
        self.reply.with(if bytes_per_s == 0 {
            Err(SwarmError::new(ErrorCode::Timeout, "the peer does not respond"))
        } else {
            Ok(ProbeResult { bytes_per_s, rtt_us: (rtt_ms * 1000) as u32 })
        })
    }
}
