//! Builds the TLS client for a PostgreSQL server from the configured certificate files. TLS 1.2 is allowed here and
//! nowhere else in DWCP, because the server is not ours.
use std::path::Path;
use std::sync::Arc;

use dwcp_config::{PostgresTls, PostgresUrl, RootCertificates, SslMode};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::verifier::{Check, Roots, Verifier};

/// Reads the certificate files.
///
/// # Errors
/// A file cannot be read or does not contain what it should.
pub(super) fn connector(url: &PostgresUrl, tls: &PostgresTls) -> Result<MakeRustlsConnect, String> {
    let check = match (&tls.roots, tls.mode) {
        (None, _) | (_, SslMode::Disable) => Check::Nothing,
        (Some(source), SslMode::VerifyFull) => Check::ChainAndName(roots(source)?),
        (Some(source), SslMode::Allow | SslMode::Prefer | SslMode::Require | SslMode::VerifyCa) => {
            Check::Chain(roots(source)?)
        }
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = Verifier { check, algorithms: provider.signature_verification_algorithms };
    let versions: &[_] = if url.requires_tls13 { &[&TLS13] } else { &[&TLS13, &TLS12] };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &url.client_certificate {
        None => builder.with_no_client_auth(),
        Some(files) => {
            let key =
                PrivateKeyDer::from_pem_file(&files.key).map_err(|error| unusable(&files.key, error))?;
            let config = builder.with_client_auth_cert(certificates(&files.chain)?, key);
            config.map_err(|error| unusable(&files.chain, error))?
        }
    };
    // `sslnegotiation=direct` requires it, and libpq always sends it.
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(MakeRustlsConnect::new(config))
}

fn roots(source: &RootCertificates) -> Result<Roots, String> {
    match source {
        RootCertificates::File(file) => {
            Roots::new(certificates(file)?).ok_or_else(|| unusable(file, "it has no usable certificate"))
        }
        RootCertificates::System => Roots::new(rustls_native_certs::load_native_certs().certs)
            .ok_or_else(|| "`sslrootcert=system`: the system's trust store is empty".to_owned()),
    }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_file_iter(file).and_then(Iterator::collect).map_err(|error| unusable(file, error))
}

fn unusable(file: &Path, reason: impl std::fmt::Display) -> String {
    format!("{} cannot be used: {reason}", file.display())
}
