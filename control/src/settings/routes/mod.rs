//! The routes that show and change the configuration.
pub(crate) mod config;
pub(crate) mod peers_exports;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(config::show, config::patch))
        .routes(routes!(config::effective))
        .routes(routes!(config::amst))
        .routes(routes!(config::hde))
        .routes(routes!(config::validate))
        .routes(routes!(config::reload))
        .routes(routes!(config::mode, config::set_mode))
        .routes(routes!(peers_exports::set_peer, peers_exports::remove_peer))
        .routes(routes!(peers_exports::set_export, peers_exports::remove_export))
}
