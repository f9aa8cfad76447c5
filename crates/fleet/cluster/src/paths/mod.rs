//! Opens the cluster's connections on the best path that works. Each connection runs the engine's path table, so it
//! chooses among uplinks and addresses by the rules of lanes. It cannot ask the dataplane's table, because the cluster
//! must work without a dataplane.
mod dial;
mod plan;
mod selector;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use dwcp_sys::identity::Fingerprint;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::client::TlsStream;

use crate::tls::Tls;
pub(crate) use dial::prepare;
pub(crate) use selector::PathSelector;

/// An authenticated connection that this node has dialled.
pub(crate) type Stream = TlsStream<TcpStream>;

/// What the configuration and the other members say about the paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathSettings {
    /// This node's `transport.uplinks`.
    pub uplinks: Vec<dwcp_config::Uplink>,
    /// The further data addresses of the members, by fingerprint. Their hosts are tried with the cluster port.
    pub further_addresses: BTreeMap<[u8; 32], Vec<String>>,
}

/// Dials other nodes.
#[derive(Debug, Clone)]
pub struct Connector {
    pub(crate) tls: Tls,
    network: Arc<Network>,
}

/// The state that all connections of a node share.
#[derive(Debug, Default)]
pub(crate) struct Network {
    settings: watch::Sender<PathSettings>,
    /// The last result of each DNS lookup.
    resolved: Mutex<BTreeMap<String, Vec<SocketAddr>>>,
    /// For each address that refuses connections, when a standby uplink may be tried next.
    standby_retries: Mutex<BTreeMap<String, Instant>>,
    /// The name of the uplink of each connection that is on standby. The connection owns the name.
    standby_uses: Mutex<Vec<Weak<str>>>,
}

/// Follows the routing table.
impl From<Tls> for Connector {
    fn from(tls: Tls) -> Self {
        Self::new(tls, Arc::default())
    }
}

impl Connector {
    pub(crate) const fn new(tls: Tls, network: Arc<Network>) -> Self {
        Self { tls, network }
    }

    /// Opens a connection for one exchange with the node that has this fingerprint.
    pub(crate) async fn connect(&self, fingerprint: Fingerprint, address: &str) -> io::Result<Stream> {
        self.connect_to(Some(fingerprint), address).await
    }

    /// Without a fingerprint, accepts any node. The caller must then authenticate it in another way.
    pub(crate) async fn connect_to(
        &self,
        fingerprint: Option<Fingerprint>,
        address: &str,
    ) -> io::Result<Stream> {
        let (stream, _) = PathSelector::connect(self.clone(), fingerprint, vec![address.to_owned()]).await?;
        Ok(stream)
    }

    /// Opens a lasting connection to a member, at one of `addresses` or at one of its further hosts. The caller keeps
    /// the selector for as long as the connection.
    pub(crate) async fn connect_to_member(
        &self,
        fingerprint: Fingerprint,
        mut addresses: Vec<String>,
    ) -> io::Result<(Stream, PathSelector)> {
        let further = self.network.settings.borrow().further_addresses.get(&fingerprint.0).cloned();
        for data_address in further.unwrap_or_default() {
            let address = addresses.first().and_then(|first| with_port_of(&data_address, first));
            addresses.extend(address.filter(|address| !addresses.contains(address)));
        }
        PathSelector::connect(self.clone(), Some(fingerprint), addresses).await
    }
}

impl Network {
    pub(crate) fn configure(&self, settings: PathSettings) {
        if *self.settings.borrow() != settings {
            self.settings.send_replace(settings);
        }
    }

    /// The name of a standby uplink that carries a connection now.
    pub(crate) fn standby_uplink(&self) -> Option<String> {
        lock(&self.standby_uses).iter().find_map(Weak::upgrade).map(|name| name.to_string())
    }

    /// Records a connection on a standby uplink, until the result is dropped.
    fn begin_standby_use(&self, uplink: &str) -> Arc<str> {
        let name = Arc::from(uplink);
        let mut uses = lock(&self.standby_uses);
        uses.retain(|name| name.strong_count() > 0);
        uses.push(Arc::downgrade(&name));
        name
    }

    /// Looks an address up. The name server may be behind the uplink that has failed, so the previous result stands in
    /// for a lookup that is slow or fails.
    async fn resolve(self: &Arc<Self>, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let previous = lock(&self.resolved).get(address).cloned();
        let timeout = if previous.is_some() { REPEATED_LOOKUP_TIMEOUT } else { dial::CONNECT_TIMEOUT };
        let (network, name) = (Arc::clone(self), address.to_owned());
        // The task outlives the timeout, so a slow name server can still replace an outdated result.
        let lookup = tokio::spawn(async move {
            let found: Vec<_> = tokio::net::lookup_host(&name).await?.take(ADDRESSES_PER_NAME_MAX).collect();
            insert_bounded(&mut lock(&network.resolved), &name, found.clone());
            Ok(found)
        });
        let result: io::Result<_> = async { tokio::time::timeout(timeout, lookup).await?? }.await;
        result.or_else(|error| previous.ok_or(error))
    }

    /// Whether a standby uplink may be tried for an address that has refused a connection on another path. A refusal
    /// usually comes from a member that restarts, and shows that the path works. But a firewall can also refuse.
    fn may_retry_on_standby(&self, address: &str) -> bool {
        let now = Instant::now();
        let mut retries = lock(&self.standby_retries);
        let (is_due, delay) = match retries.get(address) {
            None => (false, FIRST_STANDBY_RETRY),
            Some(due) if now >= *due => (true, STANDBY_RETRY_INTERVAL),
            Some(_) => return false,
        };
        insert_bounded(&mut retries, address, now + delay);
        is_due
    }

    fn forget_refusals(&self, address: &str) {
        lock(&self.standby_retries).remove(address);
    }
}

/// The host of one `host:port` with the port of another.
fn with_port_of(address: &str, other: &str) -> Option<String> {
    let (host, _) = address.rsplit_once(':')?;
    let (_, port) = other.rsplit_once(':')?;
    Some(format!("{host}:{port}"))
}

/// Other members can name addresses, so their number needs a bound.
fn insert_bounded<T>(map: &mut BTreeMap<String, T>, address: &str, value: T) {
    if map.len() >= REMEMBERED_ADDRESSES_MAX {
        map.pop_first();
    }
    map.insert(address.to_owned(), value);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

const REPEATED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const ADDRESSES_PER_NAME_MAX: usize = 8;
const REMEMBERED_ADDRESSES_MAX: usize = 1024;
const FIRST_STANDBY_RETRY: Duration = Duration::from_secs(5);
const STANDBY_RETRY_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_previous_address_stands_in_for_a_failed_lookup() {
        // Without a port, the lookup fails before it asks a name server.
        let (network, name) = (Arc::new(Network::default()), "no port");
        assert!(network.resolve(name).await.is_err());
        let previous = vec![SocketAddr::from(([127, 0, 0, 1], 6000))];
        insert_bounded(&mut lock(&network.resolved), name, previous.clone());
        assert_eq!(network.resolve(name).await.unwrap(), previous);
    }

    #[test]
    fn a_lasting_refusal_is_checked_on_standby_once_per_interval() {
        let network = Network::default();
        assert!(!network.may_retry_on_standby("hub:6000"));
        lock(&network.standby_retries).insert("hub:6000".into(), Instant::now());
        assert!(network.may_retry_on_standby("hub:6000"));
        assert!(!network.may_retry_on_standby("hub:6000"));
    }
}
