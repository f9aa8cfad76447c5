//! A dedicated sshd. One key serves as the host's and as the user's.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::serve;
use crate::{Need, Process, process, try_until};

/// A running server, which is killed on drop.
pub struct SshServer {
    key: PathBuf,
    process: Process,
}

impl SshServer {
    /// The server's TCP port.
    pub const PORT: u16 = 5_203;

    /// The server's program.
    pub const NEED: Need = Need::Program(SERVER);

    /// Starts the server in the network namespace of the calling thread, with its key in an empty directory.
    pub fn start(directory: &Path) -> Result<Self> {
        let key = directory.join("key");
        let mut keygen = Command::new("ssh-keygen");
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key);
        ensure!(keygen.status()?.success(), "ssh-keygen failed");
        // The system's sshd service would normally create this.
        fs::create_dir_all("/run/sshd")?;
        let mut server = Command::new(SERVER);
        server.args(["-D", "-f", "/dev/null", "-p", &Self::PORT.to_string(), "-h"]).arg(&key);
        server.arg("-o").arg(format!("AuthorizedKeysFile={}.pub", key.display()));
        server.args(["-o", "StrictModes=no", "-o", "PidFile=none", "-o", "Subsystem=sftp internal-sftp"]);
        // Let a session whose client was killed time out.
        server.args(["-o", "ClientAliveInterval=10"]);
        Ok(Self { key, process: serve(server.stderr(Stdio::null()), Self::PORT)? })
    }

    /// The private key with which a client logs in.
    pub fn key(&self) -> &Path {
        &self.key
    }

    /// Waits until all sessions have ended, and returns the CPU time of all so far.
    pub fn sessions_cpu(&self) -> Result<Duration> {
        let pid = self.process.id();
        try_until("the ssh sessions have ended", || process::children(pid).is_empty())?;
        // `cutime` and `cstime` are fields 16 and 17, in hundredths of a second (proc_pid_stat(5)).
        let ticks: Option<u64> =
            (16..=17).map(|field| process::stat_field(pid, field)?.parse::<u64>().ok()).sum();
        let ticks = ticks.context("sshd has exited")?;
        Ok(Duration::from_millis(10 * ticks))
    }

    /// The options with which ssh or scp logs in.
    pub fn client_options(&self) -> Vec<String> {
        let fixed =
            "-q -F/dev/null -oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null";
        let own = [format!("-oPort={}", Self::PORT), format!("-i{}", self.key.display())];
        fixed.split(' ').map(String::from).chain(own).collect()
    }
}

/// sshd re-executes itself, so it needs an absolute path.
const SERVER: &str = "/usr/sbin/sshd";
