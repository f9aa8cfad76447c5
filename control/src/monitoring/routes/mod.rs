//! The routes that show history and diagnostics.
pub(crate) mod ebpf;
pub(crate) mod history;
pub(crate) mod latency;
pub(crate) mod rdma;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::app::App;

pub(crate) fn router() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(ebpf::flows))
        .routes(routes!(ebpf::kernel))
        .routes(routes!(rdma::transport))
        .routes(routes!(latency::latency))
        .routes(routes!(history::performance))
        .routes(routes!(history::allocations))
        .routes(routes!(history::rates))
}
