//! Node checks: configuration, identity key, daemon and peers.
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{
    BreakerState, CertificateCheck, CertificateFinding, CertificateList, CircuitBreakers, ConfigDocument,
    FeatureState, Health, HealthStatus, KernelEntry, KernelReport, PeerState, PingResponse, Status,
};
use dwcp_config::{Config, Diagnostics, Loaded};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{Check, Verdict, paths, shown, tunnels};
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::work;

/// Checks the configuration. A file that this user cannot read is only a warning.
pub(crate) fn config(config: &Result<Loaded, Diagnostics>, is_closed: bool) -> Check {
    match config {
        Ok(Loaded { warnings, .. }) if !warnings.is_empty() => {
            let evidence = format!("valid, with {} warning(s); the first: {}", warnings.len(), warnings[0]);
            Check::warn("config", evidence, "dwcp config validate, which lists all of them")
        }
        Ok(loaded) if loaded.files.is_empty() => Check::ok("config", "no file: defaults are used"),
        Ok(loaded) => {
            let files: Vec<String> = loaded.files.iter().map(|file| file.display().to_string()).collect();
            Check::ok("config", format!("{}: valid", files.join(", ")))
        }
        Err(findings) if is_closed => {
            let next = "sudo dwcp doctor, to read it as root";
            Check::warn("config", findings.to_string(), next)
        }
        Err(findings) => Check::fail("config", findings.to_string(), "correct it, then dwcp config validate"),
    }
}

/// Whether the key exists, or this user may not find that out.
pub(crate) fn may_have_identity(state_directory: &Path) -> bool {
    state_directory.join(KEY_NAME).try_exists().unwrap_or(true)
}

pub(crate) fn identity(state_directory: &Path) -> Check {
    let key = state_directory.join(KEY_NAME);
    let metadata = key.symlink_metadata();
    let key = shown(&key);
    let metadata = match metadata {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Check::ok("identity", format!("{key}: not yet created; the first start generates it"));
        }
        Err(error) => return Check::skipped("identity", format!("{key}: {error}")),
    };
    let mode = metadata.permissions().mode() & 0o7777;
    if !metadata.is_file() {
        let evidence = format!("{key} is not a regular file");
        return Check::fail("identity", evidence, "restore it from a backup");
    }
    if mode & 0o077 != 0 {
        let evidence = format!("{key} has mode {mode:04o}: others may use the node's key");
        return Check::fail("identity", evidence, format!("chmod 0600 {key}"));
    }
    Check::ok("identity", format!("{key}, mode {mode:04o}"))
}

/// The daemon's reports about itself.
pub(crate) struct Daemon {
    endpoint: String,
    answer: Result<(Status, Health), CliError>,
    /// This field and the next two are absent if their request has failed.
    kernel: Option<KernelReport>,
    certificates: Option<CertificateList>,
    breakers: Option<CircuitBreakers>,
    is_draining: bool,
    /// Unreachable peers and their errors.
    unreachable: Vec<(String, String)>,
    /// The warnings about tunnels.
    tunnels: Vec<Check>,
    /// The effective configuration.
    pub(crate) config: Option<ConfigDocument>,
}

impl Daemon {
    pub(crate) async fn query(client: &Client) -> Self {
        let mut daemon = Self::new(client.endpoint().to_string(), query(client).await);
        if let Err(CliError { code: Code::Timeout, .. }) = &daemon.answer {
            // Every further request would time out too.
            return daemon;
        }
        if daemon.is_reachable() {
            daemon.kernel = client.kernel().await.ok();
            daemon.certificates = client.certificates().await.ok();
            daemon.breakers = client.circuit_breakers().await.ok();
            daemon.is_draining = client.drain_status().await.is_ok_and(|status| status.draining);
        }
        let peers = client.accepting_partial_roster().peers().await.map(|list| list.peers).ok();
        let unreachable = peers.iter().flatten().filter(|peer| peer.state == PeerState::Down);
        daemon.unreachable =
            unreachable.filter_map(|peer| Some((peer.name.clone(), peer.last_error.clone()?))).collect();
        daemon.config = client.config_with_origins().await.ok();
        daemon.tunnels = tunnels::not_listening(client).await;
        if let (Ok((status, _)), Some(peers), Some(document)) = (&daemon.answer, &peers, &daemon.config) {
            // Members may share one list, so a node's own name is no mistake.
            let own = status.member_name.as_ref().unwrap_or(&status.node_id);
            let known: Vec<&str> =
                peers.iter().map(|peer| &peer.name).chain([own]).map(String::as_str).collect();
            daemon.tunnels.extend(tunnels::unknown_names(&document.config, &known));
        }
        daemon
    }

