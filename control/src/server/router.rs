//! The table of all routes. Each handler names the handles that it needs, and `FromRef` takes them from the [`App`].
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use dwcp_api::paths;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{fallback, middleware, openapi, roster};
use crate::app::App;
use crate::{
    admin, cluster, fleet, health, metrics, models, pairing, prediction, rollout, schedules, selector,
    transfers, validation, watches,
};

/// Builds the router. [`openapi`] is generated from the annotations on the handlers.
pub(super) fn router(app: &App) -> Router {
    let mut router = Router::from(documented()).merge(admin::page::routes());
    for alias in paths::READY_ALIASES {
        router = router.route(alias, get(health::routes::ready));
    }
    for alias in paths::LIVE_ALIASES {
        router = router.route(alias, get(health::routes::live));
    }
    if app.node.settings().config.monitoring.prometheus_enabled {
        router = router.route(paths::METRICS, get(metrics::metrics));
    }
    let router = router.route_layer(from_fn_with_state(app.cluster.clone(), roster::prepare));
    with_fallbacks(router.with_state(app.clone()), app)
}

pub(super) fn with_fallbacks(router: Router, app: &App) -> Router {
    router
        .fallback(fallback::unknown_endpoint)
        .method_not_allowed_fallback(fallback::unknown_method)
        .layer(from_fn_with_state(app.server.clone(), middleware::guard))
}

