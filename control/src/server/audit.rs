//! The audit log. The middleware records every mutating request, including rejected ones. Handlers use `changed` to
//! add details that the path and query do not show.
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use dwcp_api::{AuditList, AuditQuery, Problem, Role, paths};

use super::authn::PeerKind;
use crate::auth::api_keys::AuditRecord;
use crate::http::audit::Detail;
use crate::http::{ApiError, Caller, json};
use crate::node::Node;

/// A mutating request.
pub(crate) struct AuditedRequest<'a> {
    pub(crate) kind: PeerKind,
    pub(crate) caller: Option<Caller>,
    pub(crate) method: &'a Method,
    pub(crate) path: &'a str,
    /// Empty if there is no query string.
    pub(crate) query: &'a str,
    pub(crate) id: &'a str,
}

/// Records a request and its status in the log and, durably, in the store.
pub(crate) fn note(node: &Arc<Node>, request: AuditedRequest<'_>, response: &mut Response) {
    let caller = request.caller.unwrap_or_else(|| Caller::anonymous(format!("{:?}", request.kind)));
    let attached = response.extensions_mut().remove::<Detail>();
    let detail = attached.map_or_else(|| request.query.to_owned(), |detail| detail.0);
    let record = AuditRecord {
        number: 0,
        at_ms: node.now().unix_ms,
        who: caller.name,
        role: caller.role.map_or("", Role::name).to_owned(),
        method: request.method.as_str().to_owned(),
        // Unauthenticated clients control the path, so it is truncated.
        path: sanitize(request.path, PATH_CHARS_MAX),
        status: response.status().as_u16(),
        request_id: request.id.to_owned(),
        detail: sanitize(&detail, DETAIL_CHARS_MAX),
    };
    let AuditRecord { who, role, method, path, status, request_id, detail, .. } = &record;
    tracing::info!(component = "audit", who, role, method, path, status, request_id, detail, "request");
    if caller.role.is_none() && !response.status().is_success() {
        // Refused callers without a role must not be able to fill the store.
        return;
    }
    node.audit(record);
}

fn sanitize(text: &str, chars_max: usize) -> String {
    text.chars().filter(|c| !c.is_control()).take(chars_max).collect()
}

/// Lists a page of the audit log, newest first.
#[utoipa::path(get, path = paths::AUDIT, tag = "access", params(AuditQuery),
    responses((status = 200, body = AuditList), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn audit(
    State(node): State<Arc<Node>>,
    query: Result<Query<AuditQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    if limit == 0 || limit > LIMIT_MAX {
        return Err(ApiError::invalid(format!("limit must be from 1 to {LIMIT_MAX}")));
    }
    let below = match query.cursor.as_deref().map(str::parse) {
        None => None,
        Some(Ok(below)) => Some(below),
        Some(Err(_)) => return Err(ApiError::invalid("cursor must be the next_cursor of another page")),
    };
    // Fetch one extra record to detect whether another page follows.
    let mut records = node.store.audited(below, limit + 1).await.map_err(crate::http::not_stored)?;
    let has_more = records.len() > usize::from(limit);
    records.truncate(usize::from(limit));
    let next_cursor = records.last().filter(|_| has_more).map(|last| last.number.to_string());
    let entries = records.into_iter().map(AuditRecord::document).collect();
    Ok(json(StatusCode::OK, &AuditList { schema: AuditList::SCHEMA, entries, next_cursor }))
}

const PATH_CHARS_MAX: usize = 200;
const DETAIL_CHARS_MAX: usize = 500;
const LIMIT_DEFAULT: u16 = 100;
const LIMIT_MAX: u16 = 1000;