    /// A daemon of which only the status and health are known.
    fn new(endpoint: String, answer: Result<(Status, Health), CliError>) -> Self {
        let (unreachable, tunnels) = (Vec::new(), Vec::new());
        let (kernel, certificates, breakers, is_draining, config) = (None, None, None, false, None);
        Self { endpoint, answer, kernel, certificates, breakers, is_draining, unreachable, tunnels, config }
    }

    pub(crate) fn is_reachable(&self) -> bool {
        self.answer.is_ok()
    }

    pub(crate) fn status(&self) -> Option<&Status> {
        self.answer.as_ref().ok().map(|(status, _)| status)
    }

    pub(crate) fn dataplane_pid(&self) -> Option<u32> {
        self.status().and_then(|status| status.dataplane.pid)
    }

    /// The identity check. It uses the fingerprint that the daemon reports, because the daemon may have a different
    /// state directory from the one that `found` checked. `found` is returned if it failed or if the daemon reports no
    /// fingerprint.
    pub(crate) fn identity(&self, found: Check) -> Check {
        match self.status().and_then(|status| status.fingerprint.as_deref()) {
            Some(fingerprint) if found.verdict != Verdict::Fail => Check::ok("identity", plain(fingerprint)),
            _ => found,
        }
    }

    /// The state directory that the daemon reports, or `given` if it is not running.
    pub(crate) fn state_directory<'a>(&'a self, given: &'a Path) -> Option<&'a Path> {
        match &self.answer {
            Ok((status, _)) => status.state_directory.as_deref().map(Path::new),
            Err(CliError { code: Code::Unreachable, .. }) => Some(given),
            Err(_) => None,
        }
    }

    pub(crate) fn checks(&self) -> Vec<Check> {
        let (status, health) = match &self.answer {
            Ok(answer) => answer,
            Err(failure) => {
                let next = match failure.code {
                    Code::Unreachable => "systemctl start dwcp, or dwcp server",
                    _ => failure.hint.as_deref().unwrap_or("see the daemon's log"),
                };
                return vec![
                    Check::fail("daemon", failure.message.clone(), next),
                    Check::skipped("dataplane", "requires the daemon"),
                ];
            }
        };
        let mut checks = vec![
            Check::ok("daemon", format!("answers at {}, version {}", self.endpoint, status.build_version)),
            self::health(health, self.breakers.as_ref()),
            transfers(status.enabled, self.is_draining),
            dataplane(status),
        ];
        for report in &status.blocked {
            let id = plain(&format!("blocked.{}.{}", report.kind, report.cause.kind.name()));
            checks.push(Check::warn(id, work::describe(report), "see DWCPWorkBlocked in the runbook"));
        }
        for feature in &status.dataplane.features {
            let id = format!("feature.{}", feature.name);
            checks.push(match feature.state {
                FeatureState::On if feature.reason.is_empty() => Check::ok(id, "on"),
                FeatureState::On => Check::ok(id, format!("on: {}", feature.reason)),
                FeatureState::Off => Check::ok(id, format!("off: {}", feature.reason)),
                FeatureState::Unavailable => {
                    Check::warn(id, format!("unavailable: {}", feature.reason), "see the host checks above")
                }
            });
        }
        checks.extend(self.kernel.iter().flat_map(|report| in_kernel(&report.entries)));
        checks.extend(self.unreachable.iter().map(|(name, why)| {
            let next = format!("dwcp ping {}; see also the peer's log", plain(name));
            Check::warn(format!("reached.{}", plain(name)), plain(why), next)
        }));
        checks.extend(self.tunnels.iter().cloned());
        let findings = self.certificates.iter().flat_map(|list| &list.findings);
        checks.extend(findings.map(certificate));
        checks
    }
}

