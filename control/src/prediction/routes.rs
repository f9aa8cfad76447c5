//! Routes for bandwidth forecasts and the measurements behind them.
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{Problem, RateTraceList, paths};

use super::Predictions;
use crate::http::{ApiError, json, run_blocking};

/// The response of `stats/prediction`.
pub(crate) fn stats(predictions: &Predictions, now: crate::util::Now) -> Response {
    json(StatusCode::OK, &predictions.stats(now))
}

/// Returns the stored capacities of each link as a trace of `seconds Mbit/s`.
#[utoipa::path(get, path = paths::PREDICTION_TRACES, tag = "node",
    responses((status = 200, body = RateTraceList), (status = 503, body = Problem)))]
pub(crate) async fn traces(State(predictions): State<Arc<Predictions>>) -> Result<Response, ApiError> {
    let list = move || RateTraceList { schema: RateTraceList::SCHEMA, traces: predictions.traces() };
    run_blocking(move || json(StatusCode::OK, &list())).await
}
