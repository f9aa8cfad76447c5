//! scp across a link, with a dedicated server and key. sshd is not installed with the other reference tools, because
//! its package starts a publicly reachable server.
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::{EmulatedLink, Running, SECOND, await_listener, start};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;

use crate::reference_tools::transfer;
use crate::row::Outcome;

/// Copies a file or tree completely.
pub(crate) fn scp(
    wan: &EmulatedLink,
    scratch: &Scratch,
    source: &Path,
    bytes: u64,
) -> Result<Option<Outcome>> {
    if !installed("scp") || !Path::new(SERVER).is_file() {
        return Ok(None);
    }
    let key = scratch.fresh("ssh")?.join("key");
    let mut keygen = Command::new("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key);
    ensure!(keygen.status()?.success(), "ssh-keygen failed");
    let _server = server(wan, &key)?;
    let to = scratch.fresh("to")?;
    let mut client = Command::new("scp");
    client.args(["-q", "-r", "-B", "-F", "/dev/null", "-P", &PORT.to_string(), "-i"]).arg(&key);
    client.args(["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]);
    client.arg(source).arg(format!("root@{SECOND}:{}/", to.display()));
    transfer(wan, wan.first(), &mut client, source, bytes, &to).map(Some)
}

/// The same key serves as the host key and the authorised client key.
fn server(wan: &EmulatedLink, key: &Path) -> Result<Running> {
    // The system's sshd service would normally create this.
    fs::create_dir_all("/run/sshd")?;
    let mut server = Command::new(SERVER);
    server.args(["-D", "-f", "/dev/null", "-p", &PORT.to_string(), "-h"]).arg(key);
    server.arg("-o").arg(format!("AuthorizedKeysFile={}.pub", key.display()));
    server.args(["-o", "StrictModes=no", "-o", "PidFile=none", "-o", "Subsystem=sftp internal-sftp"]);
    // Let a session whose client was killed time out.
    server.args(["-o", "ClientAliveInterval=10"]);
    let server = start(wan.second(), server.stderr(Stdio::null()))?;
    await_listener(wan.second(), PORT)?;
    Ok(server)
}

const PORT: u16 = 5_203;
/// sshd re-executes itself, so it needs an absolute path.
const SERVER: &str = "/usr/sbin/sshd";
