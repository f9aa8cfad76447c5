//! Routes for online backup, verification and restore of the state database. Operations on a whole file run on a
//! blocking thread.
use std::io::Seek;
use std::path::Path;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use dwcp_api::{BackupCheck, ConfigChangeQuery, Problem, paths};
use dwcp_outcome::CauseKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::http::{ApiError, changed, json, run_blocking};
use crate::node::Node;
use crate::store::{BACKUP_BYTES_MAX, TempFile, check_backup, forget_pending, stage_restore};
use crate::work::Work;

/// Returns a consistent backup of the transfer database as an SQLite file. It contains neither the configuration nor
/// the node's identity.
#[utoipa::path(post, path = paths::BACKUP, tag = "state",
    responses((status = 200, content_type = "application/vnd.sqlite3", body = Vec<u8>), (status = 507, body = Problem)))]
pub(crate) async fn backup(State(node): State<Arc<Node>>) -> Result<Response, ApiError> {
    let temp = TempFile::next_to(&node.files.store);
    let failed = |reason: String| {
        node.work.fail(Work::State.trouble(CauseKind::Io, format!("cannot make a backup: {reason}")));
        write_failed(&reason)
    };
    node.store.copy(temp.path().to_owned()).await.map_err(|error| failed(error.to_string()))?;
    let copy =
        run_blocking(move || BackupFile::open(&temp)).await?.map_err(|error| failed(error.to_string()))?;
    tracing::info!(component = "store", bytes = copy.length, "state backed up");
    node.note_backup(copy.length);
    let mut response = Response::new(Body::from_stream(file_stream(copy.file)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(SQLITE));
    // Content-Length lets the client detect a truncated download.
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(copy.length));
    if let Ok(digest) = HeaderValue::from_str(&format!("\"{}\"", copy.digest.to_hex())) {
        headers.insert(header::ETAG, digest);
    }
    Ok(changed(response, format!("{} bytes", copy.length)))
}

