//! Reads JSON request bodies, checking their content type and length.
use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, StatusCode, header};
use dwcp_api::Problem;
use serde::de::DeserializeOwned;

use super::problem::ApiError;

/// Parses the body as JSON. `what` names the expected content in error messages.
pub(crate) async fn read_json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    what: &str,
) -> Result<T, ApiError> {
    read_json_up_to(BODY_BYTES_MAX, headers, body, what).await
}

/// Like [`read_json`], for a route with its own limit.
pub(crate) async fn read_json_up_to<T: DeserializeOwned>(
    bytes_max: usize,
    headers: &HeaderMap,
    body: Body,
    what: &str,
) -> Result<T, ApiError> {
    // CSRF protection: a browser cannot send this content type cross-origin without a preflight.
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    let media_type = content_type.split(';').next().unwrap_or("").trim();
    if !media_type.eq_ignore_ascii_case("application/json") {
        let detail = "Content-Type must be application/json";
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        return Err(ApiError::new(status, Problem::INVALID_REQUEST, "Unsupported type", detail));
    }
    let body = to_bytes(body, bytes_max).await.map_err(|_| {
        let detail = format!("the request body exceeds the limit of {bytes_max} bytes, or was cut off");
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, Problem::INVALID_REQUEST, "Too large", detail)
    })?;
    // serde also accepts a struct as an array, so `[]` would pass as an empty change.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(ApiError::invalid(format!("not {what}: it must be a JSON object")));
    }
    serde_json::from_slice(&body).map_err(|error| ApiError::invalid(format!("not {what}: {error}")))
}

const BODY_BYTES_MAX: usize = 1 << 20;
