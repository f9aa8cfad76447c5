//! The effective configuration, and changes to it.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{PathText, SchemaName, Timestamp};

documents!(
    ConfigDocument = "dwcp.config/1",
    ConfigSection = "dwcp.config-section/1",
    ConfigChange = "dwcp.config-change/1",
    ConfigCheck = "dwcp.config-verdict/1",
);

/// Response of `GET /api/v1/dwcp/config`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConfigDocument {
    /// `dwcp.config/1`.
    pub schema: SchemaName,
    /// The file; null when defaults are used.
    pub source: Option<PathText>,
    /// When it was loaded.
    pub loaded_at: Timestamp,
    /// Hexadecimal digest of the files' contents and the overrides.
    pub hash: String,
    /// Problems that do not make the configuration invalid.
    pub warnings: Vec<String>,
    /// Keys whose new values take effect only after a restart.
    pub restart_required: Vec<String>,
    /// Every canonical key with its effective value, without secrets.
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub config: serde_json::Value,
    /// The source of each non-default value; only with `?origin=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origins: Option<BTreeMap<String, String>>,
}

/// Response of `GET /api/v1/dwcp/amst/config` and `GET /api/v1/dwcp/hde/config`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConfigSection {
    /// `dwcp.config-section/1`.
    pub schema: SchemaName,
    /// Canonical keys of the section with their effective values.
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub config: serde_json::Value,
    /// The source of each non-default value; only with `?origin=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origins: Option<BTreeMap<String, String>>,
}

/// Query of the routes that show configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ConfigQuery {
    /// Include the source of each value.
    #[serde(default)]
    pub origin: bool,
}

/// Query of the routes that change configuration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct ConfigChangeQuery {
    /// Report what would change without changing it.
    #[serde(default)]
    pub dry_run: bool,
}

/// Response of the routes that change configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConfigChange {
    /// `dwcp.config-change/1`.
    pub schema: SchemaName,
    /// Whether this was a dry run, which changed nothing.
    pub dry_run: bool,
    /// Digest of the configuration afterwards.
    pub hash: String,
    /// Every key whose value changed.
    pub changes: Vec<KeyChange>,
    /// Keys whose new values are in effect.
    pub applied: Vec<String>,
    /// Keys whose new values, from this or an earlier change, take effect only after a restart.
    pub restart_required: Vec<String>,
    /// Problems that do not make the configuration invalid.
    pub warnings: Vec<String>,
}

/// One key that changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyChange {
    /// Canonical name.
    pub key: String,
    /// Value before, as text.
    pub from: String,
    /// Value after, as text.
    pub to: String,
}

/// Body of `POST /api/v1/dwcp/config/validate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ConfigText {
    /// A whole configuration file in YAML.
    pub text: String,
}

/// Response of `POST /api/v1/dwcp/config/validate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = ConfigVerdict))]
pub struct ConfigCheck {
    /// `dwcp.config-verdict/1`.
    pub schema: SchemaName,
    /// Whether the daemon would accept it.
    pub valid: bool,
    /// Every error, as `file:line:column key: message`.
    pub findings: Vec<String>,
    /// Settings that are accepted but have no effect or use a non-canonical name, in the same format as `findings`.
    #[serde(default)]
    pub warnings: Vec<String>,
}
