//! Finds an address at which the far node's port can be reached.
//!
//! There are two kinds of candidates. The address at which the far host accepted the ssh connection is right unless
//! that host is behind NAT. The addresses of its name are right unless only a jump host can resolve that name.
//!
//! The far end names the port and the first candidate, and is not trusted. It must not be able to direct the near node
//! to a service of the near host, or to a well-known port of another host.
use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::time::Duration;

use dwcp_sync_node::message::Listen;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::ssh::RemoteShell;
use crate::exit::CliError;

/// The ports at which the far node may listen, from `$DWCP_SYNC_PORTS`.
pub(super) fn ports() -> Result<Listen, CliError> {
    let text = std::env::var_os("DWCP_SYNC_PORTS").unwrap_or_default().to_string_lossy().into_owned();
    parse_ports(&text).ok_or_else(|| {
        CliError::usage(format!("DWCP_SYNC_PORTS is '{text}'"))
            .with_hint("set it to a port, a range such as 50000-50100, or `none` to keep the data inside ssh")
    })
}

fn parse_ports(text: &str) -> Option<Listen> {
    match text {
        "" => Some(Listen::Ports(0, 0)),
        "none" => Some(Listen::Loopback),
        range => {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
            (0 < first && first <= last).then_some(Listen::Ports(first, last))
        }
    }
}

/// Whether a far node that was asked to listen at `wanted` can have this port.
pub(super) fn is_possible_port(wanted: Listen, port: u16) -> bool {
    match wanted {
        // The kernel never chooses a privileged port.
        Listen::Ports(0, _) => port >= UNPRIVILEGED_PORT_MIN,
        Listen::Ports(first, last) => (first..=last).contains(&port),
        Listen::Nowhere | Listen::Loopback => false,
    }
}

/// Whether an address is a unicast address of another host, and means the same at both ends.
pub(super) fn is_other_host(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let is_special =
        is_link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast();
    !is_special && !is_own(address)
}

/// Whether this host has the address. Connecting a UDP socket sends nothing, but selects the source address, which
/// equals the destination only for an address of this host.
fn is_own(address: IpAddr) -> bool {
    let source = || {
        let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any)?;
        socket.connect((address, UNPRIVILEGED_PORT_MIN))?;
        socket.local_addr()
    };
    source().is_ok_and(|source| source.ip() == address)
}

/// The addresses of the remote shell's host, with port 0.
pub(super) async fn look_up(shell: RemoteShell) -> Vec<SocketAddr> {
    let name = shell.host_name();
    let (sender, resolved) = tokio::sync::oneshot::channel();
    let resolve = move || drop(sender.send((name, 0).to_socket_addrs()));
    // Tokio's resolver would panic without a thread. In that case, the address that sshd reports is the only candidate.
    drop(std::thread::Builder::new().name("resolve".to_owned()).spawn(resolve));
    let found = resolved.await.into_iter().flatten().flatten();
    // Behind a proxy, a name such as `localhost` means the proxy's host and not this one.
    found.filter(|address| !shell.has_proxy || is_other_host(address.ip())).take(ADDRESSES_MAX).collect()
}

/// Connects to all candidates concurrently, and returns the first that accepts. Returns `None` if all refuse. A
/// filtered port gives no answer, so the caller must set a deadline.
pub(super) async fn first_reachable(
    port: u16,
    ssh_address: Option<IpAddr>,
    named: impl Future<Output = Vec<SocketAddr>>,
) -> Option<SocketAddr> {
    let (mut probes, mut tried) = (JoinSet::new(), HashSet::new());
    let mut start = |probes: &mut JoinSet<_>, mut address: SocketAddr| {
        address.set_port(port);
        if tried.insert(address) {
            probes.spawn(probe(address));
        }
    };
    if let Some(address) = ssh_address {
        start(&mut probes, (address, port).into());
    }
    let (mut named, mut is_resolved) = (std::pin::pin!(named), false);
    loop {
        tokio::select! {
            addresses = &mut named, if !is_resolved => {
                is_resolved = true;
                addresses.into_iter().for_each(|address| start(&mut probes, address));
            }
            Some(result) = probes.join_next() => {
                if let Ok(Some(address)) = result {
                    return Some(address);
                }
            }
            else => return None,
        }
    }
}

/// The kernel repeats a lost SYN only after a second, which is too late, so several connections are started.
async fn probe(address: SocketAddr) -> Option<SocketAddr> {
    let mut attempts = JoinSet::new();
    for number in 0..PROBES {
        attempts.spawn(async move {
            tokio::time::sleep(PROBE_INTERVAL * number).await;
            TcpStream::connect(address).await.is_ok()
        });
    }
    attempts.join_next().await?.ok()?.then_some(address)
}

/// How much longer to wait for a probe after a message has made a round trip over ssh in `rtt`.
pub(super) fn grace(rtt: Duration) -> Duration {
    rtt.min(Duration::from_secs(1)) / 2 + PROBE_INTERVAL * PROBES
}

const ADDRESSES_MAX: usize = 8;
const UNPRIVILEGED_PORT_MIN: u16 = 1024;
const PROBES: u32 = 4;
const PROBE_INTERVAL: Duration = Duration::from_millis(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_a_number_a_range_or_none() {
        assert_eq!(parse_ports("9100"), Some(Listen::Ports(9100, 9100)));
        assert_eq!(parse_ports("1-65535"), Some(Listen::Ports(1, 65535)));
        assert_eq!(parse_ports("none"), Some(Listen::Loopback));
        for invalid in ["0", "9-8", "65536", "1-", "all"] {
            assert_eq!(parse_ports(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn the_far_end_cannot_choose_this_host_or_another_port() {
        for address in
            ["127.0.0.2", "::1", "::ffff:127.0.0.1", "0.0.0.0", "169.254.7.7", "fe80::7", "224.0.0.1"]
        {
            assert!(!is_other_host(address.parse().unwrap()), "{address}");
        }
        assert!(is_own([127, 0, 0, 1].into()));
        assert!(is_possible_port(Listen::Ports(0, 0), 40_000) && !is_possible_port(Listen::Ports(0, 0), 22));
        assert!(
            is_possible_port(Listen::Ports(80, 81), 81) && !is_possible_port(Listen::Ports(80, 81), 40_000)
        );
    }

    #[tokio::test]
    async fn either_kind_of_candidate_can_win() {
        // No other test uses these addresses, so the port is closed at the second one.
        let listener = std::net::TcpListener::bind("127.0.28.1:0").unwrap();
        let (open, closed) = (listener.local_addr().unwrap(), IpAddr::from([127, 0, 28, 2]));
        let named = |address| std::future::ready(vec![SocketAddr::new(address, 0)]);
        assert_eq!(first_reachable(open.port(), Some(closed), named(open.ip())).await, Some(open));
        assert_eq!(first_reachable(open.port(), Some(open.ip()), std::future::pending()).await, Some(open));
        assert_eq!(first_reachable(open.port(), None, named(closed)).await, None);
    }
}
