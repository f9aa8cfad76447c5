//! The HTTP API: listeners, routes and limits. Handlers read the shared state and request changes through the app; none
//! blocks on the dataplane.
mod attachments;
mod audit;
mod auth;
mod authn;
mod backup;
mod baselines;
mod body;
mod breakers;
mod certificates;
mod cluster;
mod config;
mod connection;
mod connection_limits;
mod deadlines;
mod ebpf;
mod events;
mod fleet;
mod history;
mod incoming;
mod invitations;
mod latency;
mod listeners;
mod middleware;
mod models;
mod node;
mod openapi;
mod peers_exports;
mod ping;
mod prediction;
mod probes;
mod problem;
mod rdma;
mod rollout;
mod roster;
mod selector;
mod status;
mod tls;
mod tokens;
mod transfers;
mod tunnels;
mod validation;
mod watches;

use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use axum::middleware::from_fn_with_state;
use axum::routing::{get, post};
use axum::{Extension, Router};
use dwcp_api::paths;
use tokio::net::UnixListener;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use self::listeners::Endpoint;
use crate::app::{App, MetricsListener};
use crate::arguments::Locations;

/// Binds all listeners and starts serving. Dropping the result removes the Unix socket.
///
/// # Errors
/// The Unix socket cannot be bound. Ports in use and missing certificates are retried in the background.
pub(crate) async fn start(app: &Arc<App>, locations: &Locations) -> anyhow::Result<SocketFile> {
    let router = router(app);
    let (unix, file) = bind_socket(app, locations)?;
    app.listeners.set_socket(file.0.clone());
    let endpoint = Endpoint { address: locations.listen, what: "HTTP", key: "api.listen" };
    let tcp = endpoint.bind(app).await;
    let (address, socket) = (listeners::address_of(tcp.as_ref()), file.0.display().to_string());
    start_metrics(app, locations);
    start_selector(app).await;
    start_tls(app, locations, &router).await;
    tracing::info!(component = "http", address, socket, "listening");
    tokio::spawn(connection::serve_unix(unix, router.clone(), Arc::clone(app)));
    let app = Arc::clone(app);
    tokio::spawn(async move {
        let listener = endpoint.wait(tcp).await;
        app.listeners.set_http_address(listener.local_addr().ok());
        connection::serve_tcp(listener, router, app).await
    });
    Ok(file)
}

/// Starts the HTTPS listener as soon as a usable certificate exists.
async fn start_tls(app: &Arc<App>, locations: &Locations, router: &Router) {
    let mut files =
        tls::PendingTls::new(crate::auth::certificates::Files::of(&app.settings().config.security));
    let endpoint = Endpoint { address: locations.tls_listen, what: "HTTPS", key: "api.tls_listen" };
    let (app, router) = (Arc::clone(app), router.clone());
    if let Some(tls) = files.poll(&app) {
        return serve_tls(app, endpoint, tls, router).await;
    }
    tokio::spawn(async move {
        let tls = files.wait(&app).await;
        serve_tls(app, endpoint, tls, router).await;
    });
}

async fn serve_tls(app: Arc<App>, endpoint: Endpoint, tls: tls::Tls, router: Router) {
    app.listeners.set_certificates(tls.in_use());
    let listener = endpoint.bind(&app).await;
    let address = listeners::address_of(listener.as_ref());
    tracing::info!(component = "http", address, "HTTPS listening");
    let tls = Arc::new(tls);
    tokio::spawn(Arc::clone(&tls).follow(Arc::clone(&app)));
    tokio::spawn(async move {
        let listener = endpoint.wait(listener).await;
        app.listeners.set_https_address(listener.local_addr().ok());
        connection::serve_tls(listener, tls, router, app).await
    });
}

/// Starts the dedicated metrics listener. Failure is not fatal, because Prometheus itself often uses this port.
fn start_metrics(app: &Arc<App>, locations: &Locations) {
    let settings = app.settings();
    let monitoring = &settings.config.monitoring;
    let port = monitoring.metrics_port;
    // Never take the API or peer port: the dataplane cannot start without its port.
    let is_reserved = [locations.listen.port(), settings.config.peer_listen.port()].contains(&port);
    if port == 0 || !monitoring.prometheus_enabled || is_reserved {
        return;
    }
    let address = SocketAddr::new(locations.listen.ip(), port);
    let result = listeners::bind_tcp(address);
    app.listeners.set_metrics(MetricsListener { port, is_bound: result.is_ok() });
    match result {
        Ok(listener) => {
            let path = monitoring.metrics_path.clone();
            let routes = Router::new().route(&path, get(probes::metrics)).with_state(Arc::clone(app));
            let only = middleware::MetricsOnly(path.into());
            let routes = with_fallbacks(routes, app).layer(Extension(only));
            tokio::spawn(connection::serve_tcp(listener, routes, Arc::clone(app)));
        }
        Err(error) => {
            let (address, api) = (address.to_string(), locations.listen.to_string());
            tracing::warn!(component = "http", address, %error, "cannot bind the dedicated metrics listener; /metrics stays on {api}");
            app.note_error("control", "metrics_listener", &format!("{address}: {error}"));
        }
    }
}

