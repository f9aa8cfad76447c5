//! Routes for single entries of `peers:` and `exports:`. They are stored as overrides, like keys set by `PATCH`.
//! Entries defined in a configuration file must be changed in that file.
use std::path::PathBuf;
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
use crate::hooks::{WritableExport, export_on_path, writable_exports};
use crate::http::{ApiError, AuthMethod, Caller, audit, json, read_json};
use crate::node::Node;
use crate::settings::Persist;

/// Adds or replaces a peer. Persistent and idempotent. A peer that has `named_only` keeps it unless the body sets it to
/// false. Local callers only.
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
    let entry = keep_named_only(&node, read(&headers, body).await?);
    change(node, &caller, format!("peers.{name}"), Some(entry)).await
}

/// A peer keeps `named_only` unless the entry states that key. Otherwise a new address would open every export for all
/// peers to it.
fn keep_named_only(node: &Node, entry: String) -> String {
    let mut keys: Map<String, Value> = serde_json::from_str(&entry).unwrap_or_default();
    let identity = keys.get("identity").and_then(Value::as_str).and_then(|text| text.parse().ok());
    if !node.settings().config.peers.iter().any(|peer| peer.named_only && Some(peer.identity) == identity) {
        return entry;
    }
    // Releases up to 0.5.0 refuse the key even if it is false.
    if keys.remove("named_only").is_none_or(|stated| stated != false) {
        keys.insert("named_only".to_owned(), true.into());
    }
    Value::from(keys).to_string()
}

/// Removes a peer that was added by `PUT`. Succeeds if it does not exist. Local callers only.
#[utoipa::path(delete, path = paths::PEER_PATTERN, tag = "configuration", params(("name" = String, Path, description = "Name of the entry")),
    responses((status = 200, body = ConfigChange), (status = 403, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn remove_peer(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Result<Response, ApiError> {
    // Any other caller is refused below.
    if caller.auth_method == AuthMethod::Local {
        check_unused_by_tunnels(&node, &name)?;
        check_not_invited(&node, &name)?;
    }
    change(node, &caller, format!("peers.{name}"), None).await
}

/// The loader refuses to remove any peer that an export names, but its advice does not fit an invited one.
fn check_not_invited(node: &Node, name: &str) -> Result<(), ApiError> {
    let mesh = node.mesh();
    let invited = mesh.configured_peers().iter().find(|peer| peer.name == name && peer.named_only);
    let used = invited
        .and_then(|peer| mesh.config.exports.iter().find(|it| mesh.is_listed_peer(it, &peer.identity.0)));
    used.map_or(Ok(()), |export| {
        let export = &export.name;
        Err(ApiError::unprocessable(format!(
            "the export `{export}` names this peer; run `dwcp peers revoke {name}`"
        )))
    })
}

/// Refuses to remove a peer that the configured tunnels name, because a member with that name would take its place.
fn check_unused_by_tunnels(node: &Node, name: &str) -> Result<(), ApiError> {
    let mesh = node.mesh();
    let Some(peer) = mesh.configured_peers().iter().find(|peer| peer.name == name) else { return Ok(()) };
    // The name still means the same node afterwards.
    if mesh.member_named(name).is_some_and(|member| member.fingerprint == peer.identity.0) {
        return Ok(());
    }
    let tunnels = &mesh.config.tunnels;
    let mut allowed =
        tunnels.allow.iter().filter_map(|allow| allow.peer.as_deref()).flat_map(|peers| peers.split(','));
    let key = if allowed.any(|allowed| allowed == name) {
        "tunnels.allow"
    } else if tunnels.listen.iter().any(|tunnel| tunnel.peer == name) {
        "tunnels.listen"
    } else {
        return Ok(());
    };
    Err(ApiError::unprocessable(format!("{key} names the peer `{name}`: remove it there first")))
}

/// Adds or replaces an export, a directory that peers may access. Local callers only.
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
        crate::fleet::routes::placement::check_export(&fleet, &entry).await?;
        check_hooks(&fleet.node, &name, &entry).await?;
    }
    change(Arc::clone(&fleet.node), &caller, format!("exports.{name}"), Some(entry)).await
}

/// Removes an export that was added by `PUT`. Succeeds if it does not exist. Local callers only.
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

/// Reads an entry in the form in which it is stored. JSON is valid YAML.
async fn read(headers: &HeaderMap, body: Body) -> Result<String, ApiError> {
    let mut keys: Map<String, Value> = read_json(headers, body, "an object of keys").await?;
    // Null selects the default, as in `PATCH`.
    keys.retain(|_, value| !value.is_null());
    Ok(Value::from(keys).to_string())
}

/// Refuses an entry of `exports`, given in JSON, with which a peer could replace its hook or that of another export.
pub(crate) async fn check_hooks(node: &Node, name: &str, entry: &str) -> Result<(), ApiError> {
    let entry: Value = serde_json::from_str(entry).unwrap_or_default();
    let mut others = node.settings().config.exports.clone();
    others.retain(|export| export.name != name);
    let is_writable = matches!(entry["access"].as_str(), Some("write" | "read-write"));
    let path = entry["path"].as_str().filter(|_| is_writable);
    let added = path.map(|path| WritableExport { name: name.to_owned(), path: path.into() });
    let own_hook = entry["hook"].as_str().map(PathBuf::from);
    let search = tokio::task::spawn_blocking(move || {
        let refusal = |hook: &std::path::Path, exports: &[WritableExport]| {
            let export = export_on_path(hook, exports)?;
            let hook = hook.display();
            Some(format!(
                "the hook {hook} leads into the export `{export}`, so a peer could replace it; move it elsewhere"
            ))
        };
        let mut all = writable_exports(&others);
        all.extend(added.clone());
        let own = own_hook.and_then(|hook| refusal(&hook, &all));
        own.or_else(|| others.iter().find_map(|other| refusal(&other.hook, added.as_slice())))
    });
    search.await.ok().flatten().map_or(Ok(()), |text| Err(ApiError::unprocessable(text)))
}

async fn change(
    node: Arc<Node>,
    caller: &Caller,
    key: String,
    entry: Option<String>,
) -> Result<Response, ApiError> {
    let settings = node.settings();
    let is_added = settings.overrides.iter().any(|(added, _)| added == key);
    if let Some(origin) = settings.origins.get(&key).filter(|_| !is_added) {
        let detail = format!("{key} is defined in {origin}: change it there, then `dwcp config reload`");
        return Err(ApiError::new(StatusCode::CONFLICT, Problem::CONFLICT, "Configured", detail));
    }
    let changes = Changes::from([(key, entry.clone())]);
    let change = super::config::set(node, caller, changes, None, Persist::Yes).await?;
    // Audit the whole entry, to record what was made accessible and to whom.
    let detail = format!("{} {}", audit::keys(&change.changes), entry.unwrap_or_default());
    Ok(audit::changed(json(StatusCode::OK, &change), detail.trim()))
}
