//! Finds an address at which the far node's port can be reached.
//!
//! There are two kinds of candidates. The address at which the far host accepted the ssh connection is right unless
//! that host is behind NAT. The addresses of its name are right unless only a jump host can resolve that name.
use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::message::Listen;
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

/// The addresses of a host name, with port 0.
pub(super) async fn look_up(name: String) -> Vec<SocketAddr> {
    tokio::net::lookup_host((name, 0)).await.into_iter().flatten().take(ADDRESSES_MAX).collect()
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
