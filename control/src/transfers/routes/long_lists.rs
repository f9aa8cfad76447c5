//! The route that stores a long list of paths. Control copies the body to a file, and only the dataplane parses it.
use std::fs::File;
use std::io::{self, Write as _};
use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use dwcp_abi::wire::{LONG_LIST_BYTES_MAX, LongListId};
use dwcp_api::{LongList, Problem, paths};
use dwcp_sys::roots::Attachments;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;

use super::attachments::not_stored;
use crate::http::{ApiError, changed, json};
use crate::node::Node;

/// Stores a list of paths that is too long for a transfer's request, which then names it in `sync.long_list`. It is kept
/// while a transfer needs it, and for an hour unless `state.keep_transfers` is shorter.
#[utoipa::path(post, path = paths::TRANSFER_LISTS, tag = "transfers", operation_id = "upload_long_list",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses((status = 201, body = LongList), (status = 400, body = Problem), (status = 411, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn upload(
    State(node): State<Arc<Node>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let bytes = check_head(&headers, &body)?;
    let attachments = Attachments::of(&node.files.state_dir);
    let (parts, arrived) = mpsc::channel(QUEUED_PARTS_MAX);
    let stored = tokio::task::spawn_blocking(move || {
        attachments.store_long_list(bytes, |file| copy(arrived, bytes, file))
    });
    let mut body = body.into_data_stream();
    while let Some(part) = body.next().await {
        let part = part.map_err(|error| ApiError::invalid(format!("the list was cut off: {error}")))?;
        // If the file cannot be written, the rest is read and dropped. A client that is still sending would get a reset
        // instead of the error.
        drop(parts.send(part).await);
    }
    drop(parts);
    let digest = stored.await.map_err(io::Error::other).flatten().map_err(|error| not_stored(&error))?;
    let response = json(StatusCode::CREATED, &LongList::new(LongListId { bytes, digest }, None));
    Ok(changed(response, format!("a list of paths with {bytes} bytes")))
}

/// Returns the length of the body.
fn check_head(headers: &HeaderMap, body: &Body) -> Result<u64, ApiError> {
    let refuse =
        |status, title, detail: &str| Err(ApiError::new(status, Problem::INVALID_REQUEST, title, detail));
    // CSRF protection: a browser cannot send this content type cross-origin without a preflight.
    if headers.get(header::CONTENT_TYPE).is_none_or(|value| value != "application/octet-stream") {
        let detail = "Content-Type must be application/octet-stream";
        return refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported type", detail);
    }
    match body.size_hint().exact() {
        None => refuse(StatusCode::LENGTH_REQUIRED, "No length", "a list needs Content-Length"),
        Some(bytes) if bytes > LONG_LIST_BYTES_MAX => {
            let detail = format!("the list exceeds the limit of {} GiB", LONG_LIST_BYTES_MAX >> 30);
            refuse(StatusCode::PAYLOAD_TOO_LARGE, "Too large", &detail)
        }
        Some(bytes) => Ok(bytes),
    }
}

/// Writes the parts, and returns their digest. They end early if the request is aborted.
fn copy(mut parts: mpsc::Receiver<Bytes>, bytes: u64, file: &mut File) -> io::Result<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    while let Some(part) = parts.blocking_recv() {
        file.write_all(&part)?;
        hasher.update(&part);
    }
    if hasher.count() != bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(hasher.finalize().into())
}

const QUEUED_PARTS_MAX: usize = 4;
