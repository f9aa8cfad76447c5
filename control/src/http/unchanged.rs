//! Marks the response to a request that has found the requested state, so that a client can repeat its set-up.
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use dwcp_api::{Applied, UNCHANGED_HEADER};
use serde::Serialize;

use super::json;

/// Says that the request has changed nothing.
pub(crate) fn unchanged(mut response: Response) -> Response {
    response.headers_mut().insert(UNCHANGED_HEADER, HeaderValue::from_static("true"));
    response
}

/// The response with a result's document, which says so if the request has changed nothing.
pub(crate) fn applied_json(status: StatusCode, applied: &Applied<impl Serialize>) -> Response {
    let response = json(status, &applied.document);
    if applied.changed { response } else { unchanged(response) }
}
