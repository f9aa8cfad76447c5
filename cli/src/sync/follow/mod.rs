//! Runs one transfer to its end. As with rsync, the transfer does not continue after the command is interrupted.
mod live;
pub(super) mod many_sources;
pub(super) mod report;

use std::time::Duration;

use dwcp_api::client::{Client, TransferEvent};
use dwcp_api::{CauseKind, SafeguardedRequest, TransferId, TransferState};
use dwcp_rsync::{Ended, Printer};
use tokio::time::Instant;

use super::route::{REQUEST_TIMEOUT, Route};
use crate::arguments::Progress;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::progress::{AWAY, Display, LossCheck};
use crate::signals::Interrupts;
use live::Tail;

/// The reason why a watch's transfers must not continue, if there is one.
pub(super) type Withdrawal = tokio::sync::watch::Sender<Option<String>>;

/// How a transfer is followed.
#[derive(Clone, Copy, Default)]
pub(super) struct Following<'a> {
    /// It prints the changes while the transfer runs.
    pub(super) printer: Option<&'a Printer>,
    pub(super) shows_progress: bool,
    /// An interrupt pauses the transfer of a configured node instead of cancelling it.
    pub(super) keeps_partial: bool,
    /// The transfer is stopped at this time, as by an interrupt.
    pub(super) stop_at: Option<Instant>,
    /// Once this has a reason, the transfer is cancelled.
    pub(super) withdrawal: Option<&'a Withdrawal>,
}

pub(super) async fn run(
    route: &Route,
    request: &SafeguardedRequest,
    mut following: Following<'_>,
) -> Result<Ended, CliError> {
    let context = route.context();
    let mut interrupts = Interrupts::new()?;
    let (id, mut reports) = route.start(request).await?;
    let mut display =
        Display::new(context, if following.shows_progress { Progress::Auto } else { Progress::None });
    let mut ticks = tokio::time::interval(TICK);
    let mut waiting_since = Some(Instant::now());
    let mut reason = None;
    let mut tail = Tail::default();
    let mut latest = None;
    let mut loss_check = LossCheck::default();
    let started = Instant::now();
    let failure = loop {
        tokio::select! {
            report = reports.recv() => match report {
                Some(Ok(Some(TransferEvent::Finished(transfer)))) => {
                    display.clear();
                    return report::with_report(*transfer, request, route.report(id)).await;
                }
                Some(Ok(Some(TransferEvent::Progress(transfer)))) => {
                    let is_moving = matches!(transfer.state, TransferState::Running | TransferState::Finishing);
                    waiting_since = (!is_moving).then(|| waiting_since.unwrap_or_else(Instant::now));
                    // Other errors of a dial may pass before the attempt ends, but this one needs the operator.
                    let needs_upgrade = transfer.cause.as_ref().is_some_and(|cause| cause.kind == CauseKind::NeedsUpgrade);
                    if (transfer.state == TransferState::Interrupted || needs_upgrade) && transfer.error != reason {
                        reason.clone_from(&transfer.error);
                        let reason = plain(reason.as_deref().unwrap_or("interrupted"));
                        context.note(&format!("dwcp: {reason}; transfer {id} will be retried"));
                    }
                    if let Err(failure) = display.progress(&transfer) {
                        break failure;
                    }
                    // A temporary node prints this note itself.
                    if !matches!(route, Route::Temporary(_)) {
                        loss_check.handle_progress(context, &display, &transfer).await;
                    }
                    latest = Some(transfer);
                }
                Some(Ok(None)) => display.away(context, AWAY),
                Some(Err(error)) => break error.into(),
                // The reports of a temporary node end early only if its session has failed.
                None if matches!(route, Route::Temporary(_)) => break route.lost().await,
                None => break CliError::general("following ended without a report"),
            },
            code = interrupts.next() => break CliError::new(code, ""),
            failure = route.lost() => break failure,
            reason = withdrawn(following.withdrawal) => {
                following.keeps_partial = false;
                break CliError::general(reason);
            }
            _ = ticks.tick() => {
                display.tick();
                if started.elapsed() > TICK / 2
                    && let Some(printer) = following.printer
                    && let Some(transfer) = latest.as_deref()
                    && !live::waits_for_end(printer, transfer, started.elapsed())
                    && let Err(failure) = tail.print(route, transfer, printer, &display).await
                {
                    break failure;
                }
                if following.stop_at.is_some_and(|at| Instant::now() >= at) {
                    break CliError::new(Code::SyncTimeout, "stopped at the time of --stop-after or --stop-at")
                        .with_hint("run the command again to resume");
                }
                let timeout = context.timeout_or(Duration::MAX);
                if waiting_since.is_some_and(|since| since.elapsed() > timeout) {
                    break CliError::new(Code::SyncTimeout, format!("the transfer has waited for more than {timeout:?}"));
                }
            }
        }
    };
    display.clear();
    // An error of the output must not hide the one that has ended the transfer.
    if let Some((printer, transfer)) = following.printer.zip(latest.as_deref())
        && !tail.has_begun()
    {
        // The end for which the changes have waited will not come, and the node may be gone.
        drop(tokio::time::timeout(TICK, tail.print(route, transfer, printer, &display)).await);
    }
    drop(following.printer.map(Printer::end_line));
    if let Route::Configured(_) = route {
        let is_cancelled = stop(&context.client_with_timeout(REQUEST_TIMEOUT)?, id, following).await;
        // The final report shows that the node has closed the files, which the caller may be about to unmount.
        let ended = async { while let Some(Ok(Some(TransferEvent::Progress(_)))) = reports.recv().await {} };
        if is_cancelled {
            tokio::select! {
                _ = tokio::time::timeout(CLOSING_MAX, ended) => {}
                _ = interrupts.next() => {}
            }
        }
    }
    Err(failure)
}

/// Completes with the reason of a withdrawal, and never if there is none.
async fn withdrawn(withdrawal: Option<&Withdrawal>) -> String {
    if let Some(withdrawal) = withdrawal
        && let Ok(reason) = withdrawal.subscribe().wait_for(Option::is_some).await
    {
        return reason.clone().unwrap_or_default();
    }
    std::future::pending().await
}

/// Pauses or cancels a transfer. Returns whether it was cancelled.
async fn stop(client: &Client, id: TransferId, following: Following<'_>) -> bool {
    let stopped = if following.keeps_partial {
        client.pause_transfer(id).await
    } else {
        client.cancel_transfer(id).await
    };
    output::error(&match &stopped {
        Ok(_) if following.keeps_partial => {
            format!("dwcp: transfer {id} is paused; `dwcp transfers resume {id}` continues it")
        }
        Ok(_) => format!("dwcp: transfer {id} is cancelled"),
        Err(error) => format!("dwcp: transfer {id} may continue: {error}"),
    });
    stopped.is_ok() && !following.keeps_partial
}

/// A cancelled transfer may also wait for its peer, which must not delay the command for long.
const CLOSING_MAX: Duration = Duration::from_secs(4);
const TICK: Duration = Duration::from_secs(1);