pub(super) fn documented() -> OpenApiRouter<App> {
    OpenApiRouter::with_openapi(openapi::head())
        .routes(routes!(admin::page::index))
        .routes(routes!(admin::status::version))
        .routes(routes!(openapi::description))
        .routes(routes!(admin::status::status))
        .routes(routes!(admin::status::stats))
        .routes(routes!(admin::status::peers))
        .routes(routes!(admin::node::components))
        .routes(routes!(admin::node::compression))
        .routes(routes!(admin::node::stats_of))
        .routes(routes!(admin::node::drain_status, admin::node::drain, admin::node::undrain))
        .routes(routes!(admin::node::events))
        .routes(routes!(admin::node::logs))
        .routes(routes!(super::audit::audit))
        .routes(routes!(admin::api_keys::list, admin::api_keys::create))
        .routes(routes!(admin::api_keys::revoke))
        .routes(routes!(admin::certificates::list))
        .routes(routes!(super::tokens::issue))
        .routes(routes!(super::tokens::keys, super::tokens::rotate))
        .routes(routes!(cluster::routes::membership::init))
        .routes(routes!(
            cluster::routes::membership::list,
            cluster::routes::membership::join,
            fleet::routes::leave::leave
        ))
        .routes(routes!(cluster::routes::membership::token))
        .routes(routes!(fleet::routes::roster::roster, cluster::routes::invitations::enter))
        .routes(routes!(fleet::routes::roster::change_member))
        .routes(routes!(fleet::routes::roster::remove_member))
        .routes(routes!(fleet::routes::roster::change_role))
        .routes(routes!(fleet::routes::roster::set_owner_key))
        .routes(routes!(fleet::routes::roster::purge))
        .routes(routes!(fleet::routes::restore::restore_cluster))
        .routes(routes!(cluster::routes::bootstrap::bootstrap))
        .routes(routes!(cluster::routes::invitations::invite))
        .routes(routes!(cluster::routes::invitations::read_terms))
        .routes(routes!(cluster::routes::invitations::contact))
        .routes(routes!(cluster::routes::invitations::admit))
        .routes(routes!(cluster::routes::membership::state))
        .routes(routes!(
            cluster::routes::membership::read_value,
            cluster::routes::membership::put_value,
            cluster::routes::membership::delete_value
        ))
        .routes(routes!(
            cluster::routes::membership::consensus,
            cluster::routes::membership::change_consensus
        ))
        .routes(routes!(cluster::routes::membership::suspects))
        .routes(routes!(fleet::routes::view::show))
        .routes(routes!(fleet::routes::orders::list, fleet::routes::orders::create))
        .routes(routes!(
            fleet::routes::orders::show,
            fleet::routes::orders::change,
            fleet::routes::orders::cancel
        ))
        .routes(routes!(fleet::routes::orders::withdraw))
        .routes(routes!(fleet::routes::orders::retry))
        .routes(routes!(fleet::routes::orders::revert))
        .routes(routes!(fleet::routes::orders::follow))
        .routes(routes!(fleet::routes::releases::list, fleet::routes::releases::create))
        .routes(routes!(fleet::routes::releases::change))
        .routes(routes!(fleet::routes::releases::rollback))
        .routes(routes!(fleet::routes::releases::repair))
        .routes(routes!(fleet::routes::releases::preview))
        .routes(routes!(fleet::routes::deadlines::quote))
        .routes(routes!(fleet::routes::deadlines::explain))
        .routes(routes!(fleet::routes::placement::list, fleet::routes::placement::store))
        .routes(routes!(fleet::routes::placement::show))
        .routes(routes!(fleet::routes::placement::fetch))
        .routes(routes!(fleet::routes::placement::change))
        .routes(routes!(fleet::routes::placement::remove))
        .routes(routes!(fleet::routes::placement::verify))
        .routes(routes!(fleet::routes::placement::pools))
        .routes(routes!(fleet::routes::placement::rescan))
        .routes(routes!(fleet::routes::placement::evacuate, fleet::routes::placement::cancel_evacuation))
        .routes(routes!(fleet::routes::placement::rebalance))
        .routes(routes!(health::routes::health))
        .routes(routes!(health::routes::ready))
        .routes(routes!(health::routes::live))
        .routes(routes!(validation::routes::validate))
        .routes(routes!(validation::routes::installation))
        .routes(routes!(validation::routes::store))
        .routes(routes!(models::routes::list, models::routes::import))
        .routes(routes!(models::routes::export))
        .routes(routes!(models::routes::promote))
        .routes(routes!(models::routes::roll_back))
        .routes(routes!(models::routes::retrain))
        .routes(routes!(models::routes::job))
        .routes(routes!(admin::ebpf::flows))
        .routes(routes!(admin::ebpf::kernel))
        .routes(routes!(admin::rdma::transport))
        .routes(routes!(admin::latency::latency))
        .routes(routes!(admin::history::performance))
        .routes(routes!(admin::history::allocations))
        .routes(routes!(admin::history::rates))
        .routes(routes!(admin::ping::ping))
        .routes(routes!(prediction::routes::traces))
        .routes(routes!(rollout::routes::rollout_status, rollout::routes::set_percentage))
        .routes(routes!(rollout::routes::start_rollout))
        .routes(routes!(rollout::routes::pause_rollout))
        .routes(routes!(rollout::routes::resume_rollout))
        .routes(routes!(rollout::routes::promote_rollout))
        .routes(routes!(rollout::routes::roll_back_rollout))
        .routes(routes!(rollout::routes::rollout_report))
        .routes(routes!(selector::routes::select_codec))
        .routes(routes!(admin::config::show, admin::config::patch))
        .routes(routes!(admin::config::effective))
        .routes(routes!(admin::config::amst))
        .routes(routes!(admin::config::hde))
        .routes(routes!(admin::config::validate))
        .routes(routes!(admin::config::reload))
        .routes(routes!(admin::config::mode, admin::config::set_mode))
        .routes(routes!(admin::peers_exports::set_peer, admin::peers_exports::remove_peer))
        .routes(routes!(admin::peers_exports::set_export, admin::peers_exports::remove_export))
        .routes(routes!(pairing::routes::list, pairing::routes::invite))
        .routes(routes!(pairing::routes::revoke))
        .routes(routes!(pairing::routes::access))
        .routes(routes!(pairing::routes::accept))
        .routes(routes!(admin::backup::backup))
        .routes(routes!(admin::backup::restore))
        .routes(routes!(transfers::routes::deadlines::stats))
        .routes(routes!(transfers::routes::baselines::list, transfers::routes::baselines::prune))
        .routes(routes!(transfers::routes::jobs::list, transfers::routes::jobs::create))
        .routes(routes!(
            transfers::routes::jobs::show,
            transfers::routes::jobs::cancel,
            transfers::routes::jobs::change
        ))
        .routes(routes!(transfers::routes::attachments::report))
        .routes(routes!(transfers::routes::long_lists::upload))
        .routes(routes!(transfers::routes::deadlines::quote))
        .routes(routes!(transfers::routes::jobs::pause))
        .routes(routes!(transfers::routes::jobs::resume))
        .routes(routes!(transfers::routes::events::follow))
        .routes(routes!(transfers::routes::incoming::list))
        .routes(routes!(transfers::routes::incoming::show))
        .routes(routes!(transfers::routes::breakers::list))
        .routes(routes!(transfers::routes::breakers::state))
        .routes(routes!(transfers::routes::breakers::reset))
        .routes(routes!(admin::tunnels::list, admin::tunnels::add, admin::tunnels::remove))
        .routes(routes!(transfers::routes::confirmations::confirm))
        .routes(routes!(watches::routes::list, watches::routes::create))
        .routes(routes!(transfers::routes::proofs::list))
        .routes(routes!(transfers::routes::proofs::file))
        .routes(routes!(schedules::routes::list))
        .routes(routes!(
            schedules::routes::show,
            admin::schedules::set_schedule,
            admin::schedules::remove_schedule
        ))
        .routes(routes!(schedules::routes::run))
        .routes(routes!(schedules::routes::pause))
        .routes(routes!(schedules::routes::resume))
        .routes(routes!(watches::routes::resume_watch))
        .routes(routes!(watches::routes::remove))
}
