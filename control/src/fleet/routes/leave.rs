//! The route that removes a member. It belongs to the fleet, because a member may hold copies of data sets.
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{ClusterLeaveQuery, ClusterMembers, Problem, paths};
use dwcp_consensus::ReplicaId;

use crate::cluster::errors::failure;
use crate::cluster::routes::membership::{
    applied_position, await_decision, client_timeout, members, stored_owner_key, unknown_member,
};
use crate::fleet::Fleet;
use crate::http::{ApiError, json};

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
    let Some(member) = before.members.iter().find(|member| member.name == name) else {
        return Err(unknown_member(&name, before.members.iter().map(|member| member.name.as_str())));
    };
    if !query.force {
        crate::fleet::routes::placement::check_removal(&fleet, &name).await?;
    }
    let replica = ReplicaId(member.replica);
    let listed = local.roster().by_replica(replica).cloned();
    let fingerprint = listed.as_ref().map(|listed| listed.fingerprint);
    if let Some((key, listed)) = stored_owner_key(&fleet.cluster, &local)?.zip(listed) {
        let removal = async { Ok(local.remove_as_owner(&key, &listed).await) };
        await_decision(&local, &headers, removal).await?.map_err(|error| failure(error.into()))?;
    } else {
        applied_position(await_decision(&local, &headers, local.remove(replica)).await?)?;
    }
    if let Some(fingerprint) = fingerprint {
        crate::grants::finish_member_removal(&fleet.node, &local, &name, fingerprint).await?;
    }
    Ok(json(StatusCode::OK, &members(&local)))
}

/// Discards this node's membership without consensus, even if the member is not running.
async fn forget(fleet: &Arc<Fleet>) -> Result<Response, ApiError> {
    let before = fleet.cluster.member().ok().map(|local| members(&local));
    fleet.cluster.forget().await.map_err(failure)?;
    fleet.node.apply_cluster_settings(Default::default());
    Ok(json(StatusCode::OK, &before.unwrap_or_else(unknown)))
}

/// An empty member list, for when the local cluster state is unreadable.
fn unknown() -> ClusterMembers {
    let (cluster, replica, let_go, epoch, algorithm, members) = Default::default();
    ClusterMembers { schema: ClusterMembers::SCHEMA, cluster, replica, let_go, epoch, algorithm, members }
}
