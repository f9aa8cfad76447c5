//! Routes for single entries of `peers:` and `exports:`. They are stored as overrides, like keys set by `PATCH`.
//! Entries defined in a configuration file must be changed in that file. [`crate::grants`] decides what a request means.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{ConfigChange, Problem, paths};
use dwcp_config::Changes;
use serde_json::{Map, Value};

use crate::fleet::Fleet;
use crate::http::{ApiError, AuthMethod, Caller, applied_json, audit, read_json};
use crate::node::Node;
use crate::settings::Persist;

/// Adds or replaces a peer. Persistent and idempotent. A peer that has `named_only` keeps it unless the body sets it to
/// false. A new fingerprint takes over the rights of its name only with `"replace_identity": true`. `warnings` lists the
/// rights that the peer gains. Local callers only.
#[utoipa::path(put, path = paths::PEER_PATTERN, tag = "configuration", params(("name" = String, Path, description = "Name of the entry")),
    request_body(content = Object, content_type = "application/json", description = "`identity`, and any other key of an entry in `peers:`"),
    responses((status = 200, body = ConfigChange), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn set_peer(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let entry = Value::from(read(&headers, body).await?).to_string();
    change(node, &caller, format!("peers.{name}"), Some(entry)).await
}

/// Removes a peer that was added by `PUT`, takes it from its exports, and cancels its open invitations. Succeeds if it does
/// not exist. If the node keeps a right as a member, the peer is removed and the status is 409. Local callers only.
#[utoipa::path(delete, path = paths::PEER_PATTERN, tag = "configuration", params(("name" = String, Path, description = "Name of the entry")),
    responses((status = 200, body = ConfigChange), (status = 403, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn remove_peer(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    change(node, &caller, format!("peers.{name}"), None).await
}

/// Adds or changes an export, a directory that peers may access. An existing export keeps each key that the body omits or
/// sets to null; an empty string clears a key. A new export without `peers`, `members` or `pool` is for the present peers.
/// Local callers only.
#[utoipa::path(put, path = paths::EXPORT_PATTERN, tag = "configuration", params(("name" = String, Path, description = "Name of the entry")),
    request_body(content = Object, content_type = "application/json", description = "`path`, and any other key of an entry in `exports:`"),
    responses((status = 200, body = ConfigChange), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 409, body = Problem), (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem),
        (status = 503, body = Problem)))]
pub(crate) async fn set_export(
    State(fleet): State<Arc<Fleet>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let entry = read(&headers, body).await?;
    // Any other caller is refused below, and must learn nothing about the directory.
    if caller.auth_method == AuthMethod::Local {
        let mut checked = entry.clone();
        // A pool stays one if only its directory changes.
        let settings = fleet.node.settings();
        if let Some(size) = settings.config.exports.iter().find(|it| it.name == name).and_then(|it| it.pool) {
            checked.entry("pool").or_insert(size.0.into());
        }
        crate::fleet::routes::placement::check_export(&fleet, &Value::from(checked).to_string()).await?;
    }
    change(Arc::clone(&fleet.node), &caller, format!("exports.{name}"), Some(Value::from(entry).to_string()))
        .await
}

/// Removes an export that was added by `PUT`, and cancels its open invitations. Succeeds if it does not exist. If its users
/// can still reach the directory through another export, it is removed and the status is 409. Local callers only.
#[utoipa::path(delete, path = paths::EXPORT_PATTERN, tag = "configuration", params(("name" = String, Path, description = "Name of the entry")),
    responses((status = 200, body = ConfigChange), (status = 403, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn remove_export(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    change(node, &caller, format!("exports.{name}"), None).await
}

/// Reads the keys that a request states.
pub(super) async fn read(headers: &HeaderMap, body: Body) -> Result<Map<String, Value>, ApiError> {
    let mut keys: Map<String, Value> = read_json(headers, body, "an object of keys").await?;
    keys.retain(|_, value| !value.is_null());
    Ok(keys)
}

pub(super) async fn change(
    node: Arc<Node>,
    caller: &Caller,
    key: String,
    entry: Option<String>,
) -> Result<Response, ApiError> {
    let changes = Changes::from([(key, entry.clone())]);
    let applied = super::config::set(node, caller, changes, None, Persist::Yes).await?;
    let change = &applied.document;
    // The entry and the warnings together record what was made accessible, and to whom.
    let detail = format!(
        "{} {} {}",
        audit::keys(&change.changes),
        entry.unwrap_or_default(),
        change.warnings.join("; ")
    );
    Ok(audit::changed(applied_json(StatusCode::OK, &applied), detail.trim()))
}
