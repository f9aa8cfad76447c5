//! A full node for benchmarks: a real control and dataplane in their own directory, queried over HTTP.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dwcp_wan::Namespace;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::http::Connection;
use crate::reference_tools::free_port;

/// A running node. Its processes are killed on drop.
pub struct FullNode<'a> {
    setup: Setup<'a>,
    api: String,
    /// Where its peers dial it.
    pub peer_address: String,
    dataplane: Child,
    control: Child,
}

/// Where a node runs, and how it is configured.
pub struct Setup<'a> {
    /// Its directory.
    pub home: PathBuf,
    /// Its name, which its peers also use for it.
    pub name: &'static str,
    /// The end of an emulated link that it runs at, if any.
    pub namespace: Option<&'a Namespace>,
    /// The IP address on which it listens for peers.
    pub host: &'static str,
    /// Further top-level sections of its configuration, as YAML.
    pub settings: String,
}

impl<'a> FullNode<'a> {
    /// Starts a node on loopback with one worker on `core`, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn start(home: PathBuf, name: &'static str, core: u16) -> Result<Self> {
        let settings = format!(
            "security: {{enable_tls: false}}\ntransport: {{congestion_algorithm: cubic}}\n\
             dataplane: {{workers: 1, cores: [{core}]}}\n"
        );
        Self::start_with(Setup { home, name, namespace: None, host: "127.0.0.1", settings })
    }

    /// Starts a node, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn start_with(setup: Setup<'a>) -> Result<Self> {
        for part in ["state", "run", "export"] {
            fs::create_dir_all(setup.home.join(part))?;
        }
        let api = format!("127.0.0.1:{}", setup.enter(free_port)?);
        let peer_address = format!("{}:{}", setup.host, setup.enter(free_port)?);
        setup.configure(&api, &peer_address, "")?;
        let dataplane = setup.spawn("dataplane", &[])?;
        let config = setup.home.join("dwcp.yaml").display().to_string();
        let control = setup.spawn("control", &["--config", &config])?;
        let node = Self { setup, api, peer_address, dataplane, control };
        node.until("ready", || Some(node.get_json("/ready").ok()?["ready"] == true).filter(|ready| *ready))?;
        Ok(node)
    }

    /// Replaces the node's peers, which get write access to `export`. Each is paired with the address to dial, which is
    /// empty if that peer dials this node.
    ///
    /// # Errors
    /// Fails if the configuration is not applied.
    pub fn set_peers(&self, peers: &[(&Self, &str)]) -> Result<()> {
        let mut lists = String::from("peers:\n");
        for (peer, dial) in peers {
            let identity = peer.until("reporting its fingerprint", || {
                peer.get_json("/api/v1/dwcp/status").ok()?["fingerprint"].as_str().map(str::to_owned)
            })?;
            let address = if dial.is_empty() { String::new() } else { format!("address: '{dial}', ") };
            lists += &format!("  - {{name: {}, {address}identity: '{identity}'}}\n", peer.name());
        }
        lists +=
            &format!("exports: [{{name: data, path: '{}', access: read-write}}]\n", self.export().display());
        self.configure(&lists)
    }

    /// Replaces the settings that were added since the start, including any peer, and waits until they apply.
    ///
    /// # Errors
    /// Fails if the configuration is not applied.
    pub fn configure(&self, settings: &str) -> Result<()> {
        let generation = || self.get_json("/api/v1/dwcp/stats").ok()?["node"]["plan_generation"].as_u64();
        let before = generation();
        self.setup.configure(&self.api, &self.peer_address, settings)?;
        kill(Pid::from_raw(self.control.id() as i32), Signal::SIGHUP)?;
        self.until("reconfigured", || generation().filter(|now| Some(*now) != before))?;
        Ok(())
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.setup.name
    }

    /// Where its HTTP interface listens.
    #[must_use]
    pub fn api(&self) -> &str {
        &self.api
    }

    /// Process id of control.
    #[must_use]
    pub fn control(&self) -> u32 {
        self.control.id()
    }

    /// Process id of the dataplane.
    #[must_use]
    pub fn dataplane(&self) -> u32 {
        self.dataplane.id()
    }

    /// The export directory.
    #[must_use]
    pub fn export(&self) -> PathBuf {
        self.setup.home.join("export")
    }

    /// Submits a transfer to the peer's export and returns its ID.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn submit(&self, peer: &str, source: &Path, lanes: u16) -> Result<u64> {
        let response =
            self.submit_with(peer, source, serde_json::json!({ "options": { "streams": lanes } }))?;
        response["id"].as_u64().context("the response has no transfer ID")
    }

    /// Submits a transfer whose request also has the fields of the object `body`, and returns the response.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn submit_with(&self, peer: &str, source: &Path, mut body: Value) -> Result<Value> {
        (body["direction"], body["peer"]) = ("send".into(), peer.into());
        (body["sources"], body["destination"]) = ([source.to_string_lossy()].into(), "data/".into());
        let mut connection = self.connect()?;
        let (status, response) = connection.post("/api/v1/dwcp/transfers", &body.to_string())?;
        ensure!(status == 201, "{}", String::from_utf8_lossy(response));
        Ok(serde_json::from_slice(response)?)
    }

    /// Returns a transfer's current status.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub fn transfer(&self, id: u64) -> Result<Value> {
        self.get_json(&format!("/api/v1/dwcp/transfers/{id}"))
    }

    /// Returns the body of the response to a `GET`.
    ///
    /// # Errors
    /// Fails if the request fails or the body is not JSON.
    pub fn get_json(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(self.connect()?.get(path)?.1)?)
    }

    fn connect(&self) -> Result<Connection> {
        self.setup.enter(|| Connection::open(&self.api))
    }

    fn until<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(found) = poll() {
                return Ok(found);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        bail!("{} is not {what} in time", self.name())
    }
}

impl Drop for FullNode<'_> {
    fn drop(&mut self) {
        for child in [&mut self.control, &mut self.dataplane] {
            // It may already have exited.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

impl Setup<'_> {
    fn configure(&self, api: &str, peer: &str, added: &str) -> Result<()> {
        let Self { name, settings, .. } = self;
        let text = format!(
            "node: {{name: {name}}}\npeer: {{listen: '{peer}'}}\napi: {{listen: '{api}'}}\n\
             monitoring: {{metrics_port: 0, log_level: error}}\n{settings}{added}"
        );
        Ok(fs::write(self.home.join("dwcp.yaml"), text)?)
    }

    /// Starts the daemon that was built with this benchmark, unless `DWCP_BENCH_CONTROL` or `DWCP_BENCH_DATAPLANE`
    /// selects another.
    fn spawn(&self, daemon: &str, arguments: &[&str]) -> Result<Child> {
        let path = match std::env::var_os(format!("DWCP_BENCH_{}", daemon.to_uppercase())) {
            Some(path) => path.into(),
            None => std::env::current_exe()?.with_file_name(format!("dwcp-{daemon}")),
        };
        let mut command = Command::new(&path);
        command.arg("--state-dir").arg(self.home.join("state"));
        command.arg("--runtime-dir").arg(self.home.join("run"));
        command.args(arguments).env("DWCP_LOG_LEVEL", "error").stdout(Stdio::null());
        self.enter(|| Ok(command.spawn()?))
            .with_context(|| format!("{}: build it first, as cargo xtask bench does", path.display()))
    }

    /// Runs `work` in the node's network namespace.
    fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        match self.namespace {
            Some(namespace) => namespace.run(work),
            None => work(),
        }
    }
}

const TIMEOUT: Duration = Duration::from_secs(30);
