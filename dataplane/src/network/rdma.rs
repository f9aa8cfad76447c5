//! Decides whether lanes use RDMA, from the configuration, the available devices and recent failures per peer. The
//! connector consults it before each handshake and creates queue pairs here. Workers report failures.
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use dwcp_abi::wire::rdma::QueuePairInfo;
use dwcp_sys::identity::Fingerprint;
use dwcp_sys::rdma::{Device, PathOptions, PortRequest, Prepared, RdmaError, SharedReceives};

use crate::network::backoff::Delays;
use crate::network::peer::PeerName;

/// The RDMA configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RdmaConfig {
    /// Why RDMA must not be used; `None` if it may.
    pub refusal: Option<&'static str>,
    /// Name of the device; empty to choose one for each lane.
    pub device: String,
    /// Port number; 0 selects an active port.
    pub port: u8,
    /// Traffic class, service level and partition.
    pub path: PathOptions,
}

/// The reason shown if the configuration disables RDMA.
pub const DISABLED: &str = "transport.enable_rdma is false";

impl RdmaConfig {
    /// Converts an IPC message.
    #[must_use]
    pub fn from_message(message: &dwcp_abi::ipc::Rdma<'_>) -> Self {
        let device = String::from_utf8_lossy(message.device).into_owned();
        let refusal = (!message.wanted).then_some(DISABLED);
        let dwcp_abi::ipc::Rdma { port, traffic_class, service_level, pkey_index, .. } = *message;
        Self { refusal, device, port, path: PathOptions { traffic_class, service_level, pkey_index } }
    }

    /// A configuration that disables RDMA for this reason.
    #[must_use]
    pub fn disabled(refusal: &'static str) -> Self {
        Self { refusal: Some(refusal), ..Self::default() }
    }
}

/// One per node.
#[derive(Debug)]
pub struct Rdma {
    /// Held during calls that block, so workers and the connector never take it.
    devices: Mutex<Devices>,
    /// Never held during a system call.
    status: Mutex<Status>,
}

#[derive(Debug)]
struct Status {
    config: RdmaConfig,
    /// The last description of a usable port, or the reason why there is none.
    port: Result<String, RdmaError>,
    backoff: PeerBackoff,
}

#[derive(Debug)]
struct Devices {
    config: RdmaConfig,
    /// The ports that are open.
    open: Vec<Arc<Device>>,
    /// NUMA nodes of the workers.
    numa_nodes: Vec<usize>,
    /// The shared receive queue of each peer, while it has lanes.
    receives: HashMap<Fingerprint, Weak<SharedReceives>>,
}

impl Default for Rdma {
    fn default() -> Self {
        let config = RdmaConfig::disabled(NO_CONFIG);
        let port = Err(RdmaError::Unavailable(NO_CONFIG.to_owned()));
        let status = Status { config: config.clone(), port, backoff: PeerBackoff::default() };
        let devices = Devices { config, open: Vec::new(), numa_nodes: Vec::new(), receives: HashMap::new() };
        Self { devices: Mutex::new(devices), status: Mutex::new(status) }
    }
}

impl Rdma {
    /// Sets the workers' NUMA nodes. Devices on these nodes are preferred.
    pub fn set_numa_nodes(&self, nodes: Vec<usize>) {
        self.devices().numa_nodes = nodes;
    }

    /// Applies a new configuration. Existing lanes keep their queue pairs.
    pub fn configure(&self, config: RdmaConfig) {
        if self.status().config == config {
            return;
        }
        let mut devices = self.devices();
        devices.open.drain(..).for_each(|device| device.retire());
        devices.config = config.clone();
        let port = devices.describe_port();
        let mut status = self.status();
        status.config = config;
        status.port = port;
    }

    /// Whether a lane to or from this peer may try RDMA now.
    #[must_use]
    pub fn offers(&self, peer: &PeerName, now: Instant) -> bool {
        let status = self.status();
        status.port.is_ok() && status.backoff.allows(peer, now)
    }

