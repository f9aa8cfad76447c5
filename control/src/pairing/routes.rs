//! Routes to create, list, revoke and accept the invitations that pair two nodes.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    Pairing, PairingRequest, PeerInvitation, PeerInvitationList, PeerInvitationRequest, Problem, paths,
};

use super::PairingHandle;
use crate::admin::config::require_local;
use crate::admin::peers_exports::check_hooks;
use crate::http::{ApiError, Caller, changed, json, mark_waiting, read_json, run_blocking};

/// Lists the invitations that this node has issued, and who has accepted them.
#[utoipa::path(get, path = paths::INVITATIONS, tag = "configuration",
    responses((status = 200, body = PeerInvitationList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(handle): State<Arc<PairingHandle>>) -> Result<Response, ApiError> {
    let invitations = run_blocking(move || handle.invitations()).await??;
    Ok(json(StatusCode::OK, &PeerInvitationList { schema: PeerInvitationList::SCHEMA, invitations }))
}

/// Creates an invitation with which one node becomes a peer and gets access to one directory. Local callers only.
#[utoipa::path(post, path = paths::INVITATIONS, tag = "configuration", request_body = PeerInvitationRequest,
    responses((status = 201, body = PeerInvitation), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn invite(
    State(handle): State<Arc<PairingHandle>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    require_local(&caller)?;
    let request: PeerInvitationRequest = read_json(&headers, body, "a request for an invitation").await?;
    let access = request.access.as_deref().unwrap_or("read-write");
    let entry = serde_json::json!({"path": request.path, "access": access});
    check_hooks(&handle.node, "of the invitation", &entry.to_string()).await?;
    let invitation = run_blocking(move || handle.invite(request)).await??;
    let PeerInvitation { id, access, export, path, expires_at, .. } = &invitation;
    let detail = format!("{id}: {access} access to {export} ({path}), until {expires_at}");
    Ok(changed(json(StatusCode::CREATED, &invitation), detail))
}

/// Revokes an invitation. If a node has accepted it, that node loses the export, and is removed from the peers if it has no
/// other use. Returns the revoked invitations. Local callers only.
#[utoipa::path(delete, path = paths::INVITATION_PATTERN, tag = "configuration",
    params(("id" = String, Path, description = "ID of an invitation, or name of a peer for all that it has accepted")),
    responses((status = 200, body = PeerInvitationList), (status = 403, body = Problem), (status = 404, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn revoke(
    State(handle): State<Arc<PairingHandle>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    require_local(&caller)?;
    let invitations = run_blocking(move || handle.revoke(&id)).await??;
    let detail = invitations.iter().map(|invitation| invitation.id.as_str()).collect::<Vec<_>>().join(", ");
    let list = PeerInvitationList { schema: PeerInvitationList::SCHEMA, invitations };
    Ok(changed(json(StatusCode::OK, &list), detail))
}

/// Accepts another node's invitation, and lists that node as a peer. It gets no access to this node. Local callers only.
#[utoipa::path(post, path = paths::PAIRINGS, tag = "configuration", request_body = PairingRequest,
    responses((status = 201, body = Pairing), (status = 400, body = Problem), (status = 403, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn accept(
    State(handle): State<Arc<PairingHandle>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    require_local(&caller)?;
    mark_waiting();
    let request: PairingRequest = read_json(&headers, body, "an invitation").await?;
    let pairing = super::accepting::accept(handle, request).await?;
    let detail = format!("{} ({}) at {}", pairing.peer, pairing.identity, pairing.address);
    Ok(changed(json(StatusCode::CREATED, &pairing), detail))
}
