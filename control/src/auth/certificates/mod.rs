//! Loads the HTTPS certificate files into a TLS server configuration. Opens no connections.
mod check;
mod renewal;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dwcp_config::{CipherSuite, Security};
use dwcp_sys::identity::Fingerprint;
use rustls::crypto::{CryptoProvider, ring::cipher_suite};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier};
use rustls::{RootCertStore, ServerConfig};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

pub(crate) use check::check_files;

/// File paths and TLS options from the configuration.
#[derive(Debug, Clone)]
pub(crate) struct Files {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    /// The renewed certificate, if the configured file cannot be replaced.
    renewed: PathBuf,
    /// Set if client certificates are requested (mTLS).
    pub(crate) clients: Option<Clients>,
    suites: Vec<CipherSuite>,
}

/// How client certificates are verified.
#[derive(Debug, Clone)]
pub(crate) struct Clients {
    pub(crate) ca: PathBuf,
    is_required: bool,
}

/// A certificate that is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LoadedCertificate {
    /// `server` or `ca`.
    pub(crate) name: &'static str,
    /// Expiry in Unix seconds.
    pub(crate) expires_s: i64,
    pub(crate) fingerprint: Fingerprint,
}

/// Why the TLS configuration cannot be built.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("{file} cannot be read: {error}")]
    Read { file: String, error: std::io::Error },
    #[error("{file} is longer than {FILE_BYTES_MAX} bytes")]
    Large { file: String },
    #[error("{file} contains no valid PEM data: {error}")]
    Pem { file: String, error: rustls::pki_types::pem::Error },
    #[error("{certificate} and {key} do not match or are invalid: {error}")]
    Unusable { certificate: String, key: String, error: rustls::Error },
    #[error("{file} is not an X.509 certificate")]
    Certificate { file: String },
    #[error("{file} contains no usable CA certificate: {reason}")]
    Authority { file: String, reason: String },
    #[error("no usable cipher suite: {0}")]
    Suites(rustls::Error),
}

/// A TLS configuration and its certificates.
pub(crate) struct Loaded {
    pub(crate) config: Arc<ServerConfig>,
    pub(crate) in_use: Vec<LoadedCertificate>,
    /// If the node renews its certificate, the Unix seconds during which it need not.
    pub(crate) fresh_period: Option<Range<i64>>,
}

impl Files {
    pub(crate) fn of(security: &Security, state_dir: &Path) -> Self {
        let clients = security
            .enable_mtls
            .then(|| Clients { ca: security.ca_file.clone(), is_required: security.client_cert_required });
        Self {
            certificate: security.certificate_file.clone(),
            key: security.key_file.clone(),
            renewed: state_dir.join("https-renewed.crt"),
            clients,
            suites: security.cipher_suites.0.clone(),
        }
    }

    /// The paths of all files.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Path> {
        let ca = self.clients.iter().map(|clients| clients.ca.as_path());
        [self.certificate.as_path(), self.key.as_path(), self.renewed.as_path()].into_iter().chain(ca)
    }

    /// Reads the files and builds the listener's TLS configuration.
    pub(crate) fn read(&self) -> Result<Loaded, CertificateError> {
        let provider = Arc::new(self.provider());
        let chain = chain(self.served())?;
        let fresh_period = renewal::fresh_period(&chain);
        let mut in_use = vec![in_use("server", &self.certificate, &chain[0])?];
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(CertificateError::Suites)?;
        let builder = match &self.clients {
            None => builder.with_no_client_auth(),
            Some(clients) => {
                let (verifier, authorities) = clients.verifier(provider)?;
                in_use.extend(authorities);
                builder.with_client_cert_verifier(verifier)
            }
        };
        let config = builder.with_single_cert(chain, key(&self.key)?);
        let mut config = config.map_err(|error| CertificateError::Unusable {
            certificate: name(&self.certificate),
            key: name(&self.key),
            error,
        })?;
        // Disable resumption: a resumed session would keep an expired or untrusted client certificate valid.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Loaded { config: Arc::new(config), in_use, fresh_period })
    }

    fn provider(&self) -> CryptoProvider {
        let suite = |suite: &CipherSuite| match suite {
            CipherSuite::Aes256Gcm => cipher_suite::TLS13_AES_256_GCM_SHA384,
            CipherSuite::Aes128Gcm => cipher_suite::TLS13_AES_128_GCM_SHA256,
            CipherSuite::ChaCha20Poly1305 => cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        };
        let cipher_suites = self.suites.iter().map(suite).collect();
        CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() }
    }
}

impl Clients {
    fn verifier(
        &self,
        provider: Arc<CryptoProvider>,
    ) -> Result<(Arc<dyn ClientCertVerifier>, Vec<LoadedCertificate>), CertificateError> {
        let to_error = |reason: String| CertificateError::Authority { file: name(&self.ca), reason };
        let mut roots = RootCertStore::empty();
        let mut authorities = Vec::new();
        for certificate in chain(&self.ca)? {
            authorities.push(in_use("ca", &self.ca, &certificate)?);
            roots.add(certificate).map_err(|error| to_error(error.to_string()))?;
        }
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let builder = if self.is_required { builder } else { builder.allow_unauthenticated() };
        let verifier = builder.build().map_err(|error| to_error(error.to_string()))?;
        Ok((verifier, authorities))
    }
}

/// Reads all certificates in a file. The result is never empty.
fn chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let to_error = |error| CertificateError::Pem { file: name(file), error };
    let bytes = read(file)?;
    let chain = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>().map_err(to_error)?;
    if chain.is_empty() {
        return Err(to_error(rustls::pki_types::pem::Error::NoItemsFound));
    }
    Ok(chain)
}

fn key(file: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    let to_error = |error| CertificateError::Pem { file: name(file), error };
    PrivateKeyDer::from_pem_slice(&read(file)?).map_err(to_error)
}

fn read(file: &Path) -> Result<Vec<u8>, CertificateError> {
    use std::io::Read;
    let to_error = |error| CertificateError::Read { file: name(file), error };
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(file).map_err(to_error)?;
    opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(to_error)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(CertificateError::Large { file: name(file) });
    }
    Ok(bytes)
}

fn in_use(kind: &'static str, file: &Path, der: &[u8]) -> Result<LoadedCertificate, CertificateError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(der)
        .map_err(|_| CertificateError::Certificate { file: name(file) })?;
    let expires_s = parsed.validity().not_after.timestamp();
    Ok(LoadedCertificate { name: kind, expires_s, fingerprint: Fingerprint::of_certificate(der) })
}

/// The DNS subject alternative names of a certificate.
pub(crate) fn dns_names(parsed: &X509Certificate<'_>) -> Vec<String> {
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    };
    alternatives(parsed).iter().filter_map(name).collect()
}

fn alternatives<'a>(parsed: &'a X509Certificate<'_>) -> &'a [GeneralName<'a>] {
    match parsed.subject_alternative_name() {
        Ok(Some(extension)) => &extension.value.general_names,
        Ok(None) | Err(_) => &[],
    }
}

fn name(file: &Path) -> String {
    file.display().to_string()
}

/// A chain takes a few kilobytes, and a bundle of all public CAs a few hundred kilobytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
