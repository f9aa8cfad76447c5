//! Serves the web page, whose files are compiled into control. The page gets its data from the ordinary API, and makes
//! its changes there; `main.js` is its entry point.
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};

use crate::http::{Caller, json};

/// Serves a self-contained live status page.
#[utoipa::path(get, path = "/", tag = "node", responses((status = 200, content_type = "text/html", body = String)))]
pub(crate) async fn index() -> Response {
    respond("text/html; charset=utf-8", include_str!("index.html"))
}

/// The routes that only the page uses. They change with it, so the API's description omits them.
pub(crate) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let router = Router::new().route(CALLER, get(caller));
    FILES.iter().fold(router, |router, file| {
        router.route(file.path, get(move || async move { respond(file.media_type, file.text) }))
    })
}

/// The route that tells the page who is calling.
pub(crate) const CALLER: &str = "/page/caller";

/// Whether the path is one of the page's files. They are the same on every node, and contain no data.
pub(crate) fn is_file(path: &str) -> bool {
    path == "/" || FILES.iter().any(|file| file.path == path)
}

/// The caller's name as the audit log records it, and the role that decides which buttons the page shows.
async fn caller(Extension(caller): Extension<Caller>) -> Response {
    json(StatusCode::OK, &serde_json::json!({ "name": caller.name, "role": caller.role }))
}

fn respond(media_type: &'static str, text: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // After an upgrade, a browser must not combine the files of two versions.
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, text).into_response()
}

struct File {
    path: &'static str,
    media_type: &'static str,
    text: &'static str,
}

macro_rules! embed {
    ($name:literal, $media_type:expr) => {
        File { path: concat!("/page/", $name), media_type: $media_type, text: include_str!($name) }
    };
}

const FILES: &[File] = &[
    embed!("style.css", "text/css; charset=utf-8"),
    embed!("account.js", SCRIPT),
    embed!("actions.js", SCRIPT),
    embed!("api.js", SCRIPT),
    embed!("attention.js", SCRIPT),
    embed!("dialog.js", SCRIPT),
    embed!("dom.js", SCRIPT),
    embed!("filter.js", SCRIPT),
    embed!("format.js", SCRIPT),
    embed!("graphs.js", SCRIPT),
    embed!("main.js", SCRIPT),
    embed!("node.js", SCRIPT),
    embed!("orders.js", SCRIPT),
    embed!("release-actions.js", SCRIPT),
    embed!("releases.js", SCRIPT),
    embed!("schedules.js", SCRIPT),
    embed!("sites.js", SCRIPT),
    embed!("snapshot.js", SCRIPT),
    embed!("states.js", SCRIPT),
    embed!("tabs.js", SCRIPT),
    embed!("transfers.js", SCRIPT),
    embed!("widgets.js", SCRIPT),
];
const SCRIPT: &str = "text/javascript; charset=utf-8";
/// The page may run only its own files, may connect only to this node, and may not be framed. Trusted Types make the
/// browser refuse to parse a string as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
