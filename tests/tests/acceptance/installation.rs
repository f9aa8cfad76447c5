//! One node under `dwcp-manager` with the shipped configuration, and a shell whose `PATH` has all names of the command.
//! Ports are set through the environment, so that the file stays as shipped.
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use dwcp_testkit::{Node, OutputInTime as _, Permits, Setup, free_port, until};
use tempfile::TempDir;

pub(crate) struct Installation {
    node: Node,
    home: TempDir,
    api: u16,
    metrics: u16,
    _permits: Permits,
}

impl Installation {
    pub(crate) fn start() -> Self {
        let home = TempDir::new().unwrap();
        for part in ["bin", "etc"] {
            fs::create_dir(home.path().join(part)).unwrap();
        }
        let permits = Permits::take(Node::DAEMONS);
        let node = Node::create(Setup::new("shipped", home.path())).unwrap();
        let programs = &node.host.programs;
        for name in ["dwcp", "dwcp-manager", "dwcp-api-server", "dwcp-config-validator"] {
            symlink(programs.join("dwcp"), home.path().join("bin").join(name)).unwrap();
        }
        for name in ["dwcp-control", "dwcp-dataplane"] {
            symlink(programs.join(name), home.path().join("bin").join(name)).unwrap();
        }
        let (api, metrics, peer) = (free_port(), free_port(), free_port());
        let etc = |name: &str, text: &str| fs::write(home.path().join("etc").join(name), text).unwrap();
        etc("config.yaml", &fs::read_to_string(SHIPPED).unwrap());
        etc("wrong.yaml", "transport:\n  min_stream: 3\n");
        etc("old.yaml", "dwcp:\n  transport:\n    streams: 512\n");

        let mut command = Command::new(home.path().join("bin/dwcp-manager"));
        command.arg("--config").arg(home.path().join("etc/config.yaml"));
        command.arg("--state-dir").arg(home.path().join("state"));
        command.arg("--runtime-dir").arg(home.path().join("run"));
        command.envs([
            ("DWCP__API__LISTEN", format!("127.0.0.1:{api}")),
            ("DWCP__MONITORING__METRICS_PORT", metrics.to_string()),
            ("DWCP__PEER__LISTEN", format!("127.0.0.1:{peer}")),
            ("DWCP__SECURITY__TLS__CERT_FILE", "/nonexistent.crt".to_owned()),
            ("DWCP__DATAPLANE__WORKERS", "1".to_owned()),
        ]);
        node.launch(&mut command).unwrap();
        let installation = Self { node, home, api, metrics, _permits: permits };
        // A degraded node is ready too, for example just after its dataplane has started, so also wait for health.
        until("the node is healthy", || {
            installation.shell("dwcp wait ready --timeout 1s && dwcp status").0 == 0
        });
        installation
    }

    /// Runs a shell command, and returns its exit code and all of its output.
    pub(crate) fn shell(&self, line: &str) -> (i32, String) {
        let etc = self.home.path().join("etc").display().to_string();
        let line = line
            .replace(":8080", &format!(":{}", self.api))
            .replace(":9090", &format!(":{}", self.metrics))
            .replace("/etc/dwcp", &etc);
        let mut command = Command::new("sh");
        command.args(["-c", &line]).env("PATH", self.path()).env("NO_COLOR", "1");
        command.env("DWCP_SOCKET", self.node.socket());
        let output = command.output_in_time();
        let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        (output.status.code().unwrap_or(-1), text.concat())
    }

    fn path(&self) -> String {
        let usual = std::env::var("PATH").unwrap_or_default();
        format!("{}:{usual}", self.home.path().join("bin").display())
    }

    pub(crate) fn has(&self, program: &str) -> bool {
        let found = |directory: PathBuf| Path::is_file(&directory.join(program));
        std::env::split_paths(&self.path()).any(found)
    }
}

const SHIPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../configs/dwcp.yaml");
