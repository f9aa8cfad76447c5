//! One node of the demo: its directories, configuration and process, and queries to it through `dwcp` and HTTP.
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use super::{cleanup::Janitor, json::Fields as _, network::Site, process};
use crate::shell;

/// A running node.
#[derive(Debug)]
pub(super) struct Node {
    /// The name that its peer uses for it.
    pub(super) name: &'static str,
    /// Where it runs.
    pub(super) site: Site,
    /// The directory that holds all its files.
    pub(super) home: PathBuf,
    /// Process id of `dwcp server`.
    pub(super) supervisor: u32,
    /// Process id of its dataplane.
    pub(super) dataplane: u32,
    /// The certificate fingerprint by which its peer identifies it.
    pub(super) fingerprint: String,
    program: PathBuf,
}

impl Node {
    /// Starts a node without peers and waits until control has attached to the dataplane.
    ///
    /// # Errors
    /// It cannot be started or is not ready in time. The error includes the end of its log.
    pub(super) fn start(
        name: &'static str,
        site: Site,
        run: &Path,
        programs: &Path,
        janitor: &mut Janitor,
    ) -> Result<Self> {
        let home = run.join(name);
        for part in ["state", "run", "data"] {
            fs::create_dir_all(home.join(part)).with_context(|| home.display().to_string())?;
        }
        let program = programs.join("dwcp");
        let mut node =
            Self { name, site, home, supervisor: 0, dataplane: 0, fingerprint: String::new(), program };
        node.write_configuration("")?;
        node.launch(janitor)?;
        Ok(node)
    }

