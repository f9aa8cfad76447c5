//! The attachments of transfers: stores the long lists of a new transfer, and serves the report of a finished one.
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{self, REPORT_RECORD_BYTES_MAX, ReportRecord};
use dwcp_api::{PathText, Problem, ReportItem, ReportSummary, TransferReport, TransferReportQuery, paths};
use dwcp_sys::roots::Attachments;

use super::problem::ApiError;
use super::status::json;
use crate::app::App;
use crate::jobs::SyncRecord;

/// Stores a new job's lists, if it has any.
pub(super) async fn store(app: &App, sync: &SyncRecord, lists: Option<Vec<u8>>) -> Result<(), ApiError> {
    app.store_lists(sync, lists).await.map_err(|error| {
        let detail =
            format!("nothing was started: the lists cannot be stored in the state directory: {error}");
        ApiError::new(StatusCode::INSUFFICIENT_STORAGE, Problem::REFUSED, "Not stored", detail)
    })
}

/// Returns a page of the report of a transfer that has the flag `report`. A report is kept for at least an hour.
#[utoipa::path(get, path = paths::TRANSFER_REPORT_PATTERN, tag = "transfers",
    params(("id" = u64, Path, description = "Transfer ID"), TransferReportQuery),
    responses((status = 200, body = TransferReport), (status = 400, body = Problem), (status = 404, body = Problem)))]
pub(super) async fn report(
    State(app): State<Arc<App>>,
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
    let path = Attachments::of(&app.files.state_dir).report(id);
    let page = tokio::task::spawn_blocking(move || page(File::open(path)?, start)).await;
    let page = page.map_err(io::Error::other).flatten().map_err(|error| missing(error.to_string()))?;
    Ok(json(StatusCode::OK, &page))
}

/// Reads the records that begin within [`PAGE_BYTES`] of `start`. The file may come from a peer, so a malformed record
/// ends the report without a summary.
fn page(mut file: File, start: u64) -> io::Result<TransferReport> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.take((PAGE_BYTES + REPORT_RECORD_BYTES_MAX) as u64).read_to_end(&mut bytes)?;
    let mut page = TransferReport {
        schema: TransferReport::SCHEMA,
        items: Vec::new(),
        summary: None,
        next_cursor: None,
    };
    let mut reader = Reader::new(&bytes);
    while reader.remaining() > 0 {
        page.summary = None;
        let consumed = bytes.len() - reader.remaining();
        if consumed >= PAGE_BYTES {
            page.next_cursor = Some((start + consumed as u64).to_string());
            break;
        }
        match ReportRecord::read(&mut reader) {
            Ok(ReportRecord::Item(found)) => page.items.extend(item(&found)),
            Ok(ReportRecord::Summary(found)) => page.summary = Some(summary(&found)),
            Ok(ReportRecord::NotStored(_) | ReportRecord::Found(_)) => {}
            Err(_) => break,
        }
    }
    Ok(page)
}

fn item(item: &wire::ReportItem<'_>) -> Option<ReportItem> {
    let changes = wire::ItemChange::ALL.iter().filter(|change| item.changes & change.bit() != 0);
    Some(ReportItem {
        action: item.action.into(),
        kind: item.kind.into(),
        path: PathText::new(item.name).ok()?,
        changes: changes.map(|change| (*change).into()).collect(),
        mode: item.mode,
        size: item.size,
        mtime: item.mtime_s,
        target: PathText::new(item.target).ok(),
    })
}

fn summary(summary: &wire::ReportSummary) -> ReportSummary {
    ReportSummary {
        files: summary.files,
        directories: summary.directories,
        symlinks: summary.symlinks,
        specials: summary.specials,
        total_bytes: summary.total_bytes,
        errors: summary.errors,
        vanished: summary.vanished,
        over_max_delete: summary.is_over_max_delete,
        truncated: summary.is_truncated,
    }
}

const PAGE_BYTES: usize = 1 << 20;
