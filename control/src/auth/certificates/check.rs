//! Checks the HTTPS certificate and key files, so that operators find problems before clients do.
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use dwcp_api::{
    CERTIFICATE_WARNING_DAYS, CertificateCheck, CertificateFinding, CertificateList, CertificateStats,
    PathText, Timestamp,
};
use dwcp_sys::identity::Fingerprint;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::{Files, LoadedCertificate, alternatives, chain};

/// Checks every file. `in_use` lists the certificates that the listener has loaded, and is empty if HTTPS is off.
pub(crate) fn check_files(files: &Files, in_use: &[LoadedCertificate], now_ms: u64) -> CertificateList {
    let mut found = CheckReport { certificates: Vec::new(), findings: Vec::new() };
    if !files.certificate.exists() && in_use.is_empty() {
        let detail = format!("{} does not exist: HTTPS is off", files.certificate.display());
        found.findings.push(finding("certificate", CertificateCheck::Ok, detail, None));
    } else {
        found.check_pair(files);
        found.check_key_mode(&files.key);
        found.check_file("server", files.served(), 1, in_use, now_ms);
        if let Some(clients) = &files.clients {
            found.check_file("ca", &clients.ca, AUTHORITIES_LISTED_MAX, in_use, now_ms);
        }
    }
    let CheckReport { certificates, findings } = found;
    CertificateList { schema: CertificateList::SCHEMA, serving: !in_use.is_empty(), certificates, findings }
}

/// Accumulates the results.
struct CheckReport {
    certificates: Vec<CertificateStats>,
    findings: Vec<CertificateFinding>,
}

impl CheckReport {
    fn check_pair(&mut self, files: &Files) {
        self.findings.push(match files.read() {
            Ok(_) => {
                let detail = format!("{} matches its key", files.certificate.display());
                finding("certificate", CertificateCheck::Ok, detail, None)
            }
            Err(error) => finding(
                "certificate",
                CertificateCheck::Fail,
                error.to_string(),
                Some("install the correct files, or generate new ones: dwcp cert renew"),
            ),
        });
    }

    fn check_key_mode(&mut self, key: &Path) {
        // The previous check has already reported an unreadable key.
        let Ok(metadata) = std::fs::metadata(key) else { return };
        let mode = metadata.permissions().mode() & 0o7777;
        let (file, shown) = (key.display(), format!("mode {mode:04o}"));
        self.findings.push(if mode & 0o007 == 0 {
            finding("key.mode", CertificateCheck::Ok, format!("{file}: {shown}"), None)
        } else {
            let detail = format!("{file} has {shown}: all users of this host can access the key");
            finding("key.mode", CertificateCheck::Fail, detail, Some("chmod 0640, and generate a new key"))
        });
    }

    fn check_file(
        &mut self,
        kind: &'static str,
        file: &Path,
        count_max: usize,
        in_use: &[LoadedCertificate],
        now_ms: u64,
    ) {
        for der in chain(file).unwrap_or_default().iter().take(count_max) {
            let Some(stats) = stats(kind, file, der, in_use, now_ms) else { continue };
            self.check_certificate(&stats, !in_use.is_empty(), now_ms);
            self.certificates.push(stats);
        }
    }

    fn check_certificate(&mut self, stats: &CertificateStats, is_serving: bool, now_ms: u64) {
        let kind = stats.name.as_str();
        let id = |part: &str| format!("{kind}.{part}");
        let (verdict, detail) = expiry(stats, now_ms);
        let next = match (verdict, kind) {
            (CertificateCheck::Ok, _) => None,
            (_, "ca") => Some("install the new CA certificate in security.tls.ca_file"),
            (..) => Some("dwcp cert renew, or install new files; no restart is needed"),
        };
        self.findings.push(finding(&id("expiry"), verdict, detail, next));
        if kind == "server" && stats.names.is_empty() {
            let detail = format!("{} has no subject alternative names, which clients require", stats.subject);
            let next = Some("dwcp cert renew --name HOST");
            self.findings.push(finding(&id("names"), CertificateCheck::Warn, detail, next));
        }
        if is_serving && !stats.in_use {
            let detail = "the file differs from the certificate in use".to_owned();
            let next = Some("wait 5 s; if this persists, see `dwcp logs --level error`");
            self.findings.push(finding(&id("in_use"), CertificateCheck::Warn, detail, next));
        }
    }
}

fn expiry(stats: &CertificateStats, now_ms: u64) -> (CertificateCheck, String) {
    let (subject, days) = (&stats.subject, stats.days_left);
    if stats.expires_at.unix_ms() <= now_ms {
        return (CertificateCheck::Fail, format!("{subject} expired at {}", stats.expires_at));
    }
    if stats.valid_from.unix_ms() > now_ms {
        let detail = format!("{subject} is not valid before {}: check the system clock", stats.valid_from);
        return (CertificateCheck::Fail, detail);
    }
    let verdict = if days < CERTIFICATE_WARNING_DAYS { CertificateCheck::Warn } else { CertificateCheck::Ok };
    (verdict, format!("{subject} expires in {days} days, at {}", stats.expires_at))
}

