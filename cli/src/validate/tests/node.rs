//! An intact node for the tests: real files under a temporary root, stand-ins for the host's programs, and a mock API.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use dwcp_api::client::{Client, Endpoint};
use dwcp_api::{ExpectedSettings, NodeValidation, Timestamp, paths};
use dwcp_testkit::{Need, require};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::control::{Control, State, serve};
use crate::checks::host::Host;
use crate::validate::checks::monitoring::REQUIRED_METRICS;
use crate::validate::facts::Facts;
use crate::validate::probes::Targets;
use crate::validate::system::{Ran, Runner, System};

pub(super) const CONTROL: &str = "systemctl dwcp-manager.service";
pub(super) const DATAPLANE: &str = "systemctl dwcp-dataplane.service";
pub(super) const PROGRAM: &str = "usr/libexec/dwcp/dwcp-dataplane";
pub(super) const DASHBOARD: &str = "usr/share/doc/dwcp/configs/grafana/node.json";
pub(super) const LOG: &str = "var/log/dwcp/dwcp.log";
/// Nothing listens on this port.
pub(super) const CLOSED_PORT: &str = "127.0.0.1:1";

/// The supervisor is process 9, control is 10, and the dataplane is 11.
pub(super) struct Node {
    root: TempDir,
    pub(super) control: Control,
    pub(super) system: System,
    programs: Programs,
    pub(super) expected: ExpectedSettings,
    pub(super) targets: Targets,
}

/// The output of each program, by its name, or by its name and last argument. An output that starts with `!` is a
/// failure.
#[derive(Clone, Default)]
struct Programs(Rc<RefCell<BTreeMap<String, String>>>);

impl Runner for Programs {
    fn run(&self, program: &str, arguments: &[&str]) -> io::Result<Ran> {
        let outputs = self.0.borrow();
        let output =
            outputs.get(&format!("{program} {}", arguments.last().unwrap())).or(outputs.get(program));
        let output = output.ok_or(io::ErrorKind::NotFound)?.clone();
        Ok(Ran { succeeded: !output.starts_with('!'), output })
    }
}

impl Node {
    /// A node under the packaged units, as root sees it.
    pub(super) fn packaged() -> Self {
        let node = Self::new(
            ["/dwcp.slice/dwcp-manager.service", "/dwcp.slice/dwcp-dataplane.service"],
            "/dwcp.slice",
        );
        node.write("run/systemd/system/.keep", "");
        node.write(
            "etc/passwd",
            "root:x:0:0::/root:/bin/sh\ndwcp:x:990:990::/var/lib/dwcp:/usr/sbin/nologin\n",
        );
        node.write("etc/group", "root:x:0:\ndwcp:x:990:\n");
        for (unit, pid, score) in [("dwcp-manager.service", 10, 1.1), ("dwcp-dataplane.service", 11, 2.1)] {
            let properties = format!(
                "MainPID={pid}\nNRestarts=0\nExecMainStartTimestampMonotonic=1000000000\nSlice=dwcp.slice\n\
                 ControlGroup=/dwcp.slice/{unit}\nEnvironment=DWCP_MODE=hybrid\nUser=dwcp\nReadWritePaths=-/srv\n\
                 CapabilityBoundingSet=cap_net_admin cap_bpf\nProtectSystem=strict\nNoNewPrivileges=yes\n\
                 LoadState=loaded\nActiveState=active\nSubState=running\nNeedDaemonReload=no\n"
            );
            node.program(&format!("systemctl {unit}"), &properties);
            let verdict = format!("\n-> Overall exposure level for {unit}: {score} OK :-)\n");
            node.program(&format!("systemd-analyze {unit}"), &verdict);
        }
        node.program("systemctl dwcp.service", "LoadState=loaded\nUnitFileState=enabled\n");
        node.program("journalctl", &log_line("info", 0));
        node
    }

    /// The same node as control's sandbox sees it.
    pub(super) fn sandboxed() -> Self {
        let node = Self::packaged();
        node.remove("proc/11");
        node
    }

    /// A node under `dwcp server` in a container.
    pub(super) fn container() -> Self {
        let node = Self::new(["/", "/"], "");
        node.process(9, "dwcp", "/");
        node
    }

