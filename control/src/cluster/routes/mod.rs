//! The routes of the cluster.
pub(crate) mod invitations;
pub(crate) mod membership;
mod restore;
pub(crate) mod roster;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(membership::init))
        .routes(routes!(membership::list, membership::join, membership::leave))
        .routes(routes!(membership::token))
        .routes(routes!(roster::roster, invitations::enter))
        .routes(routes!(roster::change_member))
        .routes(routes!(roster::remove_member))
        .routes(routes!(roster::change_role))
        .routes(routes!(roster::set_owner_key))
        .routes(routes!(roster::purge))
        .routes(routes!(restore::restore_cluster))
        .routes(routes!(invitations::invite))
        .routes(routes!(invitations::contact))
        .routes(routes!(invitations::admit))
        .routes(routes!(membership::state))
        .routes(routes!(membership::read_value, membership::put_value, membership::delete_value))
        .routes(routes!(membership::consensus, membership::change_consensus))
        .routes(routes!(membership::suspects))
}
