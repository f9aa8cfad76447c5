//! Middleware for every request: authorization, rate limiting, timeout, request ID and metrics.
//!
//! Loopback requests are trusted only if they cannot come from a web page. Another site can make a local browser send
//! requests (CSRF), and can read the responses through a name that resolves to 127.0.0.1 (DNS rebinding).
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dwcp_api::{Problem, Role, paths};

use super::audit;
use super::authn::{CertificateNames, PeerKind, identify};
use super::roles::Access;
use crate::http::{ApiError, Audience, AuthMethod, Caller, RateLimited, ServerHandle, refuse};

/// The parts of a request that authorization depends on.
struct RequestInfo<'a> {
    kind: PeerKind,
    client_certificate: Option<&'a CertificateNames>,
    method: &'a Method,
    access: Access,
}

/// Marks requests to the dedicated metrics listener, which serves only this path.
#[derive(Debug, Clone)]
pub(crate) struct MetricsOnly(pub(crate) Arc<str>);

/// Marks requests to the compression selector's own listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SelectorOnly;

/// Wraps every handler. Mutating requests run in their own task, so that they complete and are audited even if the
/// client disconnects and hyper drops the future.
pub(crate) async fn guard(State(server): State<Arc<ServerHandle>>, request: Request, next: Next) -> Response {
    if !is_change(request.method()) {
        return handle_request(server, request, next).await;
    }
    let passed = tokio::spawn(handle_request(server, request, next)).await;
    passed.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

fn is_change(method: &Method) -> bool {
    ![Method::GET, Method::HEAD, Method::OPTIONS].contains(method)
}

async fn handle_request(server: Arc<ServerHandle>, mut request: Request, next: Next) -> Response {
    let begin = Instant::now();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let id = request_id(request.headers());
    let kind =
        request.extensions().get::<PeerKind>().copied().unwrap_or(PeerKind::Remote { ip: UNKNOWN_ADDRESS });
    let client_certificate = request.extensions().get::<Option<Arc<CertificateNames>>>().cloned().flatten();
    let mut caller = None;
    let info = RequestInfo {
        kind,
        client_certificate: client_certificate.as_deref(),
        method: &method,
        access: access(&request),
    };
    let admitted = admit(&server, &info, request.headers(), &mut caller);
    request.extensions_mut().insert(caller.as_ref().map_or(Audience::Public, Caller::audience));
    if let Some(caller) = caller.clone() {
        request.extensions_mut().insert(caller);
    }
    let timeout = timeout_of(&path);
    let handler = async {
        admitted?;
        tokio::time::timeout(timeout, next.run(request)).await.map_err(|_| {
            let status = StatusCode::SERVICE_UNAVAILABLE;
            ApiError::new(status, "about:blank", "Timed out", "the request took too long")
        })
    };
    let (result, has_waited) = crate::http::noting_waits(handler).await;
    let mut response = match result {
        Ok(response) => response,
        Err(failure) => failure.into_response(),
    };
    let route = route.as_ref().map_or("other", MatchedPath::as_str);
    // A ping is a POST only because it must not be cached, and a codec selection because it has a body. They change
    // nothing, and clients send many.
    if is_change(&method) && ![paths::PING_PATTERN, paths::COMPRESSION_SELECT].contains(&route) {
        let info =
            audit::AuditedRequest { kind, caller, method: &method, path: &path, query: &query, id: &id };
        audit::note(&server.node, info, &mut response);
    }
    if let Some(mut problem) = response.extensions_mut().remove::<Problem>() {
        problem.instance = Some(path);
        problem.request_id = Some(id.clone());
        response = render(response, &problem);
    }
    if let Ok(value) = HeaderValue::from_str(&id) {
        response.headers_mut().insert("x-request-id", value);
    }
    let took = begin.elapsed();
    server.http.count(route, &method, response.status(), took);
    // A route has a longer timeout only because it waits.
    if !has_waited && timeout == REQUEST_TIMEOUT {
        server.http.observe(server.node.now().uptime, took);
    }
    response
}

/// Who may make the request. That depends on its route and on its listener.
fn access(request: &Request) -> Access {
    let extensions = request.extensions();
    if extensions.get::<MetricsOnly>().is_some() && !is_change(request.method()) {
        return Access::Anyone;
    }
    let Some(route) = extensions.get::<MatchedPath>() else {
        // No handler runs, and the answer only says that there is no such route.
        return Access::LocalUserOr(Role::Read);
    };
    // The operator has opened this listener for the applications of this host.
    if extensions.get::<SelectorOnly>().is_some() && route.as_str() == paths::COMPRESSION_SELECT {
        return Access::LocalUserOr(Role::Read);
    }
    Access::of(request.method(), route.as_str())
}

/// Authorizes the request. Sets `caller` if the request was authenticated.
fn admit(
    server: &ServerHandle,
    info: &RequestInfo<'_>,
    headers: &HeaderMap,
    caller: &mut Option<Caller>,
) -> Result<(), ApiError> {
    if info.access == Access::Anyone {
        // The caller's role only decides how much the answer says. A web page gets the public answer.
        if reject_web_pages(server, info, headers).is_ok() {
            *caller = Some(identify(server, info.kind, info.client_certificate, headers));
        }
        return Ok(());
    }
    if info.access == Access::PageFile {
        match info.kind {
            // A browser needs the sign-in form before it can send a credential.
            PeerKind::Secure { .. } => return Ok(()),
            // A browser requests script modules with an `Origin` header, even from the page's own origin.
            PeerKind::Loopback { .. } => return reject_foreign_host(headers),
            // In plaintext, another host gets the usual refusal, which points to HTTPS.
            PeerKind::Unix { .. } | PeerKind::Remote { .. } => {}
        }
    }
    reject_web_pages(server, info, headers)?;
    let identity = caller.insert(identify(server, info.kind, info.client_certificate, headers));
    limit(server, info.kind, identity)?;
    permit(info.kind, identity, info.access)
}

/// Refuses a request that a web page may have sent with the identity of the browser's user.
fn reject_web_pages(
    server: &ServerHandle,
    info: &RequestInfo<'_>,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    // Only browsers are checked on the socket, because scripts send any name there, such as `http://unix/`.
    if matches!(info.kind, PeerKind::Unix { .. }) && is_from_browser(headers) {
        reject_foreign_host(headers)?;
    }
    // A web page cannot forge a request that needs a key or token. It can forge one that relies on a client
    // certificate, because the browser presents that automatically.
    let is_bare = !headers.contains_key(header::AUTHORIZATION);
    match info.kind {
        PeerKind::Loopback { .. } if server.node.settings().config.security.trust_loopback => {
            reject_foreign_host(headers)?;
            reject_cross_origin(headers)?;
        }
        PeerKind::Secure { .. } if is_bare && is_change(info.method) => reject_cross_origin(headers)?,
        // A browser can reach the socket through `ssh -L` or a reverse proxy.
        PeerKind::Unix { .. } if is_change(info.method) => reject_cross_origin(headers)?,
        PeerKind::Unix { .. }
        | PeerKind::Loopback { .. }
        | PeerKind::Remote { .. }
        | PeerKind::Secure { .. } => {}
    }
    Ok(())
}

/// Applies the rate limit per credential, or per address if unauthenticated. The per-address limit also slows down key
/// guessing.
fn limit(server: &ServerHandle, kind: PeerKind, caller: &Caller) -> Result<(), ApiError> {
    let client = match kind {
        PeerKind::Unix { .. } | PeerKind::Loopback { .. } => return Ok(()),
        PeerKind::Remote { ip } | PeerKind::Secure { ip } if caller.role.is_none() => network(ip),
        PeerKind::Remote { .. } | PeerKind::Secure { .. } => caller.client.clone(),
    };
    let now = server.node.now().uptime;
    let decision = server.node.lock().rate_limits.for_role(caller.role).handle_request(&client, now);
    if decision.is_served {
        return Ok(());
    }
    server.http.count_limited();
    let seconds = (decision.retry_after.as_secs_f64().ceil() as u64).max(1);
    let per_minute = server.node.settings().config.security.rate_limit;
    Err(ApiError::limited(RateLimited { per_minute, seconds }))
}

/// The rate-limiting key of an address. IPv6 uses the /64, because one site controls all of it.
pub(crate) fn network(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("{}/64", std::net::Ipv6Addr::from(u128::from(ip) >> 64 << 64)),
    }
}

