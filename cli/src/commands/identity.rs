//! `dwcp identity`: the fingerprint that peers list.
use std::time::Duration;

use dwcp_api::client::Client;
use serde::Serialize;
use tokio::time::Instant;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;

#[derive(Serialize)]
struct Identity {
    schema: &'static str,
    node_id: String,
    fingerprint: String,
}

pub(super) async fn run(context: &Context) -> Result<Code, CliError> {
    let (node_id, fingerprint) = own(&context.client()?, context.timeout_or(ATTACH_TIMEOUT)).await?;
    if context.json {
        output::json(&Identity { schema: "dwcp.identity/1", node_id, fingerprint })?;
        return Ok(Code::Ok);
    }
    output::result(&format!("{}\n", output::plain(&fingerprint)))?;
    if output::stdout_is_terminal() {
        let (name, identity) = (output::quoted(&node_id), output::plain(&fingerprint));
        context.note(&format!("at each peer: dwcp peers add {name} HOST:9000 {identity}"));
    }
    Ok(Code::Ok)
}

/// The node's name and fingerprint. Retries, because control learns the fingerprint from the dataplane after it starts.
pub(super) async fn own(client: &Client, timeout: Duration) -> Result<(String, String), CliError> {
    let until = Instant::now() + timeout;
    loop {
        let status = client.status().await?;
        match status.fingerprint {
            Some(fingerprint) => return Ok((status.node_id, fingerprint)),
            None if Instant::now() < until => tokio::time::sleep(PAUSE).await,
            None => {
                return Err(CliError::new(Code::Refused, "the daemon does not know its identity yet")
                    .with_hint("the dataplane generates it at its first start: see `dwcp status`"));
            }
        }
    }
}

/// How long to wait for the dataplane to connect.
pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);
