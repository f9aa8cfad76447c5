//! Serves the proofs of delivery that the dataplane has kept.
use std::io;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dwcp_api::{Problem, ProofList, paths};
use dwcp_proof::{Archive, ssh_key};
use dwcp_sys::identity::Identity;

use crate::http::{ApiError, json};
use crate::node::Node;

/// Lists the proofs of delivery that this node has got and given. A transfer asks for one with the extra flag `proof`.
#[utoipa::path(get, path = paths::PROOFS, tag = "transfers", operation_id = "list_proofs",
    responses((status = 200, body = ProofList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(node): State<Arc<Node>>) -> Result<Response, ApiError> {
    let list = tokio::task::spawn_blocking(move || {
        let identity = Identity::load_or_create(&node.files.state_dir).map_err(io::Error::other)?;
        let ssh_key = ssh_key(identity.certificate_der()).unwrap_or_default();
        Ok(ProofList {
            schema: ProofList::SCHEMA,
            ssh_key,
            proofs: Archive::of(&node.files.state_dir).names()?,
        })
    });
    Ok(json(StatusCode::OK, &list.await.map_err(io::Error::other).flatten().map_err(unreadable)?))
}

/// Returns one file of a proof of delivery.
#[utoipa::path(get, path = paths::PROOF_FILE_PATTERN, tag = "transfers", operation_id = "get_proof_file",
    params(("name" = String, Path, description = "Name of the proof"),
        ("file" = String, Path, description = "`SHA256SUMS`, `statement.json` or `statement.sig`")),
    responses((status = 200, content_type = "application/octet-stream", body = Vec<u8>), (status = 404, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn file(
    State(node): State<Arc<Node>>,
    Path((name, file)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    let read = tokio::task::spawn_blocking(move || Archive::of(&node.files.state_dir).read(&name, &file));
    match read.await.map_err(io::Error::other).flatten() {
        Ok(content) => Ok(([(header::CONTENT_TYPE, "application/octet-stream")], content).into_response()),
        Err(error) if UNKNOWN.contains(&error.kind()) => {
            let detail = "this node has no such proof: `dwcp proofs` lists them";
            Err(ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_PROOF, "Unknown proof", detail))
        }
        Err(error) => Err(unreadable(error)),
    }
}

fn unreadable(error: io::Error) -> ApiError {
    ApiError::refused(format!("cannot read the proofs in the state directory: {error}"))
}

/// A name may also be too long, or contain a NUL.
const UNKNOWN: [io::ErrorKind; 3] =
    [io::ErrorKind::NotFound, io::ErrorKind::InvalidFilename, io::ErrorKind::InvalidInput];