fn permit(kind: PeerKind, caller: &Caller, access: Access) -> Result<(), ApiError> {
    let is_local = caller.auth_method == AuthMethod::Local;
    if is_local && matches!(access, Access::LocalUserOr(_)) {
        return Ok(());
    }
    let needed = access.role();
    let Some(role) = caller.role else {
        return match kind {
            PeerKind::Secure { .. } => Err(ApiError::new(
                StatusCode::UNAUTHORIZED,
                Problem::UNAUTHENTICATED,
                "Authentication required",
                caller.why.as_deref().unwrap_or(CREDENTIALS_HINT),
            )),
            PeerKind::Loopback { .. } if is_local => refuse(&format!(
                "this needs the role {}, {} has none: use sudo, or see security.loopback_role",
                needed.name(),
                caller.name
            )),
            PeerKind::Loopback { .. } => refuse(caller.why.as_deref().unwrap_or(LOOPBACK_UNTRUSTED)),
            PeerKind::Unix { .. } | PeerKind::Remote { .. } => refuse(
                "other hosts can get only health, readiness and metrics in plaintext: use HTTPS \
                 (api.tls_listen), `dwcp` on the node itself, or its socket through `ssh -L`",
            ),
        };
    };
    if role >= needed {
        return Ok(());
    }
    let hint = match kind {
        PeerKind::Unix { .. } => "use sudo",
        PeerKind::Loopback { .. } => "use sudo, or see security.loopback_role",
        PeerKind::Remote { .. } | PeerKind::Secure { .. } => {
            "use a key, a token or a certificate with that role"
        }
    };
    refuse(&format!("this needs the role {}, {} has {}: {hint}", needed.name(), caller.name, role.name()))
}

