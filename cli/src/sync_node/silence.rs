//! Applies `--timeout` to a far end that has stopped answering. Lanes take much longer to notice an outage.
use std::time::Duration;

use dwcp_sync_node::link::HEARTBEAT_INTERVAL;
use tokio::sync::watch;

use super::jobs::Activity;
use super::lanes::until;
use crate::context::Context;
use crate::exit::{CliError, Code};

/// The interval at which the far end should send heartbeats, if the usual one is too long for `--timeout`.
pub(super) fn heartbeat_ms(context: &Context) -> Option<u64> {
    let interval = context.timeout_or(Duration::MAX) / 4;
    (interval < HEARTBEAT_INTERVAL).then_some(interval.as_millis() as u64)
}

/// Completes if nothing arrives on the link for `limit`, and the transfer makes no progress either.
pub(super) async fn exceeded(
    limit: Duration,
    mut arrivals: watch::Receiver<()>,
    activity: watch::Receiver<Activity>,
) -> CliError {
    loop {
        let bytes_left = activity.borrow().bytes_left;
        tokio::select! {
            biased;
            Ok(()) = arrivals.changed() => {}
            // Direct lanes may work while the ssh connection recovers from a loss.
            () = until(&activity, |now| (now.bytes_left != bytes_left).then_some(())) => {}
            () = tokio::time::sleep(limit) => break,
        }
    }
    CliError::new(Code::SyncTimeout, format!("the far end has not answered for {limit:?}"))
        .with_hint("run the command again to resume, or raise --timeout")
}
