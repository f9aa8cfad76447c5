//! Checks which processes hold the node's ports: /proc/net/tcp gives the socket, and /proc/PID/fd its owner.
use std::net::{Ipv6Addr, SocketAddr};
use std::path::Path;

use dwcp_config::Config;

use super::Check;
use super::host::Host;

/// One check for each port of the configuration.
pub(crate) fn checks(host: &Host, config: &Config, daemon_is_reachable: bool) -> Vec<Check> {
    let mut wanted = vec![("api", config.api.listen), ("peer", config.peer_listen)];
    if config.monitoring.prometheus_enabled {
        wanted.push((METRICS, SocketAddr::new(config.api.listen.ip(), config.monitoring.metrics_port)));
    }
    let listeners = listeners(host);
    wanted
        .into_iter()
        .filter(|(_, address)| address.port() != 0)
        .map(|(name, address)| check(host, name, address, &listeners, daemon_is_reachable))
        .collect()
}

fn check(
    host: &Host,
    name: &str,
    address: SocketAddr,
    listeners: &[Listener],
    daemon_is_reachable: bool,
) -> Check {
    let (id, port) = (format!("port.{name}"), address.port());
    let Some(listener) = listeners.iter().find(|listener| listener.port == port) else {
        if daemon_is_reachable {
            let next = format!("see the daemon's log for port {port}");
            return Check::warn(id, format!("{port}: not listening, although the daemon is running"), next);
        }
        return Check::ok(id, format!("{port}: free"));
    };
    // The node wants both address families but has only IPv4, because another socket holds the port for IPv6.
    let lacks_ipv6 = address.ip() == Ipv6Addr::UNSPECIFIED
        && !listener.is_ipv6
        && listeners.iter().any(|other| other.port == port && other.is_ipv6);
    let inspect = format!("ss -ltnp 'sport = :{port}'");
    match owner(host, listener.inode) {
        Some(owner) if owner.is_dwcp() && lacks_ipv6 => Check::warn(
            id,
            format!("{port}: IPv4 only, because another program holds the port for IPv6"),
            inspect,
        ),
        Some(owner) if owner.is_dwcp() => {
            Check::ok(id, format!("{port}: {} (pid {})", owner.name, owner.pid))
        }
        Some(owner) => {
            let evidence = format!("{port}: taken by {} (pid {})", owner.name, owner.pid);
            match name {
                // This is expected on a host that runs Prometheus itself.
                METRICS => Check::warn(id, format!("{evidence}; metrics are at the API's port"), OTHER_PORT),
                _ => Check::fail(id, evidence, inspect),
            }
        }
        None if daemon_is_reachable => {
            Check::ok(id, format!("{port}: in use; run as root to see the process"))
        }
        None => Check::warn(
            id,
            format!("{port}: taken; run as root to see the process"),
            format!("sudo {inspect}"),
        ),
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Listener {
    port: u16,
    inode: u64,
    is_ipv6: bool,
}

fn listeners(host: &Host) -> Vec<Listener> {
    let tables = ["proc/net/tcp", "proc/net/tcp6"].map(|table| host.text(table).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines()).filter_map(listener).collect()
}

/// Fields of a line of /proc/net/tcp: number, local address, remote address, state, …, inode as the tenth.
fn listener(line: &str) -> Option<Listener> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
    if *state != STATE_LISTEN {
        return None;
    }
    let (ip, port) = local.rsplit_once(':')?;
    Some(Listener {
        port: u16::from_str_radix(port, 16).ok()?,
        inode: inode.parse().ok()?,
        is_ipv6: ip.len() > 8,
    })
}

#[derive(Debug, PartialEq, Eq)]
struct Owner {
    pid: u32,
    name: String,
}

impl Owner {
    fn is_dwcp(&self) -> bool {
        self.name.starts_with("dwcp")
    }
}

/// A process that has the socket open, among those that this user may inspect. A DWCP process is preferred, because
/// systemd holds a copy of the dataplane's listeners.
fn owner(host: &Host, inode: u64) -> Option<Owner> {
    let mut owners = Vec::new();
    let wanted = format!("socket:[{inode}]");
    for entry in std::fs::read_dir(host.path("proc")).ok()?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        if has_open(&entry.path().join("fd"), &wanted) {
            let name = host.text(&format!("proc/{pid}/comm")).unwrap_or_else(|| "unknown".to_owned());
            owners.push(Owner { pid, name });
        }
    }
    owners.into_iter().min_by_key(|owner| (!owner.is_dwcp(), owner.pid))
}

