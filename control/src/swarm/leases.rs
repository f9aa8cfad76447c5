//! Combines a part's leases with the bandwidth limit of its order. The dataplane knows only leases.
use std::time::{Duration, Instant};

use super::Lease;

/// The leases of one part.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// The latest lease and the time at which it expires.
    latest: Option<(Lease, Instant)>,
    is_latest_sent: bool,
    /// The limit that the dataplane applies.
    sent_limit: Option<u64>,
}

impl Leases {
    pub(super) fn handle_lease(&mut self, lease: Lease, now: Instant) {
        self.latest = Some((lease, now + lease.duration));
        self.is_latest_sent = false;
    }

    /// The dataplane may have started the part again, without any lease.
    pub(super) fn handle_declared(&mut self, limit: Option<u64>) {
        if limit.is_some() {
            self.sent_limit = None;
        }
    }

    /// The lease to send, if the dataplane's is out of date.
    pub(super) fn poll(&mut self, limit: Option<u64>, now: Instant) -> Option<Lease> {
        let has_expired = self.latest.take_if(|(_, expires_at)| now >= *expires_at).is_some();
        let is_new = !std::mem::replace(&mut self.is_latest_sent, true) && self.latest.is_some();
        let is_limit_new = std::mem::replace(&mut self.sent_limit, limit) != limit;
        let lease = self.latest.map(|(lease, _)| lease).unwrap_or_default();
        let Some(limit) = limit else { return (is_new || is_limit_new).then_some(lease) };
        // The limit must survive control, so the combined lease never expires by itself. It is replaced instead.
        let send_bytes_per_s = Some(lease.send_bytes_per_s.map_or(limit, |rate| rate.min(limit)));
        (is_new || is_limit_new || has_expired).then_some(Lease {
            send_bytes_per_s,
            duration: Duration::MAX,
            ..lease
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_bounds_every_lease_and_outlasts_it() {
        let start = Instant::now();
        let later = start + Duration::from_secs(9);
        let lease = |rate| Lease {
            send_bytes_per_s: Some(rate),
            duration: Duration::from_secs(5),
            ..Lease::default()
        };
        let rate = |lease: Option<Lease>| lease.map(|lease| lease.send_bytes_per_s);
        let mut leases = Leases::default();
        assert_eq!(rate(leases.poll(Some(100), start)), Some(Some(100)));
        assert_eq!(leases.poll(Some(100), start), None);
        for (leased, sent) in [(500, 100), (50, 50)] {
            leases.handle_lease(lease(leased), start);
            assert_eq!(rate(leases.poll(Some(100), start)), Some(Some(sent)));
        }
        assert_eq!(rate(leases.poll(Some(100), later)), Some(Some(100)));
        leases.handle_declared(Some(100));
        assert_eq!(rate(leases.poll(Some(100), later)), Some(Some(100)));
        leases.handle_declared(None);
        assert_eq!(rate(leases.poll(None, later)), Some(None), "a schedule has lifted the limit");
    }
}
