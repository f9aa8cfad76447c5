//! A dedicated sshd at the second end of a link. One key serves as the host's and as the user's.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_testkit::{Process, process, try_until};
use dwcp_wan::Namespace;

use crate::emulated_link::{EmulatedLink, await_listener, start};
use crate::scratch::Scratch;

/// A running server, which is killed on drop.
pub struct SshServer {
    key: PathBuf,
    process: Process,
}

impl SshServer {
    /// The server's TCP port.
    pub const PORT: u16 = 5_203;

    /// Starts the server. Returns `None` if sshd is not installed.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn start(wan: &EmulatedLink, scratch: &Scratch) -> Result<Option<Self>> {
        Self::start_at(wan.second(), scratch)
    }

    /// As [`Self::start`], in any namespace.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn start_at(end: &Namespace, scratch: &Scratch) -> Result<Option<Self>> {
        if !Path::new(SERVER).is_file() {
            return Ok(None);
        }
        let key = scratch.fresh("ssh")?.join("key");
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
        let process = start(end, server.stderr(Stdio::null()))?;
        await_listener(end, Self::PORT)?;
        Ok(Some(Self { key, process }))
    }

    /// The private key with which a client logs in.
    #[must_use]
    pub fn key(&self) -> &Path {
        &self.key
    }

    /// Waits until all sessions have ended, and returns the CPU time of all so far.
    ///
    /// # Errors
    /// Fails if a session does not end.
    pub fn sessions_cpu(&self) -> Result<Duration> {
        let pid = self.process.id();
        try_until("the ssh sessions have ended", || process::children(pid).is_empty())?;
        // `cutime` and `cstime` are fields 16 and 17, in hundredths of a second (proc_pid_stat(5)).
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let ticks = fields.skip(13).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        Ok(Duration::from_millis(10 * ticks))
    }

    /// The options with which ssh or scp logs in.
    #[must_use]
    pub fn client_options(&self) -> Vec<String> {
        let fixed =
            "-q -F/dev/null -oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null";
        let own = [format!("-oPort={}", Self::PORT), format!("-i{}", self.key.display())];
        fixed.split(' ').map(String::from).chain(own).collect()
    }
}

/// sshd re-executes itself, so it needs an absolute path.
const SERVER: &str = "/usr/sbin/sshd";
