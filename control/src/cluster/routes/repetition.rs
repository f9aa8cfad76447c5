//! Answers a request to create or join a cluster on a node that is a member already.
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{ClusterNode, Problem};
use dwcp_cluster::{Attributes, EntryRequest, EntryRight, LocalMember};

use super::membership::members;
use crate::cluster::ClusterHandle;
use crate::http::{ApiError, json, unchanged};

/// The response if this node already has the requested membership, or `None` if it is in no cluster.
///
/// # Errors
/// The node is a member on other terms, or of another cluster.
pub(super) fn respond_if_member(
    handle: &ClusterHandle,
    right: EntryRight<'_>,
    node: &ClusterNode,
    attributes: &Attributes,
) -> Result<Option<Response>, ApiError> {
    // If the member has records but does not run, the attempt to enter reports why.
    let Ok(local) = handle.cluster.member() else { return Ok(None) };
    let request =
        EntryRequest { right, name: node.node_id.as_deref(), address: node.address.as_deref(), attributes };
    check_own_membership(&local, &request)?;
    // The status is that of the first request, so that a client which expects it can repeat the request.
    Ok(Some(unchanged(json(StatusCode::CREATED, &members(&local)))))
}

/// The right of a node that would create a cluster with a new owner key.
pub(super) fn as_founder(handle: &ClusterHandle) -> EntryRight<'static> {
    let public = handle.cluster.member().ok().and_then(|local| local.roster().owner_key);
    let has_owner_key = public.is_some_and(|public| handle.cluster.owner_key_file(&public).is_some());
    EntryRight::Founder { has_owner_key }
}

fn check_own_membership(local: &LocalMember, request: &EntryRequest<'_>) -> Result<(), ApiError> {
    if local.is_removed() {
        return Err(conflict(
            "this node was removed from its cluster; run `dwcp cluster leave` first".into(),
        ));
    }
    let roster = local.roster();
    let own = roster
        .by_fingerprint(&local.fingerprint())
        .ok_or_else(|| ApiError::refused("this member is still catching up with its cluster; retry"))?;
    let differences = request.differences(&roster, own);
    if differences.is_empty() {
        return Ok(());
    }
    Err(conflict(format!(
        "this node is already in a cluster, but {}. `dwcp cluster label` changes a site, a region or a label; for anything \
         else, run `dwcp cluster leave` first",
        differences.join(", and ")
    )))
}

/// The error for a node that is a member, but not as the request asks.
pub(super) fn conflict(detail: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Already a member", detail)
}