    fn new(cgroups: [&str; 2], limited_cgroup: &str) -> Self {
        let (root, programs) = (TempDir::new().unwrap(), Programs::default());
        let system = System {
            host: Host::new(root.path()),
            runner: Box::new(programs.clone()),
            uptime: Duration::from_secs(1000),
            prefix: "/usr".into(),
            dataplane: Some(format!("/{PROGRAM}").into()),
        };
        let control = Control::start(state(root.path().to_owned()));
        control.state().document(paths::VALIDATION_INSTALLATION)["http_address"] = json!(control.address);
        // A test on a busy machine must not depend on speed.
        let long = Duration::from_secs(60);
        let targets = Targets {
            health_median: long,
            p99: long,
            requests: 3,
            load_duration: long,
            transfer_bytes: 5000,
        };
        let node = Self { root, control, system, programs, expected: ExpectedSettings::default(), targets };
        node.install();
        node.process(10, "dwcp-control", cgroups[0]);
        node.process(11, "dwcp-dataplane", cgroups[1]);
        node.write("sys/fs/cgroup/cgroup.controllers", "cpu memory");
        node.write(&format!("sys/fs/cgroup{limited_cgroup}/cpu.max"), "200000 100000");
        node.write(&format!("sys/fs/cgroup{limited_cgroup}/memory.max"), "1073741824");
        node
    }

    fn install(&self) {
        self.write("etc/dwcp/config.yaml", "mode: hybrid\n");
        self.chmod("etc/dwcp/config.yaml", 0o640);
        self.write("var/lib/dwcp/state/identity.pem", "key");
        self.chmod("var/lib/dwcp/state/identity.pem", 0o600);
        self.write("run/dwcp/dataplane.sock", "");
        self.write(LOG, &log_line("info", 0));
        for directory in ["var/lib/dwcp/state", "run/dwcp", "var/log/dwcp"] {
            self.chmod(directory, 0o750);
            if Need::Owners.is_met() {
                std::os::unix::fs::chown(self.path(directory), Some(990), None).unwrap();
            }
        }
        self.write(PROGRAM, "machine code");
        self.write("proc/11/exe", "machine code");
        self.program(&format!("/{PROGRAM}"), "dwcp-dataplane 0.1.0 (commit 3f9bbb1)\n");
        let query = r#"rate(dwcp_latency_seconds_sum{job="dwcp_nodes"}[5m]) / dwcp:recorded:rate5m"#;
        self.write(
            DASHBOARD,
            &json!({"dashboard": {"panels": [{"targets": [{"expr": query}]}]}}).to_string(),
        );
        self.write("usr/share/doc/dwcp/configs/prometheus/dwcp.rules.yml", "groups: []\n");
        self.program("promtool", "SUCCESS");
    }

    fn process(&self, pid: u32, name: &str, cgroup: &str) {
        let uid = self.uid();
        let status = format!(
            "Name:\t{name}\nPPid:\t9\nUid:\t{uid}\t{uid}\t{uid}\t{uid}\nCapBnd:\t000000c000005000\nNoNewPrivs:\t1\nSeccomp:\t2\n"
        );
        self.write(&format!("proc/{pid}/status"), &status);
        self.write(&format!("proc/{pid}/stat"), &format!("{pid} ({name}) S{} 90000 1 1", " 0".repeat(18)));
        self.write(&format!("proc/{pid}/cgroup"), &format!("0::{cgroup}\n"));
        self.write(&format!("proc/{pid}/environ"), "PATH=/bin\0DWCP_MODE=hybrid\0DB_PASSWORD_FILE=/etc/x\0");
        let mounts = "1 0 8:1 / / ro,relatime - ext4 /dev/a rw\n2 1 8:1 /srv /srv rw - ext4 /dev/a rw\n\
                      3 1 8:1 /hosts /etc/hosts rw - ext4 /dev/a rw\n";
        self.write(&format!("proc/{pid}/mountinfo"), mounts);
    }

    pub(super) fn uid(&self) -> u32 {
        self.path("run/dwcp").metadata().unwrap().uid()
    }

