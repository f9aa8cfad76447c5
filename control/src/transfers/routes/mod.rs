//! The routes of transfers, and of their baselines and circuit breakers.
pub(crate) mod attachments;
pub(crate) mod baselines;
pub(crate) mod breakers;
pub(crate) mod deadlines;
pub(crate) mod events;
pub(crate) mod incoming;
pub(crate) mod jobs;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(deadlines::stats))
        .routes(routes!(baselines::list, baselines::prune))
        .routes(routes!(jobs::list, jobs::create))
        .routes(routes!(jobs::show, jobs::cancel, jobs::change))
        .routes(routes!(attachments::report))
        .routes(routes!(deadlines::quote))
        .routes(routes!(jobs::pause))
        .routes(routes!(jobs::resume))
        .routes(routes!(events::follow))
        .routes(routes!(incoming::list))
        .routes(routes!(incoming::show))
        .routes(routes!(breakers::list))
        .routes(routes!(breakers::state))
        .routes(routes!(breakers::reset))
}
