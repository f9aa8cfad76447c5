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
pub struct Rdma(Mutex<State>);

#[derive(Debug)]
struct State {
    config: RdmaConfig,
    /// The ports that are open.
    devices: Vec<Arc<Device>>,
    /// NUMA nodes of the workers.
    numa_nodes: Vec<usize>,
    /// The shared receive queue of each peer, while it has lanes.
    receives: HashMap<Fingerprint, Weak<SharedReceives>>,
    backoff: PeerBackoff,
}

impl Default for Rdma {
    fn default() -> Self {
        let config = RdmaConfig::disabled(NO_CONFIG);
        Self(Mutex::new(State {
            config,
            devices: Vec::new(),
            numa_nodes: Vec::new(),
            receives: HashMap::new(),
            backoff: PeerBackoff::default(),
        }))
    }
}

impl Rdma {
    /// Sets the workers' NUMA nodes. Devices on these nodes are preferred.
    pub fn set_numa_nodes(&self, nodes: Vec<usize>) {
        self.state().numa_nodes = nodes;
    }

    /// Applies a new configuration. Existing lanes keep their queue pairs.
    pub fn configure(&self, config: RdmaConfig) {
        let mut state = self.state();
        if state.config != config {
            state.devices.drain(..).for_each(|device| device.retire());
            state.config = config;
        }
    }

    /// Whether a lane to or from this peer may try RDMA now.
    #[must_use]
    pub fn offers(&self, peer: &PeerName, now: Instant) -> bool {
        let mut state = self.state();
        state.config.refusal.is_none() && state.backoff.allows(peer, now) && state.any_device().is_ok()
    }

    /// Creates a queue pair on the port that best fits the TCP connection, whose local address is `near`; see
    /// [`Device::prepare`].
    ///
    /// # Errors
    /// [`RdmaError`].
    pub fn prepare(
        &self,
        near: IpAddr,
        theirs: Option<&QueuePairInfo>,
        peer: Option<Fingerprint>,
    ) -> Result<Prepared, RdmaError> {
        let device = self.state().device_for(Some(near), theirs)?;
        let receives = peer.and_then(|peer| self.state().receives(peer, &device));
        // The context may be dead, so the next lane opens the device again.
        device.prepare(near, theirs, receives).inspect_err(|_| device.retire())
    }

    /// Records that a queue pair to this peer failed. Its new lanes use TCP for a while.
    pub fn record_failure(&self, peer: &PeerName, why: &str, now: Instant) {
        let pause = self.state().backoff.record_failure(peer, now);
        if let Some(pause) = pause {
            tracing::warn!(%peer, why, pause_s = pause.as_secs(), "RDMA failed; lanes to this peer use TCP until it is retried");
        }
    }

    /// Records that an RDMA lane to this peer worked, which resets the backoff.
    pub fn record_success(&self, peer: &PeerName) {
        self.state().backoff.record_success(peer);
    }

    /// Whether a TCP lane to this peer should be replaced by an RDMA lane, because the backoff after a failure has
    /// expired.
    #[must_use]
    pub fn is_retry_due(&self, peer: &PeerName, now: Instant) -> bool {
        self.state().backoff.is_retry_due(peer, now)
    }

    /// The line for the feature report: name, state, and the device or the reason.
    #[must_use]
    pub fn line(&self) -> String {
        let mut state = self.state();
        if let Some(refusal) = state.config.refusal {
            return format!("rdma\toff\t{refusal}\n");
        }
        match state.any_device() {
            Ok(device) => {
                let port = device.port();
                format!("rdma\ton\t{} port {}, packets of {} bytes\n", port.device, port.port, device.mtu())
            }
            Err(error) => format!("rdma\tunavailable\t{error}\n"),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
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
        match self.devices.first() {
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
        if let Some(open) = self.devices.iter().find(|device| device.is(&facts)) {
            return Ok(Arc::clone(open));
        }
        let device = Device::open_port(facts, *path)?;
        self.devices.push(Arc::clone(&device));
        Ok(device)
    }

    fn close_unusable(&mut self) {
        self.devices.extract_if(.., |device| !device.is_usable()).for_each(|device| device.retire());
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
        assert!(rdma.prepare(IpAddr::from([127, 0, 0, 1]), None, None).is_err());
        rdma.configure(RdmaConfig::disabled("transport.enable_rdma is false"));
        assert_eq!(rdma.line(), "rdma\toff\ttransport.enable_rdma is false\n");
    }
}
