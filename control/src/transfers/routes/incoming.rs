//! Read-only routes for the transfers that peers start on this node.
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{IncomingId, IncomingList, IncomingTransfer, Problem, TransferQuery, paths};

use crate::http::{ApiError, json};
use crate::node::Node;
use crate::store::{PageQuery, StoreError};

/// Lists the transfers that peers started on this node: all that are running, then a page of those that have ended.
#[utoipa::path(get, path = paths::INCOMING, tag = "transfers", params(TransferQuery),
    responses((status = 200, body = IncomingList), (status = 400, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn list(
    State(node): State<Arc<Node>>,
    query: Result<Query<TransferQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let TransferQuery { state, peer, limit, cursor } = query;
    let limit = limit.unwrap_or(TransferQuery::LIMIT_DEFAULT);
    if limit == 0 || limit > TransferQuery::LIMIT_MAX {
        return Err(ApiError::invalid(format!("limit must be from 1 to {}", TransferQuery::LIMIT_MAX)));
    }
    let below = cursor.map(|cursor| cursor.parse::<IncomingId>()).transpose();
    let below = below.map_err(|_| ApiError::invalid("cursor must be the next_cursor of another page"))?;
    // The table is read before the store, so an attempt that ends in between is seen twice rather than not at all.
    let mut transfers = if below.is_none() { node.lock().incoming.list() } else { Vec::new() };
    let query = PageQuery { state, peer: peer.clone(), below: below.map(|id| id.0), limit: limit + 1 };
    let mut ended = node.store.incoming_page(query).await.map_err(unreadable)?;
    let has_more = ended.len() > usize::from(limit);
    ended.truncate(usize::from(limit));
    transfers.retain(|running| {
        state.is_none_or(|state| running.state == state)
            && peer.as_ref().is_none_or(|peer| running.peer == *peer)
            && ended.iter().all(|ended| ended.id != running.id)
    });
    let next_cursor = ended.last().filter(|_| has_more).map(|last| last.id.to_string());
    transfers.extend(ended);
    Ok(json(StatusCode::OK, &IncomingList { schema: IncomingList::SCHEMA, transfers, next_cursor }))
}

/// Returns one transfer that a peer started on this node.
#[utoipa::path(get, path = paths::INCOMING_PATTERN, tag = "transfers",
    params(("id" = String, Path, description = "Transfer ID, such as `in-7`")),
    responses((status = 200, body = IncomingTransfer), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn show(
    State(node): State<Arc<Node>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let unknown = || {
        let detail = "no incoming transfer has this id (`dwcp transfers --incoming` lists them)";
        ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_TRANSFER, "Unknown transfer", detail)
    };
    let id: IncomingId = id.parse().map_err(|_| unknown())?;
    let running = node.lock().incoming.list().into_iter().find(|transfer| transfer.id == id);
    let transfer = match running {
        Some(transfer) => transfer,
        None => node.store.incoming(id).await.map_err(unreadable)?.ok_or_else(unknown)?,
    };
    Ok(json(StatusCode::OK, &transfer))
}

fn unreadable(error: StoreError) -> ApiError {
    ApiError::refused(error.to_string())
}
