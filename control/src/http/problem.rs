//! Errors as `application/problem+json` (RFC 9457). Handlers create them; the middleware adds the path and request ID.
use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dwcp_api::Problem;

use crate::settings::SetError;

/// An error response.
#[derive(Debug)]
pub(crate) struct ApiError(Box<Problem>, Option<RateLimited>);

/// Details of a rate-limit rejection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RateLimited {
    /// The limit in requests per minute.
    pub(crate) per_minute: u32,
    /// Time until the next request is allowed.
    pub(crate) seconds: u64,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, kind: &str, title: &str, detail: impl Into<String>) -> Self {
        Self(Box::new(Problem::new(kind, title, status.as_u16(), detail)), None)
    }

    /// 400: the request is malformed.
    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, Problem::INVALID_REQUEST, "Invalid request", detail)
    }

    /// 422: the request is well formed but cannot be carried out.
    pub(crate) fn unprocessable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, Problem::INVALID_REQUEST, "Invalid request", detail)
    }

    /// 503: temporarily unavailable.
    pub(crate) fn refused(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, Problem::REFUSED, "Refused", detail)
    }

    /// 404: no such transfer.
    pub(crate) fn unknown_transfer(id: &str) -> Self {
        let detail = format!("no transfer has the number {id} (`dwcp transfers` lists them)");
        Self::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_TRANSFER, "Unknown transfer", detail)
    }

    /// 429: the rate limit is exceeded.
    pub(crate) fn limited(limited: RateLimited) -> Self {
        let detail = format!("too many requests: retry in {} s (security.rate_limit)", limited.seconds);
        let status = StatusCode::TOO_MANY_REQUESTS;
        let Self(problem, _) = Self::new(status, Problem::RATE_LIMITED, "Too many requests", detail);
        Self(problem, Some(limited))
    }

    pub(crate) fn with_errors(mut self, errors: Vec<String>) -> Self {
        self.0.errors = errors;
        self
    }

    pub(crate) fn with_nearest(mut self, nearest: Option<&str>) -> Self {
        self.0.nearest = nearest.map(str::to_owned);
        self
    }

    /// The explanation for the operator.
    pub(crate) fn detail(&self) -> &str {
        self.0.detail.as_deref().unwrap_or(&self.0.title)
    }
}

impl From<SetError> for ApiError {
    fn from(error: SetError) -> Self {
        match error {
            SetError::Invalid(diagnostics) => invalid_config(&diagnostics),
            SetError::Unwritable { .. } | SetError::NoStateDirectory => Self::refused(error.to_string()),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::empty());
        *response.status_mut() =
            StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        if let Some(RateLimited { per_minute, seconds }) = self.1 {
            let headers = response.headers_mut();
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
            // The headers of draft-ietf-httpapi-ratelimit-headers-07, which most clients understand.
            headers.insert("ratelimit-limit", HeaderValue::from(per_minute));
            headers.insert("ratelimit-remaining", HeaderValue::from(0));
            headers.insert("ratelimit-reset", HeaderValue::from(seconds));
        }
        if self.0.status == StatusCode::UNAUTHORIZED.as_u16() {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response.extensions_mut().insert(*self.0);
        response
    }
}

pub(crate) fn refuse(detail: &str) -> Result<(), ApiError> {
    Err(ApiError::new(StatusCode::FORBIDDEN, Problem::PERMISSION, "Not permitted", detail))
}

pub(crate) fn not_stored(error: impl std::fmt::Display) -> ApiError {
    let status = StatusCode::INSUFFICIENT_STORAGE;
    ApiError::new(status, Problem::REFUSED, "Not stored", format!("nothing was changed: {error}"))
}

pub(crate) fn invalid_config(diagnostics: &dwcp_config::Diagnostics) -> ApiError {
    let errors: Vec<String> = diagnostics.0.iter().map(ToString::to_string).collect();
    let detail = format!("the configuration would be invalid, nothing was changed: {}", errors.join("; "));
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, Problem::CONFIGURATION, "Invalid configuration", detail)
        .with_errors(errors)
}
