//! Posts a JSON document to a URL from the configuration, such as a trace collector's or a webhook's. Redirects are not
//! followed, and the body of the response is not read. No error contains a password, a header or the URL's path, which
//! may all be secrets.
mod proxy;
mod target;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use hyper::header::{CONTENT_TYPE, HOST, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use proxy::Proxy;
use target::Target;

/// Sends `document` once. `target` is a URL, which lines with headers may follow, or the absolute path of a file with
/// that content.
///
/// # Errors
/// The server is unreachable or untrusted, or does not answer with a status of 2xx within `timeout`.
pub(crate) async fn post_json(target: &str, document: &serde_json::Value, timeout: Duration) -> Result<()> {
    let posted = tokio::time::timeout(timeout, async {
        let target = Target::load(target).await?;
        let proxy = Proxy::select(&target.url, |name| std::env::var(name).ok())?;
        post(target, proxy, document.to_string()).await
    });
    posted.await.map_err(|_| anyhow!("no response within {timeout:?}"))?
}

/// Like [`post_json`], but repeats the request while the server reports that it is temporarily unable to accept it.
///
/// # Errors
/// The error of the last attempt.
pub(crate) async fn post_json_with_retries(
    target: &str,
    document: &serde_json::Value,
    timeout: Duration,
) -> Result<()> {
    for backoff in BACKOFF {
        let Err(error) = post_json(target, document, timeout).await else { return Ok(()) };
        // After any other failure the server may have processed the document, or would refuse it again.
        let Some(refusal) =
            error.downcast_ref::<UnexpectedStatus>().filter(|refusal| RETRYABLE.contains(&refusal.status))
        else {
            return Err(error);
        };
        tokio::time::sleep(refusal.retry_after.unwrap_or(backoff).min(PAUSE_MAX)).await;
    }
    post_json(target, document, timeout).await
}

/// The error for a response whose status is not 2xx.
#[derive(Debug, thiserror::Error)]
#[error("the server answered {status}")]
pub(crate) struct UnexpectedStatus {
    pub(crate) status: StatusCode,
    /// The `Retry-After` header, if it is a number of seconds (RFC 9110 section 10.2.3).
    pub(crate) retry_after: Option<Duration>,
}

async fn post(target: Target, proxy: Option<Proxy>, body: String) -> Result<()> {
    let Target { url, headers } = target;
    let mut request = Request::post(&url.path_and_query)
        .header(HOST, &url.authority)
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("dwcp/", env!("CARGO_PKG_VERSION")))
        .body(body)?;
    request.headers_mut().extend(headers);
    let host = &url.host;
    let stream = match proxy {
        None => {
            let connected = TcpStream::connect((host.as_str(), url.port)).await;
            connected.with_context(|| format!("cannot connect to {}", url.host_and_port()))?
        }
        // TLS runs from end to end, so the proxy only relays bytes.
        Some(proxy) if url.is_tls => proxy.tunnel_to(&url).await?,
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
        return exchange(stream, request).await;
    }
    let connector = tokio::task::spawn_blocking(connector).await??;
    let stream = connector.connect(ServerName::try_from(host.clone())?, stream).await;
    exchange(stream.with_context(|| format!("TLS with {host} failed"))?, request).await
}

/// A client that trusts the system's certificate authorities.
fn connector() -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()).into())
}

async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, request: Request<String>) -> Result<()> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let mut response = std::pin::pin!(sender.send_request(request));
    // If the connection ends first, the response or its error is already waiting.
    let early = tokio::select! {
        response = &mut response => Some(response),
        _ = connection => None,
    };
    let response = match early {
        Some(response) => response,
        None => response.await,
    };
    let response = response.context("invalid HTTP response")?;
    if response.status().is_success() {
        return Ok(());
    }
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Err(UnexpectedStatus { status: response.status(), retry_after: seconds.map(Duration::from_secs) }.into())
}

/// The statuses that OTLP/HTTP calls retryable (<https://opentelemetry.io/docs/specs/otlp/>).
const RETRYABLE: [StatusCode; 4] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];
/// The pause before each repetition, unless the server names one.
const BACKOFF: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(9), Duration::from_secs(27)];
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests;
