//! rustls, set up for lanes: TLS 1.3 only, certificates on both sides, one ALPN name, no tickets, no resumption, no
//! early data, and extractable secrets. Used by [`super::handshake`].
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{cipher_suite, default_provider};
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, Error, ServerConfig, ServerConnection};

use super::config::PeerConfig;
use super::verify::{Trusted, Verifier, verifier};
use crate::identity::{Fingerprint, Identity};

/// The ALPN protocol that both sides must select.
pub(super) const ALPN: &[u8] = b"dwcp/1";

/// TLS state shared by all handshakes.
#[derive(Debug)]
pub(crate) struct Tls {
    provider: Arc<CryptoProvider>,
    certificate: Arc<SingleCertAndKey>,
    aes: Aes,
}

impl Tls {
    /// Presents `identity` to every peer.
    pub(crate) fn new(identity: &Identity) -> Self {
        Self::with_aes(identity, Aes::detect())
    }

    fn with_aes(identity: &Identity, aes: Aes) -> Self {
        use cipher_suite::{
            TLS13_AES_128_GCM_SHA256 as AES_128, TLS13_AES_256_GCM_SHA384 as AES_256,
            TLS13_CHACHA20_POLY1305_SHA256 as CHACHA20,
        };
        // AES-128 seals 1.34 times as many bytes per core as AES-256, and its strength is ample for a lane.
        let cipher_suites = match aes {
            Aes::Hardware => vec![AES_128, AES_256, CHACHA20],
            Aes::Software => vec![CHACHA20, AES_128, AES_256],
        };
        let provider = Arc::new(CryptoProvider { cipher_suites, ..default_provider() });
        let certificate = Arc::new(SingleCertAndKey::from(Arc::clone(identity.certified())));
        Self { provider, certificate, aes }
    }

    /// Creates the dialler's side of a connection to the peer with fingerprint `expected`.
    pub(super) fn dial(
        &self,
        expected: Fingerprint,
        address: IpAddr,
    ) -> Result<(ClientConnection, Arc<Verifier>), Error> {
        let verifier = Arc::new(self.verifier(Trusted::One(expected)));
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
            .with_client_cert_resolver(Arc::clone(&self.certificate) as _);
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        config.enable_early_data = false;
        config.enable_secret_extraction = true;
        let name = ServerName::IpAddress(address.into());
        Ok((ClientConnection::new(Arc::new(config), name)?, verifier))
    }

    /// Creates the acceptor's side of a connection from any configured peer.
    pub(super) fn accept(
        &self,
        peer_config: Arc<PeerConfig>,
    ) -> Result<(ServerConnection, Arc<Verifier>), Error> {
        let verifier = Arc::new(self.verifier(Trusted::Configured(peer_config)));
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::clone(&verifier) as _)
            .with_cert_resolver(Arc::clone(&self.certificate) as _);
        config.alpn_protocols = vec![ALPN.to_vec()];
        // The dialler's order decides unless this CPU lacks AES, so ChaCha20 is chosen if either side lacks it.
        config.ignore_client_order = self.aes == Aes::Software;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.max_early_data_size = 0;
        config.enable_secret_extraction = true;
        Ok((ServerConnection::new(Arc::new(config))?, verifier))
    }

    fn verifier(&self, known: Trusted) -> Verifier {
        verifier(known, self.provider.signature_verification_algorithms)
    }
}

/// How this CPU computes AES-GCM. In software, ChaCha20-Poly1305 is faster (RFC 8439, section 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Aes {
    /// With instructions for AES and carry-less multiplication.
    Hardware,
    /// Without them.
    Software,
}

impl Aes {
    fn detect() -> Self {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq") {
            return Self::Hardware;
        }
        // This feature includes PMULL.
        #[cfg(target_arch = "aarch64")]
        if std::arch::is_aarch64_feature_detected!("aes") {
            return Self::Hardware;
        }
        Self::Software
    }
}

