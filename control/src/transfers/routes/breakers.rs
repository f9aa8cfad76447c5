//! Routes to show and reset the circuit breakers.
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dwcp_api::{
    BreakerReset, BreakerResetQuery, BreakerState, BreakerStats, CircuitBreakers, PeerBreaker, Problem, paths,
};

use crate::http::{ApiError, Audience, json};
use crate::node::Node;
use crate::util::FromPolicy;

/// Returns the state of the node's circuit breaker as a JSON string, or as plain text with `Accept: text/plain`.
#[utoipa::path(get, path = paths::BREAKER_STATE, tag = "circuit breakers",
    responses((status = 200, content((BreakerState = "application/json"), (String = "text/plain")))))]
pub(crate) async fn state(State(node): State<Arc<Node>>, headers: HeaderMap) -> Response {
    let now = node.now();
    let state = node.lock().jobs.breakers.node_stats(now).state.name();
    let wants_text =
        headers.get(header::ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/plain"));
    if wants_text { format!("{state}\n").into_response() } else { json(StatusCode::OK, &state) }
}

/// Lists all circuit breakers.
#[utoipa::path(get, path = paths::BREAKERS, tag = "circuit breakers", responses((status = 200, body = CircuitBreakers)))]
pub(crate) async fn list(State(node): State<Arc<Node>>) -> Response {
    let now = node.now();
    let mut state = node.lock();
    let node = stats(&state.jobs.breakers.node_stats(now));
    let peers = state.jobs.breakers.peer_stats(now);
    drop(state);
    let peers =
        peers.into_iter().map(|(peer, breaker)| PeerBreaker { peer, breaker: stats(&breaker) }).collect();
    json(StatusCode::OK, &CircuitBreakers { schema: CircuitBreakers::SCHEMA, node, peers })
}

fn stats(breaker: &crate::jobs::BreakerStats) -> BreakerStats {
    BreakerStats {
        state: BreakerState::from_policy(breaker.state),
        failures: breaker.failures_total,
        probes_in_seconds: breaker.left.map(|left| left.as_secs_f64().ceil() as u64),
    }
}

/// Closes one peer's circuit breaker, or closes all breakers and restarts abandoned recoveries.
#[utoipa::path(post, path = paths::BREAKER_RESET, tag = "circuit breakers", params(BreakerResetQuery),
    responses((status = 200, body = BreakerReset), (status = 400, body = Problem), (status = 404, body = Problem)))]
pub(crate) async fn reset(
    State(node): State<Arc<Node>>,
    Extension(audience): Extension<Audience>,
    query: Result<Query<BreakerResetQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let peer = query.peer.as_deref();
    let previous = node.change(|state, now| {
        let before = match peer {
            Some(peer) => state.jobs.breakers.peer_stats(now).remove(peer)?.state,
            None => state.jobs.breakers.node_stats(now).state,
        };
        if peer.is_none() {
            state.recoveries.reset(now);
        }
        let is_known = state.jobs.breakers.reset(peer, now);
        state.jobs.handle_tick(now);
        is_known.then_some(before)
    });
    let Some(previous) = previous else {
        let name: String = peer.unwrap_or_default().chars().filter(|c| !c.is_control()).take(64).collect();
        let near = if audience == Audience::Reader { node.lock().peers.nearest(&name) } else { None };
        let detail = format!("no peer is called '{name}'");
        let failure = ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_PEER, "Unknown peer", detail);
        return Err(failure.with_nearest(near.as_deref()));
    };
    tracing::warn!(
        component = "breaker",
        peer,
        from = previous.name(),
        "circuit breaker reset by an operator"
    );
    node.condition.note_change();
    let previous = BreakerState::from_policy(previous);
    let document = BreakerReset { schema: BreakerReset::SCHEMA, previous, state: BreakerState::Closed };
    Ok(json(StatusCode::OK, &document))
}
