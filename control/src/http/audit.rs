//! The details that a handler adds to the audit record of its request.
use axum::response::Response;
use dwcp_api::KeyChange;

/// Describes what a request changed. Passed to the middleware as a response extension.
#[derive(Debug, Clone)]
pub(crate) struct Detail(pub(crate) String);

/// Attaches an audit detail to a response. It must not contain keys, tokens or other secrets.
pub(crate) fn changed(mut response: Response, detail: impl Into<String>) -> Response {
    response.extensions_mut().insert(Detail(detail.into()));
    response
}

/// Formats configuration keys with their old and new values.
pub(crate) fn keys(changes: &[KeyChange]) -> String {
    let one = |change: &KeyChange| format!("{}: {} -> {}", change.key, change.from, change.to);
    changes.iter().map(one).collect::<Vec<_>>().join("; ")
}
