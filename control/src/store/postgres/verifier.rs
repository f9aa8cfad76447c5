//! Verifies a PostgreSQL server's certificate as libpq does. rustls does the work for ordinary certificates. This file
//! also accepts three kinds that rustls rejects but that the PostgreSQL manual ("Creating Certificates") produces: a
//! self-signed CA certificate used by the server itself, an X.509 version 1 certificate, and a certificate with the
//! host name only in its common name.
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Version;

/// The certificate verifier. It always verifies the handshake signature, and `check` selects any further checks.
#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) check: Check,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// What is required of the certificate.
#[derive(Debug)]
pub(super) enum Check {
    /// There are no root certificates.
    Nothing,
    /// `verify-ca`.
    Chain(Roots),
    /// `verify-full`.
    ChainAndName(Roots),
}

/// The trusted certificates.
#[derive(Debug)]
pub(super) struct Roots {
    store: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl Roots {
    /// `None` if no certificate is usable.
    pub(super) fn new(certificates: Vec<CertificateDer<'static>>) -> Option<Self> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        (!store.is_empty()).then_some(Self { store, certificates })
    }

    fn parsed(&self) -> impl Iterator<Item = X509Certificate<'_>> {
        self.certificates.iter().filter_map(|root| parse(root).ok())
    }
}

/// What the server sent.
struct PeerChain<'a> {
    der: &'a CertificateDer<'a>,
    leaf: X509Certificate<'a>,
    intermediates: &'a [CertificateDer<'a>],
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let presented = PeerChain { der: end_entity, leaf: parse(end_entity)?, intermediates };
        match &self.check {
            Check::Nothing => {}
            Check::Chain(roots) => self.verify_chain(&presented, roots, now)?,
            Check::ChainAndName(roots) => {
                self.verify_chain(&presented, roots, now)?;
                verify_name(&presented, roots, server_name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let scheme = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = scheme.map_or(&[][..], |(_, algorithms)| algorithms);
        if is_signed_by(&parse(certificate)?, algorithms, message, signed.signature()) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(certificate)?;
        verify_tls13_signature_with_raw_key(
            message,
            &certificate.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Verifier {
    fn verify_chain(&self, presented: &PeerChain<'_>, roots: &Roots, now: UnixTime) -> Result<(), Error> {
        let PeerChain { der, leaf, intermediates } = presented;
        let is_root = roots.certificates.iter().any(|root| root.as_ref() == der.as_ref());
        if !is_root && leaf.version() != X509Version::V1 {
            let parsed = ParsedCertificate::try_from(*der)?;
            let (store, algorithms) = (&roots.store, self.algorithms.all);
            return verify_server_cert_signed_by_trust_anchor(&parsed, store, intermediates, now, algorithms);
        }
        let is_issuer = |root: X509Certificate<'_>| {
            let (signed, signature) = (leaf.tbs_certificate.as_ref(), &leaf.signature_value.data);
            (root.is_ca() || root.version() == X509Version::V1)
                && !has_name_constraints(&root)
                && root.subject().as_raw() == leaf.issuer().as_raw()
                && is_signed_by(&root, self.algorithms.all, signed, signature)
        };
        if !is_root && !roots.parsed().any(is_issuer) {
            return Err(refusal(
                "the server has an X.509 version 1 certificate, and the root certificates do not include its direct \
                 issuer"
                    .into(),
            ));
        }
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now_s < leaf.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now_s > leaf.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        Ok(())
    }
}

/// Matches the host against the subject alternative names. If there is none of the same type as the host (DNS name or
/// IP address), the common name is used.
fn verify_name(presented: &PeerChain<'_>, roots: &Roots, server: &ServerName<'_>) -> Result<(), Error> {
    let PeerChain { der, leaf, intermediates } = presented;
    if ParsedCertificate::try_from(*der).and_then(|parsed| verify_server_name(&parsed, server)).is_ok() {
        return Ok(());
    }
    let host = server.to_str();
    let is_address = host.parse::<IpAddr>().is_ok();
    let extension = leaf.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let has_alternative =
        extension.iter().flat_map(|names| &names.value.general_names).any(|name| match name {
            GeneralName::DNSName(_) => !is_address,
            GeneralName::IPAddress(_) => is_address,
            _ => false,
        });
    // rustls applies name constraints only to alternative names, so a common name must not get around them.
    let mut issuers = roots.parsed().chain(intermediates.iter().filter_map(|issuer| parse(issuer).ok()));
    let is_constrained = issuers.any(|issuer| has_name_constraints(&issuer));
    let common_name = leaf.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    let matches = |name: &str| match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, host_domain))) => !is_address && domain.eq_ignore_ascii_case(host_domain),
        _ => name.eq_ignore_ascii_case(&host),
    };
    if !has_alternative && !is_constrained && common_name.is_some_and(matches) {
        return Ok(());
    }
    Err(refusal(format!("the server's certificate is not for `{host}`; connect by the name that it lists")))
}

