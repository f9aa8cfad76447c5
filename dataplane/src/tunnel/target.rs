//! Connects to the targets that peers request: checks the allow list, resolves names, and tries each address in turn.
//! Used by [`super::event_loop`].
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::TUNNEL_TARGET_DSCP;
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::ConnectionKey;

use super::local_socket::reset_on_close;
use super::stream::Stream;
use crate::connector::{SocketOptions, socket};
use crate::network::peer::PeerName;
use crate::runtime_config::RuntimeConfig;

/// A target that is being connected.
pub(super) struct Target {
    pub(super) peer: PeerName,
    pub(super) key: ConnectionKey,
    pub(super) text: String,
    addresses: Arc<[SocketAddr]>,
    /// The Unix socket that is still to be tried.
    pub(super) path: Option<PathBuf>,
    next: usize,
    deadline: Instant,
    /// The deadline for the current address.
    until: Instant,
    pub(super) stream: Option<Stream>,
    /// The socket's number in the poller.
    pub(super) number: u64,
    last_error: Option<String>,
}

/// The error code and text that the opener gets if a target cannot be connected.
pub(super) type Refusal = (ErrorCode, String);

/// A parsed target.
pub(super) enum TargetAddress {
    /// An address.
    Address(SocketAddr),
    /// A name to look up: `host:port`.
    Name(String),
    /// A Unix socket.
    Path(PathBuf),
}

/// Parses a requested target and checks it against `tunnels.allow`.
///
/// # Errors
/// The refusal to send to the peer.
pub(super) fn check_target(
    config: &RuntimeConfig,
    peer: &PeerName,
    target: &[u8],
) -> Result<TargetAddress, Refusal> {
    let shown = String::from_utf8_lossy(target).into_owned();
    let malformed = || (ErrorCode::Protocol, format!("{shown}: expected host:port such as db.example:5432"));
    let text = std::str::from_utf8(target).map_err(|_| malformed())?;
    if config.temporary.as_ref().is_some_and(|temporary| temporary.serves_socket(text)) {
        return Ok(TargetAddress::Path(Path::new(text).to_owned()));
    }
    let (host, port) = text.rsplit_once(':').ok_or_else(malformed)?;
    let port: u16 = port.parse().ok().filter(|&port| port != 0).ok_or_else(malformed)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if host.is_empty() || host.len() > HOST_BYTES_MAX || host.chars().any(|c| c.is_control() || c == ' ') {
        return Err(malformed());
    }
    if !config.allows_tunnel(peer, host, port) {
        let text = format!(
            "{shown}: not a target for {peer}: add \"{peer}:{shown}\" to `tunnels.allow` in the configuration of the node that connects it"
        );
        return Err((ErrorCode::Forbidden, text));
    }
    Ok(match host.parse() {
        Ok(address) => TargetAddress::Address(SocketAddr::new(address, port)),
        Err(_) => TargetAddress::Name(format!("{host}:{port}")),
    })
}

impl Target {
    pub(super) fn new(peer: PeerName, key: ConnectionKey, target: &[u8], now: Instant) -> Self {
        let deadline = now + CONNECT_TIMEOUT;
        Self {
            peer,
            key,
            text: String::from_utf8_lossy(target).into_owned(),
            addresses: Arc::new([]),
            path: None,
            next: 0,
            deadline,
            until: deadline,
            stream: None,
            number: 0,
            last_error: None,
        }
    }

    /// Handles the result of the DNS lookup.
    pub(super) fn handle_resolved(&mut self, resolved: io::Result<Arc<[SocketAddr]>>) -> Result<(), Refusal> {
        match resolved {
            Ok(addresses) => {
                self.addresses = addresses;
                Ok(())
            }
            Err(error) => {
                Err((ErrorCode::NotFound, format!("{}: cannot resolve the name: {error}", self.text)))
            }
        }
    }

    /// Starts connecting to the next address. The socket becomes writable once it has connected or failed.
    pub(super) fn connect_next(&mut self, now: Instant) -> Result<&Stream, Refusal> {
        if let Some(path) = self.path.take() {
            match Stream::connect_unix(&path) {
                Ok(stream) => return Ok(self.stream.insert(stream)),
                Err(error) => self.last_error = Some(error.to_string()),
            }
        }
        loop {
            let left = self.addresses.len() - self.next;
            let Some(&address) = self.addresses.get(self.next) else {
                let why = self.last_error.take().unwrap_or_else(|| "it has no address".to_owned());
                return Err((ErrorCode::Io, format!("{}: cannot connect: {why}", self.text)));
            };
            self.next += 1;
            // Divide the remaining time, so that an unresponsive address leaves some for the others.
            let share = self.deadline.saturating_duration_since(now) / left.max(1) as u32;
            self.until = now + share;
            match socket::start_connect(address, &options(address)).map(Stream::Tcp) {
                Ok(stream) => {
                    // If the socket is closed before it is attached, the target must see a reset.
                    reset_on_close(&stream);
                    return Ok(self.stream.insert(stream));
                }
                Err(error) => self.record_error(address, &error),
            }
        }
    }

