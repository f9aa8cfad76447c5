//! Routes to show, validate, change and reload the configuration. Each change is validated in full before any of it is
//! applied.
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use dwcp_api::{
    Applied, ConfigChange, ConfigChangeQuery, ConfigCheck, ConfigDocument, ConfigQuery, ConfigSection,
    ConfigText, Mode, ModeDocument, Problem, paths,
};
use dwcp_config::{Changes, Diagnostic, Privacy};
use serde_json::Value;

use super::status::mode_in_use;
use crate::http::{
    ApiError, Audience, AuthMethod, Caller, applied_json, audit, invalid_config, json, read_json,
};
use crate::node::Node;
use crate::settings::Persist;

type QueryResult<T> = Result<Query<T>, QueryRejection>;

/// Returns the active configuration. The `ETag` equals `hash` and can be used in `If-Match` of a later `PATCH`.
#[utoipa::path(get, path = paths::CONFIG, tag = "configuration", params(ConfigQuery),
    responses((status = 200, body = ConfigDocument), (status = 400, body = Problem)))]
pub(crate) async fn show(
    State(node): State<Arc<Node>>,
    query: QueryResult<ConfigQuery>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let settings = node.settings();
    let mut document = settings.document(node.config.restart_required(&settings.config));
    document.origins = query.origin.then(|| settings.origins.clone());
    let mut response = json(StatusCode::OK, &document);
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{}\"", settings.hash)) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    Ok(response)
}

/// Alias of `/api/v1/dwcp/config`.
#[utoipa::path(get, path = paths::CONFIG_EFFECTIVE, tag = "configuration", params(ConfigQuery),
    responses((status = 200, body = ConfigDocument), (status = 400, body = Problem)))]
pub(crate) async fn effective(
    node: State<Arc<Node>>,
    query: QueryResult<ConfigQuery>,
) -> Result<Response, ApiError> {
    show(node, query).await
}

/// Returns the `transport.*` keys.
#[utoipa::path(get, path = paths::AMST_CONFIG, tag = "configuration", params(ConfigQuery),
    responses((status = 200, body = ConfigSection), (status = 400, body = Problem)))]
pub(crate) async fn amst(
    State(node): State<Arc<Node>>,
    Extension(audience): Extension<Audience>,
    query: QueryResult<ConfigQuery>,
) -> Result<Response, ApiError> {
    section(&node, "transport.", audience, query)
}

/// Returns the `compression.*` keys.
#[utoipa::path(get, path = paths::HDE_CONFIG, tag = "configuration", params(ConfigQuery),
    responses((status = 200, body = ConfigSection), (status = 400, body = Problem)))]
pub(crate) async fn hde(
    State(node): State<Arc<Node>>,
    Extension(audience): Extension<Audience>,
    query: QueryResult<ConfigQuery>,
) -> Result<Response, ApiError> {
    section(&node, "compression.", audience, query)
}

fn section(
    node: &Node,
    prefix: &str,
    audience: Audience,
    query: QueryResult<ConfigQuery>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let settings = node.settings();
    let Value::Object(all) = dwcp_config::effective(&settings.config) else {
        return Ok(json(StatusCode::OK, &()));
    };
    let mut config =
        all.into_iter().filter(|(key, _)| key.starts_with(prefix)).collect::<serde_json::Map<_, _>>();
    if audience == Audience::Public {
        for (key, value) in &mut config {
            if Privacy::of(key) != Privacy::Public {
                mask(value);
            }
        }
    }
    // An origin is the path of a file.
    let origins =
        settings.origins.iter().filter(|(key, _)| audience == Audience::Reader && key.starts_with(prefix));
    let origins = query.origin.then(|| origins.map(|(key, origin)| (key.clone(), origin.clone())).collect());
    let document = ConfigSection { schema: ConfigSection::SCHEMA, config: config.into(), origins };
    Ok(json(StatusCode::OK, &document))
}

