//! A full node for benchmarks: a real control and dataplane in their own directory, queried over HTTP.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::http::Connection;
use crate::reference_tools::free_port;

/// A running node. Its processes are killed on drop.
pub struct FullNode {
    name: &'static str,
    home: PathBuf,
    core: u16,
    api: String,
    /// Where its peers dial it.
    pub peer_address: String,
    dataplane: Child,
    control: Child,
}

impl FullNode {
    /// Starts a node with one worker on `core`, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn start(home: PathBuf, name: &'static str, core: u16) -> Result<Self> {
        for part in ["state", "run", "export"] {
            fs::create_dir_all(home.join(part))?;
        }
        let (api, peer_address) =
            (format!("127.0.0.1:{}", free_port()?), format!("127.0.0.1:{}", free_port()?));
        configure(&home, name, core, &api, &peer_address, "")?;
        let start = |program: &str, more: &[&str]| -> Result<Child> {
            let path = std::env::current_exe()?.with_file_name(program);
            let mut command = Command::new(&path);
            command.arg("--state-dir").arg(home.join("state")).arg("--runtime-dir").arg(home.join("run"));
            command.args(more).env("DWCP_LOG_LEVEL", "error").stdout(Stdio::null());
            command
                .spawn()
                .with_context(|| format!("{}: build it first, as cargo xtask bench does", path.display()))
        };
        let dataplane = start("dwcp-dataplane", &[])?;
        let config = home.join("dwcp.yaml").display().to_string();
        let control = start("dwcp-control", &["--config", &config])?;
        let site = Self { name, home, core, api, peer_address, dataplane, control };
        site.until("ready", || Some(site.get_json("/ready").ok()?["ready"] == true).filter(|ready| *ready))?;
        Ok(site)
    }

    /// Adds `other` as a peer at `dial` (empty if it dials us), with write access to `export`.
    ///
    /// # Errors
    /// Fails if the configuration is not applied.
    pub fn add_peer(&self, other: &Self, dial: &str) -> Result<()> {
        let identity = other.until("reporting its fingerprint", || {
            other.get_json("/api/v1/dwcp/status").ok()?["fingerprint"].as_str().map(str::to_owned)
        })?;
        let address = if dial.is_empty() { String::new() } else { format!("address: '{dial}', ") };
        let lists = format!(
            "peers: [{{name: {}, {address}identity: '{identity}'}}]\n\
             exports: [{{name: data, path: '{}', access: read-write}}]\n",
            other.name,
            self.home.join("export").display(),
        );
        self.configure(&lists)
    }

    /// Replaces the additional settings, including any peer, and waits until they apply.
    ///
    /// # Errors
    /// Fails if the configuration is not applied.
    pub fn configure(&self, settings: &str) -> Result<()> {
        let generation = || self.get_json("/api/v1/dwcp/stats").ok()?["node"]["plan_generation"].as_u64();
        let before = generation();
        configure(&self.home, self.name, self.core, &self.api, &self.peer_address, settings)?;
        kill(Pid::from_raw(self.control.id() as i32), Signal::SIGHUP)?;
        self.until("reconfigured", || generation().filter(|now| Some(*now) != before))?;
        Ok(())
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
        self.home.join("export")
    }

    /// Submits a transfer to the peer's export and returns its ID.
    ///
    /// # Errors
    /// Fails if the request is rejected.
    pub fn submit(&self, peer: &str, source: &Path, lanes: u16) -> Result<u64> {
        let body = serde_json::json!({
            "direction": "send", "peer": peer, "sources": [source.to_string_lossy()], "destination": "data/",
            "options": { "streams": lanes },
        });
        let mut connection = Connection::open(&self.api)?;
        let (status, response) = connection.post("/api/v1/dwcp/transfers", &body.to_string())?;
        ensure!(status == 201, "{}", String::from_utf8_lossy(response));
        let response: Value = serde_json::from_slice(response)?;
        response["id"].as_u64().context("the response has no transfer ID")
    }

    /// Returns a transfer's current status.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub fn transfer(&self, id: u64) -> Result<Value> {
        self.get_json(&format!("/api/v1/dwcp/transfers/{id}"))
    }

    fn get_json(&self, path: &str) -> Result<Value> {
        let mut connection = Connection::open(&self.api)?;
        Ok(serde_json::from_slice(connection.get(path)?.1)?)
    }

    fn until<T>(&self, what: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            if let Some(found) = poll() {
                return Ok(found);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        bail!("{} is not {what} in time", self.name)
    }
}

impl Drop for FullNode {
    fn drop(&mut self) {
        for child in [&mut self.control, &mut self.dataplane] {
            // It may already have exited.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

fn configure(home: &Path, name: &str, core: u16, api: &str, peer: &str, lists: &str) -> Result<()> {
    let text = format!(
        "node: {{name: {name}}}\npeer: {{listen: '{peer}'}}\napi: {{listen: '{api}'}}\n\
         monitoring: {{metrics_port: 0, log_level: error}}\nsecurity: {{enable_tls: false}}\n\
         transport: {{congestion_algorithm: cubic}}\ndataplane: {{workers: 1, cores: [{core}]}}\n{lists}"
    );
    Ok(fs::write(home.join("dwcp.yaml"), text)?)
}

const TIMEOUT: Duration = Duration::from_secs(30);
