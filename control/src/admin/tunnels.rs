//! Routes to list, add and remove tunnels. Adding waits for the dataplane's result, so that an address in use fails the
//! request.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{
    Problem, TunnelList, TunnelOrigin, TunnelQuery, TunnelRequest, TunnelResponse, TunnelState, TunnelStats,
    paths,
};
use dwcp_config::{Config, Tunnel};

use crate::http::{ApiError, changed, json, not_stored, read_json, unchanged};
use crate::node::Node;
use crate::tunnels::{ADDED_MAX, AddedTunnel};

/// Lists this node's tunnels and the tunnel statistics of each peer.
#[utoipa::path(get, path = paths::TUNNELS, tag = "tunnels", responses((status = 200, body = TunnelList)))]
pub(crate) async fn list(State(node): State<Arc<Node>>) -> Response {
    let mesh = node.mesh();
    let state = node.lock();
    let tunnels = state.tunnels.stats(&mesh.config);
    let peers = state.tunnels.peers().cloned().collect();
    drop(state);
    json(StatusCode::OK, &TunnelList { schema: TunnelList::SCHEMA, tunnels, peers })
}

/// Adds a tunnel that persists across restarts. Returns 200 if the same tunnel already exists. That tunnel then leads
/// to the machine that has the peer's name now.
#[utoipa::path(post, path = paths::TUNNELS, tag = "tunnels", request_body = TunnelRequest,
    responses((status = 200, body = TunnelResponse), (status = 201, body = TunnelResponse), (status = 400, body = Problem),
        (status = 403, body = Problem), (status = 409, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn add(
    State(node): State<Arc<Node>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: TunnelRequest = read_json(&headers, body, "a request for a tunnel").await?;
    let destination = format!("{}:{}", request.peer, request.target);
    let mut tunnel = Tunnel::new(&request.listen, &destination).map_err(ApiError::unprocessable)?;
    // A member may be a configured peer under another name.
    if let Some(name) = node.mesh().resolve_peer(&tunnel.peer) {
        tunnel.peer = name.to_owned();
    }
    let one_at_a_time = node.changing_tunnels.lock().await;
    let is_new = validate(&node, &tunnel)?;
    let added =
        AddedTunnel { tunnel: tunnel.clone(), peer_identity: node.lock().jobs.peers.get(&tunnel.peer) };
    let has_new_identity = node
        .lock()
        .tunnels
        .added(tunnel.listen)
        .is_some_and(|known| known.tunnel == tunnel && *known != added);
    if is_new || has_new_identity {
        node.store.insert_tunnel(added.clone()).await.map_err(not_stored)?;
        node.change_tunnels(|tunnels| tunnels.add(added));
    }
    drop(one_at_a_time);
    let stats = await_status(&node, &tunnel).await;
    if stats.state == TunnelState::Failed {
        if is_new {
            // Roll back a new tunnel that could not listen.
            delete(&node, tunnel.listen).await?;
        }
        let why = own_address(&node.settings().config, tunnel.listen).or(stats.last_error);
        return Err(cannot_listen(why.unwrap_or_default()));
    }
    let document = TunnelResponse { schema: TunnelResponse::SCHEMA, tunnel: stats };
    if !is_new {
        let response = json(StatusCode::OK, &document);
        return Ok(if has_new_identity { response } else { unchanged(response) });
    }
    tracing::info!(component = "tunnels", %tunnel, "tunnel added");
    Ok(changed(json(StatusCode::CREATED, &document), tunnel.to_string()))
}

/// Removes an added tunnel. Its open connections continue until they close.
#[utoipa::path(delete, path = paths::TUNNELS, tag = "tunnels", params(TunnelQuery),
    responses((status = 200, body = TunnelList), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 404, body = Problem), (status = 409, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn remove(
    State(node): State<Arc<Node>>,
    query: Result<Query<TunnelQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    // The peer and target are placeholders; only the listen address is needed.
    let listen = Tunnel::new(&query.listen, "x:x:1").map_err(ApiError::invalid)?.listen;
    let mesh = node.mesh();
    let is_configured = mesh.config.tunnels.listen.iter().any(|tunnel| tunnel.listen == listen);
    if node.lock().tunnels.added(listen).is_none() {
        return Err(if is_configured {
            let detail = format!(
                "the tunnel at {listen} is in the configuration: remove it from tunnels.listen there"
            );
            ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Configured", detail)
        } else {
            let detail = format!("no tunnel listens at {listen} (`dwcp tunnel list` lists them)");
            ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_TUNNEL, "Unknown tunnel", detail)
        });
    }
    delete(&node, listen).await?;
    tracing::info!(component = "tunnels", %listen, "tunnel removed");
    Ok(list(State(node)).await)
}

/// Validates a tunnel and returns whether it is new.
fn validate(node: &Node, tunnel: &Tunnel) -> Result<bool, ApiError> {
    let mesh = node.mesh();
    let config = &mesh.config;
    let state = node.lock();
    if !config.peers.iter().any(|peer| peer.name == tunnel.peer) {
        let name: String = tunnel.peer.chars().filter(|c| !c.is_control()).take(64).collect();
        let near = state.peers.nearest(&name);
        let status = StatusCode::UNPROCESSABLE_ENTITY;
        let failure = ApiError::new(
            status,
            Problem::UNKNOWN_PEER,
            "Unknown peer",
            format!("no peer is called '{name}'"),
        );
        return Err(failure.with_nearest(near.as_deref()));
    }
    if !tunnel.listen.ip().is_loopback() && !config.tunnels.listen_beyond_loopback {
        return Err(ApiError::unprocessable(format!(
            "{} is reachable from other hosts: set tunnels.listen_beyond_loopback to true to allow this",
            tunnel.listen
        )));
    }
    let other = state.tunnels.all(config).find(|(other, _)| other.listen == tunnel.listen);
    if let Some((other, origin)) = other {
        if other == tunnel {
            return Ok(false);
        }
        let hint = match origin {
            TunnelOrigin::Configuration => "it is in tunnels.listen of the configuration",
            TunnelOrigin::Operator => "`dwcp tunnel remove` removes it",
        };
        return Err(cannot_listen(format!(
            "{} is a tunnel to {}:{} already: {hint}",
            other.listen, other.peer, other.target
        )));
    }
    if state.tunnels.is_full() {
        return Err(ApiError::refused(format!("the limit of {ADDED_MAX} tunnels is reached; remove some")));
    }
    Ok(true)
}

/// Waits, with a timeout, for the dataplane to report a new tunnel's state.
async fn await_status(node: &Node, tunnel: &Tunnel) -> TunnelStats {
    crate::http::mark_waiting();
    let listen = tunnel.listen.to_string();
    // A tunnel that is `Waiting` with an error was not sent to the dataplane, so no report will come.
    let waits = |stats: &TunnelStats| stats.state == TunnelState::Waiting && stats.last_error.is_none();
    let mut tries = 0;
    loop {
        let (has_dataplane, found) = poll_status(node, &listen);
        tries += 1;
        match found {
            Some(stats) if !waits(&stats) || !has_dataplane || tries > POLLS_MAX => {
                return stats;
            }
            Some(_) => tokio::time::sleep(TRY_INTERVAL).await,
            // It was removed concurrently.
            None => {
                let mesh = node.mesh();
                return node.lock().tunnels.one(tunnel, TunnelOrigin::Operator, &mesh.config);
            }
        }
    }
}

/// Returns whether a dataplane is attached, and the tunnel's status.
fn poll_status(node: &Node, listen: &str) -> (bool, Option<TunnelStats>) {
    let mesh = node.mesh();
    let state = node.lock();
    let tunnels = state.tunnels.stats(&mesh.config);
    (state.dataplane.is_attached(), tunnels.into_iter().find(|stats| stats.listen == listen))
}

async fn delete(node: &Arc<Node>, listen: SocketAddr) -> Result<(), ApiError> {
    let _one_at_a_time = node.changing_tunnels.lock().await;
    node.store.delete_tunnel(listen.to_string()).await.map_err(not_stored)?;
    node.change_tunnels(|tunnels| drop(tunnels.remove(listen)));
    Ok(())
}

/// Names the configuration key if the address conflicts with one of this node's own listeners.
fn own_address(config: &Config, listen: SocketAddr) -> Option<String> {
    let metrics = SocketAddr::new(config.api.listen.ip(), config.monitoring.metrics_port);
    let own = [
        ("api.listen", config.api.listen),
        ("api.tls_listen", config.api.tls_listen),
        ("peer.listen", config.peer_listen),
        ("consensus.listen", config.consensus.listen),
        ("monitoring.metrics_port", metrics),
    ];
    let conflicts = |own: SocketAddr| {
        let is_wildcard = own.ip().is_unspecified() || listen.ip().is_unspecified();
        own.port() == listen.port() && (is_wildcard || own.ip() == listen.ip())
    };
    let (key, _) = own.into_iter().find(|(_, own)| conflicts(*own))?;
    Some(format!("{listen} is used by this node's `{key}`: choose another address"))
}

fn cannot_listen(detail: String) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Cannot listen", detail)
}

const TRY_INTERVAL: Duration = Duration::from_millis(20);
/// Eight seconds in total; the CLI times out after ten.
const POLLS_MAX: u32 = 400;