    /// Starts the node's processes, and waits until control has attached to the dataplane.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub(super) fn launch(&mut self, janitor: &mut Janitor) -> Result<()> {
        let mut child = self.spawn()?;
        self.supervisor = child.id();
        janitor.process(child.id())?;
        let status = self.wait_until("to start", || {
            if let Some(status) = child.try_wait()? {
                bail!("`dwcp server` ended: {status}");
            }
            let status = self.query(&["status"]).ok();
            Ok(status.filter(|status| {
                status.text("dataplane.connected") == "true" && !status.text("fingerprint").is_empty()
            }))
        })?;
        self.dataplane = status.text("dataplane.pid").parse().context("the dataplane's process id")?;
        self.fingerprint = status.text("fingerprint");
        Ok(())
    }

    /// Sends SIGKILL to the supervisor. The kernel then kills both daemons.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub(super) fn kill(&self) -> Result<()> {
        let pid = self.supervisor.to_string();
        shell::run_quietly(Command::new("sh").args(["-c", "kill -s KILL \"$0\"", &pid])).map(drop)
    }

    /// Adds `other` as a peer, exports the data directory to it, and waits until the dataplane has applied the change.
    ///
    /// # Errors
    /// The configuration cannot be written or is not applied in time.
    pub(super) fn add_peer(&self, other: &Self) -> Result<()> {
        let before = self.query(&["stats"])?.text("node.plan_generation");
        let (name, address, identity) = (other.name, &other.site.peer_listen, &other.fingerprint);
        let data = self.data();
        let lists = format!(
            "peers:\n  - {{name: {name}, address: \"{address}\", identity: \"{identity}\"}}\nexports:\n  \
             - {{name: {EXPORT}, path: \"{}\", access: read-write, peers: [{name}]}}\n",
            data.display()
        );
        self.write_configuration(&lists)?;
        let Some(control) = process::child(self.supervisor, "dwcp-control") else {
            bail!("{} has no dwcp-control", self.name);
        };
        shell::run_quietly(Command::new("sh").args(["-c", "kill -s HUP \"$0\"", &control.to_string()]))?;
        self.wait_until("to add its peer", || {
            let stats = self.query(&["stats"])?;
            Ok((stats.text("node.plan_generation") != before).then_some(()))
        })
    }

    /// The directory that its peer may use.
    pub(super) fn data(&self) -> PathBuf {
        self.home.join("data")
    }

    /// The node's Unix socket, which serves `dwcp` and HTTP requests.
    pub(super) fn socket(&self) -> PathBuf {
        self.home.join("run/control.sock")
    }

    /// The output of `dwcp ARGUMENTS --json`.
    ///
    /// # Errors
    /// The command fails or prints invalid JSON.
    pub(super) fn query(&self, arguments: &[&str]) -> Result<serde_json::Value> {
        Ok(serde_json::from_str(&shell::run_quietly(self.dwcp().args(arguments).arg("--json"))?)?)
    }

    /// Prints a `dwcp` command and runs it for this node with visible output and a two-minute timeout.
    ///
    /// # Errors
    /// The command fails.
    pub(super) fn show(&self, shown: &str, arguments: &[&std::ffi::OsStr]) -> Result<()> {
        println!("\n{}$ dwcp {shown}", self.name);
        let mut command = self.dwcp();
        command.args(arguments);
        shell::run(&mut shell::bounded_in_foreground(&command, COMMAND_MAX))
    }

    /// The body of a GET request over the unix socket.
    ///
    /// # Errors
    /// The request fails or the status is not 200.
    pub(super) fn get(&self, path: &str) -> Result<String> {
        let mut socket =
            UnixStream::connect(self.socket()).with_context(|| self.socket().display().to_string())?;
        socket.set_read_timeout(Some(READY_MAX))?;
        write!(socket, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
        let mut response = Vec::new();
        socket.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)?;
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        let status = head.lines().next().unwrap_or_default();
        if !status.contains(" 200") {
            bail!("GET {path} answers: {status}");
        }
        Ok(body.to_owned())
    }

    /// A `dwcp` command that connects to this node.
    pub(super) fn dwcp(&self) -> Command {
        let mut command = shell::command(&self.program);
        command.arg("--socket").arg(self.socket());
        command
    }

    fn configuration(&self) -> PathBuf {
        self.home.join("dwcp.yaml")
    }

    /// Assigns the nodes different cores, because on one machine both would choose the same.
    fn core(&self) -> String {
        let machine = std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get);
        if machine < 2 {
            return String::new();
        }
        format!("dataplane: {{cores: [{}]}}\n", usize::from(self.name != super::SENDER))
    }

    fn write_configuration(&self, lists: &str) -> Result<()> {
        let text = format!(
            "node: {{name: {}}}\npeer: {{listen: \"{}\"}}\napi: {{listen: \"{}\"}}\nmonitoring: {{metrics_port: 0}}\n{}{}{lists}",
            self.name,
            self.site.peer_listen,
            self.site.api_listen,
            self.core(),
            self.site.settings
        );
        let path = self.configuration();
        fs::write(&path, text).with_context(|| path.display().to_string())
    }

    fn spawn(&self) -> Result<Child> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log())
            .with_context(|| self.log().display().to_string())?;
        let mut command = self.site.command(&self.program);
        command.arg("server").arg("--config").arg(self.configuration());
        command
            .arg("--state-dir")
            .arg(self.home.join("state"))
            .arg("--runtime-dir")
            .arg(self.home.join("run"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DWCP_")) {
            command.env_remove(name);
        }
        // A separate process group keeps Ctrl-C away from the node. The cleanup process stops the node.
        command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("start {}", self.program.display()))
    }

    fn log(&self) -> PathBuf {
        self.home.join("log")
    }

    /// Changes the configuration with a command, and waits until the dataplane has applied it.
    ///
    /// # Errors
    /// The change is refused or is not applied in time.
    pub(super) fn change(&self, command: &str) -> Result<()> {
        let generation = || Ok::<_, anyhow::Error>(self.query(&["stats"])?.text("node.plan_generation"));
        let before = generation()?;
        let words: Vec<&std::ffi::OsStr> = command.split(' ').map(std::ffi::OsStr::new).collect();
        self.show(command, &words)?;
        self.wait_until("to apply a setting", || Ok((generation()? != before).then_some(())))
    }

    /// Polls `ready` until it returns a value.
    ///
    /// # Errors
    /// It fails or times out.
    pub(super) fn wait_until<T>(
        &self,
        what: &str,
        mut ready: impl FnMut() -> Result<Option<T>>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            match ready() {
                Ok(Some(value)) => return Ok(value),
                Ok(None) if started.elapsed() < READY_MAX => sleep(Duration::from_millis(50)),
                Ok(None) => {
                    bail!("{} needs more than {} s {what}{}", self.name, READY_MAX.as_secs(), self.log_end())
                }
                Err(error) => bail!("{} fails {what}: {error:#}{}", self.name, self.log_end()),
            }
        }
    }

    /// The last lines of its log, formatted for an error message.
    pub(super) fn log_end(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..]
            .iter()
            .map(|line| format!("\n  {}: {line}", self.name))
            .collect()
    }
}

/// Name of each node's export.
pub(super) const EXPORT: &str = "incoming";
const READY_MAX: Duration = Duration::from_secs(60);
const COMMAND_MAX: Duration = Duration::from_secs(120);
const RESPONSE_BYTES_MAX: u64 = 4 << 20;
const LOG_LINES: usize = 8;
