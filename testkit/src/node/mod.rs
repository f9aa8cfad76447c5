//! One node under `dwcp server`: its files, its configuration and its processes.
mod client;
mod command;
mod host;
mod setup;

use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use anyhow::{Context as _, Result, anyhow, ensure};
pub use client::Client;
pub use command::{Arguments, Finished, Running};
pub use host::{Host, Network, dwcp};
use serde_json::{Value, json};
pub use setup::Setup;

use crate::budget::Permits;
use crate::logs::{self, Log};
use crate::process::{self, Process, Signal};
use crate::wait::{Poll, Wait, or_panic};

/// A node, which has the methods of its [`Client`] too. Dropping it ends its processes, and leaves its files.
pub struct Node {
    client: Client,
    listen: String,
    settings: Mutex<Value>,
    supervisor: Mutex<Option<Process>>,
    log: Log,
    wait: Wait,
    _permits: Option<Permits>,
}

impl Node {
    /// The number of permits that a node needs.
    pub const DAEMONS: usize = 2;
    /// The export that [`Self::set_peers`] opens to the peers.
    pub const EXPORT: &str = "incoming";

    /// Starts a node with [`Setup::for_test`], and waits until it is ready.
    #[track_caller]
    pub fn start(name: &'static str, directory: &Path) -> Self {
        Self::start_with(Setup::for_test(name, directory))
    }

    /// Starts a node, and waits until it is ready.
    #[track_caller]
    pub fn start_with(setup: Setup) -> Self {
        or_panic(Self::try_start(setup))
    }

    /// Like [`Self::start_with`], but a failure is an error.
    pub fn try_start(setup: Setup) -> Result<Self> {
        let node = Self::create(setup)?;
        node.launch(&mut node.server())?;
        node.try_wait_until_ready()?;
        Ok(node)
    }

    /// Writes a node's files, but starts no process.
    pub fn create(setup: Setup) -> Result<Self> {
        let Setup { name, home, host, settings, timeout, takes_permits } = setup;
        let program = host.programs.join("dwcp");
        ensure!(program.exists(), "{} is missing; run `cargo build` first", program.display());
        fs::create_dir_all(&home).with_context(|| home.display().to_string())?;
        let node = Self {
            _permits: takes_permits.then(|| Permits::take(Self::DAEMONS)),
            log: Log::open(name, &home.join("log"))?,
            client: Client { name, home, host, commands: 0.into() },
            listen: settings["peer"]["listen"].as_str().unwrap_or_default().to_owned(),
            settings: Mutex::new(settings),
            supervisor: Mutex::new(None),
            wait: Wait::up_to(timeout),
        };
        node.write_configuration(&Value::Null)?;
        Ok(node)
    }

    /// The command that runs the node. A caller may add arguments or variables before it calls [`Self::launch`].
    pub fn server(&self) -> Command {
        let mut command = self.host.daemon("dwcp");
        command.arg("server").args(self.path_arguments());
        command
    }

    /// The arguments that tell a daemon the node's configuration file and directories.
    pub fn path_arguments(&self) -> Vec<PathBuf> {
        let options = [("--config", "dwcp.yaml"), ("--state-dir", "state"), ("--runtime-dir", "run")];
        options.into_iter().flat_map(|(option, name)| [option.into(), self.home.join(name)]).collect()
    }

    /// Kills the node if it runs, and starts `command` in its place. This does not wait until the node is ready.
    pub fn launch(&self, command: &mut Command) -> Result<()> {
        self.kill();
        let supervisor = self.host.spawn(self.log.capture(command)?)?;
        *self.supervisor.lock().unwrap() = Some(supervisor);
        Ok(())
    }

    /// Kills the node if it runs, starts it with the same state and ports, and waits until it is ready.
    #[track_caller]
    pub fn restart(&self) {
        or_panic(self.launch(&mut self.server()));
        self.wait_until_ready();
    }

    /// Waits until the node accepts transfers and knows its fingerprint.
    #[track_caller]
    pub fn wait_until_ready(&self) {
        or_panic(self.try_wait_until_ready());
    }

    /// Like [`Self::wait_until_ready`], but a failure is an error.
    pub fn try_wait_until_ready(&self) -> Result<()> {
        let result = self.try_until("it is ready", || {
            // A node that refuses its configuration exits at once, so there is no need to wait for the timeout.
            if let Ok(Some(status)) = self.supervisor.lock().unwrap().as_mut()?.try_wait() {
                return Some(Err(anyhow!("{} has ended with {status}", self.name)));
            }
            (self.is_ok("/ready") && self.fingerprint().is_some()).then_some(Ok(()))
        })?;
        result.inspect_err(|_| logs::report())
    }

    /// Kills the whole node with SIGKILL. Does nothing if it is not running.
    pub fn kill(&self) {
        drop(self.supervisor.lock().unwrap().take());
    }