/// Starts the compression selector's own listener, if it is enabled.
async fn start_selector(app: &Arc<App>) {
    let config = app.settings().config.selector.clone();
    if !config.enabled {
        return;
    }
    let endpoint = Endpoint { address: config.listen, what: "the selector", key: "selector.listen" };
    let listener = endpoint.bind(app).await;
    if listener.is_some() {
        tracing::info!(
            component = "http",
            "selector listening on {}",
            listeners::address_of(listener.as_ref())
        );
    }
    let routes = Router::new()
        .route(paths::HEALTH, get(selector::health))
        .route(paths::COMPRESSION_SELECT, post(selector::select_codec));
    let (routes, app) = (with_fallbacks(routes.with_state(Arc::clone(app)), app), Arc::clone(app));
    tokio::spawn(async move { connection::serve_tcp(endpoint.wait(listener).await, routes, app).await });
}

/// Builds the router. [`openapi`] is generated from the annotations on the handlers.
fn router(app: &Arc<App>) -> Router {
    let mut router = Router::from(documented());
    for alias in paths::READY_ALIASES {
        router = router.route(alias, get(probes::ready));
    }
    for alias in paths::LIVE_ALIASES {
        router = router.route(alias, get(probes::live));
    }
    if app.settings().config.monitoring.prometheus_enabled {
        router = router.route(paths::METRICS, get(probes::metrics));
    }
    with_fallbacks(router.with_state(Arc::clone(app)), app)
}

