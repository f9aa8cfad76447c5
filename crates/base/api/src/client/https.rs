//! HTTPS to a remote node: server verification and client authentication. Nothing is sent to an unverified server.
use std::fmt;
use std::sync::{Arc, OnceLock};

use ring::digest::{SHA256, digest};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{ClientError, Endpoint};

/// A node's HTTPS interface.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Https {
    /// `host:port`.
    pub authority: String,
    /// If `None`, no server is accepted, and the error reports the certificate that it presented.
    pub trust: Option<Trust>,
    /// If `None`, the client is unauthenticated.
    pub login: Option<Login>,
}

/// How a node's certificate is verified.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Trust {
    /// By its SHA-256 fingerprint, regardless of host name. A renewal is accepted too, if it has the same key and
    /// its chain includes the certificate with that fingerprint.
    Fingerprint([u8; 32]),
    /// By PEM certificates. The server's certificate must be one of them or be signed by one, and its host name must
    /// match.
    Signers(Vec<u8>),
}

/// How the client authenticates.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Login {
    /// An API key or a token.
    Bearer(String),
    /// A certificate, its intermediates and its private key, in PEM.
    Certificate(Vec<u8>),
}

/// Omits the secrets, so that they never reach a log.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bearer(_) => "Bearer",
            Self::Certificate(_) => "Certificate",
        })
    }
}

impl Https {
    /// Performs the TLS handshake and verifies the server.
    pub(super) async fn secure(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, ClientError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Arc::new(Verifier {
            known: Known::by(self.trust.as_ref(), &provider)?,
            algorithms: provider.signature_verification_algorithms,
            refused: OnceLock::new(),
        });
        let config = self.config(provider, Arc::clone(&verifier))?;
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let connecting = TlsConnector::from(Arc::new(config))
            .connect(ServerName::try_from(host).map_err(unusable("the host name"))?, stream);
        connecting.await.map_err(|source| {
            let endpoint = Endpoint::Https(Box::new(self.clone()));
            match verifier.refused.get().cloned() {
                Some((fingerprint, reason)) => ClientError::Certificate { endpoint, reason, fingerprint },
                None => ClientError::Unreachable { endpoint, source },
            }
        })
    }

    fn config(
        &self,
        provider: Arc<CryptoProvider>,
        verifier: Arc<Verifier>,
    ) -> Result<ClientConfig, ClientError> {
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(unusable("TLS 1.3"))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let Some(Login::Certificate(pem)) = &self.login else { return Ok(builder.with_no_client_auth()) };
        let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(unusable("the client's certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(unusable("the client's key"))?;
        builder.with_client_auth_cert(chain, key).map_err(unusable("the client's certificate"))
    }
}

fn unusable<E: fmt::Display>(what: &'static str) -> impl FnOnce(E) -> ClientError {
    move |error| ClientError::Https(format!("{what}: {error}"))
}

/// The server certificates that are accepted.
#[derive(Debug)]
enum Known {
    Nothing,
    One([u8; 32]),
    Signed(Arc<WebPkiServerVerifier>),
}

impl Known {
    fn by(trust: Option<&Trust>, provider: &Arc<CryptoProvider>) -> Result<Self, ClientError> {
        let pem = match trust {
            None => return Ok(Self::Nothing),
            Some(Trust::Fingerprint(fingerprint)) => return Ok(Self::One(*fingerprint)),
            Some(Trust::Signers(pem)) => pem,
        };
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(pem) {
            let certificate = certificate.map_err(unusable("the trusted certificates"))?;
            roots.add(certificate).map_err(unusable("the trusted certificates"))?;
        }
        let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
        builder.build().map(Self::Signed).map_err(unusable("the trusted certificates"))
    }
}

/// Verifies the server of one connection, and records a rejected certificate.
#[derive(Debug)]
struct Verifier {
    known: Known,
    algorithms: WebPkiSupportedAlgorithms,
    /// The fingerprint of the rejected certificate, and the reason.
    refused: OnceLock<(String, String)>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let digested = digest(&SHA256, end_entity);
        let shown: &[u8] = digested.as_ref();
        let reason = match &self.known {
            Known::Nothing => "no trusted fingerprint or CA was given".to_owned(),
            Known::One(known) if shown == known || is_renewal(end_entity, intermediates, known) => {
                return Ok(ServerCertVerified::assertion());
            }
            Known::One(_) => "it does not match the trusted fingerprint".to_owned(),
            Known::Signed(signers) => {
                match signers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
                    Ok(verified) => return Ok(verified),
                    Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                        "it is not signed by a trusted CA".to_owned()
                    }
                    Err(error) => error.to_string(),
                }
            }
        };
        let digits = hex::encode(shown);
        self.refused.get_or_init(|| (format!("sha256:{digits}"), reason));
        Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Whether `leaf` has the key of the pinned certificate. The handshake proves that the server has that private key.
fn is_renewal(leaf: &CertificateDer<'_>, chain: &[CertificateDer<'_>], fingerprint: &[u8; 32]) -> bool {
    let key =
        |der: &CertificateDer<'_>| Some(ParsedCertificate::try_from(der).ok()?.subject_public_key_info());
    let pinned = chain.iter().find(|der| digest(&SHA256, der).as_ref() == fingerprint);
    pinned.and_then(key).is_some_and(|pinned_key| key(leaf) == Some(pinned_key))
}
