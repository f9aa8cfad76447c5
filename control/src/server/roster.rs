//! Middleware that gives a request the roster that it needs. After a start, the roster may be old, and on a non-voter of a
//! large cluster it is usually partial.
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use dwcp_api::{PARTIAL_ROSTER_HEADER, Problem, paths};
use dwcp_cluster::LocalMember;
use serde::Deserialize;

use crate::admin::contacts;
use crate::cluster::ClusterHandle;
use crate::http::{ApiError, mark_waiting, read_body};
use crate::transfers::routes::jobs::REQUEST_BYTES_MAX;

/// How a route depends on the roster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    /// It names a peer, which may be a member.
    Peer,
    /// It needs only this node and the voters.
    Voters,
    /// It lists members, or their work. A partial answer is better than none.
    Listing,
    /// It selects members, and would leave some out.
    Everyone,
}

pub(super) async fn prepare(
    State(handle): State<Arc<ClusterHandle>>,
    route: MatchedPath,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let need = need(request.method(), route.as_str());
    if need == Need::Nothing {
        return Ok(next.run(request).await);
    }
    let mut response = match handle.cluster.member() {
        Ok(local) if need == Need::Peer => {
            return Ok(next.run(with_peer(&handle, &local, request).await?).await);
        }
        Ok(local) => with_roster(&handle, &local, need, request, next).await?,
        Err(_) => next.run(request).await,
    };
    // The answer to a join lists the members too.
    let is_listing =
        need == Need::Listing || [paths::CLUSTER_MEMBERS, paths::CLUSTER_ROSTER].contains(&route.as_str());
    if is_listing && handle.cluster.member().is_ok_and(|local| local.roster().is_partial) {
        mark_partial(&mut response);
    }
    Ok(response)
}

fn need(method: &Method, route: &str) -> Need {
    let is_read = [Method::GET, Method::HEAD].contains(method);
    let fleet =
        [paths::FLEET, paths::ORDERS, paths::RELEASES, paths::DATASETS, paths::POOLS, paths::REBALANCE];
    let is_of_fleet = fleet.iter().any(|prefix| route.starts_with(prefix));
    match route {
        paths::PEERS | paths::CLUSTER_MEMBERS | paths::CLUSTER_ROSTER | paths::CLUSTER_STATE if is_read => {
            Need::Listing
        }
        // A partial stream would report the end of an order too early.
        paths::ORDER_EVENTS_PATTERN => Need::Everyone,
        _ if is_read && is_of_fleet => Need::Listing,
        _ if is_read => Need::Nothing,
        paths::TRANSFERS | paths::TRANSFER_QUOTE | paths::WATCHES | paths::TUNNELS | paths::PING_PATTERN
            if method == Method::POST =>
        {
            Need::Peer
        }
        // These must work without a voter.
        paths::ORDER_WITHDRAW_PATTERN | paths::CLUSTER_RESTORE => Need::Nothing,
        paths::VALIDATION => Need::Listing,
        paths::CLUSTER_MEMBERS if method == Method::DELETE => Need::Listing,
        paths::CLUSTER_ROSTER_MEMBER_PATTERN
        | paths::CLUSTER_ADMISSIONS
        | paths::CLUSTER_REMOVALS
        | paths::CLUSTER_ROLES
        | paths::CLUSTER_PURGE
        | paths::ROLLOUT_START => Need::Everyone,
        _ if is_of_fleet => Need::Everyone,
        _ if route.starts_with(paths::CLUSTER) || route.starts_with(paths::ROLLOUT) => Need::Voters,
        _ => Need::Nothing,
    }
}

async fn with_roster(
    handle: &ClusterHandle,
    local: &LocalMember,
    need: Need,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    // A non-voter starts with its last roster, and the list of peers is stored too. A voter starts with its last checkpoint.
    let is_current = !local.is_voter() || request.uri().path() == paths::PEERS || catch_up(local).await;
    let timeout = match need {
        Need::Everyone => Some(CHANGE_TIMEOUT),
        Need::Listing if !request.headers().contains_key(PARTIAL_ROSTER_HEADER) => Some(LISTING_TIMEOUT),
        Need::Listing | Need::Nothing | Need::Peer | Need::Voters => None,
    };
    let _guard = timeout.map(|_| local.request_full_excerpt());
    let is_full = match timeout {
        Some(timeout) => fetch_everyone(handle, local, timeout).await,
        None => !local.roster().is_partial,
    };
    if need == Need::Everyone && !is_full {
        return Err(ApiError::refused(NO_VOTER));
    }
    let mut response = next.run(request).await;
    if need == Need::Listing && !is_full {
        mark_partial(&mut response);
    }
    let is_doubtful =
        !is_current && [StatusCode::NOT_FOUND, StatusCode::UNPROCESSABLE_ENTITY].contains(&response.status());
    if is_doubtful && let Some(Problem { detail: Some(detail), .. }) = response.extensions_mut().get_mut() {
        detail.push_str(" (this member has not caught up with the cluster since its start)");
    }
    Ok(response)
}

