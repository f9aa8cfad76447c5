//! Per-client token bucket rate limiter. Control's HTTP server calls it for each request from another host, and passes
//! in the time.
//!
//! Each bucket holds one minute's worth of requests and refills at that rate. An idle client can be evicted once its
//! bucket is full again, so memory use tracks the active clients.
use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

/// The token buckets of all clients.
#[derive(Debug, Clone)]
pub struct RateLimiter {
    per_minute: u32,
    clients_max: usize,
    buckets: BTreeMap<String, Bucket>,
}

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// In thousandths of a token.
    level_milli: u64,
    at: Duration,
}

/// The decision for one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimitDecision {
    /// Whether the request is served.
    pub is_served: bool,
    /// Requests that remain available now.
    pub left: u32,
    /// Time until the next request can be served; zero if this one is served.
    pub retry_after: Duration,
}

impl RateLimiter {
    /// Allows each client `per_minute` requests (0 means unlimited), and tracks at most `clients_max` clients.
    #[must_use]
    pub fn new(per_minute: u32, clients_max: usize) -> Self {
        Self { per_minute, clients_max, buckets: BTreeMap::new() }
    }

    /// Changes the rate. A new rate resets all buckets.
    pub fn set_rate(&mut self, per_minute: u32) {
        if per_minute != self.per_minute {
            self.per_minute = per_minute;
            self.buckets.clear();
        }
    }

    /// Decides whether to serve a client's request.
    pub fn handle_request(&mut self, client: &str, now: Duration) -> RateLimitDecision {
        if self.per_minute == 0 {
            return RateLimitDecision { is_served: true, left: u32::MAX, retry_after: Duration::ZERO };
        }
        let (per_minute, full_milli) = (u64::from(self.per_minute), u64::from(self.per_minute) * MILLI);
        if !self.buckets.contains_key(client) && self.buckets.len() >= self.clients_max {
            self.evict_idle(now);
        }
        if !self.buckets.contains_key(client) && self.buckets.len() >= self.clients_max {
            // The table is full, so treat a new client as having exhausted its quota.
            return RateLimitDecision { is_served: false, left: 0, retry_after: MINUTE };
        }
        let fresh = Bucket { level_milli: full_milli, at: now };
        let bucket = self.buckets.entry(client.to_owned()).or_insert(fresh);
        bucket.fill(per_minute, now);
        let is_served = bucket.level_milli >= MILLI;
        if is_served {
            bucket.level_milli -= MILLI;
        }
        let missing_milli = MILLI.saturating_sub(bucket.level_milli);
        let retry_ms = if is_served { 0 } else { (missing_milli * 60).div_ceil(per_minute) };
        let left = u32::try_from(bucket.level_milli / MILLI).unwrap_or(u32::MAX);
        RateLimitDecision { is_served, left, retry_after: Duration::from_millis(retry_ms) }
    }

    /// Number of tracked clients.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.buckets.len()
    }

    fn evict_idle(&mut self, now: Duration) {
        self.buckets.retain(|_, bucket| now.saturating_sub(bucket.at) < MINUTE);
    }
}

impl Bucket {
    fn fill(&mut self, per_minute: u64, now: Duration) {
        let elapsed_ms =
            u64::try_from(now.saturating_sub(self.at).min(MINUTE).as_millis()).unwrap_or(u64::MAX);
        // The refill is `per_minute / 60` thousandths of a token per millisecond. If that rounds to zero, keep the
        // timestamp so that the elapsed time is not lost.
        let gained_milli = elapsed_ms * per_minute / 60;
        if gained_milli > 0 {
            self.level_milli = (self.level_milli + gained_milli).min(per_minute * MILLI);
            self.at = now;
        }
    }
}

const MILLI: u64 = 1000;
const MINUTE: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    #[test]
    fn enforces_quota_and_reports_retry_after() {
        let mut limiter = RateLimiter::new(60, 10);
        let at = Duration::from_secs;
        let served = (0..100).filter(|_| limiter.handle_request("a", at(5)).is_served).count();
        assert_eq!(served, 60);
        let decision = limiter.handle_request("a", at(5));
        assert_eq!((decision.is_served, decision.left, decision.retry_after), (false, 0, at(1)));
        assert!(limiter.handle_request("b", at(5)).is_served);
        assert!(limiter.handle_request("a", at(6)).is_served);
        assert!(!limiter.handle_request("a", at(6)).is_served);
        limiter.set_rate(0);
        assert!(limiter.handle_request("a", at(6)).is_served);
    }

    #[test]
    fn client_table_is_bounded_and_recovers() {
        let mut limiter = RateLimiter::new(60, 100);
        for client in 0..1000 {
            limiter.handle_request(&format!("{client}"), Duration::ZERO);
        }
        assert_eq!(limiter.clients(), 100);
        assert!(!limiter.handle_request("late", Duration::from_secs(1)).is_served);
        assert!(limiter.handle_request("late", Duration::from_secs(61)).is_served);
        assert_eq!(limiter.clients(), 1);
    }

    proptest! {
        /// In any minute, a client is served at most twice its quota (a full bucket plus the refill). A client that
        /// stays below its rate is always served.
        #[test]
        fn served_requests_match_the_rate(per_minute in 1_u32..2000, steps in proptest::collection::vec(0_u64..500, 1..400)) {
            let mut limiter = RateLimiter::new(per_minute, 10);
            let (mut now_ms, mut served_ms) = (0_u64, Vec::new());
            for step in &steps {
                now_ms += step;
                if limiter.handle_request("a", Duration::from_millis(now_ms)).is_served {
                    served_ms.push(now_ms);
                }
            }
            for (index, begin) in served_ms.iter().enumerate() {
                let within = served_ms[index..].iter().take_while(|ms| **ms < begin + 60_000).count();
                prop_assert!(within <= 2 * per_minute as usize);
            }
            let pause_ms = 60_000_u64.div_ceil(u64::from(per_minute));
            let mut steady = RateLimiter::new(per_minute, 10);
            for turn in 0..200 {
                prop_assert!(steady.handle_request("a", Duration::from_millis(turn * pause_ms)).is_served);
            }
        }
    }
}