fn documented() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::with_openapi(openapi::head())
        .routes(routes!(status::index))
        .routes(routes!(status::version))
        .routes(routes!(openapi::description))
        .routes(routes!(probes::health))
        .routes(routes!(probes::ready))
        .routes(routes!(probes::live))
        .routes(routes!(status::status))
        .routes(routes!(status::stats))
        .routes(routes!(status::peers))
        .routes(routes!(ebpf::flows))
        .routes(routes!(ebpf::kernel))
        .routes(routes!(rdma::transport))
        .routes(routes!(latency::latency))
        .routes(routes!(ping::ping))
        .routes(routes!(history::performance))
        .routes(routes!(history::allocations))
        .routes(routes!(history::rates))
        .routes(routes!(fleet::view::show))
        .routes(routes!(node::components))
        .routes(routes!(node::compression))
        .routes(routes!(deadlines::stats))
        .routes(routes!(selector::select_codec))
        .routes(routes!(node::stats_of))
        .routes(routes!(prediction::traces))
        .routes(routes!(baselines::list, baselines::prune))
        .routes(routes!(models::list, models::import))
        .routes(routes!(models::export))
        .routes(routes!(models::promote))
        .routes(routes!(models::roll_back))
        .routes(routes!(models::retrain))
        .routes(routes!(models::job))
        .routes(routes!(rollout::rollout_status, rollout::set_percentage))
        .routes(routes!(rollout::start_rollout))
        .routes(routes!(rollout::pause_rollout))
        .routes(routes!(rollout::resume_rollout))
        .routes(routes!(rollout::promote_rollout))
        .routes(routes!(rollout::roll_back_rollout))
        .routes(routes!(rollout::rollout_report))
        .routes(routes!(node::drain_status, node::drain, node::undrain))
        .routes(routes!(node::events))
        .routes(routes!(node::logs))
        .routes(routes!(config::show, config::patch))
        .routes(routes!(config::effective))
        .routes(routes!(config::amst))
        .routes(routes!(config::hde))
        .routes(routes!(config::validate))
        .routes(routes!(config::reload))
        .routes(routes!(config::mode, config::set_mode))
        .routes(routes!(peers_exports::set_peer, peers_exports::remove_peer))
        .routes(routes!(peers_exports::set_export, peers_exports::remove_export))
        .routes(routes!(transfers::list, transfers::create))
        .routes(routes!(transfers::show, transfers::cancel, transfers::change))
        .routes(routes!(attachments::report))
        .routes(routes!(watches::list, watches::create))
        .routes(routes!(watches::remove))
        .routes(routes!(deadlines::quote))
        .routes(routes!(transfers::pause))
        .routes(routes!(transfers::resume))
        .routes(routes!(events::follow))
        .routes(routes!(incoming::list))
        .routes(routes!(incoming::show))
        .routes(routes!(fleet::orders::list, fleet::orders::create))
        .routes(routes!(fleet::orders::show, fleet::orders::change, fleet::orders::cancel))
        .routes(routes!(fleet::orders::withdraw))
        .routes(routes!(fleet::orders::retry))
        .routes(routes!(fleet::orders::revert))
        .routes(routes!(fleet::orders::follow))
        .routes(routes!(fleet::deadlines::quote))
        .routes(routes!(fleet::deadlines::explain))
        .routes(routes!(fleet::placement::list, fleet::placement::store))
        .routes(routes!(fleet::placement::show))
        .routes(routes!(fleet::placement::fetch))
        .routes(routes!(fleet::placement::change))
        .routes(routes!(fleet::placement::remove))
        .routes(routes!(fleet::placement::verify))
        .routes(routes!(fleet::placement::pools))
        .routes(routes!(fleet::placement::rescan))
        .routes(routes!(fleet::placement::evacuate, fleet::placement::cancel_evacuation))
        .routes(routes!(fleet::placement::rebalance))
        .routes(routes!(tunnels::list, tunnels::add, tunnels::remove))
        .routes(routes!(breakers::list))
        .routes(routes!(breakers::state))
        .routes(routes!(breakers::reset))
        .routes(routes!(backup::backup))
        .routes(routes!(backup::restore))
        .routes(routes!(auth::list, auth::create))
        .routes(routes!(auth::revoke))
        .routes(routes!(certificates::list))
        .routes(routes!(tokens::issue))
        .routes(routes!(tokens::keys, tokens::rotate))
        .routes(routes!(audit::audit))
        .routes(routes!(validation::validate))
        .routes(routes!(validation::installation))
        .routes(routes!(validation::store))
        .routes(routes!(cluster::init))
        .routes(routes!(cluster::list, cluster::join, cluster::leave))
        .routes(routes!(cluster::token))
        .routes(routes!(roster::roster, invitations::enter))
        .routes(routes!(roster::change_member))
        .routes(routes!(roster::remove_member))
        .routes(routes!(roster::change_role))
        .routes(routes!(roster::set_owner_key))
        .routes(routes!(roster::purge))
        .routes(routes!(invitations::invite))
        .routes(routes!(invitations::contact))
        .routes(routes!(invitations::admit))
        .routes(routes!(cluster::state))
        .routes(routes!(cluster::read_value, cluster::put_value, cluster::delete_value))
        .routes(routes!(cluster::consensus, cluster::change_consensus))
        .routes(routes!(cluster::suspects))
}

fn with_fallbacks(router: Router, app: &Arc<App>) -> Router {
    router
        .fallback(problem::unknown_endpoint)
        .method_not_allowed_fallback(problem::unknown_method)
        .layer(from_fn_with_state(Arc::clone(app), middleware::guard))
}

/// Runs blocking work, such as an fsync, off the thread that serves requests.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, problem::ApiError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|_| problem::ApiError::refused("the operation was aborted; see the log"))
}

/// Removes the socket on a clean shutdown.
pub(crate) struct SocketFile(std::path::PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // A successor may have replaced or removed it already.
        drop(std::fs::remove_file(&self.0));
    }
}

/// Falls back to the default socket if `api.socket` cannot be created, so that the operator can still correct the key.
fn bind_socket(app: &App, locations: &Locations) -> anyhow::Result<(UnixListener, SocketFile)> {
    let is_served = || std::os::unix::net::UnixStream::connect(&locations.socket).is_ok();
    match (bind_unix(&locations.socket), &locations.fallback_socket) {
        (Err(error), Some(fallback)) if !is_served() => {
            let line = format!("{error:#}; using {} until api.socket is corrected", fallback.display());
            tracing::error!(component = "http", "{line}");
            app.note_error("control", "listener", &line);
            bind_unix(fallback)
        }
        (result, _) => result,
    }
}

fn bind_unix(path: &Path) -> anyhow::Result<(UnixListener, SocketFile)> {
    let context = || format!("the API cannot listen on {}", path.display());
    if std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket()) {
        if std::os::unix::net::UnixStream::connect(path).is_ok() {
            anyhow::bail!(
                "{}: another dwcp-control is listening there; stop it or specify --socket",
                context()
            );
        }
        // Left behind by a process that was killed.
        std::fs::remove_file(path).with_context(context)?;
    }
    let listener = UnixListener::bind(path).with_context(context)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660)).with_context(context)?;
    Ok((listener, SocketFile(path.to_owned())))
}
