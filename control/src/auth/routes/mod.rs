//! The routes that manage credentials.
pub(crate) mod api_keys;
pub(crate) mod certificates;
pub(crate) mod tokens;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(api_keys::list, api_keys::create))
        .routes(routes!(api_keys::revoke))
        .routes(routes!(certificates::list))
        .routes(routes!(tokens::issue))
        .routes(routes!(tokens::keys, tokens::rotate))
}
