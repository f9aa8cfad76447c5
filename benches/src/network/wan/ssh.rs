//! scp across a link.
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use dwcp_benches::emulated_link::{EmulatedLink, SECOND};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::ssh_server::SshServer;

use crate::reference_tools::transfer;
use crate::row::Outcome;

/// Copies a file or tree completely.
pub(crate) fn scp(
    wan: &EmulatedLink,
    scratch: &Scratch,
    source: &Path,
    bytes: u64,
) -> Result<Option<Outcome>> {
    let Some(server) = SshServer::start(wan, scratch)?.filter(|_| installed("scp")) else { return Ok(None) };
    let to = scratch.fresh("to")?;
    let mut client = Command::new("scp");
    client.arg("-r").args(server.client_options());
    client.arg(source).arg(format!("root@{SECOND}:{}/", to.display()));
    transfer(wan, wan.first(), &mut client, source, bytes, &to).map(Some)
}