    /// The daemons run as the owner of the node's directories, and check S1 fails if that is root. This prints a skip line
    /// and returns false if root could not give the directories to another user.
    pub(super) fn require_service_user(&self) -> bool {
        self.uid() != 0 || require(&[Need::Owners])
    }

    pub(super) fn client(&self) -> Client {
        Client::new(Endpoint::Tcp(self.control.address.to_string()), Duration::from_secs(60))
    }

    pub(super) async fn validate(&self) -> NodeValidation {
        let client = self.client();
        // The future is large, and a test that awaits several would otherwise overflow its thread's stack.
        let gather = Box::pin(Facts::gather(&self.system, &client, self.expected, self.targets));
        crate::validate::results(&gather.await)
    }

    pub(super) fn path(&self, relative: &str) -> PathBuf {
        self.root.path().join(relative)
    }

    pub(super) fn write(&self, relative: &str, text: &str) {
        std::fs::create_dir_all(self.path(relative).parent().unwrap()).unwrap();
        std::fs::write(self.path(relative), text).unwrap();
    }

    /// Replaces text in a file.
    pub(super) fn edit(&self, relative: &str, old: &str, new: &str) {
        self.write(relative, &replaced(&std::fs::read_to_string(self.path(relative)).unwrap(), old, new));
    }

    pub(super) fn remove(&self, relative: &str) {
        let path = self.path(relative);
        std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path)).unwrap();
    }

    pub(super) fn chmod(&self, relative: &str, mode: u32) {
        std::fs::set_permissions(self.path(relative), std::fs::Permissions::from_mode(mode)).unwrap();
    }

    pub(super) fn program(&self, name: &str, output: &str) {
        self.programs.0.borrow_mut().insert(name.to_owned(), output.to_owned());
    }

    /// Replaces text in a program's output.
    pub(super) fn edit_output(&self, name: &str, old: &str, new: &str) {
        let output = replaced(&self.programs.0.borrow()[name], old, new);
        self.program(name, &output);
    }

    pub(super) fn export(&self, path: &str) {
        self.set(paths::CONFIG, "/config/exports", json!([{"name": "data", "path": path, "access": "read"}]));
    }

    /// Imitates `dwcp grant --owners`, after which systemd rates the dataplane with `exposure`.
    pub(super) fn grant_owners(&self, exposure: &str) {
        self.write(&crate::grant::DROP_IN[1..], r#"# grants: {"paths":{},"owners":true}"#);
        self.edit_output("systemd-analyze dwcp-dataplane.service", "2.1", exposure);
    }

    pub(super) fn uninstall(&self, name: &str) {
        self.programs.0.borrow_mut().remove(name).unwrap();
    }

    /// Sets the value at a JSON pointer in the response of a route.
    pub(super) fn set(&self, route: &str, pointer: &str, value: Value) {
        *self.control.state().document(route).pointer_mut(pointer).unwrap() = value;
    }

    pub(super) fn edit_metrics(&self, old: &str, new: &str) {
        let mut state = self.control.state();
        state.metrics = replaced(&state.metrics, old, new);
    }

    pub(super) fn refuse(&self, route: &'static str, status: u16) {
        self.control.state().refused.insert(route, status);
    }
}

fn replaced(text: &str, old: &str, new: &str) -> String {
    assert!(text.contains(old), "{old} is not in {text}");
    text.replace(old, new)
}

pub(super) fn ago(seconds: u64) -> Timestamp {
    (SystemTime::now() - Duration::from_secs(seconds)).into()
}

pub(super) fn log_event(level: &str, age_s: u64) -> Value {
    json!({"number": 1, "timestamp": ago(age_s), "level": level, "component": "amst", "message": "text", "fields": {}})
}

pub(super) fn log_line(level: &str, age_s: u64) -> String {
    format!("{}\n", log_event(level, age_s))
}

/// A server that answers a TLS record with `response`.
pub(super) fn tls_server(response: [u8; 7]) -> SocketAddr {
    serve(move |mut stream| {
        let mut header = [0; 5];
        stream.read_exact(&mut header).unwrap();
        stream.read_exact(&mut vec![0; u16::from_be_bytes([header[3], header[4]]).into()]).unwrap();
        stream.write_all(&response).unwrap();
    })
}

