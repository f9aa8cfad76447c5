//! Certificates of the HTTPS interface, and the results of checking them.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{PathText, SchemaName, Timestamp};

documents!(CertificateList = "dwcp.certificates/1");

/// Response of `GET /api/v1/dwcp/certificates`. It describes the current files, which may be newer than those in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CertificateList {
    /// `dwcp.certificates/1`.
    pub schema: SchemaName,
    /// Whether HTTPS is served.
    pub serving: bool,
    /// The server's leaf certificate, then the CAs that are trusted for client certificates.
    pub certificates: Vec<CertificateStats>,
    /// Results of the checks.
    pub findings: Vec<CertificateFinding>,
}

/// One certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = CertificateFigures))]
pub struct CertificateStats {
    /// `server` or `ca`.
    pub name: String,
    /// Path of its file.
    pub file: PathText,
    /// Its subject.
    pub subject: String,
    /// Its issuer.
    pub issuer: String,
    /// DNS names and addresses that it is valid for.
    pub names: Vec<String>,
    /// Start of its validity.
    pub valid_from: Timestamp,
    /// Expiry time.
    pub expires_at: Timestamp,
    /// Whole days until expiry; negative once expired.
    pub days_left: i64,
    /// `sha256:` and 64 hexadecimal digits.
    pub fingerprint: String,
    /// Whether it is currently used to serve or verify connections.
    pub in_use: bool,
}

/// The result of one certificate check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CertificateFinding {
    /// Stable name, such as `certificate.expiry`.
    pub id: String,
    /// Outcome of the check.
    pub verdict: CertificateCheck,
    /// The finding.
    pub detail: String,
    /// The suggested fix.
    pub next: Option<String>,
}

/// Outcome of a certificate check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "openapi", schema(as = CertificateVerdict))]
pub enum CertificateCheck {
    /// No problem.
    Ok,
    /// The setup works, but will soon stop working or does not work for every client.
    Warn,
    /// The setup locks out clients or admits unauthorized ones.
    Fail,
}

/// A certificate gets a warning this many days before it expires.
pub const CERTIFICATE_WARNING_DAYS: i64 = 14;
/// A node renews a self-signed certificate by itself if its subject has this organizational unit.
pub const CERTIFICATE_RENEWAL_UNIT: &str = "renewed by DWCP";
