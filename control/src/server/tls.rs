//! TLS 1.3 configuration of the HTTPS listener. The files are loaded as soon as they exist and reloaded when they
//! change. Invalid files leave the previous certificate in use and affect nothing else.
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use dwcp_api::Timestamp;
use dwcp_outcome::CauseKind;
use tokio_rustls::TlsAcceptor;

use crate::auth::certificates::{Files, Loaded, LoadedCertificate};
use crate::http::ServerHandle;
use crate::work::{Obstacle, Trouble, Work};

/// The active TLS configuration.
pub(super) struct Tls {
    files: Files,
    inner: RwLock<(Loaded, Vec<Stamp>)>,
}

/// A file's mtime and size.
type Stamp = Option<(SystemTime, u64)>;

/// Certificate files that are not usable yet.
pub(super) struct PendingTls {
    files: Files,
    obstacle: Option<Obstacle>,
    /// The stamps at the last poll.
    last_stamps: Option<Vec<Stamp>>,
}

impl PendingTls {
    pub(super) fn new(files: Files) -> Self {
        Self { files, last_stamps: None, obstacle: None }
    }

    /// Loads the files if they are now usable. Logs an error once per change of the files.
    pub(super) fn poll(&mut self, server: &ServerHandle) -> Option<Tls> {
        let stamps = stamps(&self.files);
        if self.last_stamps.as_ref() == Some(&stamps) {
            return None;
        }
        self.last_stamps = Some(stamps.clone());
        self.obstacle = None;
        if !self.files.certificate.exists() {
            let file = self.files.certificate.display().to_string();
            tracing::info!(component = "http", file, "HTTPS is off: there is no certificate");
            return None;
        }
        match self.files.read() {
            Ok(loaded) => Some(Tls { files: self.files.clone(), inner: RwLock::new((loaded, stamps)) }),
            Err(error) => {
                tracing::error!(component = "http", %error, "HTTPS is off until its certificate files are valid");
                self.obstacle = Some(unusable(server, &error));
                None
            }
        }
    }

    /// Polls until the files are usable.
    pub(super) async fn wait(mut self, server: &ServerHandle) -> Tls {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(tls) = self.poll(server) {
                return tls;
            }
        }
    }
}

fn unusable(server: &ServerHandle, error: &impl std::fmt::Display) -> Obstacle {
    server.node.note_error("control", "certificate", &error.to_string());
    server
        .node
        .work
        .block(Work::Certificate.trouble(CauseKind::Io, format!("cannot load the certificate: {error}")))
}

impl Tls {
    /// The certificates in use.
    pub(super) fn in_use(&self) -> Vec<LoadedCertificate> {
        self.inner.read().unwrap_or_else(PoisonError::into_inner).0.in_use.clone()
    }

    /// An acceptor with the current configuration.
    pub(super) fn acceptor(&self) -> TlsAcceptor {
        let inner = self.inner.read().unwrap_or_else(PoisonError::into_inner);
        TlsAcceptor::from(Arc::clone(&inner.0.config))
    }

    /// Renews the node's own certificate, reloads the files when they change, and reports an expired certificate.
    pub(super) async fn follow(self: Arc<Self>, server: Arc<ServerHandle>) {
        let mut load_obstacle = None;
        let mut _expiry_obstacle = None;
        loop {
            let now_s = (server.node.now().unix_ms / 1000).cast_signed();
            let renewal_trouble = self.renew_if_due(now_s).await;
            let stamps = stamps(&self.files);
            if stamps != self.inner.read().unwrap_or_else(PoisonError::into_inner).1 {
                drop(load_obstacle.take());
                load_obstacle = self.reload(&server, stamps).err();
            }
            let trouble = renewal_trouble.or_else(|| self.expiry(now_s));
            _expiry_obstacle = trouble.map(|trouble| server.node.work.block(trouble));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn reload(&self, server: &ServerHandle, stamps: Vec<Stamp>) -> Result<(), Obstacle> {
        match self.files.read() {
            Ok(loaded) => {
                let expires_s = loaded.in_use.first().map(|first| first.expires_s);
                server.listeners.set_certificates(loaded.in_use.clone());
                *self.inner.write().unwrap_or_else(PoisonError::into_inner) = (loaded, stamps);
                tracing::info!(component = "http", expires_s, "certificates reloaded");
                Ok(())
            }
            Err(error) => {
                // Remember the stamps, so that the error is logged once per change.
                self.inner.write().unwrap_or_else(PoisonError::into_inner).1 = stamps;
                tracing::error!(component = "http", %error, "cannot load the new certificate; keeping the previous one");
                Err(unusable(server, &error))
            }
        }
    }

    /// Returns why a renewal has failed.
    async fn renew_if_due(&self, now_s: i64) -> Option<Trouble> {
        let fresh_period =
            self.inner.read().unwrap_or_else(PoisonError::into_inner).0.fresh_period.clone()?;
        if fresh_period.contains(&now_s) {
            return None;
        }
        let files = self.files.clone();
        let error = tokio::task::spawn_blocking(move || files.renew(now_s)).await.ok()?.err()?;
        Some(Work::Certificate.trouble(CauseKind::Io, format!("cannot renew the HTTPS certificate: {error}")))
    }

    /// Only the server's certificate counts, because a file of authorities may include expired ones that no client uses.
    fn expiry(&self, now_s: i64) -> Option<Trouble> {
        let expires_s = self.in_use().first().filter(|server| server.expires_s < now_s)?.expires_s;
        let expiry = Timestamp::from_unix_ms(expires_s.max(0).cast_unsigned() * 1000);
        let message =
            format!("the HTTPS certificate expired at {expiry}; install a new one, or run `dwcp cert renew`");
        Some(Work::Certificate.trouble(CauseKind::Timeout, message))
    }
}

fn stamps(files: &Files) -> Vec<Stamp> {
    let stamp = |file: &Path| {
        let metadata = std::fs::metadata(file).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    };
    files.all().map(stamp).collect()
}

const POLL_INTERVAL: Duration = Duration::from_secs(5);
