//! The latencies of API requests, from connecting until the end of the response.
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Latencies(Mutex<Recorded>);

#[derive(Default)]
struct Recorded {
    by_route: BTreeMap<String, Vec<Duration>>,
    recent: Vec<Duration>,
    flushes: Vec<Duration>,
}

impl Latencies {
    pub(crate) fn record(&self, method: &str, route: &str, latency: Duration) {
        let name = match route.rsplit_once('/') {
            Some((collection, id)) if id.parse::<u64>().is_ok() => format!("{method} {collection}/ID"),
            _ => format!("{method} {route}"),
        };
        let mut recorded = self.0.lock().unwrap();
        recorded.by_route.entry(name).or_default().push(latency);
        recorded.recent.push(latency);
    }

    /// Records one of the benchmark's own flushes, which show how much of a submission's latency the disk causes.
    pub(crate) fn record_flush(&self, latency: Duration) {
        self.0.lock().unwrap().flushes.push(latency);
    }

    /// The 99th percentile of the requests since the last call.
    pub(crate) fn take_recent_p99_ms(&self) -> f64 {
        let mut recent = std::mem::take(&mut self.0.lock().unwrap().recent);
        percentile_ms(&mut recent, 99)
    }

    /// Prints the percentiles, and returns the miss if the API was too slow.
    pub(crate) fn report(&self) -> Option<String> {
        let mut recorded = self.0.lock().unwrap();
        println!("\n{:40}{:>9}{:>9}{:>9}{:>9}", "latency in ms", "count", "p50", "p99", "max");
        for (name, latencies) in &mut recorded.by_route {
            print_row(name, latencies);
        }
        let mut all: Vec<Duration> = recorded.by_route.values().flatten().copied().collect();
        print_row("all requests", &mut all);
        print_row("for comparison: fsync on the same disk", &mut recorded.flushes);
        let p99_ms = percentile_ms(&mut all, 99);
        (p99_ms >= P99_MS_MAX).then(|| format!("the API's p99 is {p99_ms:.0} ms, not under {P99_MS_MAX} ms"))
    }
}

fn print_row(name: &str, latencies: &mut [Duration]) {
    let columns = [50, 99, 100].map(|percent| format!("{:9.1}", percentile_ms(latencies, percent)));
    println!("{name:40}{:9}{}", latencies.len(), columns.concat());
}

/// Uses the nearest-rank method.
fn percentile_ms(latencies: &mut [Duration], percent: usize) -> f64 {
    latencies.sort_unstable();
    let rank = (latencies.len() * percent).div_ceil(100);
    latencies[..rank].last().map_or(f64::NAN, |latency| latency.as_secs_f64() * 1000.0)
}

const P99_MS_MAX: f64 = 100.0;