/// Stages a backup to be restored at control's next start; the current database is preserved next to it. The node must
/// be drained. `?dry_run=true` only verifies the backup and works at any time.
#[utoipa::path(post, path = paths::RESTORE, tag = "state", params(ConfigChangeQuery),
    request_body(content = Vec<u8>, content_type = "application/vnd.sqlite3"),
    responses((status = 200, body = BackupCheck), (status = 202, body = BackupCheck), (status = 400, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn restore(
    State(node): State<Arc<Node>>,
    query: Result<Query<ConfigChangeQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    if headers.get(header::CONTENT_TYPE).is_none_or(|value| value != SQLITE) {
        let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        let detail = format!("Content-Type must be {SQLITE}");
        return Err(ApiError::new(status, Problem::INVALID_REQUEST, "Unsupported type", detail));
    }
    // Transfers started by peers do not have to finish first.
    let is_drained = {
        let state = node.lock();
        state.jobs.is_drain_requested() && state.jobs.in_progress() == 0
    };
    if !query.dry_run && !is_drained {
        return Err(ApiError::refused("the node must be drained first: `dwcp shutdown --drain`"));
    }
    let temp = TempFile::next_to(&node.files.store);
    receive(body, temp.path()).await?;
    let check = run_blocking(move || take(&node, &temp, query.dry_run)).await??;
    if query.dry_run {
        return Ok(json(StatusCode::OK, &check));
    }
    let detail = format!("{} transfers, at the next start", check.transfers);
    Ok(changed(json(StatusCode::ACCEPTED, &check), detail))
}

/// Verifies a backup and, unless this is a dry run, stages it. Runs to completion even if the client disconnects.
fn take(node: &Node, temp: &TempFile, dry_run: bool) -> Result<BackupCheck, ApiError> {
    let check = check_backup(temp).map_err(|error| ApiError::unprocessable(error.to_string()))?;
    if dry_run {
        return Ok(check);
    }
    stage_restore(temp, &node.files.store).map_err(|error| write_failed(&error.to_string()))?;
    // The drain may have been cancelled during the upload. Cancelling first clears the draining flag and then deletes
    // any staged backup. So either it deletes this backup, or this check sees the cleared flag.
    if !node.lock().jobs.is_drain_requested() {
        delete_staged(&node.files.store)?;
        return Err(ApiError::refused("the drain was cancelled: nothing is restored"));
    }
    tracing::warn!(
        component = "store",
        transfers = check.transfers,
        "backup staged; it will be restored when control next starts"
    );
    Ok(BackupCheck { waits_for_restart: true, ..check })
}

/// Deletes a staged backup. Returns whether one existed.
pub(crate) async fn cancel_restore(node: &Node) -> Result<bool, ApiError> {
    let store = node.files.store.clone();
    run_blocking(move || delete_staged(&store)).await?
}

fn delete_staged(store: &Path) -> Result<bool, ApiError> {
    let existed = forget_pending(store).map_err(|error| {
        let detail = format!("cannot delete the backup that is staged for the next start: {error}");
        ApiError::new(StatusCode::INSUFFICIENT_STORAGE, Problem::REFUSED, "Not deleted", detail)
    })?;
    if existed {
        tracing::warn!(component = "store", "staged backup deleted; the restore is cancelled");
    }
    Ok(existed)
}

/// An open backup file, positioned at its start and already unlinked.
struct BackupFile {
    file: std::fs::File,
    length: u64,
    digest: blake3::Hash,
}

impl BackupFile {
    fn open(temp: &TempFile) -> std::io::Result<Self> {
        let mut file = std::fs::File::open(temp.path())?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(&file)?;
        file.rewind()?;
        Ok(Self { length: file.metadata()?.len(), digest: hasher.finalize(), file })
    }
}

/// Streams the file with backpressure. A read error aborts the response.
fn file_stream(file: std::fs::File) -> ReceiverStream<std::io::Result<Bytes>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        let mut file = tokio::fs::File::from_std(file);
        loop {
            let mut block = Vec::with_capacity(BLOCK_BYTES);
            let block = match file.read_buf(&mut block).await {
                Ok(0) => return,
                read => read.map(|_| block.into()),
            };
            let is_last = block.is_err();
            // The client may have disconnected.
            if sender.send(block).await.is_err() || is_last {
                return;
            }
        }
    });
    ReceiverStream::new(receiver)
}

async fn receive(body: Body, target: &Path) -> Result<(), ApiError> {
    let write_error = |error: std::io::Error| write_failed(&error.to_string());
    let mut file = tokio::fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(dwcp_sys::fs::PRIVATE)
        .open(target)
        .await
        .map_err(write_error)?;
    let mut stream = body.into_data_stream();
    let mut total = 0;
    while let Some(block) = stream.next().await {
        let block = block.map_err(|_| ApiError::invalid("the request body is truncated"))?;
        total += block.len() as u64;
        if total > BACKUP_BYTES_MAX {
            let detail = format!("the backup exceeds the limit of {BACKUP_BYTES_MAX} bytes");
            return Err(ApiError::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                Problem::INVALID_REQUEST,
                "Too large",
                detail,
            ));
        }
        file.write_all(&block).await.map_err(write_error)?;
    }
    file.flush().await.map_err(write_error)?;
    file.sync_all().await.map_err(write_error)
}

fn write_failed(reason: &str) -> ApiError {
    let detail = format!("cannot write to the state directory: {reason}");
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, Problem::REFUSED, "Not stored", detail)
}

const SQLITE: &str = "application/vnd.sqlite3";
const BLOCK_BYTES: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    /// If the client has disconnected, the result of [`take`] is ignored, so `take` must do its own cleanup.
    #[tokio::test]
    async fn backup_is_staged_only_while_draining() {
        let directory = tempfile::tempdir().unwrap();
        let node = crate::app::App::for_test(directory.path()).node;
        for is_draining in [true, false] {
            let now = node.now();
            node.lock().jobs.set_draining(is_draining, now);
            let temp = TempFile::next_to(&node.files.store);
            node.store.copy(temp.path().to_owned()).await.unwrap();
            assert_eq!(take(&node, &temp, false).is_ok(), is_draining);
            assert_eq!(directory.path().join("control.db.pending").exists(), is_draining);
        }
    }
}
