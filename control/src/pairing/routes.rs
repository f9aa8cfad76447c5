//! Routes to create, list, revoke and accept the invitations that pair two nodes, and to list the resulting access.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    AccessList, Pairing, PairingRequest, PeerInvitation, PeerInvitationList, PeerInvitationQuery,
    PeerInvitationRequest, PeerInvitationState, Problem, paths,
};

use super::PairingHandle;
use crate::admin::config::require_local;
use crate::grants::Configuration;
use crate::http::{ApiError, Caller, applied_json, changed, json, mark_waiting, read_json, run_blocking};

/// Lists what each peer and member may reach on this node, and the open invitations.
#[utoipa::path(get, path = paths::ACCESS, tag = "configuration", operation_id = "list_access",
    responses((status = 200, body = AccessList), (status = 503, body = Problem)))]
pub(crate) async fn access(State(handle): State<Arc<PairingHandle>>) -> Result<Response, ApiError> {
    let listing = run_blocking(move || (Configuration::active(&handle.node).access(), handle.invitations()));
    let (nodes, invitations) = listing.await?;
    let mut invitations = invitations?;
    invitations.retain(|invitation| invitation.state == PeerInvitationState::Open);
    Ok(json(StatusCode::OK, &AccessList { schema: AccessList::SCHEMA, nodes, invitations }))
}

/// Lists the invitations that this node has issued, and who has accepted them.
#[utoipa::path(get, path = paths::INVITATIONS, tag = "configuration",
    responses((status = 200, body = PeerInvitationList), (status = 503, body = Problem)))]
pub(crate) async fn list(State(handle): State<Arc<PairingHandle>>) -> Result<Response, ApiError> {
    let invitations = run_blocking(move || handle.invitations()).await??;
    Ok(json(StatusCode::OK, &PeerInvitationList { schema: PeerInvitationList::SCHEMA, invitations }))
}

/// Creates an invitation with which one node becomes a peer and gets access to one directory. Local callers only.
#[utoipa::path(post, path = paths::INVITATIONS, tag = "configuration", request_body = PeerInvitationRequest,
    params(PeerInvitationQuery),
    responses((status = 201, body = PeerInvitation), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn invite(
    State(handle): State<Arc<PairingHandle>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<PeerInvitationQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    require_local(&caller)?;
    let request: PeerInvitationRequest = read_json(&headers, body, "a request for an invitation").await?;
    let invitation = run_blocking(move || handle.invite(request, query.append_only_seconds)).await??;
    let PeerInvitation { id, access, export, path, expires_at, .. } = &invitation;
    let detail = format!("{id}: {access} access to {export} ({path}), until {expires_at}");
    Ok(changed(json(StatusCode::CREATED, &invitation), detail))
}

/// Revokes an invitation. If a node has accepted it, that node loses the export, and is removed from the peers if it has no
/// other use. It can accept no invitation that is open now. Returns the revoked invitations. If the node keeps some of the
/// access in another way, the revocation is stored and the status is 409. Local callers only.
#[utoipa::path(delete, path = paths::INVITATION_PATTERN, tag = "configuration",
    params(("id" = String, Path, description = "ID of an invitation, or name of a peer for all its access")),
    responses((status = 200, body = PeerInvitationList), (status = 403, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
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
    let applied = super::accepting::accept(handle, request).await?;
    let pairing = &applied.document;
    let detail = format!("{} ({}) at {}", pairing.peer, pairing.identity, pairing.address);
    Ok(changed(applied_json(StatusCode::CREATED, &applied), detail))
}