fn has_open(descriptors: &Path, wanted: &str) -> bool {
    let Ok(entries) = std::fs::read_dir(descriptors) else { return false };
    entries
        .flatten()
        .any(|entry| std::fs::read_link(entry.path()).is_ok_and(|target| target == Path::new(wanted)))
}

const METRICS: &str = "metrics";
const OTHER_PORT: &str = "dwcp config set monitoring.metrics_port=9101, or 0 for none";
/// `TCP_LISTEN` of the kernel's include/net/tcp_states.h.
const STATE_LISTEN: &str = "0A";

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    fn host() -> (tempfile::TempDir, Host) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
                     0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 111 1 0 100\n   \
                     1: 00000000:2382 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 222 1 0 100\n   \
                     2: 0100007F:2328 0100007F:0000 01 00000000:00000000 00:00000000 00000000     0        0 333 1 0 100\n";
        for (pid, name, inode) in [
            (1, "systemd", 444),
            (10, "dwcp-control", 111),
            (20, "prometheus", 222),
            (30, "dwcp-dataplane", 444),
        ] {
            let process = root.join(format!("proc/{pid}"));
            std::fs::create_dir_all(process.join("fd")).unwrap();
            std::fs::write(process.join("comm"), name).unwrap();
            std::os::unix::fs::symlink(format!("socket:[{inode}]"), process.join("fd/3")).unwrap();
        }
        std::fs::create_dir_all(root.join("proc/net")).unwrap();
        std::fs::write(root.join("proc/net/tcp"), table).unwrap();
        let host = Host::new(root);
        (directory, host)
    }

    #[test]
    fn our_own_ports_are_fine_and_others_are_named() {
        let (_directory, host) = host();
        let found = checks(&host, &Config::default(), false);
        let results: Vec<_> =
            found.iter().map(|check| (check.id.as_str(), check.verdict, check.evidence.as_str())).collect();
        assert_eq!(
            results,
            [
                ("port.api", Verdict::Ok, "8080: dwcp-control (pid 10)"),
                ("port.peer", Verdict::Ok, "9000: free"),
                (
                    "port.metrics",
                    Verdict::Warn,
                    "9090: taken by prometheus (pid 20); metrics are at the API's port"
                ),
            ]
        );
        assert!(found[2].next.as_deref().is_some_and(|next| next.contains("monitoring.metrics_port")));
        let config = Config { peer_listen: "0.0.0.0:9090".parse().unwrap(), ..Config::default() };
        assert_eq!(
            checks(&host, &config, false)[1].verdict,
            Verdict::Fail,
            "only metrics have a fallback port"
        );
    }

    #[test]
    fn a_running_daemon_that_does_not_listen_is_a_warning() {
        let (_directory, host) = host();
        let peer = checks(&host, &Config::default(), true).remove(1);
        assert_eq!((peer.id.as_str(), peer.verdict), ("port.peer", Verdict::Warn));
    }

    #[test]
    fn dual_stack_listeners_are_found_and_a_fallback_to_ipv4_is_reported() {
        let (_directory, host) = host();
        let zero = "0".repeat(32);
        let line =
            |port: u16, inode| format!("0: {zero}:{port:04X} {zero}:0000 0A 0:0 00:0 0 0 0 {inode} 1\n");
        std::fs::write(host.path("proc/net/tcp6"), line(9000, 444) + &line(8080, 555)).unwrap();
        let found = checks(&host, &Config::default(), true);
        assert_eq!(
            (found[1].verdict, found[1].evidence.as_str()),
            (Verdict::Ok, "9000: dwcp-dataplane (pid 30)")
        );
        assert!(found[0].verdict == Verdict::Warn && found[0].evidence.contains("IPv4 only"), "{found:?}");
    }
}
