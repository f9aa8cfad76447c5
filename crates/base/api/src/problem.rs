//! Errors as RFC 9457 `application/problem+json`.
use std::fmt;

use serde::{Deserialize, Serialize};

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Problem {
    /// A URI that identifies the kind of problem; `about:blank` if the status is sufficient.
    #[serde(rename = "type", default = "Problem::blank")]
    pub kind: String,
    /// Human-readable summary, the same for every occurrence of this kind.
    #[serde(default)]
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// Human-readable description of this occurrence, with the affected object and the fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// Path of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The request's `X-Request-Id`; the logs carry it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// The individual errors, if there can be several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
    /// The closest existing name, if the request used an unknown one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nearest: Option<String>,
}

impl Problem {
    /// Media type of the document.
    pub const CONTENT_TYPE: &str = "application/problem+json";
    /// `type`: the request names a peer that is not configured; `nearest` may help.
    pub const UNKNOWN_PEER: &str = "urn:dwcp:problem:unknown-peer";
    /// `type`: no transfer has this id.
    pub const UNKNOWN_TRANSFER: &str = "urn:dwcp:problem:unknown-transfer";
    /// `type`: no order has this id.
    pub const UNKNOWN_ORDER: &str = "urn:dwcp:problem:unknown-order";
    /// No data set has this name.
    pub const UNKNOWN_DATASET: &str = "urn:dwcp:problem:unknown-dataset";
    /// `type`: no tunnel listens at this address.
    pub const UNKNOWN_TUNNEL: &str = "urn:dwcp:problem:unknown-tunnel";
    /// No refusal has that token.
    pub const UNKNOWN_CONFIRMATION: &str = "urn:dwcp:problem:unknown-confirmation";
    /// No stored watch has that ID.
    pub const UNKNOWN_WATCH: &str = "urn:dwcp:problem:unknown-watch";
    /// No proof of delivery has this name.
    pub const UNKNOWN_PROOF: &str = "urn:dwcp:problem:unknown-proof";
    /// No schedule has this name.
    pub const UNKNOWN_SCHEDULE: &str = "urn:dwcp:problem:unknown-schedule";
    /// A removal or revocation is stored, but the node keeps some access in another way.
    pub const ACCESS_REMAINS: &str = "urn:dwcp:problem:access-remains";
    /// No invitation has this ID.
    pub const UNKNOWN_INVITATION: &str = "urn:dwcp:problem:unknown-invitation";
    /// The deadline of an order cannot be promised.
    pub const DEADLINE: &str = "urn:dwcp:problem:deadline";
    /// The cluster has not decided in time, and may still apply the request. This is not a refusal.
    pub const IN_DOUBT: &str = "urn:dwcp:problem:in-doubt";
    /// The long list that a request names has not been uploaded, or has expired.
    pub const UNKNOWN_LIST: &str = "urn:dwcp:problem:unknown-list";
    /// This node has no report on that rollout or transfer.
    pub const UNKNOWN_REPORT: &str = "urn:dwcp:problem:unknown-report";
    /// `type`: no API key has this id.
    pub const UNKNOWN_KEY: &str = "urn:dwcp:problem:unknown-key";
    /// `type`: no such endpoint or method.
    pub const UNKNOWN_ENDPOINT: &str = "urn:dwcp:problem:unknown-endpoint";
    /// `type`: the body or the query is invalid.
    pub const INVALID_REQUEST: &str = "urn:dwcp:problem:invalid-request";
    /// `type`: the transfer has already finished and cannot be cancelled.
    pub const FINISHED: &str = "urn:dwcp:problem:finished";
    /// `type`: the caller lacks permission.
    pub const PERMISSION: &str = "urn:dwcp:problem:permission";
    /// `type`: the caller must authenticate.
    pub const UNAUTHENTICATED: &str = "urn:dwcp:problem:unauthenticated";
    /// `type`: too many requests; `Retry-After` gives the delay.
    pub const RATE_LIMITED: &str = "urn:dwcp:problem:rate-limited";
    /// `type`: the configuration would be invalid; `errors` lists every error.
    pub const CONFIGURATION: &str = "urn:dwcp:problem:configuration";
    /// `type`: the object was changed concurrently, or the same key was used for a different request.
    pub const CONFLICT: &str = "urn:dwcp:problem:conflict";
    /// The effect of an action differs from the confirmed one; `errors` has the lines of the new effect.
    pub const EFFECT_CHANGED: &str = "urn:dwcp:problem:effect-changed";
    /// No seed of a bootstrap is reachable.
    pub const NO_SEED: &str = "urn:dwcp:problem:no-seed";
    /// `type`: the node is not accepting work (draining, disabled, or too many transfers).
    pub const REFUSED: &str = "urn:dwcp:problem:refused";

    /// A problem with kind, title, status and detail.
    #[must_use]
    pub fn new(kind: &str, title: &str, status: u16, detail: impl Into<String>) -> Self {
        Self {
            kind: kind.to_owned(),
            title: title.to_owned(),
            status,
            detail: Some(detail.into()),
            instance: None,
            request_id: None,
            errors: Vec::new(),
            nearest: None,
        }
    }

    fn blank() -> String {
        "about:blank".to_owned()
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.detail {
            Some(detail) => f.write_str(detail)?,
            None if self.title.is_empty() => write!(f, "HTTP status {}", self.status)?,
            None => f.write_str(&self.title)?,
        }
        if let Some(nearest) = &self.nearest {
            write!(f, " (did you mean '{nearest}'?)")?;
        }
        Ok(())
    }
}