fn is_signed_by(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    algorithms.iter().any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

fn has_name_constraints(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.name_constraints(), Ok(None))
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let (_, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
    Ok(certificate)
}

fn refusal(message: String) -> Error {
    Error::Other(OtherError(Arc::new(std::io::Error::other(message))))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, GeneralSubtree, IsCa, Issuer, KeyPair};

    use super::*;

    fn params(common_name: &str, alternatives: &[&str]) -> CertificateParams {
        let names: Vec<String> = alternatives.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params
    }

    fn authority(name: &str) -> CertificateParams {
        let mut params = params(name, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    fn accepts(root: &rcgen::Certificate, leaf: &rcgen::Certificate, host: &str) -> bool {
        let check = Check::ChainAndName(Roots::new(vec![root.der().clone()]).unwrap());
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
        let verifier = Verifier { check, algorithms };
        verifier.verify_server_cert(leaf.der(), &[], &host.try_into().unwrap(), &[], UnixTime::now()).is_ok()
    }

    fn accepts_issued(authority: CertificateParams, leaf: &CertificateParams, host: &str) -> bool {
        let key = KeyPair::generate().unwrap();
        let root = authority.self_signed(&key).unwrap();
        accepts(
            &root,
            &leaf.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(authority, key)).unwrap(),
            host,
        )
    }

    #[test]
    fn the_common_name_counts_only_without_alternative_names() {
        for (leaf, host, expected) in [
            (params("db.example", &[]), "DB.example", true),
            (params("db.example", &[]), "other.example", false),
            (params("*.example", &[]), "db.example", true),
            (params("*.example", &[]), "a.db.example", false),
            (params("*.0.0.1", &[]), "10.0.0.1", false),
            (params("db.example", &["other.example"]), "db.example", false),
            (params("db.example", &["other.example"]), "other.example", true),
            (params("10.0.0.1", &["10.0.0.2"]), "10.0.0.1", false),
        ] {
            assert_eq!(accepts_issued(authority("ca"), &leaf, host), expected, "{host}");
        }
    }

    #[test]
    fn a_common_name_does_not_get_around_name_constraints() {
        let mut constrained = authority("ca");
        let permitted_subtrees = vec![GeneralSubtree::DnsName("example".into())];
        constrained.name_constraints =
            Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
        assert!(accepts_issued(constrained.clone(), &params("x", &["db.example"]), "db.example"));
        assert!(!accepts_issued(constrained, &params("db.test", &[]), "db.test"));
    }

    #[test]
    fn a_self_signed_certificate_is_accepted_only_if_it_is_trusted_and_current() {
        let sign = |params: &CertificateParams| params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let mut params = authority("db");
        let (own, lookalike) = (sign(&params), sign(&params));
        assert!(accepts(&own, &own, "db"));
        assert!(!accepts(&own, &own, "other") && !accepts(&own, &lookalike, "db"));
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let expired = sign(&params);
        assert!(!accepts(&expired, &expired, "db"));
    }
}