    /// Shuts the node down with SIGTERM, and waits for its end, which follows that of its streams and hooks. Does nothing
    /// if it is not running.
    pub fn stop(&self) -> Result<()> {
        let supervisor = self.supervisor.lock().unwrap().take();
        supervisor.map_or(Ok(()), |mut supervisor| supervisor.stop().map(drop))
    }

    /// Sends a signal to `dwcp-control` or `dwcp-dataplane`. The supervisor restarts a daemon that dies.
    #[track_caller]
    pub fn signal(&self, program: &str, signal: Signal) {
        process::signal(self.pid(program), signal);
    }

    /// The ID of the process that [`Self::launch`] has started.
    pub fn supervisor(&self) -> u32 {
        let pid = self.supervisor.lock().unwrap().as_ref().map(|supervisor| supervisor.id());
        pid.expect("the node runs")
    }

    /// Waits until control runs, and returns its process ID.
    #[track_caller]
    pub fn control(&self) -> u32 {
        self.pid("dwcp-control")
    }

    /// Waits until the dataplane runs, and returns its process ID.
    #[track_caller]
    pub fn dataplane(&self) -> u32 {
        self.pid("dwcp-dataplane")
    }

    /// The process ID of `dwcp-control` or `dwcp-dataplane`, if it runs now.
    pub fn find(&self, program: &str) -> Option<u32> {
        process::children(self.supervisor()).into_iter().find(|&pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            name.trim_end() == program && process::is_running(pid)
        })
    }

    /// Makes `other` the only peer; see [`Self::set_peers`].
    #[track_caller]
    pub fn set_peer(&self, other: &Self, address: &str) {
        or_panic(self.set_peers(&[(other, address)]));
    }

    /// Replaces the peers, and lets them read and write [`Self::incoming`]. Each comes with the address to dial, which
    /// is empty if only that peer dials.
    pub fn set_peers(&self, others: &[(&Self, &str)]) -> Result<()> {
        let mut peers = Vec::new();
        for (other, address) in others {
            let identity = other.try_until("it has an identity", || other.fingerprint())?;
            let mut peer = json!({"name": other.name, "identity": identity});
            if !address.is_empty() {
                peer["address"] = json!(address);
            }
            peers.push(peer);
        }
        fs::create_dir_all(self.incoming())?;
        let export = json!({"name": Self::EXPORT, "path": self.incoming(), "access": "read-write"});
        self.try_configure(&json!({"peers": peers, "exports": [export]}))
    }

    /// Merges settings into the configuration file, reloads it, and waits until the dataplane has applied it.
    #[track_caller]
    pub fn configure(&self, settings: &Value) {
        or_panic(self.try_configure(settings));
    }

    /// Like [`Self::configure`], but a failure is an error.
    pub fn try_configure(&self, settings: &Value) -> Result<()> {
        let before = self.try_until("it has a configuration", || self.config_generation())?;
        self.write_configuration(settings)?;
        // Unlike `dwcp config reload`, the signal adds nothing to the audit log.
        process::send(self.find("dwcp-control").context("control does not run")?, Signal::SIGHUP)?;
        self.try_until("it has applied the configuration", || {
            self.config_generation().is_some_and(|generation| generation != before)
        })
    }

    /// The configured address of the peer port.
    pub fn listen(&self) -> &str {
        &self.listen
    }

    /// The directory of [`Self::EXPORT`].
    pub fn incoming(&self) -> PathBuf {
        self.home.join(Self::EXPORT)
    }

    /// The output of the supervisor and both daemons, across restarts.
    pub fn log(&self) -> String {
        self.log.text()
    }

    /// [`crate::until`] with the node's name and timeout.
    #[track_caller]
    pub fn until<P: Poll>(&self, what: &str, poll: impl FnMut() -> P) -> P::Value {
        or_panic(self.wait.try_until(what, poll).context(self.name))
    }

    /// Like [`Self::until`], but a timeout reports the logs and is an error.
    pub fn try_until<P: Poll>(&self, what: &str, poll: impl FnMut() -> P) -> Result<P::Value> {
        self.wait.try_until(what, poll).context(self.name).inspect_err(|_| logs::report())
    }

    #[track_caller]
    fn pid(&self, program: &str) -> u32 {
        self.until(&format!("{program} runs"), || self.find(program))
    }

    fn write_configuration(&self, added: &Value) -> Result<()> {
        let mut settings = self.settings.lock().unwrap();
        setup::merge(&mut settings, added);
        let path = self.home.join("dwcp.yaml");
        // JSON is a subset of YAML.
        fs::write(&path, format!("{settings:#}\n")).with_context(|| path.display().to_string())
    }
}

impl Deref for Node {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Killing is quicker, but a killed dataplane leaves its eBPF programs pinned.
        if self.settings.lock().unwrap()["ebpf"]["enabled"] != false
            && let Err(error) = self.stop()
        {
            eprintln!("{}: {error:#}", self.name);
        }
    }
}