/// A browser sends `Sec-Fetch-*` only to HTTPS and local names, and so not to a rebound name in plaintext. There it still
/// sends `Accept-Language`. Node.js sends that header too, but with `Sec-Fetch-Mode`, which a page cannot set.
fn is_from_browser(headers: &HeaderMap) -> bool {
    headers.contains_key("sec-fetch-site")
        || headers.contains_key(header::ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode")
}

fn reject_foreign_host(headers: &HeaderMap) -> Result<(), ApiError> {
    if host_is_local(headers) {
        return Ok(());
    }
    refuse("the Host header must be localhost, 127.0.0.1 or [::1]")
}

fn reject_cross_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    let is_foreign =
        headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none");
    if headers.contains_key(header::ORIGIN) || is_foreign {
        return refuse("requests from web pages are not accepted");
    }
    Ok(())
}

/// Backups and lists can be large, joining a cluster waits for a new epoch, an order waits for the scan of its source, a retry
/// or a repair waits for hooks, and a validation runs many checks.
fn timeout_of(path: &str) -> Duration {
    let is_long = [
        paths::BACKUP,
        paths::RESTORE,
        paths::CLUSTER_MEMBERS,
        paths::CLUSTER_ROSTER,
        paths::CLUSTER_BOOTSTRAP,
        paths::CLUSTER_ADMISSIONS,
        paths::CLUSTER_REMOVALS,
        paths::CLUSTER_ROLES,
        paths::CLUSTER_PURGE,
        paths::CLUSTER_RESTORE,
        paths::ORDERS,
        paths::ORDER_QUOTE,
        paths::RELEASES,
        paths::RELEASES_CHANGE,
        paths::RELEASES_ROLLBACK,
        paths::RELEASES_REPAIR,
        paths::RELEASES_PREVIEW,
        paths::TRANSFER_QUOTE,
        paths::TRANSFER_LISTS,
        paths::VALIDATION,
        paths::VALIDATION_STORE,
        paths::DATASETS,
        paths::POOLS_RESCAN,
    ]
    .contains(&path);
    let is_retry = path.starts_with(paths::ORDERS) && path.ends_with("/retry");
    if is_long || is_retry { LONG_TIMEOUT } else { REQUEST_TIMEOUT }
}

fn host_is_local(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST).and_then(|host| host.to_str().ok()) else { return false };
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.chars().all(|c| c.is_ascii_digit()) => name,
        _ => host,
    };
    ["localhost", "127.0.0.1", "[::1]"].iter().any(|local| name.eq_ignore_ascii_case(local))
}

