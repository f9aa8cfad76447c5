//! What one worker knows about one path to a peer.
use super::ack_window::AckWindow;
use super::inflight_limit::{InflightLimit, PathFacts};
use super::latency::LatencyEstimator;
use super::pacing_delay::PacingDelay;
use crate::io::{PathId, PathRole, PathUse, Time};

#[derive(Debug)]
pub(crate) struct Path {
    pub(crate) id: PathId,
    /// This worker's lanes on the path.
    pub(crate) lanes: u16,
    pub(crate) usage: PathUse,
    /// The lane count that fills the path, or `None` if the path is short or not yet known.
    pub(crate) target_lanes: Option<u16>,
    /// The lane count that the rate limit of a short path can keep busy, or `None` without a limit.
    pub(crate) useful_lanes: Option<u16>,
    /// The lane count that rate control has chosen for a short path.
    pub(crate) unpaced_lanes: Option<u16>,
    /// How long the rate limit can delay a task.
    pub(crate) pacing_delay: PacingDelay,
    /// The bandwidth-delay product in bytes, or 0 if unknown.
    pub(crate) window: u64,
    pub(crate) facts: PathFacts,
    pub(crate) ack_window: AckWindow,
    /// The in-flight limit, if the path is slow.
    pub(crate) inflight_limit: Option<InflightLimit>,
    /// The time from sending a chunk to its acknowledgement.
    pub(crate) latency: LatencyEstimator,
    /// The same for a full pack, which is acknowledged only once it is unpacked.
    pub(crate) pack_latency: LatencyEstimator,
    /// The time that the latest acknowledged task took, whatever its size.
    pub(crate) latest_latency: Time,
}

impl Path {
    pub(super) fn new(id: PathId, role: PathRole) -> Self {
        Self {
            id,
            lanes: 0,
            usage: PathUse { role, ..PathUse::default() },
            target_lanes: None,
            useful_lanes: None,
            unpaced_lanes: None,
            pacing_delay: PacingDelay::default(),
            window: 0,
            facts: PathFacts::default(),
            ack_window: AckWindow::default(),
            inflight_limit: None,
            latency: LatencyEstimator::default(),
            pack_latency: LatencyEstimator::default(),
            latest_latency: 0,
        }
    }

    pub(crate) fn is_in_use(&self) -> bool {
        self.lanes > 0 && self.usage.role != PathRole::Held
    }

    /// The number of lanes that should carry tasks, or `None` for all.
    pub(crate) fn active_lanes(&self) -> Option<u16> {
        self.target_lanes.or(self.useful_lanes.into_iter().chain(self.unpaced_lanes).min())
    }

    /// Whether the path has too few active lanes for each of `workers` workers to send.
    pub(crate) fn needs_one_worker(&self, workers: u16, requests_lanes: bool) -> bool {
        // Only a single unpaced lane counts, because a trial of two must show whether more workers help.
        let single = self.unpaced_lanes.filter(|&lanes| lanes == 1 && !requests_lanes);
        single.or(self.useful_lanes).is_some_and(|lanes| lanes < workers)
    }

    /// The in-flight limit for a job whose next task is a pack, on a node that runs a single command. The first window has a
    /// slice for each lane, but a pack cannot be sliced, so most lanes would start their slow start many RTTs late.
    pub(crate) fn limit_for_packs(&self) -> Option<InflightLimit> {
        let mut limit = self.inflight_limit?;
        if self.facts.bytes_per_s.is_none() {
            limit.bytes_max = limit.bytes_max.saturating_mul(PACK_WINDOW_FACTOR);
        }
        Some(limit)
    }

    /// Feeds an acknowledged task to the window that limits a path of unknown rate.
    pub(crate) fn clock_window(&mut self, wire_bytes: u64, now: Time) {
        if self.facts.bytes_per_s.is_none() {
            self.ack_window.on_acknowledged(wire_bytes, self.facts.rtt_ns, now);
            self.inflight_limit = self.facts.inflight_limit(&self.ack_window);
        }
    }
}

const PACK_WINDOW_FACTOR: u64 = 4;