/// In-memory connections, for tests of the record layer.
#[cfg(test)]
pub(crate) mod testing {
    use rustls::sign::CertifiedKey;
    use rustls::{CipherSuite, Connection};

    use super::*;
    use crate::connector::PeerEntry;

    /// A dialler and an acceptor whose handshake is complete, with the given suite.
    pub(crate) fn connected(suite: CipherSuite) -> (Connection, Connection) {
        connect(|identity| offering(identity, &[suite]), Tls::new)
    }

    /// A side that only has these suites.
    pub(super) fn offering(identity: &Identity, suites: &[CipherSuite]) -> Tls {
        let mut tls = Tls::with_aes(identity, Aes::Hardware);
        Arc::make_mut(&mut tls.provider).cipher_suites.retain(|known| suites.contains(&known.suite()));
        tls
    }

    /// Completes a handshake between a dialler and an acceptor.
    pub(super) fn connect(
        dialler: impl Fn(&Identity) -> Tls,
        acceptor: impl Fn(&Identity) -> Tls,
    ) -> (Connection, Connection) {
        let (near, far) = (Identity::generate().expect("identity"), Identity::generate().expect("identity"));
        let peer = PeerEntry { name: "peer".into(), fingerprint: near.fingerprint(), address: String::new() };
        let peer_config = Arc::new(PeerConfig { peers: vec![peer], ..PeerConfig::default() });
        let (dialler, _) = dialler(&near).dial(far.fingerprint(), [127, 0, 0, 1].into()).expect("dialler");
        let (acceptor, _) = acceptor(&far).accept(peer_config).expect("acceptor");
        let (mut dialler, mut acceptor) = (Connection::from(dialler), Connection::from(acceptor));
        while dialler.is_handshaking() || acceptor.is_handshaking() {
            transfer(&mut dialler, &mut acceptor);
            transfer(&mut acceptor, &mut dialler);
        }
        (dialler, acceptor)
    }

    /// Presents one node's certificate with another node's key.
    pub(crate) fn impostor(certificate: &Identity, own: &Identity) -> Tls {
        let certified =
            CertifiedKey::new(certificate.certified().cert.clone(), Arc::clone(&own.certified().key));
        let mut tls = Tls::new(own);
        tls.certificate = Arc::new(SingleCertAndKey::from(certified));
        tls
    }

    /// Delivers all pending output of `from` to `to`.
    pub(crate) fn transfer(from: &mut Connection, to: &mut Connection) {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).expect("memory");
        }
        deliver(to, &bytes);
    }

    /// Delivers `bytes` to `to`.
    pub(crate) fn deliver(to: &mut Connection, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            to.read_tls(&mut bytes).expect("memory");
            to.process_new_packets().expect("valid records");
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::CipherSuite::{
        TLS13_AES_128_GCM_SHA256 as AES_128, TLS13_AES_256_GCM_SHA384 as AES_256,
        TLS13_CHACHA20_POLY1305_SHA256 as CHACHA20,
    };

    use super::testing::{connect, offering};
    use super::*;

    #[test]
    fn chacha20_is_chosen_if_one_side_lacks_aes_instructions_and_both_offer_it() {
        let hardware: fn(&Identity) -> Tls = |identity| Tls::with_aes(identity, Aes::Hardware);
        let software: fn(&Identity) -> Tls = |identity| Tls::with_aes(identity, Aes::Software);
        let aes_only: fn(&Identity) -> Tls = |identity| offering(identity, &[AES_128, AES_256]);
        for (one, other, expected) in [
            (hardware, hardware, AES_128),
            (hardware, software, CHACHA20),
            (software, software, CHACHA20),
            (aes_only, hardware, AES_128),
            (aes_only, software, AES_128),
        ] {
            for (dialler, _) in [connect(one, other), connect(other, one)] {
                assert_eq!(dialler.negotiated_cipher_suite().unwrap().suite(), expected);
            }
        }
    }
}
