//! Starts servers in the network namespace of the calling thread.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Result;

use crate::{Process, free_port, try_until};

/// Starts a server, and waits until it listens.
pub fn serve(command: &mut Command, port: u16) -> Result<Process> {
    let server = Process::spawn(command.stdin(Stdio::null()))?;
    await_listener(port)?;
    Ok(server)
}

/// Waits until a TCP port is open. It does not connect, because some servers accept only one client.
pub fn await_listener(port: u16) -> Result<()> {
    let wanted = format!(":{port:04X}");
    // A line is `sl local_address rem_address st …`, and the state 0A is LISTEN.
    let listens = |line: &str| {
        let mut fields = line.split_whitespace().skip(1);
        fields.next().is_some_and(|local| local.ends_with(&wanted)) && fields.nth(1) == Some("0A")
    };
    let read = |name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
    try_until(&format!("port {port} is open"), || (read("tcp") + &read("tcp6")).lines().any(listens))
}

/// Starts a dataplane without control, with its directories in `home`. It logs only errors, unless `DWCP_LOG_LEVEL` is
/// set.
pub fn start_dataplane(program: &Path, home: &Path) -> Result<Process> {
    let mut command = Command::new(program);
    command.arg("--state-dir").arg(home.join("state")).arg("--runtime-dir").arg(home.join("run"));
    command.env("DWCP_LOG_LEVEL", std::env::var_os("DWCP_LOG_LEVEL").unwrap_or("error".into()));
    Process::spawn(command.stdout(Stdio::null()))
}

/// An rsync daemon with one writable module.
pub struct RsyncDaemon {
    /// The module's path.
    pub directory: PathBuf,
    /// The listening process, which forks for each session.
    pub process: Process,
    url: String,
}

impl RsyncDaemon {
    /// Listens on a free port of `ip`. The configuration is stored beside the directory.
    pub fn start(directory: &Path, ip: &str) -> Result<Self> {
        let port = free_port();
        let owner = if nix::unistd::getuid().is_root() { "uid = 0\ngid = 0\n" } else { "" };
        // The timeout ends a session whose client was killed.
        let global =
            format!("address = {ip}\nport = {port}\nuse chroot = no\nreverse lookup = no\ntimeout = 30\n");
        let configuration = directory.with_extension("rsyncd.conf");
        fs::write(
            &configuration,
            format!("{global}{owner}[data]\npath = {}\nread only = no\n", directory.display()),
        )?;
        let process = serve(
            Command::new("rsync").args(["--daemon", "--no-detach", "--config"]).arg(configuration),
            port,
        )?;
        Ok(Self { directory: directory.to_owned(), process, url: format!("rsync://{ip}:{port}/data/") })
    }

    /// The command `rsync -a` into a subdirectory of the module.
    pub fn client(&self, source: &Path, subdirectory: &str) -> Command {
        let mut client = Command::new("rsync");
        client.arg("-a").arg(source).arg(format!("{}{subdirectory}", self.url));
        client
    }

    /// Stops the daemon after its sessions have ended, so that getrusage(2) counts their CPU time.
    pub fn stop(mut self) -> Result<()> {
        try_until("rsync's sessions have ended", || crate::process::children(self.process.id()).is_empty())?;
        self.process.stop().map(drop)
    }
}
