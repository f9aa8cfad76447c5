//! Puts the stripe lanes of tunnels under the rate controller of their path. The tunnel thread reports several times per
//! RTT. Its measurements join the next report of a worker, so that jobs and tunnels share one rate. If no worker has a
//! lane to the peer, the tunnel thread's reports advance the controller.
use std::time::Instant;

use dwcp_engine::PathId;

use super::{Lanes, Measurement, PacingDecision, Path, PathLimits, Paths, ReportTotals, STALE};

/// The measurements of the stripe lanes that the controller has not seen yet.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// The sum of the counters, and the latest RTT and lane counts.
    measured: Measurement,
    reported: Option<Instant>,
}

impl Paths {
    /// Records a measurement of the stripe lanes to a peer, and returns the resulting decision. Its rates ignore the
    /// configured limits, which [`Self::report_tunnels`] applies to all tunnel lanes.
    pub fn report_stripes(
        &mut self,
        id: PathId,
        measured: &Measurement,
        limits: &PathLimits,
        now: Instant,
    ) -> PacingDecision {
        let path = self.paths.entry(id).or_insert_with(|| Path::new(now));
        // The lanes get a share of the controller's rate, but none of the configured limit for bulk.
        path.lanes.insert(REPORTER, Lanes { sharing: 0, established: 0, ..Lanes::new(measured, now) });
        path.control.configure(limits.config);
        path.control.set_initial_rtt(measured.rtt_min_ns);
        path.stripes.record(measured, now);
        let span = now.saturating_duration_since(path.since).as_nanos() as u64;
        if path.established(now) == 0 && span >= path.control.interval_ns() {
            if measured.rtt_min_ns > 0 {
                path.rtt_min_ns = measured.rtt_min_ns;
            }
            path.sample.add(&path.stripes.add_to(&Measurement::default(), now));
            path.step(id, span, now);
            // Only workers report the status, and their next report must not cover this time.
            path.totals = ReportTotals::new(now);
        }
        path.decision()
    }
}

impl Path {
    /// The number of stripe lanes that have data to send.
    pub(super) fn busy_stripes(&self, now: Instant) -> u16 {
        let current =
            self.lanes.get(&REPORTER).filter(|lanes| now.saturating_duration_since(lanes.seen) < STALE);
        current.map_or(0, |lanes| lanes.busy)
    }
}

impl Pending {
    /// Returns a worker's measurement with the pending one added, as if the stripe lanes belonged to that worker.
    pub(super) fn add_to(&mut self, worker: &Measurement, now: Instant) -> Measurement {
        if self.reported.is_none_or(|reported| now.saturating_duration_since(reported) >= STALE) {
            return *worker;
        }
        let stripes = self.measured;
        self.measured = Measurement { delivered_bytes: 0, sent_bytes: 0, resent_bytes: 0, ..stripes };
        let weight = |part: &Measurement| u128::from(part.rtt_ns.min(1) * (part.delivered_bytes + 1));
        let weighted = |part: &Measurement| u128::from(part.rtt_ns) * weight(part);
        let rtt_ns = (weighted(worker) + weighted(&stripes)) / (weight(worker) + weight(&stripes)).max(1);
        let minima = [worker.rtt_min_ns, stripes.rtt_min_ns];
        Measurement {
            rtt_ns: rtt_ns as u64,
            rtt_min_ns: minima.into_iter().filter(|&rtt_ns| rtt_ns > 0).min().unwrap_or(0),
            busy: worker.busy + stripes.busy,
            // The idle lanes of jobs must not hide the backlog of a tunnel.
            starved: if stripes.busy > 0 { stripes.starved } else { worker.starved },
            ..with_counters(worker, &stripes)
        }
    }

    fn record(&mut self, measured: &Measurement, now: Instant) {
        *self = Self { measured: with_counters(measured, &self.measured), reported: Some(now) };
    }
}

/// Returns `base` with the byte counters of `other` added.
fn with_counters(base: &Measurement, other: &Measurement) -> Measurement {
    Measurement {
        delivered_bytes: base.delivered_bytes + other.delivered_bytes,
        sent_bytes: base.sent_bytes + other.sent_bytes,
        resent_bytes: base.resent_bytes + other.resent_bytes,
        ..*base
    }
}

/// The tunnel thread's key among the workers of a path.
const REPORTER: u16 = u16::MAX;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const PATH: PathId = PathId::first(dwcp_engine::PeerId(0));
    const RTT_NS: u64 = 100_000_000;
    const LINK_BYTES_PER_S: u64 = 25_000_000;

    /// What `busy` of `all` lanes measure in `ms` milliseconds on a full link with a standing queue.
    fn measured(busy: u16, all: u64, ms: u64) -> Measurement {
        let bytes = LINK_BYTES_PER_S * ms / 1000 * u64::from(busy) / all;
        let rtt_ns = if busy > 0 { RTT_NS * 3 / 2 } else { 0 };
        let counted = Measurement { delivered_bytes: bytes, sent_bytes: bytes, ..Measurement::default() };
        let mut measured =
            Measurement { rtt_ns, rtt_min_ns: RTT_NS, busy, sharing: busy, established: 32, ..counted };
        if busy == 0 {
            (0..32).for_each(|_| measured.starved.count(dwcp_engine::LaneWait::Work));
        }
        measured
    }

    /// Reports until the controller has found the bottleneck. Returns it, and the pacing rate of all busy lanes.
    fn find_bottleneck(stripes: u16, job_lanes: Option<u16>) -> (u64, u64) {
        let (mut paths, start, limits) = (Paths::default(), Instant::now(), PathLimits::default());
        let all = u64::from(stripes + job_lanes.unwrap_or(0));
        paths.report_stripes(PATH, &measured(stripes, all, 0), &limits, start);
        for tick in 1..100 {
            let now = start + Duration::from_millis(20 * tick);
            let decision = paths.report_stripes(PATH, &measured(stripes, all, 20), &limits, now);
            if let Some(busy) = job_lanes {
                paths.report_jobs(PATH.peer, 0, &measured(busy, all, 20), &limits, now);
            }
            if let Some(found) = decision.bottleneck_bytes_per_s {
                return (found, decision.stripe_bytes_per_s.unwrap() * all);
            }
        }
        panic!("no bottleneck was found with {stripes} stripe lanes and {job_lanes:?} job lanes");
    }

    #[test]
    fn stripes_and_jobs_share_one_rate_and_idle_lanes_hide_no_backlog() {
        for (stripes, job_lanes) in [(16, None), (16, Some(0)), (16, Some(16)), (0, Some(16))] {
            let (found, paced) = find_bottleneck(stripes, job_lanes);
            let expected = LINK_BYTES_PER_S * 8 / 10..=LINK_BYTES_PER_S * 11 / 10;
            assert!(expected.contains(&found), "{stripes}, {job_lanes:?}: {found}");
            assert!(paced.abs_diff(found) <= 32, "{stripes}, {job_lanes:?}: {paced} of {found}");
        }
    }
}
