//! `dwcp version`: the versions of the command and, if reachable, the daemon.
use serde::Serialize;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;

#[derive(Serialize)]
struct Version {
    schema: &'static str,
    command: &'static str,
    /// The commit that the command was built from.
    commit: &'static str,
    daemon: Option<String>,
    /// Why the daemon's version is unavailable.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

pub(super) async fn run(context: &Context) -> Result<Code, CliError> {
    let command = env!("CARGO_PKG_VERSION");
    let commit = dwcp_version::COMMIT;
    let (daemon, error) = match context.client()?.status().await {
        Ok(status) => (Some(status.build_version), None),
        Err(error) => (None, Some(error.to_string())),
    };
    if context.json {
        output::json(&Version { schema: "dwcp.version/1", command, commit, daemon, error })?;
        return Ok(Code::Ok);
    }
    let daemon_text = output::plain(&daemon.or(error).unwrap_or_default());
    output::result(&format!("dwcp {}\ndaemon: {daemon_text}\n", dwcp_version::WITH_COMMIT))?;
    Ok(Code::Ok)
}
