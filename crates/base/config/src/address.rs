//! Validates network addresses, and completes those that lack a part: a peer without a port, or a listener with only a
//! port or a host.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The most addresses of one node, including the first.
pub const ADDRESSES_MAX: usize = 4;
/// The default port of `peer.listen`.
pub const PEER_PORT: u16 = 9000;
/// The default port of `consensus.listen`.
pub const CLUSTER_PORT: u16 = 6000;

/// Appends `port` to a host that has none. Any other text is returned as it is, for its validation to refuse.
#[must_use]
pub fn with_default_port(address: &str, port: u16) -> String {
    let address = address.trim();
    match parse_ip(address) {
        Some(ip) => SocketAddr::new(ip, port).to_string(),
        None if is_host(address) && address.parse::<u64>().is_err() => format!("{address}:{port}"),
        None => address.to_owned(),
    }
}

/// Whether `address` has a valid host and a port that can be dialled.
#[must_use]
pub fn is_host_and_port(address: &str) -> bool {
    let is_port = |text: &str| text.parse::<u16>().is_ok_and(|port| port != 0);
    address.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && is_port(port))
}

/// Whether `host` is a name, an IPv4 address, or an IPv6 address in brackets.
pub(crate) fn is_host(host: &str) -> bool {
    if let Some(inner) = unbracketed(host) {
        let address = inner.split('%').next().unwrap_or(inner);
        return address.parse::<Ipv6Addr>().is_ok();
    }
    (1..=253).contains(&host.len()) && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

/// Parses the address of a listener. A missing port is that of `default`. A port alone listens on all IPv4 addresses,
/// unless the default is on loopback.
pub(crate) fn parse_listen(text: &str, default: SocketAddr) -> Result<SocketAddr, String> {
    let host = |name: &str| match name.to_ascii_lowercase().as_str() {
        "*" => Some(IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        _ => None,
    };
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    if let Ok(port) = text.parse() {
        let ip = if default.ip().is_loopback() { default.ip() } else { Ipv4Addr::UNSPECIFIED.into() };
        return Ok(SocketAddr::new(ip, port));
    }
    if let Some(ip) = parse_ip(text).or_else(|| host(text)) {
        return Ok(SocketAddr::new(ip, default.port()));
    }
    let (name, port) = text.rsplit_once(':').unwrap_or((text, ""));
    match (host(if name.is_empty() { "*" } else { name }), port.parse()) {
        (Some(ip), Ok(port)) => Ok(SocketAddr::new(ip, port)),
        (None, _) if is_host(name) && name.starts_with(char::is_alphabetic) => {
            Err("expected an IP address such as 0.0.0.0:8080, because host names are not resolved here"
                .into())
        }
        _ => Err("expected an address and a port such as 0.0.0.0:8080, [::]:8080 or :8080".into()),
    }
}

/// Parses an IP address. `2001:db8::1:9000` is refused, because its last group may be meant as a port.
fn parse_ip(text: &str) -> Option<IpAddr> {
    if let Some(inner) = unbracketed(text) {
        return inner.parse::<Ipv6Addr>().ok().map(IpAddr::V6);
    }
    let may_have_port = text
        .rsplit_once(':')
        .is_some_and(|(host, port)| host.parse::<Ipv6Addr>().is_ok() && port.parse::<u16>().is_ok());
    if may_have_port { None } else { text.parse().ok() }
}

pub(crate) fn unbracketed(text: &str) -> Option<&str> {
    text.strip_prefix('[')?.strip_suffix(']')
}
