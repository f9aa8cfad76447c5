//! Connection limits for one listener. A remote host may use at most a quarter of the slots and local clients three
//! quarters, so that no host can lock out the others. [`super::connection`] holds a slot for each connection.
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::guard::network;

/// The connection slots of a listener.
pub(super) struct Hosts {
    places: Arc<Semaphore>,
    taken: Taken,
    /// Whether reaching the limit has been logged.
    is_told: AtomicBool,
}

/// Connection counts by network. Zero counts are removed, so the map never has more entries than there are slots.
type Taken = Arc<Mutex<BTreeMap<String, usize>>>;

/// A connection slot, released on drop.
pub(super) struct Share {
    _place: OwnedSemaphorePermit,
    /// The client's network; `None` on the Unix socket.
    network: Option<String>,
    taken: Taken,
}

impl Default for Hosts {
    fn default() -> Self {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self { places, taken: Taken::default(), is_told: AtomicBool::default() }
    }
}

impl Hosts {
    /// Acquires a slot for a client address, or for the Unix socket if `from` is `None`. If none is free, the caller
    /// must close the connection immediately, because a waiting connection costs as much as a served one.
    pub(super) fn enter(&self, from: Option<IpAddr>) -> Option<Share> {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            self.tell("all clients", CONNECTIONS_MAX);
            return None;
        };
        let network = from.map(|ip| if ip.is_loopback() { THIS_HOST.to_owned() } else { network(ip) });
        if let Some(network) = &network {
            let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
            let count = taken.entry(network.clone()).or_default();
            let is_local = network == THIS_HOST;
            let limit = if is_local { OF_THIS_HOST_MAX } else { OF_ONE_HOST_MAX };
            if *count >= limit {
                if is_local {
                    self.tell(network, limit);
                }
                tracing::debug!(
                    component = "http",
                    network,
                    "per-host connection limit reached; closing the connection"
                );
                return None;
            }
            *count += 1;
        }
        Some(Share { _place: place, network, taken: Arc::clone(&self.taken) })
    }

    /// Logs only once, because a client that takes all slots could otherwise flood the log.
    fn tell(&self, whose: &str, limit: usize) {
        if !self.is_told.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                component = "http",
                whose,
                limit,
                "connection limit reached; closing new connections"
            );
        }
    }
}

impl Drop for Share {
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
/// Leaves slots for remote monitoring.
const OF_THIS_HOST_MAX: usize = CONNECTIONS_MAX / 4 * 3;
const THIS_HOST: &str = "this host";

#[cfg(test)]
mod tests {
    use super::*;

    /// Acquires as many slots as possible.
    fn fill(hosts: &Hosts, from: Option<&str>) -> Vec<Share> {
        let from = from.map(|ip| ip.parse().unwrap());
        std::iter::from_fn(|| hosts.enter(from)).collect()
    }

    #[test]
    fn one_host_cannot_lock_out_others() {
        let hosts = Hosts::default();
        let mut greedy = fill(&hosts, Some("192.0.2.1"));
        assert_eq!(greedy.len(), OF_ONE_HOST_MAX);
        // A whole IPv6 /64 may belong to one host.
        let site = fill(&hosts, Some("2001:db8::1"));
        assert_eq!((site.len(), fill(&hosts, Some("2001:db8::2:3")).len()), (OF_ONE_HOST_MAX, 0));
        assert!(hosts.enter(Some("2001:db8:0:1::1".parse().unwrap())).is_some());
        assert!(hosts.enter(Some("192.0.2.2".parse().unwrap())).is_some());
        greedy.pop();
        assert_eq!(fill(&hosts, Some("192.0.2.1")).len(), 1);
        drop((greedy, site));
        assert!(hosts.taken.lock().unwrap().is_empty(), "released slots leave no entries");
    }

    #[test]
    fn local_clients_are_limited_on_tcp_but_may_fill_the_unix_socket() {
        for from in ["127.0.0.1", "::1"] {
            let hosts = Hosts::default();
            let ours = fill(&hosts, Some(from));
            assert_eq!((ours.len(), fill(&hosts, Some("127.0.0.2")).len()), (OF_THIS_HOST_MAX, 0), "{from}");
            assert!(hosts.is_told.load(Ordering::Relaxed));
            assert!(hosts.enter(Some("192.0.2.1".parse().unwrap())).is_some());
        }
        assert_eq!(fill(&Hosts::default(), None).len(), CONNECTIONS_MAX);
    }
}
