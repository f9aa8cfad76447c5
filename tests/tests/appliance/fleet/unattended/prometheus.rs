//! Runs Prometheus with the shipped rules, and queries it.
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dwcp_testkit::{Log, Node, Process, TIMEOUT, Wait, address, until};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) struct Prometheus {
    address: String,
    // Declared before the directory, so that the process ends first.
    _process: Process,
    _log: Log,
    _directory: TempDir,
}

impl Prometheus {
    /// Starts Prometheus if this run has it, and waits until it has scraped each node at its address. The label
    /// `instance` is the node's name.
    pub(super) fn start(nodes: &[Node], addresses: &[String]) -> Option<Self> {
        let mut command = Command::new(std::env::var_os("DWCP_TEST_PROMETHEUS")?);
        let directory = TempDir::new().unwrap();
        let targets = nodes.iter().zip(addresses);
        let targets: Vec<Value> = targets
            .map(|(node, address)| json!({"targets": [address], "labels": {"instance": node.name}}))
            .collect();
        let configuration = json!({
            "global": {"scrape_interval": "15s"},
            "rule_files": [configs().join("prometheus/dwcp.rules.yml")],
            "scrape_configs": [{"job_name": "dwcp", "static_configs": targets}],
        });
        fs::write(directory.path().join("prometheus.yml"), configuration.to_string()).unwrap();
        let address = address();
        command.current_dir(&directory).args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=data",
            "--log.level=warn",
        ]);
        command.arg(format!("--web.listen-address={address}"));
        let log = Log::open("prometheus", &directory.path().join("log")).unwrap();
        let process = Process::spawn(log.capture(&mut command).unwrap()).unwrap();
        let prometheus = Self { address, _process: process, _log: log, _directory: directory };
        until("all nodes are scraped", || {
            prometheus.query("up == 1").is_some_and(|up| up.len() == nodes.len())
        });
        Some(prometheus)
    }

    #[track_caller]
    pub(super) fn wait_for_alerts(&self, expected: &[&str]) {
        self.wait_for(expected, ALERT_DELAY_MAX);
    }

    #[track_caller]
    pub(super) fn wait_until_clear(&self) {
        self.wait_for(&[], CLEAR_DELAY_MAX);
    }

    /// Waits until one alert fires or has ended, whatever else does.
    #[track_caller]
    pub(super) fn wait_for_alert(&self, alert: &str, is_firing: bool) {
        let wait = Wait::up_to(ALERT_DELAY_MAX).every(Duration::from_secs(1));
        wait.until(alert, || self.alerts(FIRING).contains(alert) == is_firing);
    }

    /// The warnings and pages that have fired at any time.
    pub(super) fn past_alerts(&self) -> BTreeSet<String> {
        self.alerts(&format!("max_over_time({FIRING}[1d])"))
    }

    /// The series of an instant query, or `None` if the server does not answer it.
    pub(super) fn query(&self, query: &str) -> Option<Vec<Value>> {
        let encoded: String = query.bytes().flat_map(|byte| ["%".to_owned(), hex::encode([byte])]).collect();
        let mut socket = TcpStream::connect(&self.address).ok()?;
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(socket, "GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        socket.read_to_string(&mut response).ok()?;
        let body: Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
        body["data"]["result"].as_array().cloned()
    }

    #[track_caller]
    fn wait_for(&self, expected: &[&str], timeout: Duration) {
        let expected: BTreeSet<String> = expected.iter().copied().map(str::to_owned).collect();
        let started = Instant::now();
        let wait = Wait::up_to(timeout).every(Duration::from_secs(5));
        let result = wait.try_until(&format!("the alerts are {expected:?}"), || {
            self.alerts(FIRING_WITHOUT_LOAD) == expected
        });
        assert!(
            result.is_ok(),
            "{result:?}: they are {:?}, and have been {:?}",
            self.alerts(FIRING_WITHOUT_LOAD),
            self.past_alerts()
        );
        println!("after {} s, the alerts are {expected:?}", started.elapsed().as_secs());
    }

    fn alerts(&self, query: &str) -> BTreeSet<String> {
        let describe = |series: &Value| {
            let labels =
                ["alertname", "instance", "kind", "cause"].map(|label| series["metric"][label].as_str());
            labels.into_iter().flatten().collect::<Vec<_>>().join(" ")
        };
        self.query(query).unwrap().iter().map(describe).collect()
    }
}

pub(super) fn configs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs")
}

/// An alert of the severity `info` needs no action.
const FIRING: &str = r#"ALERTS{alertstate="firing", severity!="info"}"#;
/// The tests of faults share the machine, and may really overload it.
const FIRING_WITHOUT_LOAD: &str =
    r#"ALERTS{alertstate="firing", severity!="info", alertname!~".*Latency.*"}"#;
pub(super) const ALERT_DELAY_MAX: Duration = Duration::from_secs(15 * 60);
/// A failure's alert lasts for 15 minutes, and the last scrape and evaluation add to that.
const CLEAR_DELAY_MAX: Duration = Duration::from_secs(17 * 60);