pub(crate) fn certificate(finding: &CertificateFinding) -> Check {
    let verdict = match finding.verdict {
        CertificateCheck::Ok => Verdict::Ok,
        CertificateCheck::Warn => Verdict::Warn,
        CertificateCheck::Fail => Verdict::Fail,
    };
    let check = Check::new(format!("https.{}", finding.id), verdict, finding.detail.clone());
    Check { next: finding.next.clone(), ..check }
}

/// Checks for eBPF: the loaded objects, deviations from the configuration, and verifier errors.
fn in_kernel(entries: &[KernelEntry]) -> Vec<Check> {
    let of = |kind: &'static str| entries.iter().filter(move |entry| entry.kind == kind);
    let names = |kind| of(kind).map(|entry| entry.name.as_str()).collect::<Vec<_>>();
    let mut checks = Vec::new();
    for (id, names) in [("kernel.programs", names("program")), ("kernel.maps", names("map"))] {
        if !names.is_empty() {
            checks.push(Check::ok(id, format!("{}: {}", names.len(), names.join(", "))));
        }
    }
    let attached: Vec<String> =
        of("attached").map(|entry| format!("{} at {}", entry.name, entry.detail)).collect();
    if !attached.is_empty() {
        checks.push(Check::ok("kernel.attached", attached.join("; ")));
    }
    for kind in ["departure", "guard", "pins"] {
        let shown = |entry: &KernelEntry| {
            Check::ok(format!("kernel.{kind}"), format!("{}: {}", entry.name, entry.detail))
        };
        checks.extend(of(kind).map(shown));
    }
    let next = "see dwcp debug ebpf for details";
    checks.extend(
        of("trouble").map(|entry| Check::warn(format!("kernel.{}", entry.name), entry.detail.clone(), next)),
    );
    // The reason is at the end of the log, before a line of statistics.
    let log: Vec<&str> = of("verifier").map(|entry| entry.detail.as_str()).collect();
    if !log.is_empty() {
        let last = log[log.len().saturating_sub(VERIFIER_LINES)..].join("\n");
        checks.push(Check::warn("kernel.verifier", last, next));
    }
    checks
}

async fn query(client: &Client) -> Result<(Status, Health), CliError> {
    Ok((client.status().await?, client.health().await?))
}

/// The health that the daemon reports.
pub(crate) fn health(health: &Health, breakers: Option<&CircuitBreakers>) -> Check {
    let mut evidence = health.status.name().to_owned();
    if !health.unhealthy_components.is_empty() {
        evidence.push_str(&format!(": {}", health.unhealthy_components.join(", ")));
    }
    if let Some(error) = &health.error {
        evidence.push_str(&format!(" ({error})"));
    }
    match health.status {
        HealthStatus::Healthy => Check::ok("health", evidence),
        HealthStatus::Degraded if breakers.is_some_and(any_not_closed) => {
            Check::warn("health", evidence, "dwcp circuit-breaker state")
        }
        HealthStatus::Degraded => Check::warn("health", evidence, "see the daemon's log"),
        HealthStatus::Unhealthy => Check::fail("health", evidence, "see the daemon's log"),
    }
}

/// Checks that the node accepts transfers. A node that does not can still be healthy.
fn transfers(is_enabled: bool, is_draining: bool) -> Check {
    let id = "transfers";
    match (is_enabled, is_draining) {
        (false, _) => {
            let next = "dwcp config unset enabled, or enable it in the configuration file";
            Check::warn(id, "not accepted: `enabled` is false", next)
        }
        (true, true) => Check::warn(id, "not accepted: the node is draining", "dwcp undrain"),
        (true, false) => Check::ok(id, "accepted"),
    }
}