/// Masks each text in a value, and keeps its structure.
fn mask(value: &mut Value) {
    match value {
        Value::String(text) if !text.is_empty() => dwcp_config::MASK.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::Object(members) => members.values_mut().for_each(mask),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Sets keys (`{"transport.max_streams": 512}`) or unsets them (`null`). The change is atomic and persistent.
#[utoipa::path(patch, path = paths::CONFIG, tag = "configuration",
    params(ConfigChangeQuery, ("if-match" = Option<String>, Header, description = "Apply the change only if the active configuration has this `hash`")),
    request_body(content = Object, content_type = "application/json", description = "Canonical keys with their new values; null unsets a key"),
    responses((status = 200, body = ConfigChange), (status = 400, body = Problem), (status = 412, body = Problem),
        (status = 413, body = Problem), (status = 415, body = Problem), (status = 422, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn patch(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    query: QueryResult<ConfigChangeQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let members: serde_json::Map<String, Value> = read_json(&headers, body, "an object of keys").await?;
    if members.is_empty() || members.len() > KEYS_MAX {
        return Err(ApiError::invalid(format!("the body must contain 1 to {KEYS_MAX} keys")));
    }
    let changes = members.into_iter().map(|(key, value)| Ok((key, text(value)?)));
    let changes: Changes = changes.collect::<Result<_, ApiError>>()?;
    let expected = headers.get(header::IF_MATCH).and_then(|tag| tag.to_str().ok());
    let expected = expected.map(|tag| tag.trim_matches('"').to_owned());
    let persist = if query.dry_run { Persist::No } else { Persist::Yes };
    let change = set(node, &caller, changes, expected, persist).await?;
    if persist == Persist::Yes {
        for KeyText { key, from, to } in change.document.changes.iter().map(KeyText::from) {
            tracing::info!(component = "audit", key, from, to, "configuration set");
        }
    }
    Ok(respond(&change))
}

/// All handlers change the configuration through this function. Only local callers may change peers, exports and
/// schedules, whatever a remote caller's role.
pub(crate) async fn set(
    node: Arc<Node>,
    caller: &Caller,
    changes: Changes,
    expected_hash: Option<String>,
    persist: Persist,
) -> Result<Applied<ConfigChange>, ApiError> {
    let has_entries = changes.keys().any(|key| dwcp_config::entry_of(key).is_some());
    if has_entries {
        require_local(caller)?;
    }
    crate::http::run_blocking(move || {
        let edit = node.edit_config();
        if expected_hash.is_some_and(|hash| hash != node.settings().hash) {
            let detail = "the configuration has changed in the meantime; review it and retry";
            return Err(ApiError::new(
                StatusCode::PRECONDITION_FAILED,
                Problem::CONFLICT,
                "Concurrent change",
                detail,
            ));
        }
        if has_entries {
            crate::grants::change(edit, &changes, persist)
        } else {
            Ok(applied(edit.set(&changes, persist)?))
        }
    })
    .await?
}

/// Refuses a change of peers or exports by a remote caller.
pub(crate) fn require_local(caller: &Caller) -> Result<(), ApiError> {
    if caller.auth_method == AuthMethod::Local {
        return Ok(());
    }
    crate::http::refuse(
        "peers, exports and schedules can be changed only on the node itself, or through its socket with `ssh -L`",
    )
}

fn applied(change: ConfigChange) -> Applied<ConfigChange> {
    Applied { changed: !change.changes.is_empty(), document: change }
}

/// Builds the response and attaches the changes for the audit log.
fn respond(applied: &Applied<ConfigChange>) -> Response {
    let change = &applied.document;
    let prefix = if change.dry_run { "dry run: " } else { "" };
    audit::changed(applied_json(StatusCode::OK, applied), format!("{prefix}{}", audit::keys(&change.changes)))
}

struct KeyText<'a> {
    key: &'a str,
    from: &'a str,
    to: &'a str,
}

impl<'a> From<&'a dwcp_api::KeyChange> for KeyText<'a> {
    fn from(change: &'a dwcp_api::KeyChange) -> Self {
        Self { key: &change.key, from: &change.from, to: &change.to }
    }
}

/// Converts a JSON value to its configuration file syntax.
fn text(value: Value) -> Result<Option<String>, ApiError> {
    let text = match value {
        Value::Null => return Ok(None),
        Value::Bool(value) => value.to_string(),
        Value::Number(value) => value.to_string(),
        Value::String(value) => value,
        Value::Array(items) => {
            let items = items.into_iter().map(|item| match item {
                // An entry of `transport.uplinks` is an object, and JSON is valid YAML.
                Value::Object(_) => Ok(item.to_string()),
                Value::Array(_) | Value::Null => {
                    Err(ApiError::invalid("a list may contain only scalar values and objects"))
                }
                item => text(item).map(Option::unwrap_or_default),
            });
            items.collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Value::Object(_) => {
            return Err(ApiError::invalid("use full dotted keys, such as \"transport.max_streams\": 512"));
        }
    };
    if text.len() > VALUE_BYTES_MAX {
        return Err(ApiError::invalid(format!("a value is longer than {VALUE_BYTES_MAX} bytes")));
    }
    Ok(Some(text))
}

/// Validates a complete configuration file without applying it.
#[utoipa::path(post, path = paths::CONFIG_VALIDATE, tag = "configuration", request_body = ConfigText,
    responses((status = 200, body = ConfigCheck), (status = 400, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem)))]
pub(crate) async fn validate(headers: HeaderMap, body: Body) -> Result<Response, ApiError> {
    let ConfigText { text } = read_json(&headers, body, "a configuration").await?;
    let lines = |diagnostics: &[Diagnostic]| diagnostics.iter().map(ToString::to_string).collect::<Vec<_>>();
    let (diagnostics, warnings) = match dwcp_config::parse_with_warnings(&text, "config.yaml") {
        Ok(loaded) => (Vec::new(), lines(&loaded.warnings)),
        Err(diagnostics) => (lines(&diagnostics.0), Vec::new()),
    };
    let check = ConfigCheck {
        schema: ConfigCheck::SCHEMA,
        valid: diagnostics.is_empty(),
        findings: diagnostics,
        warnings,
    };
    Ok(json(StatusCode::OK, &check))
}

/// Reloads files, overrides and environment, as SIGHUP does. An invalid configuration changes nothing.
#[utoipa::path(post, path = paths::CONFIG_RELOAD, tag = "configuration", params(ConfigChangeQuery),
    responses((status = 200, body = ConfigChange), (status = 400, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn reload(
    State(node): State<Arc<Node>>,
    query: QueryResult<ConfigChangeQuery>,
) -> Result<Response, ApiError> {
    let Query(query) = query.map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let change =
        crate::http::run_blocking(
            move || if query.dry_run { node.config.reload_dry_run() } else { node.reload() },
        );
    Ok(respond(&applied(change.await?.map_err(|diagnostics| invalid_config(&diagnostics))?)))
}

/// Returns the network mode.
#[utoipa::path(get, path = paths::MODE, tag = "configuration", responses((status = 200, body = ModeDocument)))]
pub(crate) async fn mode(State(node): State<Arc<Node>>) -> Response {
    let mode = mode_in_use(&node.settings().config);
    json(StatusCode::OK, &ModeDocument { schema: ModeDocument::SCHEMA, mode })
}

/// Sets the network mode; equivalent to a `PATCH` of the `mode` key.
#[utoipa::path(put, path = paths::MODE, tag = "configuration", request_body = ModeDocument,
    responses((status = 200, body = ModeDocument), (status = 400, body = Problem), (status = 413, body = Problem),
        (status = 415, body = Problem), (status = 503, body = Problem)))]
pub(crate) async fn set_mode(
    State(node): State<Arc<Node>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let ModeDocument { mode, .. } = read_json(&headers, body, "a mode").await?;
    let name = Mode::name(mode).to_owned();
    let changes = Changes::from([("mode".to_owned(), Some(name))]);
    let detail = audit::keys(&set(node, &caller, changes, None, Persist::Yes).await?.document.changes);
    let document = ModeDocument { schema: ModeDocument::SCHEMA, mode };
    Ok(audit::changed(json(StatusCode::OK, &document), detail))
}

const KEYS_MAX: usize = 100;
const VALUE_BYTES_MAX: usize = 4096;
