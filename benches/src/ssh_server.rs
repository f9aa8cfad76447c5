//! A dedicated sshd at the second end of a link. One key serves as the host's and as the user's.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use dwcp_wan::Namespace;

use crate::emulated_link::{EmulatedLink, Running, await_listener, start};
use crate::scratch::Scratch;

/// A running server, which is killed on drop.
pub struct SshServer {
    key: PathBuf,
    _process: Running,
}

impl SshServer {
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
        server.args(["-D", "-f", "/dev/null", "-p", &PORT.to_string(), "-h"]).arg(&key);
        server.arg("-o").arg(format!("AuthorizedKeysFile={}.pub", key.display()));
        server.args(["-o", "StrictModes=no", "-o", "PidFile=none", "-o", "Subsystem=sftp internal-sftp"]);
        // Let a session whose client was killed time out.
        server.args(["-o", "ClientAliveInterval=10"]);
        let process = start(end, server.stderr(Stdio::null()))?;
        await_listener(end, PORT)?;
        Ok(Some(Self { key, _process: process }))
    }

    /// The options with which ssh or scp logs in.
    #[must_use]
    pub fn client_options(&self) -> Vec<String> {
        let fixed =
            "-q -F/dev/null -oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null";
        let own = [format!("-oPort={PORT}"), format!("-i{}", self.key.display())];
        fixed.split(' ').map(String::from).chain(own).collect()
    }
}

const PORT: u16 = 5_203;
/// sshd re-executes itself, so it needs an absolute path.
const SERVER: &str = "/usr/sbin/sshd";
