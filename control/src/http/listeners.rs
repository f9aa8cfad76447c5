//! The status of the HTTP listeners, which the API and metrics report.
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;

use dwcp_api::Timestamp;

use crate::auth::certificates::LoadedCertificate;
use crate::util::lock;

/// The status of all listeners.
#[derive(Default)]
pub(crate) struct ListenerStatus {
    certificates: Mutex<Vec<LoadedCertificate>>,
    metrics: Mutex<Option<MetricsListener>>,
    socket: Mutex<PathBuf>,
    addresses: Mutex<BoundAddresses>,
    scraped_at: Mutex<Option<Timestamp>>,
}

/// The addresses of the API's TCP listeners; `None` until a listener is bound.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct BoundAddresses {
    pub(crate) http: Option<SocketAddr>,
    pub(crate) https: Option<SocketAddr>,
}

/// The dedicated metrics listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MetricsListener {
    pub(crate) port: u16,
    pub(crate) is_bound: bool,
}

impl ListenerStatus {
    /// The certificates that the HTTPS listener has loaded; empty if HTTPS is off.
    pub(crate) fn certificates(&self) -> Vec<LoadedCertificate> {
        lock(&self.certificates).clone()
    }

    pub(crate) fn set_certificates(&self, certificates: Vec<LoadedCertificate>) {
        *lock(&self.certificates) = certificates;
    }

    /// The metrics listener; `None` if it is not configured.
    pub(crate) fn metrics(&self) -> Option<MetricsListener> {
        *lock(&self.metrics)
    }

    pub(crate) fn set_metrics(&self, listener: MetricsListener) {
        *lock(&self.metrics) = Some(listener);
    }

    /// The path of the Unix socket.
    pub(crate) fn socket(&self) -> PathBuf {
        lock(&self.socket).clone()
    }

    pub(crate) fn set_socket(&self, path: PathBuf) {
        *lock(&self.socket) = path;
    }

    pub(crate) fn addresses(&self) -> BoundAddresses {
        *lock(&self.addresses)
    }

    pub(crate) fn set_http_address(&self, address: Option<SocketAddr>) {
        lock(&self.addresses).http = address;
    }

    pub(crate) fn set_https_address(&self, address: Option<SocketAddr>) {
        lock(&self.addresses).https = address;
    }

    /// When Prometheus last scraped the metrics.
    pub(crate) fn scraped_at(&self) -> Option<Timestamp> {
        *lock(&self.scraped_at)
    }

    pub(crate) fn note_scrape(&self, now: Timestamp) {
        *lock(&self.scraped_at) = Some(now);
    }
}
