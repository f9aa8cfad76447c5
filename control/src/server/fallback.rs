//! The responses to requests that match no route.
use axum::Extension;
use axum::http::{Method, StatusCode, Uri};
use dwcp_api::{Problem, paths};

use super::middleware::MetricsOnly;
use crate::http::ApiError;

/// 404: no route matches.
pub(crate) async fn unknown_endpoint(only: Option<Extension<MetricsOnly>>, uri: Uri) -> ApiError {
    let unknown = |detail: String| {
        ApiError::new(StatusCode::NOT_FOUND, Problem::UNKNOWN_ENDPOINT, "Unknown endpoint", detail)
    };
    match only {
        Some(Extension(MetricsOnly(path))) => unknown(format!("this port serves only {path}")),
        None => unknown(format!("no such endpoint; `{}` lists all", paths::OPENAPI))
            .with_nearest(dwcp_config::nearest(uri.path(), paths::fixed())),
    }
}

/// 405: the route does not support the method.
pub(crate) async fn unknown_method(method: Method) -> ApiError {
    let detail = format!("this endpoint does not support {method}");
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, Problem::UNKNOWN_ENDPOINT, "Method not allowed", detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unknown_endpoint_suggests_alternatives() {
        let only = Some(Extension(MetricsOnly("/stats".into())));
        for (only, detail, nearest) in [
            (None, "no such endpoint; `/openapi.json` lists all", Some("/health")),
            (only, "this port serves only /stats", None),
        ] {
            let mut response = axum::response::IntoResponse::into_response(
                unknown_endpoint(only, Uri::from_static("/helth")).await,
            );
            let problem: Problem = response.extensions_mut().remove().unwrap();
            assert_eq!((problem.detail.as_deref(), problem.nearest.as_deref()), (Some(detail), nearest));
        }
    }
}
