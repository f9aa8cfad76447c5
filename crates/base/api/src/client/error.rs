//! Client errors, distinguished as far as a caller can act on them.
use std::io;

use super::Endpoint;
use crate::{Problem, Transfer};

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection could not be established.
    #[error("cannot reach the daemon at {endpoint}: {source}")]
    Unreachable {
        /// The daemon's endpoint.
        endpoint: Endpoint,
        /// The system error.
        source: io::Error,
    },
    /// The socket exists, but this user lacks permission to use it.
    #[error("no permission to use {endpoint}: {source}")]
    Permission {
        /// The daemon's endpoint.
        endpoint: Endpoint,
        /// The system error.
        source: io::Error,
    },
    /// The server's certificate failed verification, so no request was sent.
    #[error("the certificate of {endpoint} is not accepted: {reason}; its fingerprint is {fingerprint}")]
    Certificate {
        /// The daemon's endpoint.
        endpoint: Endpoint,
        /// Why it was rejected.
        reason: String,
        /// `sha256:` and 64 hexadecimal digits.
        fingerprint: String,
    },
    /// The trust anchor, credentials or host name are invalid.
    #[error("HTTPS is not possible: {0}")]
    Https(String),
    /// No complete response arrived in time.
    #[error("no answer from the daemon within {seconds} s")]
    Timeout {
        /// The timeout that expired.
        seconds: f64,
    },
    /// The daemon became unreachable while a transfer was followed, and did not come back.
    #[error("the daemon went away and did not come back within {seconds} s")]
    Gone {
        /// The timeout that expired.
        seconds: f64,
    },
    /// The connection broke during a request or response.
    #[error("the connection to the daemon was lost: {0}")]
    Lost(#[source] hyper::Error),
    /// The daemon rejected the request.
    #[error("{0}")]
    Refused(Box<Problem>),
    /// An HTTP status that this version does not expect.
    #[error(
        "the daemon answered with the unexpected status {status}: is it another version, or another program?"
    )]
    Status {
        /// The HTTP status.
        status: u16,
    },
    /// The body does not match the expected type.
    #[error("the daemon's response is not what this version expects: {0}")]
    Decode(#[source] serde_json::Error),
    /// The response has a different schema name or version.
    #[error(
        "the daemon's response is a {found}, expected {expected}: command and daemon are of different versions"
    )]
    Schema {
        /// The expected schema.
        expected: &'static str,
        /// The schema received.
        found: String,
    },
    /// The response exceeds the size limit.
    #[error("the daemon's response is longer than {bytes_max} bytes")]
    TooLong {
        /// The limit.
        bytes_max: usize,
    },
    /// Writing the response to its target failed.
    #[error("the response cannot be written: {0}")]
    Output(#[source] io::Error),
    /// The response is not UTF-8.
    #[error("the daemon's response is not UTF-8")]
    Utf8,
    /// The address or path is not valid in HTTP.
    #[error("not a usable address: {0}")]
    Address(#[source] hyper::http::Error),
    /// The caller's reader or writer failed, or the dataplane could not be reached.
    #[error("the stream broke: {0}")]
    Stream(#[source] io::Error),
    /// Streams need the dataplane's Unix socket, so they work only on the node itself.
    #[error("streams need the node's local socket: run this on the node, without an address")]
    NotLocal,
    /// An awaited transfer finished unsuccessfully.
    #[error("transfer {} {}: {}", .0.id, .0.state.name(), .0.error.as_deref().unwrap_or("no reason was given"))]
    Ended(Box<Transfer>),
}

impl ClientError {
    /// Whether the request may have taken effect despite the error.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        match self {
            // The request may have reached the daemon.
            Self::Timeout { .. } | Self::Lost(_) | Self::Status { status: 502..=504 } => true,
            Self::Refused(problem) if problem.kind == Problem::IN_DOUBT => true,
            // The daemon reports a refusal with that type, and its own timeout without a type.
            Self::Refused(problem) => problem.status == 503 && problem.kind != Problem::REFUSED,
            _ => false,
        }
    }

    /// Whether the daemon may only have been too busy for the request. At its limit of connections, it closes new ones.
    #[must_use]
    pub fn is_overload(&self) -> bool {
        // A Unix socket reports a full backlog as `EAGAIN`.
        let is_backlog_full =
            matches!(self, Self::Unreachable { source, .. } if source.kind() == io::ErrorKind::WouldBlock);
        is_backlog_full || self.is_rate_limited() || self.is_in_doubt()
    }

    pub(super) fn is_rate_limited(&self) -> bool {
        match self {
            Self::Refused(problem) => problem.status == 429,
            _ => matches!(self, Self::Status { status: 429 }),
        }
    }

    /// Whether the error is transient, as during a restart of the daemon.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Timeout { .. } | Self::Lost(_) => true,
            Self::Refused(problem) => problem.status == 503,
            Self::Status { status } => matches!(status, 502..=504),
            Self::Gone { .. }
            | Self::Permission { .. }
            | Self::Certificate { .. }
            | Self::Https(_)
            | Self::Decode(_)
            | Self::Schema { .. }
            | Self::TooLong { .. }
            | Self::Utf8
            | Self::Output(_)
            | Self::Stream(_)
            | Self::NotLocal
            | Self::Ended(_)
            | Self::Address(_) => false,
        }
    }
}