/// Whether any breaker is open or half-open.
fn any_not_closed(breakers: &CircuitBreakers) -> bool {
    let peers = breakers.peers.iter().map(|peer| peer.breaker.state);
    peers.chain([breakers.node.state]).any(|state| state != BreakerState::Closed)
}

pub(crate) fn dataplane(status: &Status) -> Check {
    let dataplane = &status.dataplane;
    if !dataplane.connected {
        return Check::fail(
            "dataplane",
            format!("not connected, {} restarts seen", dataplane.restarts),
            "systemctl restart dwcp-dataplane, or see the output of dwcp server",
        );
    }
    Check::ok(
        "dataplane",
        format!("connected, {} workers, {} restarts seen", dataplane.workers, dataplane.restarts),
    )
}

/// Checks all peers concurrently. Only a running `node` can authenticate the process that listens at a peer's port.
pub(crate) async fn peers(config: &Config, node: Option<&Client>) -> Vec<Check> {
    // A running node also lists the members of its cluster.
    let mut listed = match node {
        Some(node) => {
            node.accepting_partial_roster().peers().await.map(|list| list.peers).unwrap_or_default()
        }
        None => Vec::new(),
    };
    if config.peers.is_empty() && listed.is_empty() {
        let next = "run `dwcp peers invite DIRECTORY` on the receiver, and `dwcp peers accept` on the sender";
        return vec![Check::warn("peers", "no peers are configured", next)];
    }
    listed.retain(|peer| paths::needs_probe(peer, &config.transport.uplinks));
    let mut probes = JoinSet::new();
    for peer in config.peers.iter().filter(|peer| listed.iter().all(|other| other.name != peer.name)) {
        probes.spawn(addresses_check(peer.clone(), node.cloned()));
    }
    let permits = Arc::new(Semaphore::new(PROBES_MAX));
    for (peer, node) in listed.into_iter().filter_map(|peer| Some((peer, node?.clone()))) {
        let permits = Arc::clone(&permits);
        probes.spawn(async move {
            let _permit = permits.acquire().await;
            paths::peer(&node, peer).await
        });
    }
    let mut checks = probes.join_all().await;
    checks.sort_by_cached_key(|check| {
        let number = config.peers.iter().position(|peer| check.id.strip_prefix("peer.") == Some(&peer.name));
        (number.unwrap_or(usize::MAX), check.id.clone())
    });
    if config.peers.is_empty() {
        checks.insert(0, Check::ok("peers", "the cluster's members are the only peers"));
    }
    checks
}

/// Connects to each address of a peer from this process.
async fn addresses_check(peer: dwcp_config::Peer, node: Option<Client>) -> Check {
    // The answer to a ping does not show which address it came from.
    let node = if peer.addresses.0.is_empty() { node } else { None };
    let mut checks = Vec::new();
    for address in std::iter::once(&peer.address).chain(&peer.addresses.0) {
        checks.push(peer_check(&peer.name, address, node.as_ref()).await);
    }
    let evidence = checks.iter().map(|check| check.evidence.as_str()).collect::<Vec<_>>().join("\n");
    let worst = checks.iter().position(|check| check.verdict != Verdict::Ok).unwrap_or(0);
    Check { evidence, ..paths::alternatives(checks).swap_remove(worst) }
}

async fn peer_check(name: &str, address: &str, node: Option<&Client>) -> Check {
    let id = format!("peer.{name}");
    if address.is_empty() {
        return Check::ok(id, "dials this node; no address to check");
    }
    let why = match tokio::time::timeout(PEER_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(connection)) => {
            drop(connection);
            return authenticate_peer(id, name, address, node).await;
        }
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => format!("no answer within {} s", PEER_TIMEOUT.as_secs()),
    };
    Check::fail(
        id,
        format!("{address}: {why}"),
        format!("check that {name} is running and that no firewall blocks it"),
    )
}

