//! Posts a JSON document to a URL from the configuration, such as a trace collector's or a webhook's. Redirects are not
//! followed, and the body of the response is not read.
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use hyper::header::{CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The error for a response whose status is not 2xx.
#[derive(Debug, thiserror::Error)]
#[error("the server answered {status}")]
pub(crate) struct UnexpectedStatus {
    pub(crate) status: StatusCode,
    /// The `Retry-After` header, if it is a number of seconds (RFC 9110 section 10.2.3).
    pub(crate) retry_after: Option<Duration>,
}

/// Sends `document` once. The errors do not contain the URL's path, which may be a secret.
///
/// # Errors
/// The server is unreachable or untrusted, or does not answer with a status of 2xx within `timeout`.
pub(crate) async fn post_json(url: &str, document: &serde_json::Value, timeout: Duration) -> Result<()> {
    let posted = tokio::time::timeout(timeout, post(url, document.to_string())).await;
    posted.map_err(|_| anyhow!("no response within {timeout:?}"))?
}

async fn post(url: &str, body: String) -> Result<()> {
    let uri: Uri = url.parse().context("invalid URL")?;
    let is_tls = uri.scheme_str() == Some("https");
    let authority = uri.authority().filter(|_| is_tls || uri.scheme_str() == Some("http"));
    let authority = authority.context("the URL must start with http:// or https://")?;
    let host = authority.host().trim_matches(['[', ']']);
    let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let request = Request::post(format!("{}{query}", uri.path()))
        .header(HOST, authority.as_str())
        .header(CONTENT_TYPE, "application/json")
        .header(USER_AGENT, concat!("dwcp/", env!("CARGO_PKG_VERSION")))
        .body(body)?;
    let stream =
        TcpStream::connect((host, port)).await.with_context(|| format!("cannot connect to {host}:{port}"))?;
    if !is_tls {
        return exchange(stream, request).await;
    }
    let connector = tokio::task::spawn_blocking(connector).await??;
    let stream = connector.connect(ServerName::try_from(host.to_owned())?, stream).await;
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
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Err(UnexpectedStatus { status, retry_after: seconds.map(Duration::from_secs) }.into())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Posts to a server that sends `reply`, and returns the error, if any.
    async fn error(scheme: &str, reply: &'static str) -> Option<String> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}/secret", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut stream = listener.accept().await.unwrap().0;
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            stream.write_all(reply.as_bytes()).await.unwrap();
            drop(stream.read_to_end(&mut Vec::new()).await);
        });
        let timeout = Duration::from_millis(if reply.is_empty() { 50 } else { 60_000 });
        post_json(&url, &serde_json::json!({}), timeout).await.err().map(|error| format!("{error:#}"))
    }

    #[tokio::test]
    async fn only_a_successful_status_is_success() {
        assert_eq!(error("http", "HTTP/1.1 200 OK\r\ncontent-length: 999999999\r\n\r\n").await, None);
        assert_eq!(error("http", "HTTP/1.0 204 No Content\r\n\r\n").await, None);
        for (scheme, reply, expected) in [
            ("http", "HTTP/1.1 302 Found\r\nlocation: /\r\n\r\n", "answered 302"),
            ("http", "\x1b[2Jnonsense\r\n\r\n", "invalid HTTP response"),
            ("http", "", "no response within"),
            ("https", "HTTP/1.1 200 OK\r\n\r\n", "TLS with 127.0.0.1 failed"),
            ("ftp", "-", "must start with http"),
        ] {
            let error = error(scheme, reply).await.unwrap();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
