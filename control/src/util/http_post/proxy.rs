//! Selects an HTTP proxy from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, and opens connections through it.
use std::net::IpAddr;

use anyhow::{Context as _, Result, bail, ensure};
use hyper::StatusCode;
use hyper::header::HeaderValue;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::target::Url;

/// A proxy that is reached without TLS.
pub(super) struct Proxy(Url);

impl Proxy {
    /// The proxy for `url`, if it has one. As in curl, a variable in lower case takes precedence.
    pub(super) fn select(url: &Url, environment: impl Fn(&str) -> Option<String>) -> Result<Option<Self>> {
        let variable = |name: &str| {
            let spellings = [name.to_ascii_lowercase(), name.to_owned()];
            spellings.iter().find_map(|name| environment(name).filter(|value| !value.is_empty()))
        };
        let name = if url.is_tls { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let Some(setting) = variable(name) else { return Ok(None) };
        let exceptions = variable("NO_PROXY").unwrap_or_default();
        // A proxy would reach its own host at a loopback address, and not this one.
        if is_loopback(&url.host) || exceptions.split([',', ' ']).any(|entry| is_exempt(url, entry)) {
            return Ok(None);
        }
        let scheme = if setting.contains("://") { "" } else { "http://" };
        let proxy =
            Url::parse(&format!("{scheme}{setting}")).with_context(|| format!("cannot use {name}"))?;
        ensure!(!proxy.is_tls, "{name} must start with http://, because TLS to a proxy is not supported");
        Ok(Some(Self(proxy)))
    }

    /// The value of the header `Proxy-Authorization`.
    pub(super) fn credentials(&self) -> Option<&HeaderValue> {
        self.0.credentials.as_ref()
    }

    pub(super) async fn connect(&self) -> Result<TcpStream> {
        let connected = TcpStream::connect((self.0.host.as_str(), self.0.port)).await;
        connected.with_context(|| format!("cannot connect to the proxy {}", self.0.host_and_port()))
    }

    /// Opens a tunnel with `CONNECT` (RFC 9110 section 9.3.6).
    pub(super) async fn tunnel_to(&self, url: &Url) -> Result<TcpStream> {
        let server = url.host_and_port();
        let mut request = format!("CONNECT {server} HTTP/1.1\r\nhost: {server}\r\n");
        if let Some(credentials) = self.credentials() {
            request += &format!("proxy-authorization: {}\r\n", credentials.to_str()?);
        }
        request += "\r\n";
        let mut stream = self.connect().await?;
        stream.write_all(request.as_bytes()).await?;
        let status = read_status(&mut stream).await.context("invalid response from the proxy")?;
        ensure!(status.is_success(), "the proxy refused to connect to {server}: {status}");
        Ok(stream)
    }
}

/// Reads the head of a response. It reads single bytes, because everything after the head belongs to the tunnel.
async fn read_status(stream: &mut TcpStream) -> Result<StatusCode> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() >= HEAD_BYTES_MAX {
            bail!("its head has more than {HEAD_BYTES_MAX} bytes");
        }
        head.push(stream.read_u8().await?);
    }
    let code = head.split(u8::is_ascii_whitespace).nth(1).unwrap_or_default();
    Ok(StatusCode::from_bytes(code)?)
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Whether one entry of `NO_PROXY` covers the URL. Names are not resolved.
fn is_exempt(url: &Url, entry: &str) -> bool {
    if entry == "*" || entry.eq_ignore_ascii_case(&url.host_and_port()) {
        return true;
    }
    // An address has no subdomains, so 0.0.1 must not cover 10.0.0.1.
    if let Ok(address) = url.host.parse() {
        return is_in_network(address, entry.trim_matches(['[', ']'])).unwrap_or(false);
    }
    let domain = entry.trim_start_matches(['*', '.']).to_ascii_lowercase();
    !domain.is_empty() && format!(".{}", url.host.to_ascii_lowercase()).ends_with(&format!(".{domain}"))
}

/// `network` is an address with an optional prefix length. Returns `None` if it is not, or is of the other family.
fn is_in_network(address: IpAddr, network: &str) -> Option<bool> {
    let mut parts = network.splitn(2, '/');
    let (difference, bits) = match (address, parts.next()?.parse().ok()?) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (u128::from(one.to_bits() ^ other.to_bits()) << 96, 32),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits(), 128),
        _ => return None,
    };
    let prefix_bits = parts.next().map_or(Some(bits), |length| length.parse().ok())?;
    Some(difference.leading_zeros() >= prefix_bits)
}

const HEAD_BYTES_MAX: usize = 16 << 10;
