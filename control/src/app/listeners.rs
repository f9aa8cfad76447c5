//! The status of the HTTP listeners, which the API and metrics report.
use std::sync::Mutex;

use crate::auth::certificates::LoadedCertificate;
use crate::util::lock;

/// The status of the HTTPS listener and of the dedicated metrics listener.
#[derive(Default)]
pub(crate) struct ListenerStatus {
    certificates: Mutex<Vec<LoadedCertificate>>,
    metrics: Mutex<Option<MetricsListener>>,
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
}
