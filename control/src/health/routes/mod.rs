//! The routes that check this node.
pub(crate) mod probes;
pub(crate) mod validation;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(probes::health))
        .routes(routes!(probes::ready))
        .routes(routes!(probes::live))
        .routes(routes!(validation::validate))
        .routes(routes!(validation::installation))
        .routes(routes!(validation::store))
}