fn state(root: PathBuf) -> State {
    let fixture = |text| serde_json::from_str::<Value>(text).unwrap();
    let mut status = fixture(include_str!("../../../tests/fixtures/status.json"));
    status["state_directory"] = "/var/lib/dwcp/state".into();
    (status["dataplane"]["pid"], status["dataplane"]["restarts"]) = (11.into(), 0.into());
    let (open_port, mut peers) = (serve(drop), fixture(include_str!("../../../tests/fixtures/peers.json")));
    peers["peers"][0]["address"] = json!(open_port);
    let member = |replica: u16, name: &str| {
        json!({"replica": replica, "name": name, "address": open_port, "region": "", "identity": "", "votes": true,
            "suspect": false, "reached": replica != 0})
    };
    let ids = ["amst", "hde", "pba", "ass", "acp", "itp"];
    let components = ids.map(|id| json!({"id": id, "name": "", "function": "", "state": "healthy"}));
    let installation = json!({"schema": "dwcp.installation/1", "pid": 10, "runtime_directory": "/run/dwcp",
        "logs_directory": "/var/log/dwcp", "https_address": tls_server([21, 3, 3, 0, 2, 2, 70]), "scraped_at": ago(5),
        "config_files": ["/etc/dwcp/config.yaml"], "config_errors": [], "config_warnings": [], "disk_hash": "abc",
        "active_hash": "abc"});
    let config = json!({"schema": "dwcp.config/1", "loaded_at": ago(9), "hash": "abc", "warnings": [],
        "restart_required": [], "config": {"peer.listen": open_port, "peers": [], "exports": []}});
    let certificates = json!({"schema": "dwcp.certificates/1", "serving": true, "certificates": [],
        "findings": [{"id": "certificate", "verdict": "ok", "detail": "it matches its key"}]});
    let members = json!({"schema": dwcp_api::ClusterMembers::SCHEMA, "cluster": "", "replica": 0, "epoch": 1,
        "algorithm": "pbft", "members": [member(0, "oslo"), member(1, "lima")]});
    let documents = BTreeMap::from([
        (paths::STATUS, status),
        (paths::PEERS, peers),
        (paths::CONFIG, config),
        (paths::CERTIFICATES, certificates),
        (paths::CLUSTER_MEMBERS, members),
        (paths::VALIDATION_INSTALLATION, installation),
        (paths::VALIDATION_STORE, json!({"schema": "dwcp.store-integrity/1", "transfers": 1, "error": null})),
        (paths::HEALTH, fixture(include_str!("../../../tests/fixtures/health.json"))),
        (paths::STATS, fixture(include_str!("../../../tests/fixtures/stats.json"))),
        (paths::HDE_STATS, fixture(include_str!("../../../tests/fixtures/compression.json"))),
        (paths::HDE_BASELINES, fixture(include_str!("../../../tests/fixtures/baselines.json"))),
        (paths::READY, json!({"ready": true})),
        (paths::COMPONENTS, json!({"schema": "dwcp.components/1", "components": components})),
        (
            paths::LOGS,
            json!({"schema": "dwcp.logs/1", "lines": [log_event("error", 400), log_event("info", 0)]}),
        ),
        (paths::TRANSFERS, json!({"schema": dwcp_api::TransferList::SCHEMA, "transfers": []})),
    ]);
    let families = REQUIRED_METRICS.split_whitespace().chain(["dwcp_acp_epoch", "dwcp_itp_deadlines_total"]);
    let mut metrics: String = families.map(|name| format!("# TYPE {name} gauge\n")).collect();
    metrics.extend(ids.map(|id| format!("dwcp_component_health{{component=\"{id}\"}} 1\n")));
    metrics += "dwcp_error_rate 0\ndwcp_fault_rate 0\ndwcp_latency_p99_ms 1\ndwcp_v3_rollout_percentage 100\ndwcp_amst_active_streams 32\n\
                dwcp_hde_compression_ratio NaN\ndwcp_hde_baselines_synced 0\ndwcp_transport_backlogged 0\n";
    State {
        documents,
        metrics,
        refused: BTreeMap::new(),
        silent_peers: Vec::new(),
        health_delay: Duration::ZERO,
        in_transit: |_| {},
        changes: Vec::new(),
        root,
    }
}
