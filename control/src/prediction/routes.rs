//! Routes for bandwidth forecasts and the measurements behind them.
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use dwcp_api::{Problem, RateTraceList, paths};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;
use crate::http::problem::ApiError;
use crate::http::run_blocking;
use crate::http::status::json;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(traces))
}

/// The response of `stats/prediction`.
pub(crate) fn stats(app: &App) -> Response {
    json(StatusCode::OK, &app.predictions.stats(app.now()))
}

/// Returns the stored capacities of each link as a trace of `seconds Mbit/s`.
#[utoipa::path(get, path = paths::PREDICTION_TRACES, tag = "node",
    responses((status = 200, body = RateTraceList), (status = 503, body = Problem)))]
async fn traces(State(app): State<Arc<App>>) -> Result<Response, ApiError> {
    let list = move || RateTraceList { schema: RateTraceList::SCHEMA, traces: app.predictions.traces() };
    run_blocking(move || json(StatusCode::OK, &list())).await
}