    /// Call this when the socket is writable. Returns the connection, or `None` if the next address must be tried.
    pub(super) fn finish(&mut self) -> Option<Stream> {
        let stream = self.stream.take()?;
        let Stream::Tcp(connecting) = &stream else { return Some(stream) };
        match socket::connected(connecting) {
            Ok(()) => Some(stream),
            Err(error) => {
                self.last_error = Some(error.to_string());
                None
            }
        }
    }

    /// Whether the current address has timed out.
    pub(super) fn has_timed_out(&self, now: Instant) -> bool {
        now >= self.until
    }

    pub(super) fn record_timeout(&mut self) {
        self.stream = None;
        let what = if self.addresses.is_empty() { "its name was not resolved" } else { "no answer" };
        self.last_error = Some(format!("{what} within {} s", CONNECT_TIMEOUT.as_secs()));
    }

    fn record_error(&mut self, address: SocketAddr, error: &io::Error) {
        self.last_error = Some(format!("{address}: {error}"));
    }
}

/// Marks connections to this host, so that local services that check the socket's owner do not mistake a peer for our
/// user.
fn options(address: SocketAddr) -> SocketOptions {
    let ip = address.ip().to_canonical();
    // The unspecified address also means this host.
    let is_local = ip.is_loopback() || ip.is_unspecified();
    SocketOptions { dscp: if is_local { TUNNEL_TARGET_DSCP } else { 0 }, ..SocketOptions::default() }
}

/// RFC 1035 §2.3.4.
const HOST_BYTES_MAX: usize = 253;
/// Shorter than the opener's timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime_config::TunnelAllow;
    use crate::sync_node::Temporary;
    use dwcp_engine::Opener;
    use nix::sys::socket::{getsockopt, sockopt};
    use std::net::TcpListener;

    #[test]
    fn connections_to_this_host_are_marked_as_coming_from_a_peer() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        for ip in ["127.0.0.1", "0.0.0.0"] {
            let (key, now) = (ConnectionKey { opener: Opener::Peer, number: 1 }, Instant::now());
            let mut target = Target::new(PeerName::from("west"), key, b"here", now);
            let address = SocketAddr::new(ip.parse().unwrap(), port);
            target.handle_resolved(Ok([address].into())).unwrap();
            let stream = target.connect_next(now).unwrap();
            let service = getsockopt(stream, sockopt::Ipv4Tos).unwrap();
            assert_eq!(service >> 2, i32::from(TUNNEL_TARGET_DSCP), "{ip}");
        }
        assert_eq!(options("192.0.2.1:80".parse().unwrap()).dscp, 0);
    }

    #[test]
    fn only_the_named_sockets_of_a_temporary_node_are_targets() {
        let (west, mut config) = (PeerName::from("west"), RuntimeConfig::default());
        assert!(check_target(&config, &west, b"/run/a").is_err());
        let temporary = Temporary { served_sockets: vec!["/run/a".to_owned()], ..Temporary::default() };
        config.make_temporary(&Arc::new(temporary));
        assert!(matches!(check_target(&config, &west, b"/run/a"), Ok(TargetAddress::Path(_))));
        for other in ["/run/b", "/run/a/../b", "127.0.0.1:22"] {
            assert!(check_target(&config, &west, other.as_bytes()).is_err(), "{other}");
        }
    }

    #[test]
    fn requested_targets_are_validated_before_connecting() {
        let allow = TunnelAllow { peer: Vec::new(), host: "::1".into(), ports: 80..=80 };
        let named = TunnelAllow { peer: b"west".to_vec(), host: "db".into(), ports: 1..=9 };
        let west = PeerName::from("west");
        let peer = crate::runtime_config::Peer {
            name: west.clone(),
            fingerprint: dwcp_sys::identity::Fingerprint([0; 32]),
            address: String::new(),
            further_addresses: Vec::new(),
            pacing_bytes_per_s: 0,
            stay_connected: false,
            is_configured: true,
        };
        let config =
            RuntimeConfig { peers: vec![peer], tunnel_allow: vec![allow, named], ..RuntimeConfig::default() };
        assert!(
            matches!(check_target(&config, &west, b"[::1]:80"), Ok(TargetAddress::Address(address)) if address.port() == 80)
        );
        assert!(
            matches!(check_target(&config, &west, b"db:7"), Ok(TargetAddress::Name(name)) if name == "db:7")
        );
        for (target, code) in [
            (&b"db:70"[..], ErrorCode::Forbidden),
            (b"127.0.0.1:22", ErrorCode::Forbidden),
            (b"db", ErrorCode::Protocol),
            (b"db:0", ErrorCode::Protocol),
            (b"db:99999", ErrorCode::Protocol),
            (b":7", ErrorCode::Protocol),
            (b"d\nb:7", ErrorCode::Protocol),
            (b"\xff:7", ErrorCode::Protocol),
        ] {
            let refusal = check_target(&config, &west, target).err().map(|(code, _)| code);
            assert_eq!(refusal, Some(code), "{}", String::from_utf8_lossy(target));
        }
        let Err((_, text)) = check_target(&config, &west, b"127.0.0.1:22") else { panic!("forbidden") };
        assert!(text.contains("tunnels.allow") && text.contains("west:127.0.0.1:22"), "{text}");
    }
}