/// Pings over an authenticated connection to check that the listener is the expected peer.
async fn authenticate_peer(id: String, name: &str, address: &str, node: Option<&Client>) -> Check {
    let accepts = format!("{address} accepts connections");
    let Some(node) = node else {
        return Check::ok(id, format!("{accepts}; its identity can be checked only while this node runs"));
    };
    match tokio::time::timeout(PING_TIMEOUT, node.ping(name)).await {
        Ok(Ok(PingResponse { rtt_ns: Some(rtt_ns), .. })) => {
            Check::ok(id, format!("{address} answers in {:.1} ms", rtt_ns as f64 / 1e6))
        }
        Ok(Ok(PingResponse { error, .. })) => {
            let why = error.as_deref().map_or_else(|| "no answer".to_owned(), plain);
            Check::fail(id, format!("{accepts}, but {name} does not answer: {why}"), ping_hint(name))
        }
        // The daemon may not know this peer yet, or this user may lack permission.
        Ok(Err(error)) => Check::ok(id, format!("{accepts}; its identity was not checked: {error}")),
        Err(_elapsed) => {
            let seconds = PING_TIMEOUT.as_secs();
            let why = format!("{accepts}, but {name} does not answer within {seconds} s");
            Check::fail(id, why, ping_hint(name))
        }
    }
}

fn ping_hint(name: &str) -> String {
    format!("dwcp ping {name}; see also the peer's log")
}

/// In the state directory; the dataplane creates it.
const KEY_NAME: &str = "identity.pem";
/// Half of the pings that control runs at a time.
const PROBES_MAX: usize = 32;
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// A first connection takes several round trips, and some paths have a high RTT.
const PING_TIMEOUT: Duration = Duration::from_secs(4);
/// Number of lines shown from the end of the verifier log.
const VERIFIER_LINES: usize = 3;

#[cfg(test)]
mod tests {
    use dwcp_api::{BreakerStats, PeerBreaker};

    use super::*;