fn stats(
    kind: &'static str,
    file: &Path,
    der: &[u8],
    in_use: &[LoadedCertificate],
    now_ms: u64,
) -> Option<CertificateStats> {
    let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
    let fingerprint = Fingerprint::of_certificate(der);
    let validity = parsed.validity();
    let (from_s, until_s) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    let time = |s: i64| Timestamp::from_unix_ms(u64::try_from(s).unwrap_or(0).saturating_mul(1000));
    let now_s = i64::try_from(now_ms / 1000).unwrap_or(i64::MAX);
    let text = |bytes: String| crate::util::clean(bytes.as_bytes());
    Some(CertificateStats {
        name: kind.to_owned(),
        file: PathText::new(file.as_os_str().as_bytes()).ok()?,
        subject: text(parsed.subject().to_string()),
        issuer: text(parsed.issuer().to_string()),
        names: names(&parsed).take(NAMES_LISTED_MAX).collect(),
        valid_from: time(from_s),
        expires_at: time(until_s),
        days_left: until_s.saturating_sub(now_s).div_euclid(DAY_S),
        fingerprint: fingerprint.to_string(),
        in_use: in_use.iter().any(|one| one.fingerprint == fingerprint),
    })
}

pub(super) fn names(parsed: &X509Certificate<'_>) -> impl Iterator<Item = String> {
    let name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some(crate::util::clean(name.as_bytes())),
        GeneralName::IPAddress(bytes) => address(bytes).map(|address| address.to_string()),
        _ => None,
    };
    alternatives(parsed).iter().filter_map(name)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = || <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from);
    v4().or_else(|| <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from))
}

fn finding(id: &str, verdict: CertificateCheck, detail: String, next: Option<&str>) -> CertificateFinding {
    CertificateFinding { id: id.to_owned(), verdict, detail, next: next.map(str::to_owned) }
}

pub(super) const DAY_S: i64 = 24 * 3600;
/// A CA file may contain all public CAs.
const AUTHORITIES_LISTED_MAX: usize = 16;
const NAMES_LISTED_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a certificate and its key, valid between the given Unix times.
    fn write_certificate(from_s: i64, until_s: i64) -> (tempfile::TempDir, Files) {
        let directory = tempfile::tempdir().unwrap();
        let mut params = rcgen::CertificateParams::new(["node-1.example".to_owned()]).unwrap();
        let time = |s: i64| rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(s as u64);
        (params.not_before, params.not_after) = (time(from_s), time(until_s));
        let key = rcgen::KeyPair::generate().unwrap();
        let path = |name: &str| directory.path().join(name);
        std::fs::write(path("server.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(path("server.key"), key.serialize_pem()).unwrap();
        std::fs::set_permissions(path("server.key"), PermissionsExt::from_mode(0o640)).unwrap();
        let mut security = dwcp_config::Config::default().security;
        (security.certificate_file, security.key_file) = (path("server.crt"), path("server.key"));
        let files = Files::of(&security, directory.path());
        (directory, files)
    }

    fn verdict(list: &CertificateList, id: &str) -> Option<CertificateCheck> {
        list.findings.iter().find(|finding| finding.id == id).map(|finding| finding.verdict)
    }

    #[test]
    fn warns_two_weeks_before_expiry() {
        let (_directory, files) = write_certificate(1_000_000, 1_000_000 + 100 * DAY_S);
        for (day, expected) in [
            (-1, CertificateCheck::Fail),
            (1, CertificateCheck::Ok),
            (86, CertificateCheck::Ok),
            (87, CertificateCheck::Warn),
            (99, CertificateCheck::Warn),
            (100, CertificateCheck::Fail),
        ] {
            let now_s = 1_000_000 + day * DAY_S;
            let list = check_files(&files, &[], now_s as u64 * 1000);
            assert_eq!(verdict(&list, "server.expiry"), Some(expected), "day {day}: {:?}", list.findings);
            assert_eq!(list.certificates[0].days_left, 100 - day);
            assert_eq!(list.certificates[0].names, ["node-1.example"]);
        }
    }

    #[test]
    fn problems_with_the_files_are_reported() {
        let (directory, files) = write_certificate(0, 100 * DAY_S);
        let loaded = files.read().unwrap().in_use;
        let list = check_files(&files, &loaded, 1000);
        assert!(list.serving && list.certificates[0].in_use);
        assert_eq!(verdict(&list, "server.in_use"), None);
        let (other, _) = write_certificate(0, 100 * DAY_S);
        let copy = |name: &str| std::fs::copy(other.path().join(name), directory.path().join(name)).unwrap();
        copy("server.crt");
        let list = check_files(&files, &loaded, 1000);
        assert_eq!(verdict(&list, "certificate"), Some(CertificateCheck::Fail), "the key does not match");
        assert_eq!(verdict(&list, "server.in_use"), Some(CertificateCheck::Warn));
        std::fs::set_permissions(&files.key, PermissionsExt::from_mode(0o644)).unwrap();
        assert_eq!(verdict(&check_files(&files, &loaded, 1000), "key.mode"), Some(CertificateCheck::Fail));
        std::fs::write(&files.certificate, vec![b'-'; 2 << 20]).unwrap();
        let list = check_files(&files, &loaded, 1000);
        assert!(list.findings[0].detail.contains("longer than"), "{:?}", list.findings);
        std::fs::remove_file(&files.certificate).unwrap();
        assert_eq!(verdict(&check_files(&files, &[], 1000), "certificate"), Some(CertificateCheck::Ok));
        assert_eq!(verdict(&check_files(&files, &loaded, 1000), "certificate"), Some(CertificateCheck::Fail));
    }
}
