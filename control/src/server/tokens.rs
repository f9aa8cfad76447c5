//! Routes for tokens. A token is issued to an authenticated caller and has at most that caller's role.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use dwcp_api::{Problem, Timestamp, TokenIssued, TokenKey, TokenKeyList, TokenRequest, paths};

use crate::auth::tokens::{KeyInfo, KeyringError, TokenParams};
use crate::http::{ApiError, AuthMethod, Caller, ServerHandle, changed, json, read_json};

/// Issues a token (a JWT signed with EdDSA) for `Authorization: Bearer` over HTTPS. The token has at most the caller's
/// role and cannot be used to issue further tokens.
#[utoipa::path(post, path = paths::AUTH_TOKEN, tag = "access", request_body = TokenRequest,
    responses((status = 201, body = TokenIssued), (status = 400, body = Problem), (status = 403, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 503, body = Problem), (status = 507, body = Problem)))]
pub(crate) async fn issue(
    State(server): State<Arc<ServerHandle>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let request: TokenRequest = read_json(&headers, body, "a request for a token").await?;
    crate::admin::api_keys::check_name(&request.name)?;
    let longest_s = server.node.settings().config.security.jwt_ttl.as_secs();
    let lifetime_s = request.ttl_seconds.unwrap_or(longest_s);
    if lifetime_s == 0 || lifetime_s > longest_s {
        return Err(ApiError::invalid(format!(
            "ttl_seconds must be from 1 to {longest_s} (security.jwt_ttl)"
        )));
    }
    authorize(&caller, &request)?;
    let (name, role) = (request.name, request.role);
    let request =
        TokenParams { issuer: server.node.node_id.clone(), subject: name.clone(), role, lifetime_s };
    let (token, claims) = with_keyring(&server, move |server, now_ms| {
        crate::util::lock(&server.keyring).issue(request, now_ms)
    })
    .await?
    .map_err(failure)?;
    let expires_at = Timestamp::from_unix_ms(claims.exp.saturating_mul(1000));
    let detail = format!("token {} '{name}': {}, until {expires_at}", claims.jti, role.name());
    let issued = TokenIssued { schema: TokenIssued::SCHEMA, token, id: claims.jti, name, role, expires_at };
    Ok(changed(json(StatusCode::CREATED, &issued), detail))
}

/// Lists the token signing keys, without key material.
#[utoipa::path(get, path = paths::AUTH_TOKEN_KEYS, tag = "access",
    responses((status = 200, body = TokenKeyList), (status = 403, body = Problem)))]
pub(crate) async fn keys(State(server): State<Arc<ServerHandle>>) -> Response {
    let tokens = crate::util::lock(&server.keyring);
    let key = |KeyInfo { id, created_ms, signs }| TokenKey {
        id,
        created_at: Timestamp::from_unix_ms(created_ms),
        signs,
    };
    let keys = tokens.keys().into_iter().map(key).collect();
    let trouble = tokens.load_error().map(str::to_owned);
    json(StatusCode::OK, &TokenKeyList { schema: TokenKeyList::SCHEMA, keys, trouble })
}

/// Replaces the token signing key, which invalidates all existing tokens.
#[utoipa::path(post, path = paths::AUTH_TOKEN_KEYS, tag = "access",
    responses((status = 200, body = TokenKeyList), (status = 403, body = Problem), (status = 503, body = Problem),
        (status = 507, body = Problem)))]
pub(crate) async fn rotate(State(server): State<Arc<ServerHandle>>) -> Result<Response, ApiError> {
    with_keyring(&server, |server, now_ms| crate::util::lock(&server.keyring).rotate(now_ms))
        .await?
        .map_err(failure)?;
    tracing::warn!(component = "http", "token signing key rotated; all earlier tokens are invalid");
    Ok(keys(State(server)).await)
}

/// Prevents indefinite renewal of a stolen token, and privilege escalation.
fn authorize(caller: &Caller, request: &TokenRequest) -> Result<(), ApiError> {
    let refuse = |detail: String| {
        Err(ApiError::new(StatusCode::FORBIDDEN, Problem::PERMISSION, "Not permitted", detail))
    };
    if caller.auth_method == AuthMethod::Token {
        return refuse(
            "a token cannot issue tokens: use an API key, a certificate or the node itself".into(),
        );
    }
    match caller.role {
        Some(role) if role >= request.role => Ok(()),
        role => refuse(format!(
            "{} has the role {} and cannot grant a higher one",
            caller.name,
            role.map_or("none", dwcp_api::Role::name)
        )),
    }
}

/// Runs `work` on a blocking thread, because it may fsync a new key.
async fn with_keyring<T: Send + 'static>(
    server: &Arc<ServerHandle>,
    work: impl FnOnce(&ServerHandle, u64) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let (server, now_ms) = (Arc::clone(server), server.node.now().unix_ms);
    crate::http::run_blocking(move || work(&server, now_ms)).await
}

fn failure(error: KeyringError) -> ApiError {
    match error {
        KeyringError::Unwritable { .. } => {
            let detail = format!("nothing was changed: {error}");
            ApiError::new(StatusCode::INSUFFICIENT_STORAGE, Problem::REFUSED, "Not stored", detail)
        }
        KeyringError::Unusable { .. } | KeyringError::NoRandom => ApiError::refused(error.to_string()),
    }
}
