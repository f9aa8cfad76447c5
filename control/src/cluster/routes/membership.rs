//! Cluster routes: membership, replicated values and consensus status.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{MemberInfo, ReplicatedCommand, ReplicatedProtocol, ReplicatedPut};
use dwcp_api::{
    ClusterJoinRequest, ClusterMember, ClusterMembers, ClusterNode, ClusterPut, ClusterState, ClusterToken,
    ClusterValue, ConsensusChange, ConsensusMessages, ConsensusStatus, ConsensusSuspects, Problem, paths,
};
use dwcp_cluster::{
    Attributes, Cluster, CommandResponse, EntryRight, Invitation, JoinPermit, Latency, LocalMember,
    MemberStatus, Outcome, OwnerKey, ROLLOUT_PERCENT, Roster, RosterMember, SETTINGS, SubmitError, is_key,
};
use dwcp_consensus::{Committee, ProtocolKind, ReplicaId, Rotation};

use super::repetition::{as_founder, respond_if_member};
use crate::cluster::ClusterHandle;
use crate::cluster::errors::failure;
use crate::cluster::operations::{LIFETIME_DEFAULT_S, algorithm, create, issue, terms};
use crate::http::{ApiError, changed, json, read_json, unchanged};

/// Creates a cluster with this node as its only member, and stores a new owner key on this node.
#[utoipa::path(post, path = paths::CLUSTER, tag = "cluster", request_body = ClusterNode,
    responses((status = 201, body = ClusterMembers), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn init(
    State(handle): State<Arc<ClusterHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let node: ClusterNode = read_json(&headers, body, "a node").await?;
    let attributes = Attributes { region: node.region.clone().unwrap_or_default(), ..Attributes::default() };
    if let Some(response) = respond_if_member(&handle, as_founder(&handle), &node, &attributes)? {
        return Ok(response);
    }
    let local = create(&handle, node, None, &attributes).await?;
    Ok(json(StatusCode::CREATED, &members(&local)))
}

/// Lists the members of this node's cluster.
#[utoipa::path(get, path = paths::CLUSTER_MEMBERS, tag = "cluster",
    responses((status = 200, body = ClusterMembers), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn list(State(handle): State<Arc<ClusterHandle>>) -> Result<Response, ApiError> {
    let local = handle.cluster.member().map_err(failure)?;
    let (mut list, reached) = (members(&local), local.reached());
    for other in list.members.iter_mut().filter(|member| member.replica != local.me.0) {
        other.reached = Some(reached.contains(&ReplicaId(other.replica)));
    }
    Ok(json(StatusCode::OK, &list))
}

/// Joins a cluster with an invitation, or through the member that issued a token.
#[utoipa::path(post, path = paths::CLUSTER_MEMBERS, tag = "cluster", request_body = ClusterJoinRequest,
    responses((status = 201, body = ClusterMembers), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn join(
    State(handle): State<Arc<ClusterHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ClusterJoinRequest = read_json(&headers, body, "a request to join").await?;
    let ClusterJoinRequest { peer, token, node_id, address, region } = request;
    if token.trim().starts_with(dwcp_cluster::pairing::PeerInvitation::PREFIX) {
        return Err(ApiError::invalid(
            "this invitation pairs two nodes; use it with `dwcp peers accept INVITATION`",
        ));
    }
    let permit = if token.trim().starts_with(Invitation::PREFIX) {
        JoinPermit::Invitation(token.parse().map_err(ApiError::invalid)?)
    } else {
        JoinPermit::Token { token: token.parse().map_err(ApiError::invalid)?, peer }
    };
    if permit.contact().is_empty() {
        return Err(ApiError::invalid("a `dwcp1-` token needs the address of its issuer (--peer HOST:PORT)"));
    }
    let stated = Attributes { region: region.clone().unwrap_or_default(), ..Attributes::default() };
    let node = ClusterNode { node_id, address, region };
    if let Some(response) = respond_if_member(&handle, EntryRight::Permit(&permit), &node, &stated)? {
        return Ok(response);
    }
    let local = handle.join_cluster(node, &permit).await.map_err(failure)?;
    Ok(changed(json(StatusCode::CREATED, &members(&local)), format!("admitted by {}", permit.contact())))
}

/// The cluster's owner key, if this node stores it.
pub(crate) fn stored_owner_key(cluster: &Cluster, local: &LocalMember) -> Result<Option<OwnerKey>, ApiError> {
    let file = local.roster().owner_key.and_then(|public| cluster.owner_key_file(&public));
    file.map(|_| cluster.owner_key(None)).transpose().map_err(failure)
}

/// Returns the gossiped state of all members. It needs no quorum and may be a few seconds old.
#[utoipa::path(get, path = paths::CLUSTER_STATE, tag = "cluster",
    responses((status = 200, body = ClusterState), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn state(State(handle): State<Arc<ClusterHandle>>) -> Result<Response, ApiError> {
    handle.cluster.member().map_err(failure)?;
    let nothing = || ClusterState {
        schema: ClusterState::SCHEMA,
        enabled: false,
        carried_bytes: 0,
        exchange: None,
        nodes: Vec::new(),
    };
    Ok(json(StatusCode::OK, &handle.gossip.state().unwrap_or_else(nothing)))
}

/// Creates a join token. It lets one node join within one hour. If the cluster has an owner key, a member that stores
/// the key returns an invitation, and the token of any other member only readmits a member that has lost its records.
#[utoipa::path(post, path = paths::CLUSTER_TOKEN, tag = "cluster",
    responses((status = 201, body = ClusterToken), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn token(State(handle): State<Arc<ClusterHandle>>) -> Result<Response, ApiError> {
    let local = handle.cluster.member().map_err(failure)?;
    let token = match stored_owner_key(&handle.cluster, &local)? {
        Some(key) => {
            let terms = terms(&handle, Attributes::default(), LIFETIME_DEFAULT_S);
            issue(&handle, &local, &key, &terms, 1).await?.concat()
        }
        None => handle.cluster.issue_token(&local).map_err(failure)?.to_string(),
    };
    let peer = local.address().unwrap_or_default();
    let document =
        ClusterToken { schema: ClusterToken::SCHEMA, token, peer, expires_in_seconds: LIFETIME_DEFAULT_S };
    Ok(json(StatusCode::CREATED, &document))
}

/// Reads a replicated value. The read is linearizable: it reflects every write that any member has acknowledged.
#[utoipa::path(get, path = paths::CLUSTER_VALUE_PATTERN, tag = "cluster",
    params(("key" = String, Path, description = "Key of the value"),
        ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`: time to wait for a decision before returning an error")),
    responses((status = 200, body = ClusterValue), (status = 400, body = Problem), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn read_value(
    State(handle): State<Arc<ClusterHandle>>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let local = handle.cluster.member().map_err(failure)?;
    let key = validate_key(key)?;
    let value = await_decision(&local, &headers, local.read(&key)).await?;
    let version = value.as_ref().map(|value| value.version);
    let value = value.map(|value| String::from_utf8_lossy(&value.bytes).into_owned());
    let schema = ClusterValue::SCHEMA;
    Ok(json(StatusCode::OK, &ClusterValue { schema, key, value, version, repeated: false }))
}

/// Sets a replicated value. With an `Idempotency-Key`, the request is applied once, however often and on whichever
/// member it is repeated. Cluster-wide settings (`config/…`) and `rollout/percent` must be requested on f + 1 members,
/// where f is the number of faulty members that the cluster tolerates. Until then the response is 409.
#[utoipa::path(put, path = paths::CLUSTER_VALUE_PATTERN, tag = "cluster", request_body = ClusterPut,
    params(("key" = String, Path, description = "Key of the value"),
        ("Idempotency-Key" = Option<String>, Header, description = "Unique ID of this request; at most 128 bytes"),
        ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`: time to wait for a decision before returning an error")),
    responses((status = 200, body = ClusterValue), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn put_value(
    State(handle): State<Arc<ClusterHandle>>,
    Path(key): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let put: ClusterPut = read_json(&headers, body, "a value").await?;
    let local = handle.cluster.member().map_err(failure)?;
    let key = validate_key(key)?;
    if let Some(setting) = key.strip_prefix(SETTINGS) {
        handle
            .node
            .config
            .validate_cluster_settings(setting, Some(&put.value))
            .map_err(|diagnostics| crate::http::invalid_config(&diagnostics))?;
    } else if key == ROLLOUT_PERCENT && !put.value.parse().is_ok_and(|percent: u8| percent <= 100) {
        return Err(ApiError::invalid(format!("{ROLLOUT_PERCENT} must be an integer from 0 to 100")));
    }
    if put.expected_version.is_none()
        && let Some(response) = respond_if_set(&local, &headers, &key, Some(&put.value)).await?
    {
        return Ok(response);
    }
    let expected = put.expected_version.unwrap_or(u64::MAX);
    let command = ReplicatedPut { key: key.as_bytes(), value: put.value.as_bytes(), expected };
    change(&local, &ReplicatedCommand::Put(command), &headers, &key, Some(&put.value)).await
}

/// Removes a replicated value.
#[utoipa::path(delete, path = paths::CLUSTER_VALUE_PATTERN, tag = "cluster",
    params(("key" = String, Path, description = "Key of the value"),
        ("Idempotency-Key" = Option<String>, Header, description = "Unique ID of this request; at most 128 bytes"),
        ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`: time to wait for a decision before returning an error")),
    responses((status = 200, body = ClusterValue), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn delete_value(
    State(handle): State<Arc<ClusterHandle>>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let local = handle.cluster.member().map_err(failure)?;
    let key = validate_key(key)?;
    if let Some(response) = respond_if_set(&local, &headers, &key, None).await? {
        return Ok(response);
    }
    change(&local, &ReplicatedCommand::Delete(key.as_bytes()), &headers, &key, None).await
}

/// The response if `key` is a cluster-wide setting that has this value already. Writing it again would need new approvals.
async fn respond_if_set(
    local: &LocalMember,
    headers: &HeaderMap,
    key: &str,
    value: Option<&str>,
) -> Result<Option<Response>, ApiError> {
    // A request with an ID must reach the log, or its retry could undo a later change.
    if !key.starts_with(SETTINGS) || command_id(headers)?.is_some() {
        return Ok(None);
    }
    let present = await_decision(local, headers, local.read(key)).await?;
    if present.as_ref().map(|present| &present.bytes[..]) != value.map(str::as_bytes) {
        return Ok(None);
    }
    let (schema, key, value) = (ClusterValue::SCHEMA, key.to_owned(), value.map(str::to_owned));
    let version = present.map(|present| present.version);
    Ok(Some(unchanged(json(StatusCode::OK, &ClusterValue { schema, key, value, version, repeated: false }))))
}

async fn change(
    local: &LocalMember,
    command: &ReplicatedCommand<'_>,
    headers: &HeaderMap,
    key: &str,
    value: Option<&str>,
) -> Result<Response, ApiError> {
    let id = command_id(headers)?;
    let response = await_decision(local, headers, local.submit(command, id)).await?;
    let (version, repeated) = match response {
        CommandResponse::Repeated => (None, true),
        other => (Some(applied_position(other)?), false),
    };
    let (schema, key, value) = (ClusterValue::SCHEMA, key.to_owned(), value.map(str::to_owned));
    Ok(json(StatusCode::OK, &ClusterValue { schema, key, value, version, repeated }))
}

/// Returns the consensus status of the cluster.
#[utoipa::path(get, path = paths::CONSENSUS_PATTERN, tag = "cluster", params(("group" = String, Path, description = "`cluster`")),
    responses((status = 200, body = ConsensusStatus), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn consensus(
    State(handle): State<Arc<ClusterHandle>>,
    Path(group): Path<String>,
) -> Result<Response, ApiError> {
    let local = member_of(&handle, &group)?;
    Ok(json(StatusCode::OK, &status(&local)))
}

/// Switches the consensus algorithm, starting with the next epoch.
#[utoipa::path(put, path = paths::CONSENSUS_PATTERN, tag = "cluster", request_body = ConsensusChange,
    params(("group" = String, Path, description = "`cluster`"),
        ("Prefer" = Option<String>, Header, description = "`wait=SECONDS`: time to wait for a decision before returning an error")),
    responses((status = 200, body = ConsensusStatus), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn change_consensus(
    State(handle): State<Arc<ClusterHandle>>,
    Path(group): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let wanted: ConsensusChange = read_json(&headers, body, "a change of consensus").await?;
    let local = member_of(&handle, &group)?;
    let (protocol, rotation) = algorithm(&handle, &wanted.algorithm)?;
    let command = ReplicatedCommand::Protocol(wire_protocol(protocol, rotation));
    applied_position(await_decision(&local, &headers, local.submit(&command, None)).await?)?;
    Ok(changed(json(StatusCode::OK, &status(&local)), format!("algorithm: {}", wanted.algorithm)))
}

/// Lists the members with proven Byzantine behaviour.
#[utoipa::path(get, path = paths::CONSENSUS_SUSPECTS_PATTERN, tag = "cluster", params(("group" = String, Path, description = "`cluster`")),
    responses((status = 200, body = ConsensusSuspects), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn suspects(
    State(handle): State<Arc<ClusterHandle>>,
    Path(group): Path<String>,
) -> Result<Response, ApiError> {
    let local = member_of(&handle, &group)?;
    let suspects = members(&local).members.into_iter().filter(|member| member.suspect).collect();
    Ok(json(StatusCode::OK, &ConsensusSuspects { schema: ConsensusSuspects::SCHEMA, suspects }))
}

fn member_of(handle: &ClusterHandle, group: &str) -> Result<Arc<LocalMember>, ApiError> {
    if group != GROUP {
        let detail = format!("the only consensus group is `{GROUP}`");
        return Err(ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_ENDPOINT, "Unknown group", detail));
    }
    handle.cluster.member().map_err(failure)
}

/// The error for a name that no member has. It suggests the nearest of `names`.
pub(crate) fn unknown_member<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> ApiError {
    let name: String = name.chars().filter(|c| !c.is_control()).take(64).collect();
    let detail = format!("no member is called '{name}'");
    let failure = ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_PEER, "Unknown member", detail);
    failure.with_nearest(dwcp_config::nearest(&name, names))
}

/// Converts a protocol to its wire representation.
fn wire_protocol(protocol: ProtocolKind, rotation: Option<Rotation>) -> ReplicatedProtocol {
    let rotation = rotation.unwrap_or(Rotation { positions: 0, seats: 0 });
    ReplicatedProtocol { protocol: protocol as u8, positions: rotation.positions, seats: rotation.seats }
}

fn validate_key(key: String) -> Result<String, ApiError> {
    if is_key(&key) {
        Ok(key)
    } else {
        Err(ApiError::invalid("a key is 1 to 128 letters, digits and `._-/`"))
    }
}

/// Derives the command ID from `Idempotency-Key`. Identical commands with the same ID are applied once.
fn command_id(headers: &HeaderMap) -> Result<Option<[u8; 16]>, ApiError> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    let bytes = value.as_bytes();
    if bytes.is_empty() || bytes.len() > 128 {
        return Err(ApiError::invalid("Idempotency-Key must have 1 to 128 bytes"));
    }
    Ok(blake3::hash(bytes).as_bytes().first_chunk().copied())
}

/// The client's timeout from `Prefer: wait` (RFC 7240 section 4.3).
pub(crate) fn client_timeout(headers: &HeaderMap) -> Duration {
    let preferences = headers.get("prefer").and_then(|value| value.to_str().ok()).unwrap_or_default();
    let wait = preferences.split([',', ';']).find_map(|one| one.trim().strip_prefix("wait=")?.parse().ok());
    wait.map_or(Duration::MAX, Duration::from_secs)
}

/// Waits for a consensus decision. If none arrives before the client's timeout, reports the reason.
pub(crate) async fn await_decision<T>(
    local: &LocalMember,
    headers: &HeaderMap,
    deciding: impl Future<Output = Result<T, SubmitError>>,
) -> Result<T, ApiError> {
    crate::http::mark_waiting();
    let decided = tokio::time::timeout(client_timeout(headers), deciding).await;
    decided.unwrap_or_else(|_| Err(local.timeout_error())).map_err(|error| failure(error.into()))
}

/// The log position of an applied command.
pub(crate) fn applied_position(response: CommandResponse) -> Result<u64, ApiError> {
    match response {
        CommandResponse::Outcome(Outcome::Done(position)) => Ok(position),
        CommandResponse::Outcome(Outcome::Changed(version)) => {
            let detail = format!("the value has version {version}");
            Err(ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Version conflict", detail))
        }
        CommandResponse::Outcome(Outcome::NeedsApproval(approvals)) => {
            let (status, detail) = (StatusCode::CONFLICT, approvals.to_string());
            Err(ApiError::new(status, Problem::CONFLICT, "More approvals required", detail))
        }
        CommandResponse::Outcome(Outcome::Rejected(why)) => Err(ApiError::unprocessable(why)),
        CommandResponse::RejectedAtVoter(why) => Err(ApiError::unprocessable(why)),
        CommandResponse::Outcome(Outcome::Admitted(_))
        | CommandResponse::Value(_)
        | CommandResponse::Repeated => Ok(0),
    }
}

pub(crate) fn members(local: &LocalMember) -> ClusterMembers {
    let (view, roster) = (local.view(), local.roster());
    let epoch_config = view.epoch_config.as_ref();
    let in_epoch = epoch_config.iter().flat_map(|epoch_config| &epoch_config.members);
    let mut members: Vec<ClusterMember> = in_epoch.map(|one| member(one, &view, &roster)).collect();
    // A demoted member stays in the epoch until that ends.
    let non_voters = roster.members.iter().filter(|member| !member.is_voter()).map(non_voter);
    let non_voters: Vec<_> =
        non_voters.filter(|new| members.iter().all(|old| old.identity != new.identity)).collect();
    members.extend(non_voters);
    ClusterMembers {
        schema: ClusterMembers::SCHEMA,
        cluster: hex::encode(local.cluster()),
        replica: local.me.0,
        let_go: local.is_removed(),
        epoch: epoch_config.map_or(0, |epoch_config| epoch_config.epoch),
        algorithm: epoch_config.map_or("", |epoch_config| epoch_config.protocol.name()).into(),
        members,
    }
}

fn member(member: &dwcp_consensus::Member, view: &MemberStatus, roster: &Roster) -> ClusterMember {
    let about = MemberInfo::decode(&member.about).ok();
    let text = |part: fn(&MemberInfo<'_>) -> Vec<u8>| {
        about.as_ref().map(|about| String::from_utf8_lossy(&part(about)).into_owned()).unwrap_or_default()
    };
    let listed = about.and_then(|about| roster.by_fingerprint(&about.fingerprint));
    let trust = view.trust.iter().find(|(replica, _)| *replica == member.replica);
    ClusterMember {
        replica: member.replica.0,
        name: text(|about| about.name.to_vec()),
        address: text(|about| about.address.to_vec()),
        region: listed
            .map_or_else(|| text(|about| about.region.to_vec()), |listed| listed.shown_region().to_owned()),
        identity: about.map(|about| dwcp_config::Identity(about.fingerprint).to_string()).unwrap_or_default(),
        votes: view
            .epoch_config
            .as_ref()
            .is_some_and(|epoch_config| epoch_config.committee.contains(&member.replica)),
        trust: trust.map(|(_, millionths)| f64::from(*millionths) / 1e6),
        suspect: view.suspects.contains(&member.replica.0),
        // Left unknown: a member that has just joined is not connected yet.
        reached: None,
    }
}

fn non_voter(member: &RosterMember) -> ClusterMember {
    ClusterMember {
        replica: member.replica.0,
        name: member.name.clone(),
        address: member.address.clone(),
        region: member.shown_region().to_owned(),
        identity: dwcp_config::Identity(member.fingerprint).to_string(),
        votes: false,
        trust: None,
        suspect: false,
        reached: None,
    }
}

fn status(local: &LocalMember) -> ConsensusStatus {
    let view = local.view();
    let [sent, received, dropped, refused] =
        std::array::from_fn(|kind| view.messages.iter().map(|counts| counts[kind]).sum());
    let messages = ConsensusMessages { sent, received, dropped, refused };
    let stats = view.stats;
    let epoch_config = view.epoch_config.as_ref();
    let committee = epoch_config.map(|epoch_config| epoch_config.committee.clone()).unwrap_or_default();
    let latency = Latency::sum(&view.latency);
    let milliseconds = |per_mille| {
        latency.quantile_s(per_mille).filter(|bound| bound.is_finite()).map(|bound| bound * 1000.0)
    };
    ConsensusStatus {
        schema: ConsensusStatus::SCHEMA,
        group: GROUP.into(),
        epoch: stats.epoch,
        algorithm: epoch_config.map_or("", |epoch_config| epoch_config.protocol.name()).into(),
        deciding: view.is_deciding,
        running: view.is_running,
        position: stats.position,
        stable: stats.stable,
        mark: stats.mark,
        committee: committee.iter().map(|replica| replica.0).collect(),
        faulty_max: Committee::new(committee).map_or(0, |committee| committee.faulty_max()),
        reached: local.reached().len() as u64,
        messages,
        leaders_given_up: stats.leaders_given_up,
        transfers: stats.transfers,
        conflicts: stats.conflicts,
        log_length: stats.log_length,
        batches: stats.batches,
        values: view.values,
        waiting: view.waiting,
        latency_ms_p50: milliseconds(500),
        latency_ms_p99: milliseconds(990),
        trouble: view.error,
    }
}

/// The cluster's owner key, from the request or from the state directory.
pub(crate) fn owner_key(
    cluster: &Cluster,
    passed: Option<&dwcp_api::OwnerKeySecret>,
) -> Result<OwnerKey, ApiError> {
    cluster.owner_key(passed.map(|secret| secret.0.as_str())).map_err(failure)
}

/// The only consensus group, which contains all voters.
pub(crate) const GROUP: &str = "cluster";
