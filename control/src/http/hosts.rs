//! Places for the connections at one port. One other host has a quarter of them at most, and all programs on this host
//! have three quarters, so that nobody keeps all others out. Taken by [`super::connection`] for as long as it serves.
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::guard::network;

/// The places of a port, and who has them.
pub(super) struct Hosts {
    places: Arc<Semaphore>,
    taken: Taken,
    /// Whether it was said that there are too few.
    is_told: AtomicBool,
}

/// Connections by network. Who has none is not in it, so it is never longer than there are places.
type Taken = Arc<Mutex<BTreeMap<String, usize>>>;

/// One place, given back when it is dropped.
pub(super) struct Share {
    _place: OwnedSemaphorePermit,
    /// Whose it is; none at the unix socket.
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
    /// A place for a connection from this address, or from the unix socket, which has none. Where there is no place the
    /// connection is to be closed at once: one that waits would cost as much as one that is served.
    pub(super) fn enter(&self, from: Option<IpAddr>) -> Option<Share> {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            self.tell("all clients", CONNECTIONS_MAX);
            return None;
        };
        let network = from.map(|ip| if ip.is_loopback() { THIS_HOST.to_owned() } else { network(ip) });
        if let Some(network) = &network {
            let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
            let count = taken.entry(network.clone()).or_default();
            let is_ours = network == THIS_HOST;
            let most = if is_ours { OF_THIS_HOST_MAX } else { OF_ONE_HOST_MAX };
            if *count >= most {
                if is_ours {
                    self.tell(network, most);
                }
                tracing::debug!(component = "http", network, "closed: one host has no more connections");
                return None;
            }
            *count += 1;
        }
        Some(Share { _place: place, network, taken: Arc::clone(&self.taken) })
    }

    /// Says once that places have run out: whoever takes them all would fill the log as well.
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
/// Whoever scrapes or watches the node from elsewhere gets in all the same.
const OF_THIS_HOST_MAX: usize = CONNECTIONS_MAX / 4 * 3;
const THIS_HOST: &str = "this host";

#[cfg(test)]
mod tests {
    use super::*;

    /// As many as there are to be had.
    fn fill(hosts: &Hosts, from: Option<&str>) -> Vec<Share> {
        let from = from.map(|ip| ip.parse().unwrap());
        std::iter::from_fn(|| hosts.enter(from)).collect()
    }

    #[test]
    fn one_host_keeps_no_other_out() {
        let hosts = Hosts::default();
        let mut greedy = fill(&hosts, Some("192.0.2.1"));
        assert_eq!(greedy.len(), OF_ONE_HOST_MAX);
        // All of an IPv6 network may be one host.
        let site = fill(&hosts, Some("2001:db8::1"));
        assert_eq!((site.len(), fill(&hosts, Some("2001:db8::2:3")).len()), (OF_ONE_HOST_MAX, 0));
        assert!(hosts.enter(Some("2001:db8:0:1::1".parse().unwrap())).is_some());
        assert!(hosts.enter(Some("192.0.2.2".parse().unwrap())).is_some());
        greedy.pop();
        assert_eq!(fill(&hosts, Some("192.0.2.1")).len(), 1);
        drop((greedy, site));
        assert!(hosts.taken.lock().unwrap().is_empty(), "who is gone is forgotten");
    }

    #[test]
    fn programs_on_this_host_leave_some_to_others_and_the_socket_is_theirs() {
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
