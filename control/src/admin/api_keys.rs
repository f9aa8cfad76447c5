//! Routes for API keys.
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{KeyCreated, KeyList, KeyRequest, KeyStats, Problem, Timestamp, paths};

use crate::auth::api_keys::{ApiKey, KEYS_MAX, RANDOM_BYTES, new_key};
use crate::http::{ApiError, changed, json, not_stored, read_json};
use crate::node::Node;

/// Lists the API keys, without their secrets.
#[utoipa::path(get, path = paths::AUTH_KEYS, tag = "access",
    responses((status = 200, body = KeyList), (status = 403, body = Problem)))]
pub(crate) async fn list(State(node): State<Arc<Node>>) -> Response {
    let keys = node.lock().keys.list().map(stats).collect();
    json(StatusCode::OK, &KeyList { schema: KeyList::SCHEMA, keys })
}

/// Creates an API key. The secret appears only in this response.
#[utoipa::path(post, path = paths::AUTH_KEYS, tag = "access", request_body = KeyRequest,
    responses((status = 201, body = KeyCreated), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn create(
    State(node): State<Arc<Node>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: KeyRequest = read_json(&headers, body, "a request for a key").await?;
    check_name(&request.name)?;
    if request.ttl_seconds.is_some_and(|seconds| seconds == 0 || seconds > TTL_S_MAX) {
        return Err(ApiError::invalid(format!("ttl_seconds must be from 1 to {TTL_S_MAX}")));
    }
    if node.lock().keys.is_full() {
        return Err(ApiError::refused(format!("the limit of {KEYS_MAX} API keys is reached; revoke some")));
    }
    let random = random().map_err(|error| ApiError::refused(format!("cannot read random bytes: {error}")))?;
    let now_ms = node.now().unix_ms;
    let expires_ms = request.ttl_seconds.map(|seconds| now_ms.saturating_add(seconds * 1000));
    let (key, text) = new_key(request.name, request.role, expires_ms, &random, now_ms);
    node.store.insert_key(key.clone()).await.map_err(not_stored)?;
    let document = KeyCreated { schema: KeyCreated::SCHEMA, key: text, figures: stats(&key) };
    let detail = format!("key {} '{}': {}", key.id, key.name, key.role.name());
    node.lock().keys.insert(key);
    Ok(changed(json(StatusCode::CREATED, &document), detail))
}

/// Revokes an API key with immediate effect.
#[utoipa::path(delete, path = paths::AUTH_KEY_PATTERN, tag = "access", params(("id" = String, Path, description = "Key ID")),
    responses((status = 200, body = KeyList), (status = 403, body = Problem), (status = 404, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn revoke(
    State(node): State<Arc<Node>>,
    Path(id): Path<String>,
) -> Result<Response, ApiError> {
    let Some(key) = node.lock().keys.remove(&id) else {
        let id: String = id.chars().filter(|c| c.is_ascii_alphanumeric()).take(64).collect();
        let detail = format!("no key has the id {id} (`dwcp auth key list` lists them)");
        return Err(ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_KEY, "Unknown key", detail));
    };
    let detail = format!("key {id} '{}': {} -> none", key.name, key.role.name());
    if let Err(error) = node.store.delete_key(id).await {
        // The key would be valid again after a restart, so undo the removal and report the error.
        node.lock().keys.insert(key);
        return Err(not_stored(error));
    }
    Ok(changed(list(State(node)).await, detail))
}

fn stats(key: &ApiKey) -> KeyStats {
    KeyStats {
        id: key.id.clone(),
        name: key.name.clone(),
        role: key.role,
        created_at: Timestamp::from_unix_ms(key.created_ms),
        expires_at: key.expires_ms.map(Timestamp::from_unix_ms),
    }
}

/// Validates the display name of a key or token.
pub(crate) fn check_name(name: &str) -> Result<(), ApiError> {
    let is_usable =
        (1..=NAME_CHARS_MAX).contains(&name.chars().count()) && !name.chars().any(char::is_control);
    if is_usable {
        return Ok(());
    }
    Err(ApiError::invalid(format!("name must be 1 to {NAME_CHARS_MAX} printable characters")))
}

/// Reads random bytes from the kernel.
fn random() -> std::io::Result<[u8; RANDOM_BYTES]> {
    use std::io::Read;
    let mut bytes = [0; RANDOM_BYTES];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

const NAME_CHARS_MAX: usize = 64;
/// Ten years.
const TTL_S_MAX: u64 = 10 * 366 * 24 * 3600;
