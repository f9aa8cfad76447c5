//! The HTTP server: its listeners, the middleware that authenticates, limits and audits requests, and the router.

mod audit;
mod authn;
mod connection;
mod connection_limits;
mod fallback;
mod listeners;
mod middleware;
mod openapi;
mod roles;
mod roster;
mod router;
mod tls;
mod tokens;

use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use axum::routing::{get, post};
use axum::{Extension, Router};
use dwcp_api::paths;
use tokio::net::UnixListener;

use self::listeners::Endpoint;
use self::router::{router, with_fallbacks};
use crate::app::App;
use crate::arguments::Locations;
use crate::http::listeners::MetricsListener;

/// Binds all listeners and starts serving. Dropping the result removes the Unix socket.
///
/// # Errors
/// The Unix socket cannot be bound. Ports in use and missing certificates are retried in the background.
pub(crate) async fn start(app: &App, locations: &Locations) -> anyhow::Result<SocketFile> {
    let router = router(app);
    let (unix, file) = bind_socket(app, locations)?;
    app.listeners.set_socket(file.0.clone());
    let endpoint = Endpoint { address: locations.listen, what: "HTTP", key: "api.listen" };
    let tcp = endpoint.bind(&app.node).await;
    let (address, socket) = (listeners::address_of(tcp.as_ref()), file.0.display().to_string());
    start_metrics(app, locations);
    start_selector(app).await;
    start_tls(app, locations, &router).await;
    tracing::info!(component = "http", address, socket, "listening");
    tokio::spawn(connection::serve_unix(unix, router.clone(), app.node.clone()));
    let app = app.clone();
    tokio::spawn(async move {
        let listener = endpoint.wait(tcp).await;
        app.listeners.set_http_address(listener.local_addr().ok());
        connection::serve_tcp(listener, router, app.node).await
    });
    Ok(file)
}

/// Starts the HTTPS listener as soon as a usable certificate exists.
async fn start_tls(app: &App, locations: &Locations, router: &Router) {
    let mut files = tls::PendingTls::new(crate::auth::certificates::Files::of(
        &app.node.settings().config.security,
        &app.node.files.state_dir,
    ));
    let endpoint = Endpoint { address: locations.tls_listen, what: "HTTPS", key: "api.tls_listen" };
    let (app, router) = (app.clone(), router.clone());
    if let Some(tls) = files.poll(&app.server) {
        return serve_tls(app, endpoint, tls, router).await;
    }
    tokio::spawn(async move {
        let tls = files.wait(&app.server).await;
        serve_tls(app, endpoint, tls, router).await;
    });
}

async fn serve_tls(app: App, endpoint: Endpoint, tls: tls::Tls, router: Router) {
    app.listeners.set_certificates(tls.in_use());
    let listener = endpoint.bind(&app.node).await;
    let address = listeners::address_of(listener.as_ref());
    tracing::info!(component = "http", address, "HTTPS listening");
    let tls = Arc::new(tls);
    tokio::spawn(Arc::clone(&tls).follow(Arc::clone(&app.server)));
    tokio::spawn(async move {
        let listener = endpoint.wait(listener).await;
        app.listeners.set_https_address(listener.local_addr().ok());
        connection::serve_tls(listener, tls, router, app.node).await
    });
}

/// Starts the dedicated metrics listener. Failure is not fatal, because Prometheus itself often uses this port.
fn start_metrics(app: &App, locations: &Locations) {
    let settings = app.node.settings();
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
            let routes = Router::new().route(&path, get(crate::metrics::metrics)).with_state(app.clone());
            let only = middleware::MetricsOnly(path.into());
            let routes = with_fallbacks(routes, app).layer(Extension(only));
            tokio::spawn(connection::serve_tcp(listener, routes, app.node.clone()));
        }
        Err(error) => {
            let (address, api) = (address.to_string(), locations.listen.to_string());
            tracing::warn!(component = "http", address, %error, "cannot bind the dedicated metrics listener; /metrics stays on {api}");
            app.node.note_error("control", "metrics_listener", &format!("{address}: {error}"));
        }
    }
}

/// Starts the compression selector's own listener, if it is enabled.
async fn start_selector(app: &App) {
    let config = app.node.settings().config.selector.clone();
    if !config.enabled {
        return;
    }
    let endpoint = Endpoint { address: config.listen, what: "the selector", key: "selector.listen" };
    let listener = endpoint.bind(&app.node).await;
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
    let routes =
        with_fallbacks(routes.with_state(app.clone()), app).layer(Extension(middleware::SelectorOnly));
    let app = app.clone();
    tokio::spawn(async move { connection::serve_tcp(endpoint.wait(listener).await, routes, app.node).await });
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
            app.node.note_error("control", "listener", &line);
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
    if let Err(error) = dwcp_sys::exit_lock::hold(path) {
        tracing::warn!(component = "http", %error, "cannot lock a file beside the socket; `dwcp wait stopped` may return early");
    }
    Ok((listener, SocketFile(path.to_owned())))
}
