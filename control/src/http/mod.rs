//! The HTTP API: listeners, routes and limits. Handlers read the shared state and request changes through the app; none
//! blocks on the dataplane.
pub(crate) mod audit;
pub(crate) mod authn;
pub(crate) mod body;
mod connection;
mod connection_limits;
mod listeners;
pub(crate) mod middleware;
mod node;
mod openapi;
pub(crate) mod problem;
pub(crate) mod status;
mod tls;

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
            let routes = Router::new()
                .route(&path, get(crate::health::routes::probes::metrics))
                .with_state(Arc::clone(app));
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
        .route(paths::HEALTH, get(crate::selector::routes::health))
        .route(paths::COMPRESSION_SELECT, post(crate::selector::routes::select_codec));
    let (routes, app) = (with_fallbacks(routes.with_state(Arc::clone(app)), app), Arc::clone(app));
    tokio::spawn(async move { connection::serve_tcp(endpoint.wait(listener).await, routes, app).await });
}

/// Builds the router. [`openapi`] is generated from the annotations on the handlers.
fn router(app: &Arc<App>) -> Router {
    let mut router = Router::from(documented());
    for alias in paths::READY_ALIASES {
        router = router.route(alias, get(crate::health::routes::probes::ready));
    }
    for alias in paths::LIVE_ALIASES {
        router = router.route(alias, get(crate::health::routes::probes::live));
    }
    if app.settings().config.monitoring.prometheus_enabled {
        router = router.route(paths::METRICS, get(crate::health::routes::probes::metrics));
    }
    with_fallbacks(router.with_state(Arc::clone(app)), app)
}

fn documented() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::with_openapi(openapi::head())
        .routes(routes!(status::index))
        .routes(routes!(status::version))
        .routes(routes!(openapi::description))
        .routes(routes!(status::status))
        .routes(routes!(status::stats))
        .routes(routes!(status::peers))
        .routes(routes!(node::components))
        .routes(routes!(node::compression))
        .routes(routes!(node::stats_of))
        .routes(routes!(node::drain_status, node::drain, node::undrain))
        .routes(routes!(node::events))
        .routes(routes!(node::logs))
        .routes(routes!(audit::audit))
        .merge(crate::auth::routes::router())
        .merge(crate::cluster::routes::router())
        .merge(crate::fleet::routes::router())
        .merge(crate::health::routes::router())
        .merge(crate::models::routes::router())
        .merge(crate::monitoring::routes::router())
        .merge(crate::peers::routes::router())
        .merge(crate::prediction::routes::router())
        .merge(crate::rollout::routes::router())
        .merge(crate::selector::routes::router())
        .merge(crate::settings::routes::router())
        .merge(crate::store::routes::router())
        .merge(crate::transfers::routes::router())
        .merge(crate::tunnels::routes::router())
        .merge(crate::watches::routes::router())
}

fn with_fallbacks(router: Router, app: &Arc<App>) -> Router {
    router
        .fallback(problem::unknown_endpoint)
        .method_not_allowed_fallback(problem::unknown_method)
        .layer(from_fn_with_state(Arc::clone(app), middleware::guard))
}

/// Runs blocking work, such as an fsync, off the thread that serves requests.
pub(crate) async fn run_blocking<T: Send + 'static>(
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
