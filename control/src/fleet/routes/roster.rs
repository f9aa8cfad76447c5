//! Routes for the cluster's roster and its owner key: attributes, removals, and the records of former members.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    ClusterFinding, ClusterMemberChange, ClusterMembers, ClusterOwnerKey, ClusterOwnerKeyRequest,
    ClusterPurge, ClusterPurgeRequest, ClusterRemovalQuery, ClusterRemovalRequest, ClusterRoleChange,
    ClusterRoster, ClusterRosterMember, Problem, paths,
};
use dwcp_cluster::{
    CreatedOwnerKey, Finding, LocalMember, PROTECTED_TABLES, RecordId, RecordWrite, Role, RosterMember,
    TABLES, WRITE_OPERATIONS_MAX, owner_key_text,
};

use crate::cluster::errors::failure;
use crate::cluster::routes::membership::{members, owner_key, unknown_member};
use crate::fleet::Fleet;
use crate::http::{ApiError, changed, json, read_json};

/// Lists the members with their sites, regions, labels and data addresses. It needs no quorum.
#[utoipa::path(get, path = paths::CLUSTER_ROSTER, tag = "cluster",
    responses((status = 200, body = ClusterRoster), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn roster(State(fleet): State<Arc<Fleet>>) -> Result<Response, ApiError> {
    let local = fleet.cluster.member().map_err(failure)?;
    Ok(json(StatusCode::OK, &document(&fleet, &local)))
}

/// Changes a member's site, region or labels. It needs the owner key.
#[utoipa::path(patch, path = paths::CLUSTER_ROSTER_MEMBER_PATTERN, tag = "cluster", request_body = ClusterMemberChange,
    params(("name" = String, Path, description = "Name of the member")),
    responses((status = 200, body = ClusterRoster), (status = 400, body = Problem), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn change_member(
    State(fleet): State<Arc<Fleet>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let change: ClusterMemberChange = read_json(&headers, body, "a change of a member").await?;
    let local = fleet.cluster.member().map_err(failure)?;
    let key = owner_key(&fleet.cluster, change.owner_key.as_ref())?;
    // The change replaces all attributes, so it must start from the latest ones.
    local.synchronize().await.map_err(|error| failure(error.into()))?;
    let member = find(&local, &name)?;
    let mut attributes = match change.region {
        Some(region) => member.attributes_with_region(region),
        None => member.attributes(),
    };
    attributes.site = change.site.unwrap_or(attributes.site);
    for (key, value) in change.labels {
        match value {
            Some(value) => attributes.labels.insert(key, value),
            None => attributes.labels.remove(&key),
        };
    }
    local
        .set_attributes(&key, member.fingerprint, &attributes)
        .await
        .map_err(|error| failure(error.into()))?;
    Ok(changed(json(StatusCode::OK, &document(&fleet, &local)), attributes.to_string()))
}

/// Removes another member with the owner key, which needs no approvals. If it keeps a right as a configured peer of this
/// node, or this node has unused invitations to the cluster, it is removed and the status is 409.
#[utoipa::path(post, path = paths::CLUSTER_REMOVALS, tag = "cluster", request_body = ClusterRemovalRequest,
    params(ClusterRemovalQuery),
    responses((status = 200, body = ClusterMembers), (status = 400, body = Problem), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn remove_member(
    State(fleet): State<Arc<Fleet>>,
    query: Result<Query<ClusterRemovalQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let request: ClusterRemovalRequest = read_json(&headers, body, "a removal").await?;
    let local = fleet.cluster.member().map_err(failure)?;
    let key = owner_key(&fleet.cluster, request.owner_key.as_ref())?;
    let member = super::leave::member_to_remove(&local, &request.node).await?;
    if member.replica == local.me {
        return Err(ApiError::unprocessable("this is the local node; use `dwcp cluster leave`"));
    }
    if !query.force {
        super::placement::check_removal(&fleet, &member.name).await?;
    }
    local.remove_as_owner(&key, &member).await.map_err(|error| failure(error.into()))?;
    crate::grants::finish_member_removal(&fleet.node, &local, &member.name, member.fingerprint).await?;
    Ok(changed(json(StatusCode::OK, &members(&local)), format!("node={}", member.name)))
}

/// Makes a member a voter or a non-voter. It needs the owner key.
#[utoipa::path(post, path = paths::CLUSTER_ROLES, tag = "cluster", request_body = ClusterRoleChange,
    responses((status = 200, body = ClusterMembers), (status = 400, body = Problem), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn change_role(
    State(fleet): State<Arc<Fleet>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ClusterRoleChange = read_json(&headers, body, "a change of a role").await?;
    let mut local = fleet.cluster.member().map_err(failure)?;
    let key = owner_key(&fleet.cluster, request.owner_key.as_ref())?;
    local.synchronize().await.map_err(|error| failure(error.into()))?;
    let member = find(&local, &request.node)?;
    let role = if request.votes { Role::Voter } else { Role::NonVoter };
    local.set_role(&key, &member, role).await.map_err(|error| failure(error.into()))?;
    if member.replica == local.me {
        // The role has changed even if the wait times out.
        local = tokio::time::timeout(RESTART_TIMEOUT, restarted(&fleet, role))
            .await
            .ok()
            .flatten()
            .unwrap_or(local);
    }
    // The next command may need the new voter for its quorum.
    let deciding = async {
        while local.synchronize().await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    drop(tokio::time::timeout(RESTART_TIMEOUT, deciding).await);
    Ok(changed(json(StatusCode::OK, &members(&local)), format!("node={} role={}", member.name, role.name())))
}

/// Waits until this node's member runs in `role` and has caught up.
async fn restarted(fleet: &Fleet, role: Role) -> Option<Arc<LocalMember>> {
    let mut members = fleet.cluster.watch_member();
    let has_role =
        |local: &Option<Arc<LocalMember>>| local.as_ref().is_some_and(|it| Role::of(it.me) == role);
    let local = members.wait_for(has_role).await.ok()?.clone()?;
    local.watch_roster().wait_for(|roster| roster.is_caught_up).await.ok()?;
    Some(local)
}

/// Creates an owner key, or approves one that another member has created.
#[utoipa::path(post, path = paths::CLUSTER_OWNER_KEY, tag = "cluster", request_body = ClusterOwnerKeyRequest,
    responses((status = 200, body = ClusterOwnerKey), (status = 400, body = Problem), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn set_owner_key(
    State(fleet): State<Arc<Fleet>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let request: ClusterOwnerKeyRequest = read_json(&headers, body, "a request for an owner key").await?;
    let local = fleet.cluster.member().map_err(failure)?;
    let CreatedOwnerKey { public, pending } = match &request.approve {
        Some(text) => {
            let public = text.parse::<dwcp_config::OwnerKey>().map_err(ApiError::invalid)?.0;
            let pending = local.set_owner_key(None, public).await.map_err(|error| failure(error.into()))?;
            CreatedOwnerKey { public, pending }
        }
        None => create_owner_key(&fleet, &local, &request).await?,
    };
    // The key is in force even if this fails, and the task that announces this member retries it.
    if pending.is_none()
        && let Err(error) = local.restrict_membership().await
    {
        tracing::warn!(component = "acp", %error, "the membership is not restricted yet");
    }
    let document = ClusterOwnerKey {
        schema: ClusterOwnerKey::SCHEMA,
        owner_key: owner_key_text(&public),
        owner_key_file: fleet.cluster.owner_key_file(&public).map(|file| file.display().to_string()),
        missing_approvals: pending.map_or(0, |approvals| (approvals.needed - approvals.given) as u64),
    };
    let detail = format!("{}, {} approvals missing", document.owner_key, document.missing_approvals);
    Ok(changed(json(StatusCode::OK, &document), detail))
}

async fn create_owner_key(
    fleet: &Fleet,
    local: &LocalMember,
    request: &ClusterOwnerKeyRequest,
) -> Result<CreatedOwnerKey, ApiError> {
    let existing = local.roster().owner_key;
    if existing.is_some() && !request.replace {
        let detail =
            "the cluster already has an owner key; --replace replaces it and invalidates its invitations";
        return Err(ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Owner key exists", detail));
    }
    let is_stored = existing.is_some_and(|public| fleet.cluster.owner_key_file(&public).is_some());
    let has_current = is_stored || request.owner_key.is_some();
    let current = has_current.then(|| owner_key(&fleet.cluster, request.owner_key.as_ref())).transpose()?;
    fleet.cluster.create_owner_key(current.as_ref()).await.map_err(failure)
}

/// Deletes the records of former members. It needs the owner key.
#[utoipa::path(post, path = paths::CLUSTER_PURGE, tag = "cluster", request_body = ClusterPurgeRequest,
    responses((status = 200, body = ClusterPurge), (status = 400, body = Problem), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn purge(
    State(fleet): State<Arc<Fleet>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ClusterPurgeRequest = read_json(&headers, body, "a request to purge records").await?;
    let local = fleet.cluster.member().map_err(failure)?;
    let key = owner_key(&fleet.cluster, request.owner_key.as_ref())?;
    // A stale roster would count a new member as a former one.
    local.synchronize().await.map_err(|error| failure(error.into()))?;
    let (protected, mut unwanted): (Vec<_>, Vec<_>) =
        former_member_records(&local).into_iter().partition(|id| PROTECTED_TABLES.contains(&id.table));
    // The state machine refuses a member's own signature if the owner has rejoined in the meantime.
    for deletes in unwanted.chunks(WRITE_OPERATIONS_MAX) {
        let write = RecordWrite { deletes: deletes.to_vec(), ..RecordWrite::default() };
        local.write_records(write).await.map_err(|error| failure(error.into()))?;
    }
    if request.datasets {
        for deletes in protected.chunks(WRITE_OPERATIONS_MAX) {
            let write = RecordWrite { deletes: deletes.to_vec(), ..RecordWrite::default() };
            local.write_records_as_owner(&key, write).await.map_err(|error| failure(error.into()))?;
        }
        unwanted.extend(protected);
    }
    let (deleted, remaining) = (unwanted.len() as u64, former_member_records(&local).len() as u64);
    let document = ClusterPurge { schema: ClusterPurge::SCHEMA, deleted, remaining };
    Ok(changed(json(StatusCode::OK, &document), format!("{deleted} records deleted")))
}

fn former_member_records(local: &LocalMember) -> Vec<RecordId> {
    let (records, roster) = local.records_and_roster();
    if roster.is_partial {
        return Vec::new();
    }
    let mut ids = Vec::new();
    for table in TABLES {
        let former = records.table(table).filter(|record| roster.by_fingerprint(&record.owner).is_none());
        ids.extend(former.map(|record| RecordId::new(table, record.owner, &record.key)));
    }
    ids
}

fn find(local: &LocalMember, name: &str) -> Result<RosterMember, ApiError> {
    let roster = local.roster();
    let names = roster.members.iter().map(|member| member.name.as_str());
    roster.by_name(name).cloned().ok_or_else(|| unknown_member(name, names))
}

fn document(fleet: &Fleet, local: &LocalMember) -> ClusterRoster {
    let (roster, reached) = (local.roster(), local.reached());
    let mesh = fleet.node.mesh();
    let duplicates = local.duplicates();
    let outdated = fleet.gossip.outdated_versions();
    let ledgers = &fleet.core.summary().ledgers;
    let in_force: Vec<_> = ledgers.values().filter(|ledger| ledger.is_in_force()).collect();
    let standing_orders = |name: &String| {
        let own = in_force.iter().filter(|ledger| {
            ledger.author == *name || (ledger.order.sources.contains(name) && ledger.order.undone().is_none())
        });
        own.map(|ledger| ledger.id).collect()
    };
    let finding = |Finding { id, detail, fix }| ClusterFinding { id: id.to_owned(), detail, fix };
    let member = |member: &RosterMember| ClusterRosterMember {
        replica: member.replica.0,
        name: member.name.clone(),
        identity: dwcp_config::Identity(member.fingerprint).to_string(),
        address: member.address.clone(),
        data_address: member.data_address.clone(),
        site: member.site.clone(),
        region: member.shown_region().to_owned(),
        region_unconfirmed: member.is_region_unconfirmed,
        labels: member.labels.clone(),
        non_voter: !member.is_voter(),
        relay: mesh.member(&member.fingerprint).is_some_and(|member| member.roles.offers_relay),
        supports_fleet: member.supports_fleet,
        // A member that is too old to connect gossips no version, but it has not announced its support either.
        needs_upgrade: outdated.contains_key(&member.name) || !member.supports_restriction,
        duplicate: duplicates.contains(&member.name),
        standing_orders: standing_orders(&member.name),
        reached: (member.replica != local.me).then(|| reached.contains(&member.replica)),
    };
    let file = roster.owner_key.and_then(|public| fleet.cluster.owner_key_file(&public));
    ClusterRoster {
        schema: ClusterRoster::SCHEMA,
        cluster: hex::encode(roster.cluster),
        replica: local.me.0,
        deciding: local.view().is_deciding,
        owner_key: roster.owner_key.as_ref().map(owner_key_text),
        owner_key_file: file.map(|file| file.display().to_string()),
        membership_restricted: roster.is_restricted,
        former_member_records: former_member_records(local).len() as u64,
        members: roster.members.iter().map(member).collect(),
        findings: local.findings().into_iter().map(finding).collect(),
    }
}

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
