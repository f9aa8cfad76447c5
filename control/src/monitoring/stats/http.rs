//! HTTP request statistics, updated by the middleware. Label cardinality is bounded by the known routes, methods and
//! statuses.
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use axum::http::{Method, StatusCode};
use dwcp_abi::shm::LATENCY_BOUNDS_US;

use crate::util::{Histogram, RecentHistogram, lock};

/// Request statistics since startup.
pub(crate) struct HttpStats {
    totals: Mutex<HttpTotals>,
    recent: Mutex<RecentHistogram>,
}

/// The counters and histograms that metrics export.
#[derive(Clone)]
pub(crate) struct HttpTotals {
    pub(crate) requests: BTreeMap<RequestLabels, u64>,
    pub(crate) latency_by_route: BTreeMap<String, Histogram>,
    /// The latency of the requests that control served by itself.
    pub(crate) latency: Histogram,
    pub(crate) rate_limited: u64,
}

/// The labels of one request counter.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestLabels {
    pub(crate) route: String,
    pub(crate) method: &'static str,
    pub(crate) status: u16,
}

impl Default for HttpStats {
    fn default() -> Self {
        let totals = HttpTotals {
            requests: BTreeMap::new(),
            latency_by_route: BTreeMap::new(),
            latency: Histogram::new(&LATENCY_BOUNDS_US),
            rate_limited: 0,
        };
        Self { totals: Mutex::new(totals), recent: Mutex::new(RecentHistogram::new(&LATENCY_BOUNDS_US)) }
    }
}

impl HttpStats {
    /// Counts a completed request.
    pub(crate) fn count(&self, route: &str, method: &Method, status: StatusCode, duration: Duration) {
        let labels =
            RequestLabels { route: route.to_owned(), method: method_label(method), status: status.as_u16() };
        let mut totals = lock(&self.totals);
        *totals.requests.entry(labels).or_default() += 1;
        let latency = totals.latency_by_route.entry(route.to_owned());
        latency.or_insert_with(|| Histogram::new(&LATENCY_BOUNDS_US)).observe(duration);
    }

    /// Records the latency of a request that control served by itself; `now` is the uptime. Long polls and requests
    /// that wait for other hosts are excluded, because they do not measure control.
    pub(crate) fn observe(&self, now: Duration, duration: Duration) {
        lock(&self.totals).latency.observe(duration);
        lock(&self.recent).observe(now, duration);
    }

    /// Counts a request rejected by the rate limit.
    pub(crate) fn count_limited(&self) {
        lock(&self.totals).rate_limited += 1;
    }

    pub(crate) fn totals(&self) -> HttpTotals {
        lock(&self.totals).clone()
    }

    /// A quantile of the latency over five minutes, as the upper bound of its bucket; `None` without requests.
    pub(crate) fn latency_ms(&self, now: Duration, quantile: f64) -> Option<f64> {
        lock(&self.recent).quantile_ms(now, quantile)
    }
}

/// Clients can send arbitrary methods, so unknown ones share a label.
fn method_label(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "PATCH" => "PATCH",
        "DELETE" => "DELETE",
        "OPTIONS" => "OPTIONS",
        _ => "other",
    }
}
