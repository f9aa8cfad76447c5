//! Access control: roles, API keys, tokens and the audit log.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp};

documents!(
    KeyList = "dwcp.api-keys/1",
    KeyCreated = "dwcp.api-key/1",
    TokenIssued = "dwcp.token/1",
    TokenKeyList = "dwcp.token-keys/1",
    AuditList = "dwcp.audit/1",
);

/// A set of permissions. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read-only access.
    Read,
    /// Also start and cancel transfers, reset circuit breakers, and drain.
    Operate,
    /// Also change the configuration, the state and the API keys.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 3] = [Self::Read, Self::Operate, Self::Admin];

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Operate => "operate",
            Self::Admin => "admin",
        }
    }
}

/// Body of `POST /api/v1/auth/keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct KeyRequest {
    /// Name of the client that uses the key; at most 64 printable characters.
    pub name: String,
    /// Role of the key.
    pub role: Role,
    /// Lifetime in seconds. If absent, the key never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_seconds: Option<u64>,
}

/// An API key without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = KeyFigures))]
pub struct KeyStats {
    /// The non-secret part of the key.
    pub id: String,
    /// Name of the client that uses the key.
    pub name: String,
    /// Role of the key.
    pub role: Role,
    /// Creation time.
    pub created_at: Timestamp,
    /// Expiry time; null if the key never expires.
    pub expires_at: Option<Timestamp>,
}

/// Response of `POST /api/v1/auth/keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyCreated {
    /// `dwcp.api-key/1`.
    pub schema: SchemaName,
    /// The key, for `Authorization: Bearer`. It cannot be retrieved again.
    pub key: String,
    /// Details of the key.
    #[serde(flatten)]
    pub figures: KeyStats,
}

/// Response of `GET /api/v1/auth/keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct KeyList {
    /// `dwcp.api-keys/1`.
    pub schema: SchemaName,
    /// Sorted by ID.
    pub keys: Vec<KeyStats>,
}

/// Body of `POST /api/v1/auth/token`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// Name of the client that uses the token; at most 64 printable characters.
    #[cfg_attr(feature = "openapi", schema(min_length = 1, max_length = 64))]
    pub name: String,
    /// Role of the token. It must not exceed the caller's.
    pub role: Role,
    /// Lifetime in seconds. The default and the maximum are `security.jwt_ttl`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1))]
    pub ttl_seconds: Option<u64>,
}

/// Response of `POST /api/v1/auth/token`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenIssued {
    /// `dwcp.token/1`.
    pub schema: SchemaName,
    /// The token, for `Authorization: Bearer`.
    pub token: String,
    /// Token ID, as shown in the audit log.
    pub id: String,
    /// Name of the client that uses the token.
    pub name: String,
    /// Role of the token.
    pub role: Role,
    /// Expiry time.
    pub expires_at: Timestamp,
}

/// Response of `GET` and `POST /api/v1/auth/token-keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenKeyList {
    /// `dwcp.token-keys/1`.
    pub schema: SchemaName,
    /// The signing keys, with the current one first. Empty until the first token is issued.
    pub keys: Vec<TokenKey>,
    /// Why the node cannot accept any token, if that is the case.
    pub trouble: Option<String>,
}

/// A token signing key. Its secret never leaves the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TokenKey {
    /// `kid` of its tokens.
    pub id: String,
    /// Creation time.
    pub created_at: Timestamp,
    /// Whether it signs new tokens. Otherwise it only verifies existing ones until they expire.
    pub signs: bool,
}

/// Query of `GET /api/v1/dwcp/audit`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct AuditQuery {
    /// Maximum number of entries, newest first; the default is 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", param(minimum = 1, maximum = 1000))]
    pub limit: Option<u16>,
    /// `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Response of `GET /api/v1/dwcp/audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditList {
    /// `dwcp.audit/1`.
    pub schema: SchemaName,
    /// Newest first.
    pub entries: Vec<AuditEntry>,
    /// Cursor for the next page; null on the last page.
    #[serde(default)]
    pub next_cursor: Option<String>,
}

/// One change that a caller made or attempted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// Time of the request.
    pub timestamp: Timestamp,
    /// The caller: `uid N`, `loopback` if the user is unknown, `key ID`, `token NAME ID`, `certificate NAME`, or the
    /// address of an unauthenticated client.
    pub who: String,
    /// The caller's role; empty if unauthenticated.
    pub role: String,
    /// HTTP method, such as `POST`.
    pub method: String,
    /// Request path, without the query.
    pub path: String,
    /// HTTP status of the response.
    pub status: u16,
    /// The request's id.
    pub request_id: String,
    /// The change, such as `mode: hybrid -> internet`; empty if path and method describe it fully. Never contains a
    /// secret.
    #[serde(default)]
    pub detail: String,
}
