//! Posts a JSON document to a URL from the configuration, such as a trace collector's or a webhook's. Redirects are not
//! followed. An error names at most the URL's host and port, because the rest of the setting may be secret.
mod proxy;
mod target;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, anyhow};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use proxy::Proxy;
use target::Target;

/// Sends `document` once. `target` is a URL, which lines with headers may follow, or the absolute path of a file with
/// that content.
///
/// # Errors
/// The server is unreachable or untrusted, or does not answer with a status of 2xx within `timeout`.
pub(crate) async fn post_json(
    target: &str,
    document: &serde_json::Value,
    timeout: Duration,
) -> Result<Accepted> {
    let posted = tokio::time::timeout(timeout, async {
        let target = Target::load(target).await?;
        let proxy = Proxy::select(&target.url, |name| std::env::var(name).ok())?;
        post(target, proxy, document.to_string()).await
    });
    posted.await.map_err(|_| anyhow!("no response within {timeout:?}"))?
}

/// A response with a status of 2xx. Dropping it closes the connection.
pub(crate) struct Accepted {
    body: Incoming,
    target: Target,
    _connection: JoinSet<hyper::Result<()>>,
}

impl Accepted {
    /// Reads the body. Returns `None` if it is late, too long or not JSON.
    pub(crate) async fn json(&mut self, timeout: Duration) -> Option<serde_json::Value> {
        let body =
            tokio::time::timeout(timeout, Limited::new(&mut self.body, BODY_BYTES_MAX).collect()).await;
        serde_json::from_slice(&body.ok()?.ok()?.to_bytes()).ok()
    }

    /// Hides the secrets of the request in a text from the server, which may quote them.
    pub(crate) fn redact(&self, text: &str) -> String {
        self.target.redact(text)
    }
}

/// The error for a response whose status is not 2xx.
#[derive(Debug, thiserror::Error)]
#[error("the server answered {status}")]
pub(crate) struct UnexpectedStatus {
    pub(crate) status: StatusCode,
    /// The `Retry-After` header, as a delay from now (RFC 9110 section 10.2.3).
    pub(crate) retry_after: Option<Duration>,
}

async fn post(target: Target, proxy: Option<Proxy>, body: String) -> Result<Accepted> {
    let Target { url, headers } = &target;
    let mut request = Request::post(&url.path_and_query)
        .header(HOST, &url.authority)
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("dwcp/", env!("CARGO_PKG_VERSION")))
        .body(body)?;
    request.headers_mut().extend(headers.clone());
    let host = &url.host;
    let stream = match proxy {
        None => {
            let connected = TcpStream::connect((host.as_str(), url.port)).await;
            connected.with_context(|| format!("cannot connect to {}", url.host_and_port()))?
        }
        // TLS runs from end to end, so the proxy only relays bytes.
        Some(proxy) if url.is_tls => proxy.tunnel_to(url).await?,
        // The proxy forwards a plaintext request itself, and needs the whole URL for that (RFC 9112 section 3.2.2).
        Some(proxy) => {
            *request.uri_mut() = format!("http://{}{}", url.authority, url.path_and_query).parse()?;
            request
                .headers_mut()
                .extend(proxy.credentials().map(|value| (PROXY_AUTHORIZATION, value.clone())));
            proxy.connect().await?
        }
    };
    if !url.is_tls {
        return exchange(stream, request, target).await;
    }
    let connector = tokio::task::spawn_blocking(connector).await??;
    let stream = connector.connect(ServerName::try_from(host.clone())?, stream).await;
    exchange(stream.with_context(|| format!("TLS with {host} failed"))?, request, target).await
}

/// A client that trusts the system's certificate authorities.
fn connector() -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()).into())
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<String>,
    target: Target,
) -> Result<Accepted> {
    let (mut sender, driver) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let response = sender.send_request(request);
    let mut connection = JoinSet::new();
    connection.spawn(driver);
    let response = response.await.context("invalid HTTP response")?;
    if response.status().is_success() {
        return Ok(Accepted { body: response.into_body(), target, _connection: connection });
    }
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| delay(value.to_str().ok()?));
    Err(UnexpectedStatus { status: response.status(), retry_after }.into())
}

/// Parses a number of seconds or a date.
fn delay(retry_after: &str) -> Option<Duration> {
    if let Ok(seconds) = retry_after.parse() {
        return Some(Duration::from_secs(seconds));
    }
    // A date in the past gives no delay, so the caller's own backoff applies.
    httpdate::parse_http_date(retry_after).ok()?.duration_since(SystemTime::now()).ok()
}

const BODY_BYTES_MAX: usize = 1 << 20;

#[cfg(test)]
pub(crate) mod tests;
