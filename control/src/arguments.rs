//! Command-line arguments, and the paths and addresses derived from them.
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Parser, ValueEnum};
use dwcp_config::Config;
use dwcp_sys::identity::STATE_DIRECTORY;
use dwcp_sys::state_dir::{self, RUNTIME_MODE, STATE_MODE};

/// The DWCP control daemon: serves the HTTP API, manages transfers and monitors health
#[derive(Debug, Parser)]
#[command(version = dwcp_version::WITH_COMMIT, about)]
pub(crate) struct Arguments {
    /// Configuration file [default: $DWCP_CONFIG, else the first in /etc/dwcp]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Directory of the state database
    #[arg(long, value_name = "DIR", env = "DWCP_STATE_DIR", default_value = STATE_DIRECTORY)]
    pub(crate) state_dir: PathBuf,
    /// Directory for sockets [default: $RUNTIME_DIRECTORY, else /run/dwcp, else /var/lib/dwcp/run]
    #[arg(long, value_name = "DIR", env = "DWCP_RUNTIME_DIR")]
    pub(crate) runtime_dir: Option<PathBuf>,
    /// Unix socket of the HTTP API [default: api.socket, else control.sock in the runtime directory]
    #[arg(long, value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,
    /// Socket of the dataplane [default: dataplane.sock in the runtime directory]
    #[arg(long, value_name = "PATH")]
    pub(crate) dataplane_socket: Option<PathBuf>,
    /// HTTP listen address; overrides api.listen
    #[arg(long, value_name = "ADDR:PORT", overrides_with = "listen")]
    pub(crate) listen: Option<std::net::SocketAddr>,
    /// HTTPS listen address; overrides api.tls_listen
    #[arg(long, value_name = "ADDR:PORT", overrides_with = "tls_listen")]
    pub(crate) tls_listen: Option<std::net::SocketAddr>,
    /// Validate the configuration, print all errors and exit (status 78 if it is invalid)
    #[arg(long)]
    pub(crate) validate: bool,
    /// Read the seeds and the owner key from standard input, and form their cluster; used by `dwcp server`
    #[arg(long, hide = true)]
    pub(crate) bootstrap: bool,
    /// Verify or restore a backup from standard input and exit; used by `dwcp`
    #[arg(long, value_enum, hide = true)]
    pub(crate) backup: Option<BackupCommand>,
    /// Convert the state database for a return to version 0.6.0, whose schema is 22, and exit
    #[arg(long, value_name = "SCHEMA", conflicts_with_all = ["validate", "backup"])]
    pub(crate) downgrade: Option<usize>,
}

/// What to do with a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum BackupCommand {
    /// Verify the backup and describe its contents
    Verify,
    /// Verify the backup and restore it at the next start
    Restore,
}

/// Every path and address that this process uses.
pub(crate) struct Locations {
    pub(crate) store: PathBuf,
    /// Marker file that exists while the node is draining.
    pub(crate) drain_mark: PathBuf,
    pub(crate) socket: PathBuf,
    /// The default socket. It is set if `socket` comes from `api.socket`, as a fallback in case that path is unusable.
    pub(crate) fallback_socket: Option<PathBuf>,
    pub(crate) dataplane_socket: PathBuf,
    /// The socket through which the service manager announces a stop.
    pub(crate) stop_socket: PathBuf,
    pub(crate) listen: std::net::SocketAddr,
    pub(crate) tls_listen: std::net::SocketAddr,
}

impl Locations {
    /// Resolves the paths and creates their directories.
    pub(crate) fn new(arguments: &Arguments, config: &Config) -> anyhow::Result<Self> {
        create_directory(&arguments.state_dir, STATE_MODE)?;
        let runtime_dir = runtime_dir(arguments.runtime_dir.as_deref())?;
        let from_config = Some(&config.api.socket).filter(|path| !path.as_os_str().is_empty()).cloned();
        let stop_socket = runtime_dir.join("stop.sock");
        let is_reserved = |path: &PathBuf| {
            *path == stop_socket || DATAPLANE_SOCKETS.iter().any(|name| *path == runtime_dir.join(name))
        };
        if from_config.as_ref().is_some_and(is_reserved) {
            tracing::error!(component = "http", "api.socket is ignored because the node uses that path");
        }
        let from_config = from_config.filter(|path| !is_reserved(path));
        let default_socket = runtime_dir.join("control.sock");
        let fallback_socket =
            (arguments.socket.is_none() && from_config.is_some()).then(|| default_socket.clone());
        let socket = arguments.socket.clone().or(from_config).unwrap_or(default_socket);
        let dataplane_socket =
            arguments.dataplane_socket.clone().unwrap_or_else(|| runtime_dir.join("dataplane.sock"));
        let listen = arguments.listen.unwrap_or(config.api.listen);
        let tls_listen = arguments.tls_listen.unwrap_or(config.api.tls_listen);
        Ok(Self {
            store: arguments.state_dir.join(STORE_NAME),
            drain_mark: runtime_dir.join("draining"),
            socket,
            fallback_socket,
            dataplane_socket,
            stop_socket,
            listen,
            tls_listen,
        })
    }
}

fn runtime_dir(requested: Option<&Path>) -> anyhow::Result<PathBuf> {
    if let Some(directory) = requested {
        create_directory(directory, RUNTIME_MODE)?;
        return Ok(directory.to_owned());
    }
    if let Some(directories) = std::env::var_os("RUNTIME_DIRECTORY")
        && let Some(first) = std::env::split_paths(&directories).next()
    {
        return Ok(first);
    }
    let mut last = None;
    for directory in ["/run/dwcp", "/var/lib/dwcp/run"].map(PathBuf::from) {
        match create_directory(&directory, RUNTIME_MODE) {
            Ok(()) => return Ok(directory),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| anyhow::anyhow!("no runtime directory")).context("specify --runtime-dir DIR"))
}

fn create_directory(directory: &Path, mode: u32) -> anyhow::Result<()> {
    let shown = directory.display();
    if let Some(warning) = state_dir::make(directory, mode).with_context(|| format!("cannot use {shown}"))? {
        tracing::warn!(component = "control", directory = %shown, "{warning}");
    }
    Ok(())
}

/// The sockets in the runtime directory that the dataplane uses.
const DATAPLANE_SOCKETS: [&str; 4] = [
    "dataplane.sock",
    dwcp_abi::ipc::STREAM_SOCKET,
    dwcp_abi::ipc::PATHS_SOCKET,
    dwcp_abi::wire::PAIRING_SOCKET,
];
/// The job store, in the state directory.
pub(crate) const STORE_NAME: &str = "control.db";