    #[test]
    fn a_key_that_others_may_read_fails() {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join(KEY_NAME);
        assert_eq!(identity(directory.path()).verdict, Verdict::Ok);
        std::fs::write(&key, "secret").unwrap();
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).unwrap();
        assert_eq!(identity(directory.path()).verdict, Verdict::Ok);
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o640)).unwrap();
        let check = identity(directory.path());
        assert_eq!(check.verdict, Verdict::Fail);
        assert!(check.next.unwrap().starts_with("chmod 0600 "));
    }

    #[test]
    fn a_running_node_reports_its_identity() {
        let status = serde_json::from_str(include_str!("../../tests/fixtures/status.json")).unwrap();
        let health = serde_json::from_str(include_str!("../../tests/fixtures/health.json")).unwrap();
        let daemon = |answer| Daemon::new(String::new(), answer);
        let none = Check::ok("identity", "not yet");
        let exposed = Check::fail("identity", "mode 0644", "chmod");
        let away = daemon(Err(CliError::general("away")));
        assert_eq!(away.identity(none.clone()), none);
        let there = daemon(Ok((status, health)));
        assert!(there.identity(none).evidence.starts_with("sha256:0011"));
        assert_eq!(there.identity(exposed.clone()), exposed);
    }

    #[test]
    fn a_running_node_reports_its_state_directory() {
        let status: Status = serde_json::from_str(include_str!("../../tests/fixtures/status.json")).unwrap();
        let health: Health = serde_json::from_str(include_str!("../../tests/fixtures/health.json")).unwrap();
        let reported = |state_directory: Option<&str>| {
            let status = Status { state_directory: state_directory.map(str::to_owned), ..status.clone() };
            Ok((status, health.clone()))
        };
        for (answer, place) in [
            (reported(Some("/srv/state")), Some("/srv/state")),
            (reported(None), None),
            (Err(CliError::new(Code::Unreachable, "")), Some("/given")),
            (Err(CliError::new(Code::Permission, "")), None),
        ] {
            let daemon = Daemon::new(String::new(), answer);
            assert_eq!(daemon.state_directory(Path::new("/given")), place.map(Path::new));
        }
    }

    #[test]
    fn a_node_that_rejects_transfers_gets_a_warning() {
        let next = |is_enabled, is_draining| transfers(is_enabled, is_draining).next;
        assert_eq!(next(true, false), None);
        assert_eq!(next(true, true).as_deref(), Some("dwcp undrain"));
        assert!(next(false, true).unwrap().starts_with("dwcp config unset enabled"));
    }

    #[test]
    fn degraded_health_points_to_open_breakers() {
        let mut health: Health =
            serde_json::from_str(include_str!("../../tests/fixtures/health.json")).unwrap();
        health.status = HealthStatus::Degraded;
        let breaker = |state| BreakerStats { state, failures: 5, probes_in_seconds: None };
        let next = |state| {
            let peers = vec![PeerBreaker { peer: "paris".into(), breaker: breaker(state) }];
            let node = breaker(BreakerState::Closed);
            let breakers = CircuitBreakers { schema: CircuitBreakers::SCHEMA, node, peers };
            super::health(&health, Some(&breakers)).next.unwrap()
        };
        assert_eq!(next(BreakerState::Open), "dwcp circuit-breaker state");
        assert_eq!(next(BreakerState::HalfOpen), "dwcp circuit-breaker state");
        assert_eq!(next(BreakerState::Closed), "see the daemon's log");
    }

    #[test]
    fn programs_maps_and_the_verifier_are_shown() {
        let report: KernelReport =
            serde_json::from_str(include_str!("../../tests/fixtures/kernel.json")).unwrap();
        let entry = |kind: &str, name: &str, detail: &str| KernelEntry {
            kind: kind.into(),
            name: name.into(),
            detail: detail.into(),
        };
        let checks = in_kernel(&report.entries);
        let evidence = |id: &str| checks.iter().find(|check| check.id == id).map(|check| &check.evidence);
        assert!(evidence("kernel.programs").unwrap().contains("dwcp_socket"), "{checks:?}");
        assert!(evidence("kernel.maps").unwrap().contains("DWCP_POLICY"), "{checks:?}");
        assert!(evidence("kernel.attached").unwrap().contains("dwcp_socket at cgroup "), "{checks:?}");
        assert!(checks.iter().all(|check| check.verdict == Verdict::Ok), "{checks:?}");
        let refused = [
            entry("trouble", "programs", "kernel refused it"),
            entry("verifier", "", "0: (b7) r0 = 0"),
            entry("verifier", "", "1: (61) r1 = *(u32 *)(r9 +0)"),
            entry("verifier", "", "R9 !read_ok"),
            entry("verifier", "", "processed 2 insns"),
        ];
        let [trouble, verifier] = &in_kernel(&refused)[..] else { panic!("two findings") };
        assert_eq!((trouble.id.as_str(), trouble.verdict), ("kernel.programs", Verdict::Warn));
        assert!(
            verifier.evidence.ends_with("R9 !read_ok\nprocessed 2 insns")
                && !verifier.evidence.contains("r0"),
            "{}",
            verifier.evidence
        );
    }

    #[tokio::test]
    async fn peers_are_asked_and_reported_in_order() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let peer = |name: &str, address: &str| dwcp_config::Peer {
            name: name.to_owned(),
            address: address.to_owned(),
            ..dwcp_config::Peer::default()
        };
        let config = Config {
            // Nothing listens on port 1.
            peers: vec![peer("berlin", "127.0.0.1:1"), peer("oslo", &address), peer("rome", "")],
            ..Config::default()
        };
        let verdicts: Vec<_> =
            peers(&config, None).await.into_iter().map(|check| (check.id, check.verdict)).collect();
        assert_eq!(
            verdicts,
            [("berlin", Verdict::Fail), ("oslo", Verdict::Ok), ("rome", Verdict::Ok)]
                .map(|(name, verdict)| (format!("peer.{name}"), verdict))
        );
    }
}