    /// Creates a queue pair on the port that best fits the TCP connection, whose local address is `near`; see
    /// [`Device::prepare`]. The call blocks. Callers take turns, so that many new lanes cannot starve the workers of CPU.
    ///
    /// # Errors
    /// [`RdmaError`].
    pub fn prepare(
        &self,
        near: IpAddr,
        theirs: Option<&QueuePairInfo>,
        peer: Option<Fingerprint>,
        handshake: &Weak<()>,
    ) -> Result<Prepared, RdmaError> {
        let mut devices = self.devices();
        if handshake.strong_count() == 0 {
            // Work for expired handshakes would make the later ones expire too.
            return Err(RdmaError::Unavailable(
                "the handshake ended before its queue pair was created".to_owned(),
            ));
        }
        let device = devices.device_for(Some(near), theirs)?;
        let receives = peer.and_then(|peer| devices.receives(peer, &device));
        // The context may be dead, so the next lane opens the device again.
        device.prepare(near, theirs, receives).inspect_err(|_| device.retire())
    }

    /// Records that a queue pair to this peer failed. Its new lanes use TCP for a while.
    pub fn record_failure(&self, peer: &PeerName, why: &str, now: Instant) {
        let pause = self.status().backoff.record_failure(peer, now);
        if let Some(pause) = pause {
            tracing::warn!(%peer, why, pause_s = pause.as_secs(), "RDMA failed; lanes to this peer use TCP until it is retried");
        }
    }

    /// Records that an RDMA lane to this peer worked, which resets the backoff.
    pub fn record_success(&self, peer: &PeerName) {
        self.status().backoff.record_success(peer);
    }

    /// Whether a TCP lane to this peer should be replaced by an RDMA lane, because the backoff after a failure has
    /// expired.
    #[must_use]
    pub fn is_retry_due(&self, peer: &PeerName, now: Instant) -> bool {
        self.status().backoff.is_retry_due(peer, now)
    }

    /// Checks the port, and returns the line for the feature report: name, state, and the device or the reason.
    #[must_use]
    pub fn line(&self) -> String {
        // The main thread must not wait while queue pairs are created, so it then reports the previous result.
        if let Ok(mut devices) = self.devices.try_lock() {
            let port = devices.describe_port();
            self.status().port = port;
        }
        let status = self.status();
        if let Some(refusal) = status.config.refusal {
            return format!("rdma\toff\t{refusal}\n");
        }
        match &status.port {
            Ok(port) => format!("rdma\ton\t{port}\n"),
            Err(error) => format!("rdma\tunavailable\t{error}\n"),
        }
    }

    fn devices(&self) -> MutexGuard<'_, Devices> {
        self.devices.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Devices {
    fn describe_port(&mut self) -> Result<String, RdmaError> {
        let device = self.any_device()?;
        let port = device.port();
        Ok(format!("{} port {}, packets of {} bytes", port.device, port.port, device.mtu()))
    }

    fn receives(&mut self, peer: Fingerprint, device: &Arc<Device>) -> Option<Arc<SharedReceives>> {
        self.receives.retain(|_, shared| shared.strong_count() > 0);
        let known = self.receives.get(&peer).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|shared| shared.has_capacity(device)) {
            return Some(known);
        }
        let shared = SharedReceives::new(device)?;
        self.receives.insert(peer, Arc::downgrade(&shared));
        Some(shared)
    }

    /// Returns a port that is open and usable, or opens the best one.
    fn any_device(&mut self) -> Result<Arc<Device>, RdmaError> {
        self.close_unusable();
        match self.open.first() {
            Some(device) => Ok(Arc::clone(device)),
            None => self.device_for(None, None),
        }
    }

    /// Returns the best port for a lane, and opens it if necessary.
    fn device_for(
        &mut self,
        local: Option<IpAddr>,
        theirs: Option<&QueuePairInfo>,
    ) -> Result<Arc<Device>, RdmaError> {
        if let Some(refusal) = self.config.refusal {
            return Err(RdmaError::Unavailable(refusal.to_owned()));
        }
        self.close_unusable();
        let RdmaConfig { device, port, path, .. } = &self.config;
        let facts =
            PortRequest { device, port: *port, memory_nodes: &self.numa_nodes, local, theirs }.choose()?;
        if let Some(open) = self.open.iter().find(|device| device.is(&facts)) {
            return Ok(Arc::clone(open));
        }
        let device = Device::open_port(facts, *path)?;
        self.open.push(Arc::clone(&device));
        Ok(device)
    }

    fn close_unusable(&mut self) {
        self.open.extract_if(.., |device| !device.is_usable()).for_each(|device| device.retire());
    }
}

