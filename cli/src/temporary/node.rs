//! The two daemons of one temporary node, and their configuration. They are never restarted after a failure, and the
//! kernel kills them if this process dies.
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use dwcp_sys::identity::{Fingerprint, Identity};
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::net::UnixDatagram;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::directory::Directory;
use super::message::{Peer, Route};
use super::paths::NamedPaths;
use crate::context::Context;
use crate::exit::CliError;
use crate::server::locate;

pub(super) struct Node {
    pub(super) fingerprint: Fingerprint,
    pub(super) paths: NamedPaths,
    listener: Option<TcpListener>,
    dataplane: Option<Child>,
    control: Option<Child>,
    /// Receives the daemons' sd_notify(3) messages.
    notifications: UnixDatagram,
    directory: Directory,
}

impl Node {
    /// Creates the identity and starts the dataplane, which waits for control.
    pub(super) fn prepare(paths: NamedPaths, listener: Option<TcpListener>) -> Result<Self, CliError> {
        let directory = Directory::create()?;
        let identity = Identity::create_temporary(&directory.state()).map_err(cannot_start)?;
        let notifications = UnixDatagram::bind(directory.join(NOTIFY_SOCKET)).map_err(cannot_start)?;
        let fingerprint = identity.fingerprint();
        let mut node =
            Self { fingerprint, paths, listener, dataplane: None, control: None, notifications, directory };
        node.spawn_dataplane()?;
        Ok(node)
    }

    /// The path of control's socket.
    pub(super) fn socket(&self) -> PathBuf {
        self.directory.join(RUNTIME).join("control.sock")
    }

    /// Starts control, and returns when the node accepts transfers. A running node is restarted.
    pub(super) async fn start(&mut self, context: &Context, peer: &Peer) -> Result<(), CliError> {
        if self.control.is_some() {
            self.stop().await;
            while self.notifications.try_recv(&mut [0]).is_ok() {}
            self.spawn_dataplane()?;
        }
        let config = self.directory.join("node.yaml");
        fs::write(&config, configuration(peer)).map_err(cannot_start)?;
        self.wait_for(&["READY=1"]).await?;
        let mut command = self.command(CONTROL)?;
        self.control = Some(command.arg("--config").arg(config).spawn().map_err(cannot_start)?);
        self.wait_for(&["READY=1", "STATUS=configured"]).await?;
        // Control records the attachment shortly after it has sent the configuration.
        let client = context.with_socket(self.socket()).client()?;
        let is_ready = async {
            while !client.ready().await?.ready {
                tokio::time::sleep(READY_INTERVAL).await;
            }
            Ok(())
        };
        timeout(START_TIMEOUT, is_ready).await.unwrap_or_else(|_| Err(too_slow()))
    }

    /// Completes when a daemon exits.
    pub(super) async fn failure(&mut self) -> CliError {
        let (name, status) = first_exit(&mut self.dataplane, &mut self.control).await;
        self.explain(name, &status)
    }

    /// Stops both daemons. The dataplane exits when control does, after removing the files that cannot be resumed.
    pub(super) async fn stop(&mut self) {
        let has_control = self.control.is_some();
        // A process that cannot be killed or waited for has exited already, or is stuck in the kernel.
        if let Some(mut control) = self.control.take() {
            drop(timeout(STOP_TIMEOUT, control.kill()).await);
        }
        if let Some(mut dataplane) = self.dataplane.take() {
            if has_control {
                drop(timeout(STOP_TIMEOUT, dataplane.wait()).await);
            }
            drop(timeout(STOP_TIMEOUT, dataplane.kill()).await);
        }
    }

    fn spawn_dataplane(&mut self) -> Result<(), CliError> {
        let mut command = self.command(DATAPLANE)?;
        let read_flag = if self.paths.removes_sources { "--write" } else { "--read" };
        for (flag, paths) in [(read_flag, &self.paths.read), ("--write", &self.paths.write)] {
            command.args(paths.iter().flat_map(|path| [OsStr::new(flag), path.as_path().as_os_str()]));
        }
        if let Some(listener) = &self.listener {
            command.stdin(OwnedFd::from(listener.try_clone().map_err(cannot_start)?));
        }
        self.dataplane = Some(command.spawn().map_err(cannot_start)?);
        Ok(())
    }

