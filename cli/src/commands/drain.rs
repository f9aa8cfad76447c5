//! `dwcp shutdown --drain`, `dwcp drain` and `dwcp undrain`. Draining rejects new transfers and waits for active ones,
//! including those of peers. The processes keep running until the service manager stops them.
use std::time::Duration;

use dwcp_api::{ActiveTransfer, DrainStatus};
use tokio::time::Instant;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::units;

/// Starts draining and waits until it is complete.
pub(super) async fn drain(context: &Context) -> Result<Code, CliError> {
    let client = context.client()?;
    let until = Instant::now() + context.timeout_or(DRAIN_TIMEOUT);
    let mut status = client.drain().await?;
    let mut reported = String::new();
    while !status.drained {
        let left = under_way(&status);
        if reported != left {
            context.note(&format!("waiting for {left}"));
            reported = left;
        }
        if Instant::now() >= until {
            return Err(CliError::new(Code::Timeout, format!("still in progress: {reported}"))
                .with_hint("the node keeps draining: wait longer with `dwcp wait drained --timeout 1h`, or accept transfers \
                 again with `dwcp undrain`"));
        }
        tokio::time::sleep(PAUSE).await;
        status = client.drain_status().await?;
    }
    show(context, &status)?;
    context.note("drained: `systemctl stop dwcp` stops the node, `dwcp undrain` puts it back in service");
    Ok(Code::Ok)
}

/// Such as `2 transfers (7 with paris, 9 with rome), 3 tunnelled connections (with berlin or paris)`.
pub(super) fn under_way(status: &DrainStatus) -> String {
    let one = |transfer: &ActiveTransfer| format!("{} with {}", transfer.id, plain(&transfer.peer));
    let ours: Vec<String> = status.transfers.iter().map(one).collect();
    let ours = if ours.is_empty() { String::new() } else { format!(" ({})", ours.join(", ")) };
    let counts = [
        (status.under_way, "transfer", ours.as_str()),
        (status.peer_transfers, "transfer", " of peers"),
        (status.connections, "tunnelled connection", ""),
    ];
    let some = counts.into_iter().filter(|(count, ..)| *count > 0);
    let words = some.map(|(count, what, more)| units::count(count, what, &format!("{what}s")) + more);
    let counted = words.collect::<Vec<_>>().join(", ");
    if status.peers.is_empty() {
        return counted;
    }
    format!("{counted} (with {})", plain(&status.peers.join(" or ")))
}

/// Makes the node accept transfers again.
pub(super) async fn undrain(context: &Context) -> Result<Code, CliError> {
    let status = context.client()?.undrain().await?;
    show(context, &status)?;
    if status.restore_given_up {
        context.note(
            "the pending restore was cancelled: to restore the backup, drain and run `dwcp restore` again",
        );
    }
    context.note("the node accepts transfers again");
    Ok(Code::Ok)
}

fn show(context: &Context, status: &DrainStatus) -> Result<(), CliError> {
    if context.json { output::json(status) } else { Ok(()) }
}

const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(200);
