//! What the dataplane keeps of what was sent: listed, and deleted.
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_abi::link::AskBaselines;
use dwcp_api::{BaselineList, BaselineQuery, PathText, Problem, paths};

use super::documents::json;
use super::problem::Failure;
use crate::app::App;

/// Versions of sent files that this node keeps, so that the next ones can be sent as their differences.
#[utoipa::path(get, path = paths::HDE_BASELINES, tag = "node",
    responses((status = 200, body = BaselineList), (status = 503, body = Problem)))]
pub(super) async fn list(State(app): State<Arc<App>>) -> Result<Response, Failure> {
    answer(&app, AskBaselines { token: 0, keep_bytes: u64::MAX, unused_s: 0, path: b"" }).await
}

/// Deletes kept versions that fit everything that is said, longest unused first; what is left. At least one thing has to
/// be said: `keep_bytes=0` deletes all.
#[utoipa::path(delete, path = paths::HDE_BASELINES, tag = "node", params(BaselineQuery),
    responses((status = 200, body = BaselineList), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 503, body = Problem)))]
pub(super) async fn prune(
    State(app): State<Arc<App>>,
    query: Result<Query<BaselineQuery>, QueryRejection>,
) -> Result<Response, Failure> {
    let Query(query) = query.map_err(|rejection| Failure::invalid(rejection.body_text()))?;
    if query == BaselineQuery::default() {
        let detail =
            "say what may go: keep_bytes, unused_seconds or path; keep_bytes=0 alone deletes everything";
        return Err(Failure::invalid(detail));
    }
    let path = query.path.map(PathText::new).transpose();
    let path = path.map_err(|error| Failure::invalid(format!("path: {error}")))?;
    let ask = AskBaselines {
        token: 0,
        keep_bytes: query.keep_bytes.unwrap_or(0),
        unused_s: query.unused_seconds.unwrap_or(0),
        path: path.as_ref().map_or(b"", PathText::as_bytes),
    };
    answer(&app, ask).await
}

async fn answer(app: &Arc<App>, ask: AskBaselines<'_>) -> Result<Response, Failure> {
    let Some(answer) = app.ask_baselines(ask) else {
        return Err(Failure::refused(
            "the dataplane is not attached, or the limit of 16 concurrent baseline requests is reached; retry",
        ));
    };
    match tokio::time::timeout(PATIENCE, answer).await {
        Ok(Ok(list)) => Ok(json(StatusCode::OK, &list)),
        Ok(Err(_)) => Err(Failure::refused("the dataplane's answer was lost: ask again")),
        Err(_) => Err(Failure::refused(format!("no answer within {} s: ask again", PATIENCE.as_secs()))),
    }
}

/// Deleting takes the time that the disk takes.
const PATIENCE: Duration = Duration::from_secs(20);
