//! The route that removes a member. It belongs to the fleet, because a member may hold copies of data sets.
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{ClusterLeaveQuery, ClusterMembers, Problem, paths};
use dwcp_cluster::{LocalMember, RosterMember};

use crate::cluster::errors::failure;
use crate::cluster::routes::membership::{
    applied_position, await_decision, client_timeout, members, stored_owner_key, unknown_member,
};
use crate::fleet::Fleet;
use crate::http::{ApiError, json, unchanged};

/// Removes this node, or the named member, from the cluster. If the cluster has an owner key, only a member that stores
/// it can remove another.
#[utoipa::path(delete, path = paths::CLUSTER_MEMBERS, tag = "cluster",
    params(ClusterLeaveQuery,
        ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`: time to wait for a decision before returning an error")),
    responses((status = 200, body = ClusterMembers), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn leave(
    State(fleet): State<Arc<Fleet>>,
    query: Result<Query<ClusterLeaveQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    // A node outside a cluster knows only that it is no member itself, so any other name remains an error.
    let means_this_node = query.node.as_ref().is_none_or(|name| *name == fleet.node.node_id);
    if means_this_node && fleet.cluster.member().is_err() && !fleet.cluster.has_records() {
        return Ok(unchanged(json(StatusCode::OK, &unknown())));
    }
    if query.force && query.node.is_none() {
        return forget(&fleet).await;
    }
    let local = fleet.cluster.member().map_err(failure)?;
    let before = members(&local);
    let own = before.members.iter().find(|member| member.replica == local.me.0);
    let named = query.node.filter(|name| own.is_none_or(|own| own.name != *name));
    let Some(name) = named else {
        crate::fleet::routes::placement::prepare_leave(&fleet).await?;
        fleet.cluster.leave(client_timeout(&headers)).await.map_err(failure)?;
        fleet.node.apply_cluster_settings(Default::default());
        return Ok(json(StatusCode::OK, &before));
    };
    let member = member_to_remove(&local, &name).await?;
    if !query.force {
        crate::fleet::routes::placement::check_removal(&fleet, &name).await?;
    }
    if let Some(key) = stored_owner_key(&fleet.cluster, &local)? {
        let removal = async { Ok(local.remove_as_owner(&key, &member).await) };
        await_decision(&local, &headers, removal).await?.map_err(|error| failure(error.into()))?;
    } else {
        applied_position(await_decision(&local, &headers, local.remove(member.replica)).await?)?;
    }
    crate::grants::finish_member_removal(&fleet.node, &local, &name, member.fingerprint).await?;
    Ok(json(StatusCode::OK, &members(&local)))
}

/// The member with this name. A client takes an unknown name for a completed removal, so only a current and complete
/// roster gives that answer.
pub(super) async fn member_to_remove(local: &LocalMember, name: &str) -> Result<RosterMember, ApiError> {
    if local.roster().by_name(name).is_none() {
        local.synchronize().await.map_err(|error| failure(error.into()))?;
    }
    let roster = local.roster();
    match roster.by_name(name) {
        Some(member) => Ok(member.clone()),
        None if roster.is_partial => {
            Err(ApiError::refused("this non-voter does not know all members; run the command on a voter"))
        }
        None => Err(unknown_member(name, roster.members.iter().map(|member| member.name.as_str()))),
    }
}

/// Discards this node's membership without consensus, even if the member is not running.
async fn forget(fleet: &Arc<Fleet>) -> Result<Response, ApiError> {
    let before = fleet.cluster.member().ok().map(|local| members(&local));
    fleet.cluster.forget().await.map_err(failure)?;
    fleet.node.apply_cluster_settings(Default::default());
    Ok(json(StatusCode::OK, &before.unwrap_or_else(unknown)))
}

/// An empty member list, for a node that is in no cluster, or whose cluster state is unreadable.
fn unknown() -> ClusterMembers {
    let (cluster, replica, let_go, epoch, algorithm, members) = Default::default();
    ClusterMembers { schema: ClusterMembers::SCHEMA, cluster, replica, let_go, epoch, algorithm, members }
}
