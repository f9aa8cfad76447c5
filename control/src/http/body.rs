//! Reads requests, checking their content type and length, and writes JSON responses.
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use dwcp_api::Problem;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::http::ApiError;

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
    let body = read_body(body, bytes_max).await?;
    // serde also accepts a struct as an array, so `[]` would pass as an empty change.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(ApiError::invalid(format!("not {what}: it must be a JSON object")));
    }
    serde_json::from_slice(&body).map_err(|error| ApiError::invalid(format!("not {what}: {error}")))
}

pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    to_bytes(body, bytes_max).await.map_err(|_| {
        let detail = format!("the request body exceeds the limit of {bytes_max} bytes, or was cut off");
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, Problem::INVALID_REQUEST, "Too large", detail)
    })
}

/// Builds a JSON response with a trailing newline.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    // Our responses have string keys and finite numbers, so serialization cannot fail.
    let mut body = serde_json::to_vec(value).unwrap_or_else(|_| b"{}".to_vec());
    body.push(b'\n');
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Parses the `Idempotency-Key` header.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    let usable = |key: &&str| {
        (1..=64).contains(&key.len()) && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    match value.to_str().ok().filter(usable) {
        Some(key) => Ok(Some(key.to_owned())),
        None => Err(ApiError::invalid("Idempotency-Key must be 1 to 64 letters, digits, `-`, `_` or `.`")),
    }
}

const BODY_BYTES_MAX: usize = 1 << 20;
