//! The latencies of API requests, from connecting until the end of the response.
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::runner::statistics::{latency_stats, percentile};
use crate::runner::{Runner, at_most};

#[derive(Default)]
pub(crate) struct Latencies(Mutex<Recorded>);

#[derive(Default)]
struct Recorded {
    by_route: BTreeMap<String, Vec<f64>>,
    recent: Vec<f64>,
    flushes: Vec<f64>,
}

impl Latencies {
    pub(crate) fn record(&self, method: &str, route: &str, latency: Duration) {
        let name = match route.rsplit_once('/') {
            Some((collection, id)) if id.parse::<u64>().is_ok() => format!("{method} {collection}/ID"),
            _ => format!("{method} {route}"),
        };
        let mut recorded = self.0.lock().unwrap();
        recorded.by_route.entry(name).or_default().push(latency.as_secs_f64());
        recorded.recent.push(latency.as_secs_f64());
    }

    /// Records one of the benchmark's own flushes, which show how much of a submission's latency the disk causes.
    pub(crate) fn record_flush(&self, latency: Duration) {
        self.0.lock().unwrap().flushes.push(latency.as_secs_f64());
    }

    /// The 99th percentile of the requests since the last call.
    pub(crate) fn take_recent_p99_ms(&self) -> f64 {
        1e3 * percentile(&std::mem::take(&mut self.0.lock().unwrap().recent), 99.0)
    }

    pub(crate) fn report(&self, runner: &Runner) {
        let recorded = self.0.lock().unwrap();
        runner.table("Latency");
        recorded
            .by_route
            .iter()
            .for_each(|(name, seconds)| runner.record(name, latency_stats(seconds, None)));
        let all: Vec<f64> = recorded.by_route.values().flatten().copied().collect();
        runner.record("all requests", latency_stats(&all, at_most(P99_MS_MAX).required()));
        runner.record("for comparison: fsync on the same disk", latency_stats(&recorded.flushes, None));
    }
}

const P99_MS_MAX: f64 = 100.0;