/// The client's request ID if it is safe to log, otherwise a new one.
fn request_id(headers: &HeaderMap) -> String {
    static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
    let given = headers.get("x-request-id").and_then(|id| id.to_str().ok());
    let is_safe = |id: &&str| {
        (1..=64).contains(&id.len()) && id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    match given.filter(is_safe) {
        Some(id) => id.to_owned(),
        None => format!("{}-{}", std::process::id(), NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed)),
    }
}

/// Replaces the response body with the problem.
fn render(response: Response, problem: &Problem) -> Response {
    let (mut parts, _) = response.into_parts();
    let mut body = serde_json::to_vec(problem).unwrap_or_else(|_| b"{}".to_vec());
    body.push(b'\n');
    parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(Problem::CONTENT_TYPE));
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, Body::from(body))
}

const CREDENTIALS_HINT: &str = "send an API key (`dwcp auth key create` on the node creates one) or a token (`dwcp auth token`) as \
 `Authorization: Bearer …`, or present a client certificate if security.enable_mtls is on";
const LOOPBACK_UNTRUSTED: &str = "security.trust_loopback is false: use the unix socket";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const LONG_TIMEOUT: Duration = Duration::from_secs(600);
/// Fallback address for a request without a peer, which does not occur in practice.
const UNKNOWN_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value))).collect()
    }

    const IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

    #[test]
    fn web_pages_are_not_trusted_as_local() {
        let ok = |pairs: &[(&'static str, &'static str)]| {
            let headers = headers(pairs);
            reject_foreign_host(&headers).and_then(|()| reject_cross_origin(&headers)).is_ok()
        };
        for host in ["localhost", "localhost:8080", "127.0.0.1:1", "[::1]", "[::1]:8080"] {
            assert!(ok(&[("host", host)]), "{host}");
        }
        for host in
            ["evil.example", "evil.example:8080", "127.0.0.1.evil.example", "localhost.evil.example:80", ""]
        {
            assert!(!ok(&[("host", host)]), "{host}");
        }
        let local = ("host", "localhost");
        assert!(!ok(&[]));
        assert!(!ok(&[local, ("origin", "http://localhost:8080")]));
        assert!(!ok(&[local, ("sec-fetch-site", "cross-site")]));
        assert!(ok(&[local, ("sec-fetch-site", "none")]) && ok(&[local, ("sec-fetch-site", "same-origin")]));
    }

    #[test]
    fn routes_require_their_role_and_reject_anonymous_callers() {
        let caller = |role| Caller { role, ..Caller::anonymous("x") };
        let may = |kind, role, method: &Method, path: &str| {
            permit(kind, &caller(role), Access::of(method, path)).is_ok()
        };
        let secure = PeerKind::Secure { ip: IP };
        assert!(may(secure, Some(Role::Read), &Method::GET, paths::STATUS));
        assert!(!may(secure, Some(Role::Read), &Method::POST, paths::TRANSFERS));
        assert!(may(secure, Some(Role::Operate), &Method::POST, paths::TRANSFERS));
        assert!(!may(secure, Some(Role::Operate), &Method::PATCH, paths::CONFIG));
        assert!(may(secure, Some(Role::Admin), &Method::PATCH, paths::CONFIG));
        let address = std::net::SocketAddr::new(IP, 1);
        let loopback = PeerKind::Loopback { client: address, server: address };
        for kind in [secure, PeerKind::Remote { ip: IP }, loopback] {
            assert!(!may(kind, None, &Method::GET, paths::STATUS), "{kind:?}");
        }
        let user = Caller { auth_method: AuthMethod::Local, ..caller(None) };
        let user_may = |method: &Method, path| permit(loopback, &user, Access::of(method, path)).is_ok();
        assert!(user_may(&Method::POST, paths::BREAKER_RESET) && user_may(&Method::GET, paths::STATUS));
        assert!(!user_may(&Method::POST, paths::DRAIN) && !user_may(&Method::GET, paths::TRANSFERS));
        assert_eq!(network("2001:db8:1:2:3:4:5:6".parse().unwrap()), "2001:db8:1:2::/64");
    }
}
