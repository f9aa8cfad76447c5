//! Generates the OpenAPI 3.1 document from the handlers' annotations. A test keeps `docs/openapi.json` identical to it.
use std::sync::LazyLock;

use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use dwcp_api::{Problem, paths};
use utoipa::OpenApi as _;
use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{self, Content, KnownFormat, OpenApi, Ref, RefOr, Schema, SchemaFormat};

use super::roles::Access;

/// Returns this OpenAPI 3.1 document.
#[utoipa::path(get, path = paths::OPENAPI, tag = "node", responses((status = 200, content_type = "application/json")))]
pub(crate) async fn description() -> Response {
    static RENDERED: LazyLock<String> = LazyLock::new(rendered);
    ([(header::CONTENT_TYPE, "application/json")], RENDERED.as_str()).into_response()
}

/// Title, version and tags. Also lists `/metrics`, which is routed conditionally.
#[derive(utoipa::OpenApi)]
#[openapi(
    paths(crate::metrics::metrics),
    info(title = "DWCP control", description = "HTTP interface of a DWCP node. Errors are RFC 9457 problems.",
        license(name = "Apache-2.0", identifier = "Apache-2.0")),
    tags(
        (name = "probes", description = "For load balancers and monitors; no authentication required"),
        (name = "node", description = "Status, statistics and logs"),
        (name = "rollout", description = "Progressive rollout of the learned models or of settings"),
        (name = "transfers", description = "Submit, monitor and cancel transfers"),
        (name = "orders", description = "Transfers between members of a cluster"),
        (name = "placement", description = "Data sets, and the pools that hold their copies"),
        (name = "tunnels", description = "TCP connections forwarded through a peer"),
        (name = "configuration", description = "Show, validate and change the configuration"),
        (name = "access", description = "API keys and the audit log"),
        (name = "state", description = "Backup and restore of the state database"),
        (name = "models", description = "Models of the learned components, and their training"),
        (name = "circuit breakers", description = "Circuit breakers that delay transfers after repeated failures"),
    ),
)]
struct Head;

/// The document without its paths.
pub(super) fn head() -> OpenApi {
    Head::openapi()
}

/// Renders the complete document.
fn rendered() -> String {
    let mut description = super::router::documented().into_openapi();
    correct(&mut description);
    complete(&mut description);
    // Serializing our own document cannot fail.
    description.to_pretty_json().unwrap_or_default() + "\n"
}

/// Applies fixes that the annotations cannot express: the media type of errors, wildcard path parameters without the
/// router's `*`, and the `uint64` format.
fn correct(description: &mut OpenApi) {
    let paths = std::mem::take(&mut description.paths.paths);
    description.paths.paths = paths.into_iter().map(|(path, item)| (path.replace("{*", "{"), item)).collect();
    for operation in description.paths.paths.values_mut().flat_map(operations) {
        // Operation IDs must be unique, but handlers in different modules share names.
        operation.operation_id = None;
        operation.parameters.iter_mut().flatten().for_each(correct_parameter);
        operation.responses.responses.values_mut().for_each(correct_response);
    }
}

/// Adds what the router and middleware contribute: probe aliases, security requirements and rejection responses.
fn complete(description: &mut OpenApi) {
    let described = &mut description.paths.paths;
    for (path, aliases) in [(paths::READY, paths::READY_ALIASES), (paths::LIVE, paths::LIVE_ALIASES)] {
        let Some(item) = described.get(path).cloned() else { continue };
        described.extend(aliases.map(|alias| (alias.to_owned(), item.clone())));
    }
    for (path, item) in described {
        let is_public = Access::of(&Method::GET, path) == Access::Anyone;
        for operation in operations(item) {
            if is_public {
                operation.security = Some(Vec::new());
                continue;
            }
            for (status, name, _) in REFUSALS {
                let refusal = || RefOr::Ref(Ref::from_response_name(name));
                operation.responses.responses.entry(status.to_owned()).or_insert_with(refusal);
            }
        }
    }
    let components = description.components.get_or_insert_default();
    for (_, name, meaning) in REFUSALS {
        let mut refusal = openapi::Response::new(meaning);
        let problem = Content::new(Some(Ref::from_schema_name("Problem")));
        refusal.content.insert(Problem::CONTENT_TYPE.to_owned(), RefOr::T(problem));
        components.responses.insert(name.to_owned(), RefOr::T(refusal));
    }
    let bearer = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(BEARER)).build();
    components.security_schemes.insert("bearer".to_owned(), RefOr::T(SecurityScheme::Http(bearer)));
    // The empty requirement is for local callers, which need no credentials.
    description.security =
        Some(vec![SecurityRequirement::default(), SecurityRequirement::new("bearer", [""; 0])]);
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    let all =
        [&mut item.get, &mut item.put, &mut item.post, &mut item.delete, &mut item.patch, &mut item.head];
    all.into_iter().flatten()
}

