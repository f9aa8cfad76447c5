//! Renews a self-signed certificate that `dwcp cert renew` has made, and no other.
//!
//! The key and the names stay. The earlier certificates follow the new one in its chain, so a client that has pinned
//! one of them can still recognise the key.
use std::fs::Permissions;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use dwcp_api::{CERTIFICATE_RENEWAL_UNIT, CERTIFICATE_WARNING_DAYS};
use dwcp_sys::fs::{Durability, PRIVATE, Replacement};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, PublicKeyData as _};
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::check::{DAY_S, names};
use super::{CertificateError, Files, chain, key, read};

/// Why a certificate was not renewed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RenewalError {
    #[error(transparent)]
    Read(#[from] CertificateError),
    #[error("its files have changed since `dwcp cert renew` made them")]
    Changed,
    #[error(transparent)]
    Sign(#[from] rcgen::Error),
    #[error("it cannot be stored: {0}")]
    Store(#[from] io::Error),
}

/// If the node renews this chain, the Unix seconds during which it need not.
pub(super) fn fresh_period(chain: &[CertificateDer<'_>]) -> Option<Range<i64>> {
    let (_, leaf) = parse_x509_certificate(chain.first()?).ok()?;
    let mut units = leaf.subject().iter_organizational_unit();
    if leaf.subject() != leaf.issuer() || !units.any(|unit| unit.as_str() == Ok(CERTIFICATE_RENEWAL_UNIT)) {
        return None;
    }
    let from_s = leaf.validity().not_before.timestamp();
    let until_s = leaf.validity().not_after.timestamp();
    let lead_s = LEAD_S_MAX.min((until_s - from_s) / 3);
    // A clock that was ahead has made a renewal that is not valid yet. The first certificate only shows a slow clock.
    let start_s = if chain.len() > 1 { from_s } else { i64::MIN };
    Some(start_s..until_s - lead_s)
}

impl Files {
    /// The file with the chain to serve. A renewal applies only while its predecessor is the configured certificate.
    pub(super) fn served(&self) -> &Path {
        match (chain(&self.renewed), chain(&self.certificate)) {
            (Ok(renewed), Ok(configured)) if renewed.contains(&configured[0]) => &self.renewed,
            _ => &self.certificate,
        }
    }

    /// Renews the certificate if it is the node's own, and due.
    pub(crate) fn renew(&self, now_s: i64) -> Result<(), RenewalError> {
        let served = self.served();
        let earlier = read(served)?;
        let chain = chain(served)?;
        if fresh_period(&chain).is_none_or(|period| period.contains(&now_s)) {
            return Ok(());
        }
        let (_, leaf) = parse_x509_certificate(&chain[0]).map_err(|_| RenewalError::Changed)?;
        let key = KeyPair::try_from(&key(&self.key)?)?;
        let text = String::from_utf8_lossy(&earlier);
        // The new file is readable by all users, so it must not take over a key from a combined file.
        if key.subject_public_key_info() != leaf.public_key().raw || text.contains("PRIVATE KEY") {
            return Err(RenewalError::Changed);
        }
        let pem = successor(&leaf, now_s)?.self_signed(&key)?.pem() + &predecessors(&text);
        if served == self.certificate {
            match served.canonicalize().and_then(|target| stage(&target, &pem)) {
                // An operator may have installed a certificate while this one was flushed.
                Ok(_) if read(served)? != earlier => return Err(RenewalError::Changed),
                Ok(staged) => {
                    // The rename fails if the file is a mount point.
                    if staged.commit(Durability::Synced).is_ok() {
                        return Ok(());
                    }
                }
                // The packaged units do not let control write to /etc.
                Err(error) => tracing::debug!(component = "http", %error, "cannot replace the certificate"),
            }
        }
        Ok(stage(&self.renewed, &pem)?.commit(Durability::Synced)?)
    }
}

fn successor(leaf: &X509Certificate<'_>, now_s: i64) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names(leaf).collect::<Vec<_>>())?;
    if let Some(name) = leaf.subject().iter_common_name().find_map(|name| name.as_str().ok()) {
        params.distinguished_name.push(DnType::CommonName, name);
    }
    params.distinguished_name.push(DnType::OrganizationalUnitName, CERTIFICATE_RENEWAL_UNIT);
    // The default depends only on the key, but an issuer must not repeat a number (RFC 5280, section 4.1.2.2).
    params.serial_number = Some(now_s.unsigned_abs().into());
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now_s.unsigned_abs());
    params.not_before = (now - CLOCK_SLACK).into();
    params.not_after = (now + VALIDITY).into();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

/// The latest certificates of a chain, and its oldest one, which may be the configured certificate.
fn predecessors(pem: &str) -> String {
    let mut certificates = pem.trim_end().split_inclusive("-----END CERTIFICATE-----");
    let latest: String = certificates.by_ref().take(CHAIN_LENGTH_MAX - 2).collect();
    latest + certificates.last().unwrap_or_default() + "\n"
}

fn stage(target: &Path, pem: &str) -> io::Result<Replacement> {
    let replacement = Replacement::create(target, target.with_extension("renewing"), PRIVATE)?;
    replacement.file().write_all(pem.as_bytes())?;
    replacement.file().set_permissions(Permissions::from_mode(0o644))?;
    replacement.file().sync_all()?;
    Ok(replacement)
}

/// The renewal precedes the warnings and the alert.
const LEAD_S_MAX: i64 = (CERTIFICATE_WARNING_DAYS + 1) * DAY_S;
const VALIDITY: Duration = Duration::from_secs(365 * DAY_S.unsigned_abs());
/// The clocks of clients may be behind.
const CLOCK_SLACK: Duration = Duration::from_secs(3600);
/// Java's TLS client refuses longer chains.
const CHAIN_LENGTH_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Installs a self-signed certificate that is valid for the first 90 days of 1970.
    fn install(directory: &Path, unit: &str) -> Files {
        let mut security = dwcp_config::Config::default().security;
        security.certificate_file = directory.join("server.crt");
        security.key_file = directory.join("server.key");
        let mut params = CertificateParams::new(["hub.example", "192.0.2.1"].map(str::to_owned)).unwrap();
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.not_after = rcgen::date_time_ymd(1970, 4, 1);
        let key = KeyPair::generate().unwrap();
        fs::write(&security.certificate_file, params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(&security.key_file, key.serialize_pem()).unwrap();
        Files::of(&security, directory)
    }

    fn expiry_after_renewal(files: &Files, day: i64) -> i64 {
        files.renew(day * DAY_S).unwrap();
        files.read().unwrap().in_use[0].expires_s / DAY_S
    }

    #[test]
    fn a_renewal_precedes_the_warning_and_follows_a_corrected_clock() {
        let directory = tempfile::tempdir().unwrap();
        let files = install(directory.path(), CERTIFICATE_RENEWAL_UNIT);
        for (day, expiry) in [(74, 90), (75, 440), (76, 440), (5000, 5365), (80, 445)] {
            assert_eq!(expiry_after_renewal(&files, day), expiry, "day {day}");
        }
        assert_eq!(files.served(), files.certificate);
        let listed = super::super::check_files(&files, &[], 0);
        assert_eq!(listed.certificates[0].names, ["hub.example", "192.0.2.1"]);
    }

    #[test]
    fn a_renewal_in_the_state_directory_lasts_until_an_operator_installs_a_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let files = install(directory.path(), CERTIFICATE_RENEWAL_UNIT);
        // This prevents the replacement, even for root.
        fs::create_dir(directory.path().join("server.renewing")).unwrap();
        for year in 1..=12 {
            assert_eq!(expiry_after_renewal(&files, year * 365), (year + 1) * 365);
        }
        assert_eq!(chain(&files.certificate).unwrap().len(), 1);
        assert_eq!(chain(&files.renewed).unwrap().len(), CHAIN_LENGTH_MAX);

        install(directory.path(), "operations");
        assert_eq!(expiry_after_renewal(&files, 100), 90);
    }

    #[test]
    fn another_key_is_not_certified() {
        let directory = tempfile::tempdir().unwrap();
        let files = install(directory.path(), CERTIFICATE_RENEWAL_UNIT);
        fs::write(&files.key, KeyPair::generate().unwrap().serialize_pem()).unwrap();
        assert!(matches!(files.renew(100 * DAY_S), Err(RenewalError::Changed)));
    }
}
