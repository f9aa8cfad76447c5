//! `--by` with `--dry-run` or `--strict-deadline`: turns the verdict on a transfer's deadline into an exit code.
use std::time::{Duration, Instant};

use dwcp_api::client::Client;
use dwcp_api::{DeadlineState, SafeguardedRequest, Transfer};

use crate::arguments::Job;
use crate::deadline;
use crate::exit::{CliError, Code};

/// Refuses options that would be ignored.
pub(super) fn check_options(job: &Job, is_dry_run: bool) -> Result<(), CliError> {
    if job.following.strict_deadline && job.by.is_none() {
        return Err(CliError::usage("--strict-deadline needs --by"));
    }
    if job.following.strict_deadline && is_dry_run && job.detach {
        return Err(CliError::usage("a dry run has its verdict only at its end; leave out --detach"));
    }
    Ok(())
}

/// Waits for the first verdict on a new transfer, and cancels the transfer if its deadline is infeasible.
pub(super) async fn cancel_if_infeasible(
    client: &Client,
    mut transfer: Transfer,
) -> Result<Transfer, CliError> {
    let start = Instant::now();
    let hint = format!("transfer {0} continues; follow it with `dwcp transfers follow {0}`", transfer.id);
    // A verdict in the response rests on earlier measurements. A later one rests on the first seconds of this transfer,
    // and must last.
    let mut refuse_at = Some(start);
    while let Some(verdict) =
        transfer.deadline.as_ref().filter(|it| !it.promised && !transfer.state.is_final())
    {
        if verdict.state != DeadlineState::Infeasible {
            refuse_at = None;
            if start.elapsed() >= VERDICT_TIMEOUT || verdict.state == DeadlineState::Missed {
                break;
            }
        } else if *refuse_at.get_or_insert_with(|| Instant::now() + CONFIRMATION) <= Instant::now() {
            client.cancel_transfer(transfer.id).await.map_err(CliError::unobserved(&hint))?;
            let message =
                format!("transfer {} is cancelled: deadline {}", transfer.id, deadline::describe(verdict));
            return Err(CliError::new(Code::Refused, message)
                .with_hint("choose a later --by, or leave out --strict-deadline"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        transfer = client.transfer(transfer.id).await.map_err(CliError::unobserved(&hint))?;
    }
    Ok(transfer)
}

/// The request whose deadline is quoted when this one has ended, if it is a dry run with a deadline.
pub(super) fn quoted(request: &SafeguardedRequest) -> Option<SafeguardedRequest> {
    (request.options.dry_run && request.deadline.is_some()).then(|| request.clone())
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONFIRMATION: Duration = Duration::from_secs(2);
/// An unmeasured path has its verdict after about five seconds.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);