/// Per-peer backoff after RDMA failures. The caller supplies the time.
#[derive(Debug, Default)]
struct PeerBackoff {
    peers: HashMap<PeerName, Failed>,
}

#[derive(Debug)]
struct Failed {
    until: Instant,
    pause: Duration,
}

/// The delays after failures.
const DELAYS: Delays = Delays { min: Duration::from_secs(5), max: Duration::from_secs(600) };

impl PeerBackoff {
    fn allows(&self, peer: &PeerName, now: Instant) -> bool {
        self.peers.get(peer).is_none_or(|failed| now >= failed.until)
    }

    fn is_retry_due(&self, peer: &PeerName, now: Instant) -> bool {
        self.peers.get(peer).is_some_and(|failed| now >= failed.until)
    }

    /// Returns the new delay. All lanes of a path fail together, so failures during a delay are ignored.
    fn record_failure(&mut self, peer: &PeerName, now: Instant) -> Option<Duration> {
        if !self.allows(peer, now) {
            return None;
        }
        let pause = DELAYS.after(self.peers.get(peer).map(|failed| failed.pause));
        self.peers.insert(peer.clone(), Failed { until: now + pause, pause });
        Some(pause)
    }

    fn record_success(&mut self, peer: &PeerName) {
        self.peers.remove(peer);
    }
}

/// The reason shown for a feature until the first configuration arrives.
pub(crate) const NO_CONFIG: &str = "no configuration received yet";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_back_off_exponentially_per_peer() {
        let (mut backoff, start) = (PeerBackoff::default(), Instant::now());
        let (peer, other) = (PeerName::from("b"), PeerName::from("c"));
        assert!(backoff.allows(&peer, start));
        assert_eq!(backoff.record_failure(&peer, start), Some(DELAYS.min));
        assert_eq!(backoff.record_failure(&peer, start), None, "its other lanes broke with it");
        assert!(!backoff.allows(&peer, start) && backoff.allows(&other, start));
        let again = start + DELAYS.min;
        assert!(backoff.allows(&peer, again));
        assert!(
            backoff.is_retry_due(&peer, again)
                && !backoff.is_retry_due(&peer, start)
                && !backoff.is_retry_due(&other, again)
        );
        assert_eq!(backoff.record_failure(&peer, again), Some(DELAYS.min * 2));
        let mut now = again;
        for _ in 0..20 {
            now += DELAYS.max;
            backoff.record_failure(&peer, now);
        }
        assert!(!backoff.allows(&peer, now) && backoff.allows(&peer, now + DELAYS.max));
        backoff.record_success(&peer);
        assert!(backoff.allows(&peer, now));
        assert_eq!(backoff.record_failure(&peer, now), Some(DELAYS.min));
    }

    #[test]
    fn event_loops_do_not_wait_while_a_queue_pair_is_created() {
        let rdma = Rdma::default();
        let peer = PeerName::from("b");
        let _creating = rdma.devices();
        rdma.configure(RdmaConfig::disabled(NO_CONFIG));
        rdma.record_failure(&peer, "no answer", Instant::now());
        assert!(!rdma.offers(&peer, Instant::now()));
        assert!(rdma.line().starts_with("rdma\toff"));
    }

    #[test]
    fn the_feature_report_gives_the_reason_for_no_rdma() {
        let rdma = Rdma::default();
        assert_eq!(rdma.line(), "rdma\toff\tno configuration received yet\n");
        rdma.configure(RdmaConfig {
            refusal: None,
            device: "no-such-device".into(),
            port: 1,
            ..RdmaConfig::default()
        });
        assert!(rdma.line().starts_with("rdma\tunavailable\t"), "{}", rdma.line());
        assert!(!rdma.offers(&PeerName::from("b"), Instant::now()));
        let error = |handshake: Weak<()>| {
            rdma.prepare(IpAddr::from([127, 0, 0, 1]), None, None, &handshake).unwrap_err().to_string()
        };
        assert!(!error(Arc::downgrade(&Arc::new(()))).contains("the handshake ended"));
        assert!(error(Weak::new()).contains("the handshake ended"));
        rdma.configure(RdmaConfig::disabled("transport.enable_rdma is false"));
        assert_eq!(rdma.line(), "rdma\toff\ttransport.enable_rdma is false\n");
    }
}
