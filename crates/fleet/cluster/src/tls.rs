//! Mutual TLS 1.3 between members. Each side presents its node certificate and is identified only by its fingerprint.
//! The user of the connection decides what that fingerprint is authorised to do.
use std::sync::Arc;

use dwcp_abi::wire::CLUSTER_ALPN;
use dwcp_sys::cert_pinning::{Accept, PinnedVerifier};
use dwcp_sys::identity::{Fingerprint, Identity};
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{AlertDescription, ClientConfig, Error, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The TLS settings that all of this node's handshakes share.
#[derive(Debug, Clone)]
pub struct Tls {
    provider: Arc<CryptoProvider>,
    presented: Arc<SingleCertAndKey>,
}

impl Tls {
    /// Uses the node's certificate and key.
    pub fn new(identity: &Identity) -> Self {
        let presented = Arc::new(SingleCertAndKey::from(Arc::clone(identity.certified())));
        Self { provider: Arc::new(rustls::crypto::ring::default_provider()), presented }
    }

    /// A connector that accepts only the node with this fingerprint, or any node if there is none.
    pub(crate) fn connector(&self, expected: Option<Fingerprint>) -> Result<TlsConnector, Error> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier(expected)))
            .with_client_cert_resolver(Arc::clone(&self.presented) as _);
        config.alpn_protocols = vec![CLUSTER_ALPN.to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        config.enable_sni = false;
        Ok(TlsConnector::from(Arc::new(config)))
    }

    /// An acceptor for any client that holds the key of its certificate.
    pub fn acceptor(&self) -> Result<TlsAcceptor, Error> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(self.verifier(None)))
            .with_cert_resolver(Arc::clone(&self.presented) as _);
        config.alpn_protocols = vec![CLUSTER_ALPN.to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    fn verifier(&self, expected: Option<Fingerprint>) -> PinnedVerifier<ExpectedFingerprint> {
        PinnedVerifier::new(ExpectedFingerprint(expected), self.provider.signature_verification_algorithms)
    }
}

/// Whether a handshake has failed because the remote side speaks no TLS, or another protocol over TLS. The dataplane does
/// that, and so does a member that needs an upgrade.
pub(crate) fn is_other_protocol(error: &std::io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    matches!(
        error,
        Some(Error::InvalidMessage(_) | Error::AlertReceived(AlertDescription::NoApplicationProtocol))
    )
}

/// The expected fingerprint; `None` accepts any.
#[derive(Debug)]
struct ExpectedFingerprint(Option<Fingerprint>);

impl Accept for ExpectedFingerprint {
    fn accepts(&self, presented: &Fingerprint) -> bool {
        self.0.as_ref().is_none_or(|expected| expected == presented)
    }
}
