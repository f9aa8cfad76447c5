//! Connection limits for one listener. Each remote host may use at most a quarter of the slots, and local clients
//! together at most three quarters, so that no host can lock out the others. [`super::connection`] holds a slot for
//! each connection.
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::middleware::network;
use crate::http::events::MayStream;

/// The connection slots of a listener.
pub(super) struct ConnectionLimits {
    slots: Arc<Semaphore>,
    taken: SlotCounts,
    /// Whether reaching the limit has been logged.
    is_logged: AtomicBool,
}

/// Connection counts by network. Zero counts are removed, so the map never has more entries than there are slots.
type SlotCounts = Arc<Mutex<BTreeMap<String, usize>>>;

/// A connection slot, released on drop.
pub(super) struct Slot {
    _permit: OwnedSemaphorePermit,
    pub(super) may_stream: MayStream,
    /// The client's network; `None` on the Unix socket.
    network: Option<String>,
    taken: SlotCounts,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self { slots, taken: SlotCounts::default(), is_logged: AtomicBool::default() }
    }
}

impl ConnectionLimits {
    /// Acquires a slot for a client address, or for the Unix socket if `from` is `None`. If none is free, the caller
    /// must close the connection immediately, because a waiting connection costs as much as a served one.
    pub(super) fn enter(&self, from: Option<IpAddr>) -> Option<Slot> {
        let Ok(permit) = Arc::clone(&self.slots).try_acquire_owned() else {
            self.log_once("all clients", CONNECTIONS_MAX);
            return None;
        };
        let network = from.map(|ip| if ip.is_loopback() { THIS_HOST.to_owned() } else { network(ip) });
        let mut may_stream = MayStream(true);
        if let Some(network) = &network {
            let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
            let count = taken.entry(network.clone()).or_default();
            let is_local = network == THIS_HOST;
            let limit = if is_local { OF_THIS_HOST_MAX } else { OF_ONE_HOST_MAX };
            if *count >= limit {
                if is_local {
                    self.log_once(network, limit);
                }
                tracing::debug!(
                    component = "http",
                    network,
                    "per-host connection limit reached; closing the connection"
                );
                return None;
            }
            *count += 1;
            // The limit of followers leaves room on the other ports, but exceeds the share of a remote host.
            may_stream = MayStream(is_local || *count <= STREAMS_OF_ONE_HOST_MAX);
        }
        Some(Slot { _permit: permit, may_stream, network, taken: Arc::clone(&self.taken) })
    }

    /// Logs only once, because a client that takes all slots could otherwise flood the log.
    fn log_once(&self, whose: &str, limit: usize) {
        if !self.is_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                component = "http",
                whose,
                limit,
                "connection limit reached; closing new connections"
            );
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Some(network) = &self.network else { return };
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = taken.get_mut(network) {
            *count -= 1;
            if *count == 0 {
                taken.remove(network);
            }
        }
    }
}

const CONNECTIONS_MAX: usize = 512;
const OF_ONE_HOST_MAX: usize = CONNECTIONS_MAX / 4;
const STREAMS_OF_ONE_HOST_MAX: usize = OF_ONE_HOST_MAX / 4 * 3;
/// Leaves slots for remote monitoring.
const OF_THIS_HOST_MAX: usize = CONNECTIONS_MAX / 4 * 3;
const THIS_HOST: &str = "this host";

#[cfg(test)]
mod tests {
    use super::*;

    /// Acquires as many slots as possible.
    fn fill(limits: &ConnectionLimits, from: Option<&str>) -> Vec<Slot> {
        let from = from.map(|ip| ip.parse().unwrap());
        std::iter::from_fn(|| limits.enter(from)).collect()
    }

    #[test]
    fn one_host_cannot_lock_out_others() {
        let limits = ConnectionLimits::default();
        let mut greedy = fill(&limits, Some("192.0.2.1"));
        assert_eq!(greedy.len(), OF_ONE_HOST_MAX);
        assert_eq!(greedy.iter().filter(|slot| slot.may_stream.0).count(), STREAMS_OF_ONE_HOST_MAX);
        // A whole IPv6 /64 may belong to one host.
        let site = fill(&limits, Some("2001:db8::1"));
        assert_eq!((site.len(), fill(&limits, Some("2001:db8::2:3")).len()), (OF_ONE_HOST_MAX, 0));
        assert!(limits.enter(Some("2001:db8:0:1::1".parse().unwrap())).is_some());
        assert!(limits.enter(Some("192.0.2.2".parse().unwrap())).is_some());
        greedy.pop();
        assert_eq!(fill(&limits, Some("192.0.2.1")).len(), 1);
        drop((greedy, site));
        assert!(limits.taken.lock().unwrap().is_empty(), "released slots leave no entries");
    }

    #[test]
    fn local_clients_are_limited_on_tcp_but_may_fill_the_unix_socket() {
        for from in ["127.0.0.1", "::1"] {
            let limits = ConnectionLimits::default();
            let ours = fill(&limits, Some(from));
            assert_eq!((ours.len(), fill(&limits, Some("127.0.0.2")).len()), (OF_THIS_HOST_MAX, 0), "{from}");
            assert!(limits.is_logged.load(Ordering::Relaxed));
            assert!(limits.enter(Some("192.0.2.1".parse().unwrap())).is_some());
        }
        assert_eq!(fill(&ConnectionLimits::default(), None).len(), CONNECTIONS_MAX);
    }
}