    fn command(&self, name: &str) -> Result<Command, CliError> {
        let mut command =
            Command::new(locate::program(name, &std::env::current_exe().map_err(cannot_start)?)?);
        command.arg("--temporary").arg("--state-dir").arg(self.directory.state());
        command.arg("--runtime-dir").arg(self.directory.join(RUNTIME));
        let is_foreign =
            |name: &OsStr| FOREIGN_VARIABLES.iter().any(|prefix| name.as_bytes().starts_with(prefix));
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_foreign(name)) {
            command.env_remove(name);
        }
        command.env("NOTIFY_SOCKET", self.directory.join(NOTIFY_SOCKET));
        if let Some(level) = std::env::var_os(LOG_LEVEL) {
            command.env(LOG_LEVEL, level).stdout(io::stderr());
        } else {
            let log = File::options().append(true).create(true).open(self.directory.join(LOG));
            let log = log.map_err(cannot_start)?;
            command.env(LOG_LEVEL, "error").stdout(log.try_clone().map_err(cannot_start)?).stderr(log);
        }
        command.stdin(Stdio::null()).current_dir("/").kill_on_drop(true);
        dwcp_sys::process::end_with_this_thread(command.as_std_mut(), Signal::SIGKILL);
        Ok(command)
    }

    /// Waits for these notifications, in any order.
    async fn wait_for(&mut self, states: &[&str]) -> Result<(), CliError> {
        let (mut missing, mut buffer) = (states.to_vec(), [0; 256]);
        while !missing.is_empty() {
            tokio::select! {
                length = self.notifications.recv(&mut buffer) => {
                    let state = buffer[..length.map_err(cannot_start)?].trim_ascii();
                    missing.retain(|wanted| wanted.as_bytes() != state);
                }
                (name, status) = first_exit(&mut self.dataplane, &mut self.control) => {
                    return Err(self.explain(name, &status));
                }
                () = tokio::time::sleep(START_TIMEOUT) => return Err(too_slow()),
            }
        }
        Ok(())
    }

    /// Describes a daemon's exit, with the first error that the node logged.
    fn explain(&self, name: &str, status: &str) -> CliError {
        let log = fs::read_to_string(self.directory.join(LOG)).unwrap_or_default();
        let describe = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
            Ok(entry) => {
                let texts = ["message", "error"].map(|key| entry[key].as_str());
                texts.into_iter().flatten().map(|text| format!(": {text}")).collect()
            }
            Err(_) => format!(": {line}"),
        };
        let cause: String = log.lines().next().map(describe).unwrap_or_default();
        CliError::general(format!("{name} ended ({status}){cause}"))
    }
}

async fn first_exit(dataplane: &mut Option<Child>, control: &mut Option<Child>) -> (&'static str, String) {
    let exit = async |child: &mut Option<Child>| match child {
        Some(child) => child.wait().await.map_or_else(|error| error.to_string(), |status| status.to_string()),
        None => std::future::pending().await,
    };
    tokio::select! {
        // If both have exited, the dataplane only followed control.
        biased;
        status = exit(control) => (CONTROL, status),
        status = exit(dataplane) => (DATAPLANE, status),
    }
}

/// Control's configuration. It is written as JSON, which is a subset of YAML.
fn configuration(peer: &Peer) -> String {
    let mut entry = json!({"name": peer.name, "identity": peer.fingerprint});
    if let Some(address) = peer.address {
        entry["address"] = address.to_string().into();
        // The first lane for jobs is then dialled while the ping verifies the route.
        entry["stay_connected"] = true.into();
    }
    let mut config = json!({
        "peers": [entry],
        "ebpf": {"enabled": false},
        "compression": {"baseline_store_size": 0, "enable_dictionary": false},
        "state": {"keep_transfers": "10m", "keep_performance": "10m", "keep_allocations": "10m"},
    });
    match peer.route {
        Route::Direct => {}
        // The handshake is still authenticated, and only root can read or alter loopback traffic.
        Route::SameHost => {
            config["security"] = json!({"enable_tls": false});
            config["compression"]["enabled"] = false.into();
        }
        Route::InsideSsh => config["transport"] = json!({"min_streams": 1, "max_streams": 1}),
    }
    config.to_string()
}

fn cannot_start(error: impl std::fmt::Display) -> CliError {
    CliError::general(format!("cannot start: {error}"))
}

fn too_slow() -> CliError {
    cannot_start(format!("the daemons are not ready after {} s", START_TIMEOUT.as_secs()))
}

const DATAPLANE: &str = "dwcp-dataplane";
const CONTROL: &str = "dwcp-control";
const RUNTIME: &str = "run";
const NOTIFY_SOCKET: &str = "notify.sock";
const LOG: &str = "log";
/// If it is set, the daemons log to standard error.
const LOG_LEVEL: &str = "DWCP_LOG_LEVEL";
/// Prefixes of the variables that configure the host's own node, or that a service manager set for the caller.
const FOREIGN_VARIABLES: [&[u8]; 6] =
    [b"DWCP_", b"FEATURE_FLAG_", b"LISTEN_", b"WATCHDOG_", b"LOGS_DIRECTORY", b"JOURNAL_STREAM"];
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
const READY_INTERVAL: Duration = Duration::from_millis(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_has_a_valid_configuration() {
        for route in [Route::SameHost, Route::Direct, Route::InsideSsh] {
            let (fingerprint, address) = (Fingerprint([1; 32]).to_string(), "[::1]:9".parse().ok());
            let text = configuration(&Peer { name: "10.0.0.1".into(), fingerprint, address, route });
            let config = dwcp_config::parse(&text, "node.yaml").unwrap();
            assert_eq!(config.security.enable_tls, route != Route::SameHost);
            assert_eq!((config.peers.len(), config.compression.baseline_store_size.0), (1, 0));
        }
    }
}
