//! Routes that concern the whole cluster.
pub(crate) mod deadlines;
pub(crate) mod orders;
pub(crate) mod placement;
pub(crate) mod releases;
pub(crate) mod view;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(view::show))
        .routes(routes!(orders::list, orders::create))
        .routes(routes!(orders::show, orders::change, orders::cancel))
        .routes(routes!(orders::withdraw))
        .routes(routes!(orders::retry))
        .routes(routes!(orders::revert))
        .routes(routes!(orders::follow))
        .routes(routes!(releases::list))
        .routes(routes!(releases::rollback))
        .routes(routes!(releases::repair))
        .routes(routes!(deadlines::quote))
        .routes(routes!(deadlines::explain))
        .routes(routes!(placement::list, placement::store))
        .routes(routes!(placement::show))
        .routes(routes!(placement::fetch))
        .routes(routes!(placement::change))
        .routes(routes!(placement::remove))
        .routes(routes!(placement::verify))
        .routes(routes!(placement::pools))
        .routes(routes!(placement::rescan))
        .routes(routes!(placement::evacuate, placement::cancel_evacuation))
        .routes(routes!(placement::rebalance))
}
