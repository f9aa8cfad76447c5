//! The attachments of transfers: stores the long lists of a new transfer, and serves the report of a finished one.
use std::fs::File;
use std::io;
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{DetailedReport, Problem, TransferReportQuery, paths};
use dwcp_job_adapter::report::page;
use dwcp_sys::roots::Attachments;

use crate::http::{ApiError, json};
use crate::jobs::SyncRecord;
use crate::node::Node;

/// Stores a new job's lists, if it has any. Its long list must have been uploaded.
pub(crate) async fn store(node: &Node, sync: &SyncRecord, lists: Option<Vec<u8>>) -> Result<(), ApiError> {
    if let Some(list) = sync.long_list() {
        let attachments = Attachments::of(&node.files.state_dir);
        let renewed = tokio::task::spawn_blocking(move || attachments.renew_lists(&list.digest)).await;
        renewed.map_err(io::Error::other).flatten().map_err(|error| {
            let detail =
                format!("sync.long_list is not stored: {error}; upload it to {}", paths::TRANSFER_LISTS);
            ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, Problem::UNKNOWN_LIST, "No list", detail)
        })?;
    }
    node.store_lists(sync, lists).await.map_err(|error| not_stored(&error))
}

pub(super) fn not_stored(error: &io::Error) -> ApiError {
    let detail = format!("nothing was started: the lists cannot be stored in the state directory: {error}");
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, Problem::REFUSED, "Not stored", detail)
}

/// Returns a page of the report of a transfer that has the flag `report`. A report is kept for at least an hour,
/// unless `state.keep_transfers` is shorter.
#[utoipa::path(get, path = paths::TRANSFER_REPORT_PATTERN, tag = "transfers",
    params(("id" = u64, Path, description = "Transfer ID"), TransferReportQuery),
    responses((status = 200, body = DetailedReport), (status = 400, body = Problem), (status = 404, body = Problem)))]
pub(crate) async fn report(
    State(node): State<Arc<Node>>,
    Path(id): Path<String>,
    query: Result<Query<TransferReportQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let start = query.cursor.as_deref().map_or(Ok(0), str::parse);
    let start = start.map_err(|_| ApiError::invalid("cursor must be the next_cursor of another page"))?;
    let missing = |why: String| {
        let detail = format!("there is no report of this transfer: {why}");
        ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_REPORT, "No report", detail)
    };
    let id = id.parse().map_err(|_| missing("the ID is not a number".to_owned()))?;
    let path = Attachments::of(&node.files.state_dir).report(id);
    let page = tokio::task::spawn_blocking(move || page(File::open(path)?, start)).await;
    let page = page.map_err(io::Error::other).flatten().map_err(|error| missing(error.to_string()))?;
    Ok(json(StatusCode::OK, &page))
}
