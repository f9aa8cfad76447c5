//! The requests and responses behind `dwcp validate`.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{Mode, PathText, SchemaName, Timestamp};

documents!(
    Installation = "dwcp.installation/1",
    StoreIntegrity = "dwcp.store-integrity/1",
    NodeValidation = "dwcp.node-validation/1",
);

/// Response of `GET /api/v1/dwcp/validation/installation`: control's process, listeners and files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Installation {
    /// `dwcp.installation/1`.
    pub schema: SchemaName,
    /// Process ID of control.
    pub pid: u32,
    /// The directory of the sockets.
    pub runtime_directory: Option<PathText>,
    /// The directory of the log file; null if the node writes none.
    pub logs_directory: Option<PathText>,
    /// The address of the HTTP listener; null if it is not bound.
    pub http_address: Option<String>,
    /// The address of the HTTPS listener; null if it is not bound.
    pub https_address: Option<String>,
    /// When Prometheus last scraped the metrics; null if it has not since control started.
    pub scraped_at: Option<Timestamp>,
    /// The configuration files that a reload would read.
    pub config_files: Vec<PathText>,
    /// The errors that a reload would report.
    pub config_errors: Vec<String>,
    /// The warnings that a reload would report.
    pub config_warnings: Vec<String>,
    /// Digest of the configuration on disk; null if it is invalid.
    pub disk_hash: Option<String>,
    /// Digest of the active configuration.
    pub active_hash: String,
}

/// Response of `POST /api/v1/dwcp/validation/store`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreIntegrity {
    /// `dwcp.store-integrity/1`.
    pub schema: SchemaName,
    /// Number of transfers in the database; 0 if it failed the check.
    pub transfers: u64,
    /// Why the database failed the check; null if it is intact.
    pub error: Option<String>,
}

/// Body of `POST /api/v1/dwcp/validation`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct ValidationRequest {
    /// Name of the cluster member to validate; null for the node that receives the request.
    pub member: Option<String>,
    /// The settings that the node must have.
    pub expected: ExpectedSettings,
}

/// The settings that a validation compares with those of the node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct ExpectedSettings {
    /// The rollout percentage. If null, a staging node must be at 0, and any other node at 0 or 100.
    #[cfg_attr(feature = "openapi", schema(maximum = 100))]
    pub rollout_percentage: Option<u8>,
    /// The mode; `hybrid` if null.
    pub mode: Option<Mode>,
    /// The environment; any if null.
    pub environment: Option<DeploymentEnvironment>,
}

/// A value of the configuration key `environment`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DeploymentEnvironment {
    /// `production`.
    Production,
    /// `staging`.
    Staging,
    /// `development`.
    Development,
}

impl DeploymentEnvironment {
    /// Every environment.
    pub const ALL: [Self; 3] = [Self::Production, Self::Staging, Self::Development];

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Production => "production",
            Self::Staging => "staging",
            Self::Development => "development",
        }
    }
}

/// Response of `POST /api/v1/dwcp/validation`: the results of all checks on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeValidation {
    /// `dwcp.node-validation/1`.
    pub schema: SchemaName,
    /// Name of the node.
    pub node: String,
    /// Its environment; null if control did not answer.
    pub environment: Option<DeploymentEnvironment>,
    /// Its software version; null if control did not answer.
    pub version: Option<String>,
    /// One result for each check.
    pub checks: Vec<ValidationCheck>,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ValidationCheck {
    /// Stable name, such as `I1`.
    pub id: String,
    /// The outcome.
    pub status: ValidationStatus,
    /// What the check found.
    pub evidence: String,
    /// What to do; null if the check passed.
    pub fix: Option<String>,
}

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ValidationStatus {
    /// The subject was inspected and is in order.
    Pass,
    /// The subject was inspected and is not in order.
    Fail,
    /// The subject could not be inspected. This does not count as a pass.
    Skip,
}
