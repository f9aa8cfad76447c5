//! Routes by which the owner key brings nodes into a cluster: invitations, joins that a member starts, and joins by a
//! node that holds the key.
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::client::{Client, Endpoint};
use dwcp_api::{
    ClusterAdmission, ClusterAdmissionRequest, ClusterAttributes, ClusterContact, ClusterEntryRequest,
    ClusterInvitationQuery, ClusterInvitationRequest, ClusterInvitationTerms, ClusterInvitations,
    ClusterMembers, ClusterNode, ClusterToken, Problem, RequestedExport, paths,
};
use dwcp_cluster::{
    Attributes, ClusterError, EntryRequest, EntryRight, Invitation, Invitee, JoinPermit, OwnerKey, Terms,
};
use dwcp_config::Identity;

use super::membership::{members, owner_key};
use super::repetition::{as_founder, conflict, respond_if_member};
use crate::cluster::ClusterHandle;
use crate::cluster::errors::failure;
use crate::cluster::operations::{LIFETIME_DEFAULT_S, create, issue, terms};
use crate::http::{ApiError, changed, json, read_json, run_blocking, unchanged};

/// Creates a cluster, or joins one with its owner key instead of an invitation.
#[utoipa::path(post, path = paths::CLUSTER_ROSTER, tag = "cluster", request_body = ClusterEntryRequest,
    responses((status = 201, body = ClusterMembers), (status = 400, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn enter(
    State(handle): State<Arc<ClusterHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ClusterEntryRequest = read_json(&headers, body, "a request to enter a cluster").await?;
    let attributes = validate(request.attributes)?;
    let key = request.owner_key.map(|secret| secret.0.parse::<OwnerKey>()).transpose().map_err(failure)?;
    let (node_id, address, region) = (request.node_id, request.address, Some(attributes.region.clone()));
    let node = ClusterNode { node_id, address, region };
    if request.peer.is_some() && key.is_none() {
        return Err(ApiError::invalid("a join through `peer` needs `owner_key`"));
    }
    let right = key.as_ref().map_or_else(|| as_founder(&handle), |key| EntryRight::OwnerKey(key.public()));
    if let Some(response) = respond_if_member(&handle, right, &node, &attributes)? {
        return Ok(response);
    }
    let (local, detail) = match request.peer.as_ref().zip(key.as_ref()) {
        None => (create(&handle, node, key.as_ref(), &attributes).await?, format!("created: {attributes}")),
        Some((peer, key)) => {
            let terms = terms(&handle, attributes.clone(), LIFETIME_DEFAULT_S);
            let permit =
                JoinPermit::Invitation(handle.cluster.invite_self(key, peer, terms).await.map_err(failure)?);
            let local = handle.join_cluster(node, &permit).await.map_err(failure)?;
            (local, format!("admitted by {peer} with the owner key: {attributes}"))
        }
    };
    if let Some(key) = &key {
        handle.cluster.store_membership_proof(key).map_err(failure)?;
    }
    Ok(changed(json(StatusCode::CREATED, &members(&local)), detail))
}

/// Creates invitations. Each admits one node without further approval. It needs the owner key, but no quorum.
#[utoipa::path(post, path = paths::CLUSTER_INVITATIONS, tag = "cluster", request_body = ClusterInvitationRequest,
    responses((status = 201, body = ClusterInvitations), (status = 400, body = Problem), (status = 404, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn invite(
    State(handle): State<Arc<ClusterHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    let request: ClusterInvitationRequest = read_json(&headers, body, "a request for invitations").await?;
    let (count, lifetime_s) =
        (request.count.unwrap_or(1), request.expires_in_seconds.unwrap_or(LIFETIME_DEFAULT_S));
    if !(1..=COUNT_MAX).contains(&count) {
        return Err(ApiError::unprocessable(format!("the count must be from 1 to {COUNT_MAX}")));
    }
    if !(1..=LIFETIME_MAX_S).contains(&lifetime_s) {
        return Err(ApiError::unprocessable("an invitation's lifetime must be from 1 second to 30 days"));
    }
    let terms = terms(&handle, validate(request.attributes)?, lifetime_s);
    let local = handle.cluster.member().map_err(failure)?;
    let (key, peer) =
        (owner_key(&handle.cluster, request.owner_key.as_ref())?, local.address().unwrap_or_default());
    let tokens = issue(&handle, &local, &key, &terms, count).await?;
    let invitation = |token| ClusterToken {
        schema: ClusterToken::SCHEMA,
        token,
        peer: peer.clone(),
        expires_in_seconds: lifetime_s,
    };
    let invitations = tokens.into_iter().map(invitation).collect();
    let document = ClusterInvitations { schema: ClusterInvitations::SCHEMA, invitations };
    let detail = format!("{count} invitations for {lifetime_s} s: {}", terms.attributes);
    Ok(changed(json(StatusCode::CREATED, &document), detail))
}

/// Returns what an invitation asks of the node that joins with it. It changes nothing, and contacts no member.
#[utoipa::path(post, path = paths::CLUSTER_INVITATION_TERMS, tag = "cluster", request_body = ClusterInvitationQuery,
    responses((status = 200, body = ClusterInvitationTerms), (status = 400, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn read_terms(
    State(handle): State<Arc<ClusterHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let query: ClusterInvitationQuery = read_json(&headers, body, "an invitation").await?;
    if let Some(directory) = query.directory {
        let check = run_blocking(move || handle.node.check_apart_from_own_files(directory.as_ref()));
        check.await?.map_err(ApiError::unprocessable)?;
    }
    let mut export = None;
    // A member's own token has no terms.
    if query.token.0.trim().starts_with(Invitation::PREFIX) {
        let invitation: Invitation = query.token.0.parse().map_err(ApiError::invalid)?;
        let labels = invitation
            .label(RequestedExport::NAME_LABEL)
            .zip(invitation.label(RequestedExport::WRITER_LABEL));
        export = labels.map(|(name, writer)| RequestedExport { name, writer });
    }
    Ok(json(StatusCode::OK, &ClusterInvitationTerms { schema: ClusterInvitationTerms::SCHEMA, export }))
}

/// Returns this node's fingerprint and cluster port, so that a member can invite it.
#[utoipa::path(get, path = paths::CLUSTER_CONTACT, tag = "cluster",
    responses((status = 200, body = ClusterContact), (status = 503, body = Problem)))]
pub(crate) async fn contact(State(handle): State<Arc<ClusterHandle>>) -> Result<Response, ApiError> {
    crate::http::mark_waiting();
    // The reason would reveal a path to an unauthenticated client.
    let fingerprint =
        handle.cluster.fingerprint().map_err(|_| ApiError::refused("the node's identity is unusable"))?;
    let config = &handle.node.settings().config;
    let listen = config.consensus.listen;
    let configured = Some(config.consensus.address.clone()).filter(|address| !address.is_empty());
    let is_alone = matches!(handle.cluster.member(), Err(ClusterError::NotMember));
    let expects_invitation = is_alone && config.fleet.expect.is_some();
    if expects_invitation {
        // The port opens up to a second after `fleet.expect` is set, and the caller connects to it next. If it cannot
        // be opened, the caller's error names it.
        drop(tokio::time::timeout(LISTEN_TIMEOUT, handle.cluster.until_invitable()).await);
    }
    let document = ClusterContact {
        schema: ClusterContact::SCHEMA,
        identity: Identity(fingerprint).to_string(),
        port: listen.port(),
        address: configured.or_else(|| (!listen.ip().is_unspecified()).then(|| listen.to_string())),
        expects_invitation,
    };
    Ok(json(StatusCode::OK, &document))
}

/// Brings another node into the cluster. It joins by itself if its `fleet.expect` names the owner key; otherwise the
/// response holds an invitation for it.
#[utoipa::path(post, path = paths::CLUSTER_ADMISSIONS, tag = "cluster", request_body = ClusterAdmissionRequest,
    responses((status = 200, body = ClusterAdmission), (status = 400, body = Problem), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn admit(
    State(handle): State<Arc<ClusterHandle>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: ClusterAdmissionRequest = read_json(&headers, body, "an admission").await?;
    let confirmed =
        request.identity.map(|text| text.parse::<Identity>()).transpose().map_err(ApiError::invalid)?;
    let (attributes, name) = (validate(request.attributes)?, request.node_id.unwrap_or_default());
    let local = match handle.cluster.member() {
        // The usual advice is to run `dwcp cluster join`, which is the command that sends this request.
        Err(ClusterError::NotMember) => return Err(no_cluster_for(&request.address)),
        member => member.map_err(failure)?,
    };
    let key = owner_key(&handle.cluster, request.owner_key.as_ref())?;
    let (invitee, expects_invitation) = find_node(&request.address, name).await?;
    let identity = Identity(invitee.fingerprint);
    if let Some(confirmed) = confirmed.filter(|confirmed| *confirmed != identity) {
        let detail =
            format!("the node at {} has the fingerprint {identity}, not {confirmed}", request.address);
        return Err(ApiError::unprocessable(detail));
    }
    let (schema, invitation, reason) = (ClusterAdmission::SCHEMA, None, None);
    let mut admission =
        ClusterAdmission { schema, identity: identity.to_string(), joined: false, invitation, reason };
    let roster = local.roster();
    let is_connected = |replica| replica == local.me || local.reached().contains(&replica);
    if let Some(member) = roster.by_fingerprint(&identity.0).filter(|member| is_connected(member.replica)) {
        let (right, name) = (EntryRight::OwnerKey(key.public()), Some(invitee.name.as_str()));
        let name = name.filter(|name| !name.is_empty());
        let wanted = EntryRequest { right, name, address: None, attributes: &attributes };
        let differences = wanted.differences(&roster, member);
        if differences.is_empty() {
            return Ok(unchanged(json(StatusCode::OK, &ClusterAdmission { joined: true, ..admission })));
        }
        let (address, name, differences) = (&request.address, &member.name, differences.join(", and "));
        return Err(conflict(format!(
            "the node at {address} is already the member '{name}', but {differences}"
        )));
    }
    if confirmed.is_none() {
        return Ok(changed(json(StatusCode::OK, &admission), format!("looked up {}", request.address)));
    }
    let terms = Terms { node: Some(identity.0), ..terms(&handle, attributes, LIFETIME_DEFAULT_S) };
    let invitation = local.invite(&key, &terms).map_err(failure)?;
    admission.reason = if expects_invitation {
        handle.cluster.send_invitation(&key, &invitation, &invitee).await.err().map(|error| error.to_string())
    } else {
        Some("the node has no fleet.expect, or is already in a cluster".into())
    };
    admission.joined = admission.reason.is_none();
    admission.invitation = (!admission.joined).then(|| invitation.to_string());
    let result = if admission.joined { "admitted" } else { "invited" };
    let detail = format!("{result} {identity} at {}: {}", request.address, terms.attributes);
    Ok(changed(json(StatusCode::OK, &admission), detail))
}

fn no_cluster_for(address: &str) -> ApiError {
    let detail = format!(
        "this node is not in a cluster, so it cannot admit the node at {address}; run the command on a member, or \
         first run `dwcp cluster init` here. To join that node's cluster instead, run `dwcp cluster token` there, \
         and pass the invitation with --token"
    );
    ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_ENDPOINT, "No cluster", detail)
}

/// Queries a node's HTTP listener, and returns the node and whether it expects an invitation. The answer is not
/// authenticated, so the operator must confirm the fingerprint.
async fn find_node(address: &str, name: String) -> Result<(Invitee, bool), ApiError> {
    let parts =
        address.rsplit_once(':').filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    let (host, _) = parts
        .ok_or_else(|| ApiError::unprocessable("the address must be HOST:PORT, such as 10.0.1.55:8080"))?;
    let contact = Client::new(Endpoint::Tcp(address.to_owned()), CONTACT_TIMEOUT).cluster_contact().await;
    let contact = contact.map_err(|error| {
        ApiError::refused(format!(
            "cannot query the node at {address}: {error}. The address must be its api.listen. \
             Alternatively, create an invitation with `dwcp cluster token`"
        ))
    })?;
    let identity: Identity = contact
        .identity
        .parse()
        .map_err(|_| ApiError::refused(format!("the node at {address} sent an invalid fingerprint")))?;
    let address = contact.address.unwrap_or_else(|| format!("{host}:{}", contact.port));
    Ok((Invitee { fingerprint: identity.0, address, name }, contact.expects_invitation))
}

fn validate(attributes: ClusterAttributes) -> Result<Attributes, ApiError> {
    let ClusterAttributes { site, region, labels } = attributes;
    let attributes = Attributes { site, region, labels };
    attributes.validate().map_err(ApiError::unprocessable)?;
    Ok(attributes)
}

/// Bounds the size of a response.
const COUNT_MAX: u16 = 127;
const LIFETIME_MAX_S: u64 = 30 * 24 * 3600;
/// Shorter than the caller's `CONTACT_TIMEOUT`.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(4);
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
