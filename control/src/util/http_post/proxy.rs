//! Selects an HTTP proxy from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, and opens connections through it.
use anyhow::{Context as _, Result, ensure};
use hyper::header::HeaderValue;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::net::TcpStream;
use tower_service::Service as _;

use super::target::Url;

/// A proxy that is reached without TLS.
pub(super) struct Proxy {
    intercept: Intercept,
    url: Url,
}

impl Proxy {
    /// The proxy for `url`, if it has one. As in curl, a variable in lower case takes precedence. `Matcher::from_env`
    /// would prefer upper case, and would connect directly if the setting is invalid.
    pub(super) fn select(url: &Url, environment: impl Fn(&str) -> Option<String>) -> Result<Option<Self>> {
        let variable = |name: &str| {
            let spellings = [name.to_ascii_lowercase(), name.to_owned()];
            let mut values = spellings.iter().filter_map(|name| environment(name));
            values.find(|value| !value.is_empty()).unwrap_or_default()
        };
        let name = if url.is_tls { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let advice = || format!("cannot use {name}; write it as http://[USER:PASSWORD@]HOST:PORT");
        let matcher =
            Matcher::builder().all(variable(name)).no(format!("{LOOPBACK},{}", variable("NO_PROXY")));
        let Some(intercept) = matcher.build_strict().with_context(advice)?.intercept(&url.origin()?) else {
            return Ok(None);
        };
        let url = Url::parse(&intercept.uri().to_string()).with_context(advice)?;
        ensure!(!url.is_tls, "{name} must start with http://, because TLS to a proxy is not supported");
        Ok(Some(Self { intercept, url }))
    }

    /// The value of the header `Proxy-Authorization`.
    pub(super) fn credentials(&self) -> Option<&HeaderValue> {
        self.intercept.basic_auth()
    }

    pub(super) async fn connect(&self) -> Result<TcpStream> {
        let connected = TcpStream::connect((self.url.host.as_str(), self.url.port)).await;
        connected.with_context(|| format!("cannot connect to the proxy {}", self.url.host_and_port()))
    }

    /// Opens a tunnel with `CONNECT` (RFC 9110 section 9.3.6).
    pub(super) async fn tunnel_to(&self, url: &Url) -> Result<TcpStream> {
        let mut tunnel = Tunnel::new(self.url.origin()?, HttpConnector::new());
        if let Some(credentials) = self.credentials() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        std::future::poll_fn(|context| tunnel.poll_ready(context)).await?;
        let stream = tunnel.call(url.origin()?).await.with_context(|| {
            format!(
                "cannot connect to {} through the proxy {}",
                url.host_and_port(),
                self.url.host_and_port()
            )
        })?;
        Ok(stream.into_inner())
    }
}

/// A proxy would reach its own host at these addresses, and not this one.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";