fn correct_response(response: &mut RefOr<openapi::Response>) {
    let RefOr::T(response) = response else { return };
    let content = std::mem::take(&mut response.content);
    let typed = |(media_type, content): (String, RefOr<openapi::Content>)| {
        let is_problem = matches!(&content, RefOr::T(content) if is_problem(content.schema.as_ref()));
        (if is_problem { Problem::CONTENT_TYPE.to_owned() } else { media_type }, content)
    };
    response.content = content.into_iter().map(typed).collect();
}

fn is_problem(schema: Option<&RefOr<Schema>>) -> bool {
    matches!(schema, Some(RefOr::Ref(reference)) if reference.ref_location.ends_with("/Problem"))
}

fn correct_parameter(parameter: &mut RefOr<openapi::path::Parameter>) {
    let RefOr::T(parameter) = parameter else { return };
    let Some(RefOr::T(Schema::Object(schema))) = &mut parameter.schema else { return };
    let is_signed = schema.format == Some(SchemaFormat::KnownFormat(KnownFormat::Int64));
    if is_signed && schema.minimum.is_some() {
        schema.format = Some(SchemaFormat::Custom("uint64".into()));
    }
}

/// Responses that the middleware can return for any route: status, name and description.
const REFUSALS: [(&str, &str, &str); 3] = [
    ("401", "Unauthenticated", "HTTPS request without valid credentials"),
    ("403", "Forbidden", "Not permitted for this caller or from its address"),
    ("429", "Limited", "Too many requests; `Retry-After` gives the time to wait (`security.rate_limit`)"),
];
const BEARER: &str = "An API key (`dwcp auth key create`) or a token (`dwcp auth token`), at `api.tls_listen`. A client certificate \
 also works if `security.enable_mtls` is on. Root and the node's user need none on this host.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_description_is_up_to_date() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json");
        let rendered = rendered();
        if std::env::var_os("DWCP_BLESS").is_some() {
            std::fs::write(&path, &rendered).unwrap();
        }
        let found = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            found == rendered,
            "docs/openapi.json is out of date: DWCP_BLESS=1 cargo test -p dwcp-control description"
        );
    }

    #[test]
    fn every_route_is_described() {
        let document: serde_json::Value = serde_json::from_str(&rendered()).unwrap();
        let aliases = paths::READY_ALIASES.into_iter().chain(paths::LIVE_ALIASES);
        for path in paths::fixed().chain(aliases) {
            assert!(document["paths"][path].is_object(), "{path}");
        }
        let refusal = &document["paths"][paths::STATUS]["get"]["responses"]["401"]["$ref"];
        assert_eq!(refusal, "#/components/responses/Unauthenticated");
    }

    #[test]
    fn operations_are_documented_and_gets_have_no_body() {
        let (_, description) = super::super::router::documented().split_for_parts();
        let document = serde_json::to_value(description).unwrap();
        let paths = document["paths"].as_object().unwrap();
        assert!(paths.len() > 20, "{}", paths.len());
        for (path, methods) in paths {
            for (method, operation) in methods.as_object().unwrap() {
                assert!(!operation["responses"].as_object().unwrap().is_empty(), "{method} {path}");
                assert!(
                    operation["description"].is_string() || operation["summary"].is_string(),
                    "{method} {path}"
                );
                assert!(method != "get" || operation.get("requestBody").is_none(), "{path}");
            }
        }
    }
}