fn mark_partial(response: &mut Response) {
    response.headers_mut().insert(PARTIAL_ROSTER_HEADER, HeaderValue::from_static("true"));
}

/// Waits only just after the member's start, because many routes must answer promptly without a quorum.
async fn catch_up(local: &LocalMember) -> bool {
    if !local.roster().is_caught_up {
        mark_waiting();
        let timeout = CATCH_UP_TIME.saturating_sub(local.uptime());
        drop(tokio::time::timeout(timeout, local.watch_roster().wait_for(|it| it.is_caught_up)).await);
    }
    local.roster().is_caught_up
}

/// Waits for the requested full roster, and briefly for the peers and the gossip to follow. Returns whether it has arrived.
async fn fetch_everyone(handle: &ClusterHandle, local: &LocalMember, timeout: Duration) -> bool {
    if !local.roster().is_partial {
        return true;
    }
    mark_waiting();
    if !local.until_roster_is_full(timeout).await {
        return false;
    }
    let has_peers = || handle.node.mesh().membership().members.len() == local.roster().members.len();
    let has_gossip = || handle.gossip.lock().as_ref().is_some_and(|gossip| gossip.has_all_members());
    let started = Instant::now();
    while started.elapsed() < FOLLOW_TIMEOUT && !(has_peers() && has_gossip()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}

/// Introduces this node to the member that the request names as its peer, and returns the request.
async fn with_peer(
    handle: &ClusterHandle,
    local: &LocalMember,
    request: Request,
) -> Result<Request, ApiError> {
    if local.is_voter() || !local.roster().is_large() {
        return Ok(request);
    }
    let (peer, request) = read_peer(request).await?;
    let Some(name) = contacts::member_name(&handle.node.mesh(), &peer) else { return Ok(request) };
    let _guard = local.roster().by_name(name).is_none().then(|| local.request_full_excerpt());
    if local.roster().by_name(name).is_none() && !fetch_everyone(handle, local, LISTING_TIMEOUT).await {
        return Err(ApiError::refused(format!("no peer called '{name}' is known here: {NO_VOTER}")));
    }
    // The transfer may work without the record, so a missing quorum must not delay or refuse it.
    if local.view().is_deciding && local.roster().by_name(name).is_some_and(|member| !member.is_voter()) {
        mark_waiting();
        if matches!(contacts::introduce(local, name).await, Ok(true)) {
            tokio::time::sleep(INTRODUCTION_DELAY).await;
        }
    }
    Ok(request)
}

/// The peer in the path or the body. It is empty if the request is malformed, which its handler reports.
async fn read_peer(request: Request) -> Result<(String, Request), ApiError> {
    #[derive(Default, Deserialize)]
    struct Named {
        peer: String,
    }
    if let Some(rest) = request.uri().path().strip_prefix(paths::PEERS) {
        return Ok((rest.split('/').nth(1).unwrap_or_default().to_owned(), request));
    }
    let (head, body) = request.into_parts();
    let bytes = read_body(body, REQUEST_BYTES_MAX).await?;
    let Named { peer } = serde_json::from_slice(&bytes).unwrap_or_default();
    Ok((peer, Request::from_parts(head, Body::from(bytes))))
}

const NO_VOTER: &str =
    "this non-voter knows only some members, and no voter has sent the others; retry, or use a voter";
const CATCH_UP_TIME: Duration = Duration::from_secs(4);
/// Together with [`FOLLOW_TIMEOUT`], this is less than the time for which the command waits.
const LISTING_TIMEOUT: Duration = Duration::from_secs(4);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);
/// The other member gets the record at the same time, and must then configure its dataplane.
const INTRODUCTION_DELAY: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
