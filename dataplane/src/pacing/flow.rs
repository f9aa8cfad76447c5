//! The flows of a path. A flow is the data that one sender has for one peer: that of all jobs, or of one part of an
//! order. Workers measure their lanes by flow, and [`super::division`] gives each flow its rate.
use std::time::{Duration, Instant};

use super::STALE;

/// The sender of a flow.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FlowId {
    /// All jobs. The engine divides their rate among them.
    #[default]
    Jobs,
    /// The part of an order, or the probe, that has this serial number.
    Part(u64),
}

/// A measurement of the lanes of one flow, on one worker or on all.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct FlowMeasurement {
    /// The sender.
    pub id: FlowId,
    /// The weight of the part, or the sum of the weights of the jobs that are sending.
    pub weight: u32,
    /// The limit on the part's rate to all peers together, in bytes per second.
    pub cap: Option<u64>,
    /// The bytes that were delivered since the previous measurement.
    pub delivered_bytes: u64,
    /// The number of lanes.
    pub established: u16,
    /// Lanes that recently had data to send.
    pub sharing: u16,
    /// TCP lanes that have data to send.
    pub busy: u16,
    /// The unused part of the busy lanes' rates, in thousandths of one lane's rate.
    pub spare_thousandths: u32,
    /// Lanes that would send more at a higher rate.
    pub backlogged: u16,
    /// Lanes that would not, because they wait for data or for a window.
    pub starved: u16,
}

/// The latest measurements of a path's flows.
#[derive(Debug, Default)]
pub(super) struct Flows(Vec<Flow>);

/// A flow's lanes on all workers, and its recent rate.
#[derive(Debug, Clone, Copy)]
pub(super) struct FlowSummary {
    pub(super) lanes: FlowMeasurement,
    pub(super) bytes_per_s: f64,
}

#[derive(Debug)]
struct Flow {
    id: FlowId,
    reports: Vec<WorkerReport>,
    /// The EWMA of the delivery rate.
    bytes_per_s: f64,
    /// The bytes that were delivered after `averaged_at`.
    recent_bytes: u64,
    averaged_at: Instant,
}

#[derive(Debug)]
struct WorkerReport {
    worker: u16,
    measured: FlowMeasurement,
    seen: Instant,
}

impl FlowMeasurement {
    /// Whether the flow would use a higher rate. As for a whole path, a few backlogged lanes among many starved ones
    /// do not show that.
    #[must_use]
    pub const fn is_backlogged(&self) -> bool {
        self.backlogged > 0 && self.backlogged >= self.starved
    }

    fn merge(self, other: Self) -> Self {
        Self {
            // Several workers may carry the same jobs, so their weights are not added.
            weight: self.weight.max(other.weight),
            cap: self.cap.or(other.cap),
            established: self.established + other.established,
            sharing: self.sharing + other.sharing,
            busy: self.busy + other.busy,
            spare_thousandths: self.spare_thousandths + other.spare_thousandths,
            backlogged: self.backlogged + other.backlogged,
            starved: self.starved + other.starved,
            ..self
        }
    }
}

impl Flows {
    /// Replaces a worker's measurements.
    pub(super) fn record(&mut self, worker: u16, measurements: &[FlowMeasurement], now: Instant) {
        for flow in &mut self.0 {
            flow.reports.retain(|report| report.worker != worker && report.is_current(now));
        }
        for &measured in measurements {
            let known = self.0.iter().position(|flow| flow.id == measured.id);
            let index = known.unwrap_or_else(|| {
                self.0.push(Flow::new(measured.id, now));
                self.0.len() - 1
            });
            self.0[index].reports.push(WorkerReport { worker, measured, seen: now });
            self.0[index].add_delivered(measured.delivered_bytes, now);
        }
        self.0.retain(|flow| !flow.reports.is_empty());
    }

    pub(super) fn summaries(&self, now: Instant) -> impl Iterator<Item = FlowSummary> {
        self.0.iter().filter_map(move |flow| {
            let current = flow.reports.iter().filter(|report| report.is_current(now));
            let lanes = current.map(|report| report.measured).reduce(FlowMeasurement::merge)?;
            Some(FlowSummary { lanes, bytes_per_s: flow.bytes_per_s })
        })
    }

    /// Whether a part has data on a lane of any worker.
    pub(super) fn has_busy_part(&self, now: Instant) -> bool {
        self.summaries(now).any(|flow| flow.lanes.id != FlowId::Jobs && flow.lanes.busy > 0)
    }
}

impl Flow {
    fn new(id: FlowId, now: Instant) -> Self {
        Self { id, reports: Vec::new(), bytes_per_s: 0.0, recent_bytes: 0, averaged_at: now }
    }

    fn add_delivered(&mut self, bytes: u64, now: Instant) {
        self.recent_bytes += bytes;
        let elapsed = now.saturating_duration_since(self.averaged_at);
        // A few acknowledgements do not measure a rate.
        if elapsed < SAMPLE_MIN {
            return;
        }
        let latest = std::mem::take(&mut self.recent_bytes) as f64 / elapsed.as_secs_f64();
        let gain = elapsed.div_duration_f64(elapsed + TIME_CONSTANT);
        self.bytes_per_s += (latest - self.bytes_per_s) * gain;
        self.averaged_at = now;
    }
}

impl WorkerReport {
    fn is_current(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.seen) < STALE
    }
}

const SAMPLE_MIN: Duration = Duration::from_millis(30);
/// The rate that a flow no longer uses goes to the others within about this time.
const TIME_CONSTANT: Duration = Duration::from_millis(250);
