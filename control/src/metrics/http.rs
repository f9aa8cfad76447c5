//! HTTP request metrics, updated by the middleware. Label cardinality is bounded by the known routes, methods and
//! statuses.
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::http::{Method, StatusCode};
use dwcp_abi::shm::LATENCY_BOUNDS_US;

use super::histogram::{Histogram, RecentHistogram};

/// Request counters since startup.
#[derive(Default)]
pub(crate) struct HttpCounters {
    inner: Mutex<Inner>,
    limited: std::sync::atomic::AtomicU64,
}

#[derive(Clone)]
pub(super) struct Inner {
    pub(super) requests: BTreeMap<(String, &'static str, u16), u64>,
    pub(super) routes: BTreeMap<String, Histogram>,
    pub(super) all: Histogram,
    recent: RecentHistogram,
}

impl Default for Inner {
    fn default() -> Self {
        Self {
            requests: BTreeMap::new(),
            routes: BTreeMap::new(),
            all: Histogram::new(&LATENCY_BOUNDS_US),
            recent: RecentHistogram::default(),
        }
    }
}

impl Inner {
    /// Latencies of the last five minutes.
    pub(super) fn recent(&self, now: Duration) -> Option<Histogram> {
        self.recent.all(now)
    }
}

impl HttpCounters {
    /// Counts a completed request.
    pub(crate) fn count(&self, route: &str, method: &Method, status: StatusCode, took: Duration) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (route.to_owned(), known(method), status.as_u16());
        *inner.requests.entry(key).or_default() += 1;
        if let Some(times) = inner.routes.get_mut(route) {
            times.observe(took);
        } else {
            let mut times = Histogram::new(&LATENCY_BOUNDS_US);
            times.observe(took);
            inner.routes.insert(route.to_owned(), times);
        }
    }

    /// Records the latency of a request that control served by itself; `now` is the uptime. Long polls and requests
    /// that wait for other hosts are excluded, because they do not measure control.
    pub(crate) fn observe(&self, now: Duration, took: Duration) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.all.observe(took);
        inner.recent.observe(now, took, &LATENCY_BOUNDS_US);
    }

    /// Counts a request rejected by the rate limit.
    pub(crate) fn count_limited(&self) {
        // Relaxed: the counter is independent of other data.
        self.limited.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }

    pub(super) fn limited(&self) -> u64 {
        self.limited.load(std::sync::atomic::Ordering::Relaxed)
    }

    pub(super) fn snapshot(&self) -> Inner {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The p50, p95 and p99 latency over five minutes in milliseconds (bucket upper bounds); 0 if there were no
    /// requests.
    pub(crate) fn latency_ms(&self, now: Duration) -> [f64; 3] {
        let recent = self.inner.lock().unwrap_or_else(PoisonError::into_inner).recent(now);
        [0.5, 0.95, 0.99]
            .map(|share| recent.as_ref().and_then(|times| times.quantile_ms(share)).unwrap_or(0.0))
    }
}

/// Clients can send arbitrary methods, so unknown ones share a label.
fn known(method: &Method) -> &'static str {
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
