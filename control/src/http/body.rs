//! Reads requests, checking their content type and length, and writes JSON responses.
use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use dwcp_api::Problem;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_stream::StreamExt as _;

use crate::http::ApiError;
use crate::http::json_limits::{self, ListLimit, Refusal};

/// Parses the body as JSON. `what` names the expected content in error messages.
pub(crate) async fn read_json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    what: &str,
) -> Result<T, ApiError> {
    read_json_up_to(BODY_BYTES_MAX, &[], headers, body, what).await
}

/// Like [`read_json`], for a route with its own limits.
pub(crate) async fn read_json_up_to<T: DeserializeOwned>(
    bytes_max: usize,
    lists: &'static [ListLimit],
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
    // The message may quote a long string of the request.
    let malformed = |error: serde_json::Error| {
        ApiError::invalid(format!("not {what}: {:.MESSAGE_CHARACTERS_MAX$}", error.to_string()))
    };
    match json_limits::check(&body, lists) {
        Ok(()) => serde_json::from_slice(&body).map_err(malformed),
        Err(Refusal::Syntax(error)) => Err(malformed(error)),
        Err(Refusal::Limit(detail)) => Err(ApiError::unprocessable(detail)),
    }
}

/// Reads the body into one buffer. Collecting its parts first would take twice the memory.
pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, ApiError> {
    let mut bytes = Vec::with_capacity(body.size_hint().lower().min(bytes_max as u64) as usize);
    let mut parts = body.into_data_stream();
    while let Some(part) = parts.next().await {
        let Some(part) = part.ok().filter(|part| bytes.len() + part.len() <= bytes_max) else {
            let detail = format!("the request body exceeds the limit of {bytes_max} bytes, or was cut off");
            return Err(ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                Problem::INVALID_REQUEST,
                "Too large",
                detail,
            ));
        };
        bytes.extend_from_slice(&part);
    }
    Ok(bytes.into())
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
const MESSAGE_CHARACTERS_MAX: usize = 2000;
