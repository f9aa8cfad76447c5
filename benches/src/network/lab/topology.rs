//! Two hosts, and a router between them whose qdiscs shape the link.
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_wan::Namespace;

/// Creates the sender, router and receiver namespaces. `there` is the qdisc of the data, and `back_ms` the delay of ACKs.
pub(super) fn build(there: &str, back_ms: f64) -> Result<(Namespace, Namespace, Namespace)> {
    let [sender, router, receiver] = [Namespace::new()?, Namespace::new()?, Namespace::new()?];
    for (end, name, address) in [(&sender, "near", "10.79.0"), (&receiver, "far", "10.79.1")] {
        // Disable GSO batching, or netem would drop many segments at once.
        router.ip(&format!("link add {name} gso_max_segs 1 type veth peer name wan0"))?;
        router.ip(&format!("address add {address}.254/24 dev {name}"))?;
        router.ip(&format!("link set {name} up"))?;
        move_to(&router, "wan0", end)?;
        end.ip("link set wan0 gso_max_segs 1")?;
        end.ip(&format!("address add {address}.1/24 dev wan0"))?;
        end.ip("link set wan0 up")?;
        end.ip(&format!("route add default via {address}.254"))?;
        end.set("net/ipv4/tcp_congestion_control", "cubic")?;
    }
    router.set("net/ipv4/ip_forward", "1")?;
    set_qdisc(&router, "far", there)?;
    set_qdisc(&router, "near", &format!("netem delay {back_ms}ms limit 100000"))?;
    resolve_arp(&sender)?;
    Ok((sender, router, receiver))
}

/// Resolves addresses in advance. The emulated router delays ARP packets too, whereas on a real path ARP involves only
/// the last hop. A "connection refused" proves a round trip. The probe may be lost, so it is retried.
fn resolve_arp(sender: &Namespace) -> Result<()> {
    let socket = sender.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    socket.connect((SECOND, DISCARD))?;
    socket.set_read_timeout(Some(Duration::from_secs(2)))?;
    let is_refused = (0..5).any(|_| {
        let reply = socket.send(&[0]).and_then(|_| socket.recv(&mut [0]));
        reply.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    });
    ensure!(is_refused, "the receiver is unreachable");
    Ok(())
}

/// The discard port (RFC 863), on which nothing listens.
const DISCARD: u16 = 9;

/// Moves a device to another namespace. The namespace is identified by one of this process's file descriptors.
fn move_to(from: &Namespace, device: &str, to: &Namespace) -> Result<()> {
    use std::os::fd::{AsFd as _, AsRawFd as _};
    let location = format!("/proc/{}/fd/{}", std::process::id(), to.as_fd().as_raw_fd());
    Ok(from.ip(&format!("link set {device} netns {location}"))?)
}

pub(super) fn set_qdisc(host: &Namespace, device: &str, how: &str) -> Result<()> {
    let line = format!("qdisc add dev {device} root {how}");
    let output = host.run(|| Command::new("tc").args(line.split(' ')).output())?;
    ensure!(output.status.success(), "tc {line}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

pub(super) const SECOND: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 79, 1, 1));
