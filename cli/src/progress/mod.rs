//! Follows a transfer until it finishes, for `send`, `fetch` and `transfers follow`. A transfer that the daemon owns
//! survives Ctrl-C, SIGTERM and a lost connection.
pub(crate) mod changes;
mod display;
mod loss_check;
mod summary;

use std::time::Duration;

use dwcp_api::client::{Client, ClientError, Reports, TransferEvent};
use dwcp_api::{
    DeadlineState, Problem, SafeguardedRequest, Transfer, TransferFailure, TransferId, TransferState,
};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::arguments::Following;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::signals::Interrupts;
use crate::units;
pub(crate) use display::{Display, share, time_left, waits_for};
pub(crate) use loss_check::LossCheck;
use summary::summary;
pub(crate) use summary::{has_rate, resumed_reason};

/// The process that a transfer's lifetime depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The daemon, whether or not a client follows the transfer.
    Daemon,
    /// This command, which reads or writes the data.
    Command,
}

/// One item of the report stream. `Ok(None)` means that the connection was lost and is being retried. An error ends the
/// stream.
pub(crate) type Report = Result<Option<TransferEvent>, ClientError>;

/// Follows `id` and prints its outcome.
pub(crate) async fn run(
    context: &Context,
    client: Client,
    id: TransferId,
    following: Following,
    owner: Owner,
) -> Result<Code, CliError> {
    let source = client.reports(id, context.return_timeout());
    let reports = reports(match owner {
        Owner::Command => source.tolerating_initial_outage(),
        // The user has named the transfer, which may not exist.
        Owner::Daemon => source,
    });
    Follower::new(context, client, id, following, owner)?.run(reports).await
}

/// Like [`run`] for a new transfer of the daemon. If it is a dry run with a deadline, `quoted` is its request, and the
/// outcome includes the verdict.
pub(crate) async fn run_with_quote(
    context: &Context,
    id: TransferId,
    following: Following,
    quoted: Option<SafeguardedRequest>,
) -> Result<Code, CliError> {
    let client = context.client()?;
    let reports = reports(client.reports(id, context.return_timeout()).tolerating_initial_outage());
    Follower { quoted, is_known: true, ..Follower::new(context, client, id, following, Owner::Daemon)? }
        .run(reports)
        .await
}

/// Delivers reports until the transfer finishes or an error occurs. A separate task reads them, so that the consumer's
/// `select!` does not restart their timeouts.
pub(crate) fn reports(mut reports: Reports) -> mpsc::Receiver<Report> {
    let (sender, receiver) = mpsc::channel(REPORTS_MAX);
    tokio::spawn(async move {
        loop {
            let report = reports.next().await;
            let is_last = matches!(report, Ok(Some(TransferEvent::Finished(_))) | Err(_));
            if sender.send(report).await.is_err() || is_last {
                return;
            }
        }
    });
    receiver
}

struct Follower<'a> {
    context: &'a Context,
    client: Client,
    id: TransferId,
    following: Following,
    owner: Owner,
    interrupts: Interrupts,
    display: Display,
    /// The exit code to use if an interrupt cancelled the transfer.
    cancelled: Option<Code>,
    quoted: Option<SafeguardedRequest>,
    /// This command has created the transfer, or has had a report on it.
    is_known: bool,
}

impl<'a> Follower<'a> {
    fn new(
        context: &'a Context,
        client: Client,
        id: TransferId,
        following: Following,
        owner: Owner,
    ) -> Result<Self, CliError> {
        let interrupts = Interrupts::new()?;
        let display = Display::new(context, following.progress);
        Ok(Self {
            context,
            client,
            id,
            following,
            owner,
            interrupts,
            display,
            cancelled: None,
            quoted: None,
            is_known: owner == Owner::Command,
        })
    }

    /// Gives a dry run the verdict on the bytes that it would send.
    async fn add_verdict(&mut self, transfer: &mut Transfer) -> Result<(), CliError> {
        let has_result = matches!(transfer.state, TransferState::Done | TransferState::Partial);
        if let Some(mut request) = self.quoted.take()
            && has_result
        {
            request.expected_bytes = transfer.changes.as_ref().map(|changes| changes.bytes);
            let client = self.context.client_with_timeout(QUOTE_TIMEOUT)?;
            transfer.deadline = Some(client.quote_transfer(&request).await?.deadline);
        }
        Ok(())
    }

    async fn run(mut self, mut reports: mpsc::Receiver<Report>) -> Result<Code, CliError> {
        let mut ticks = tokio::time::interval(LINE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut loss_check = LossCheck::default();
        loop {
            tokio::select! {
                report = reports.recv() => match report {
                    Some(Ok(Some(TransferEvent::Progress(transfer)))) => {
                        self.is_known = true;
                        self.display.progress(&transfer).map_err(|failure| self.unread(failure))?;
                        loss_check.handle_progress(self.context, &self.display, &transfer).await;
                    }
                    Some(Ok(Some(TransferEvent::Finished(mut transfer)))) => {
                        self.add_verdict(&mut transfer).await?;
                        return self.finish(&transfer);
                    }
                    Some(Ok(None)) => self.display.away(self.context, AWAY),
                    Some(Err(error)) => return Err(self.give_up(error)),
                    None => return Err(CliError::general("following ended without a report")),
                },
                code = self.interrupts.next() => {
                    if let Some(code) = self.interrupt(code).await? {
                        return Ok(code);
                    }
                }
                _ = ticks.tick() => self.display.tick(),
            }
        }
    }

    /// Handles an interrupt. The first one exits the command; with --cancel-on-interrupt, it cancels the transfer
    /// instead and keeps following it. A second interrupt always exits.
    async fn interrupt(&mut self, mut code: Code) -> Result<Option<Code>, CliError> {
        let id = self.id;
        if self.following.cancel_on_interrupt && self.cancelled.is_none() {
            self.cancelled = Some(code);
            self.display.note(
                self.context,
                &format!("cancelling transfer {id}; press Ctrl-C again to exit immediately"),
            );
            tokio::select! {
                cancelled = self.client.cancel_transfer(id) => return match cancelled {
                    Ok(_) => Ok(None),
                    // The transfer has just finished, and its final report will follow.
                    Err(ClientError::Refused(problem)) if problem.kind == Problem::FINISHED => Ok(None),
                    Err(error) => Err(self.give_up(error)),
                },
                again = self.interrupts.next() => code = again,
            }
        }
        self.display.clear();
        self.context.note(&match self.owner {
            Owner::Daemon => format!(
                "transfer {id} continues in the daemon\n  follow it: dwcp transfers follow {id}\n  cancel it: dwcp transfers cancel {id}"
            ),
            Owner::Command => format!("transfer {id} ends with this command"),
        });
        Ok(Some(code))
    }

    /// Prints the outcome. With --json, an unsuccessful outcome is reported like any other error.
    fn finish(mut self, transfer: &Transfer) -> Result<Code, CliError> {
        let printed =
            self.display.finish(transfer).and_then(|()| match (self.display.is_json(), self.context.json) {
                (true, _) => Ok(()),
                (false, true) => output::json(transfer),
                (false, false) => self.print_end(transfer),
            });
        // A closed stdout must not change the exit code.
        printed.or_else(|failure| if failure.code == Code::Ok { Ok(()) } else { Err(failure) })?;
        let is_interrupted = match transfer.state {
            TransferState::Cancelled => true,
            // Ctrl-C also kills the process at the other end of a pipe, so a stream may fail before it is cancelled.
            TransferState::Failed => self.owner == Owner::Command,
            _ => false,
        };
        let cancelled = if is_interrupted { self.cancelled } else { None };
        let code = cancelled.unwrap_or_else(|| Code::of_transfer(transfer.state));
        if self.following.strict_deadline
            && code == Code::Ok
            && let Some(deadline) = transfer.deadline.as_ref()
        {
            let message = if self.context.json {
                format!("deadline {}", crate::deadline::describe(deadline))
            } else {
                String::new()
            };
            // Only a dry run ends as infeasible.
            if deadline.state == DeadlineState::Infeasible {
                return Err(CliError::new(Code::Refused, message));
            }
            if deadline.state == DeadlineState::Missed {
                return Err(CliError::new(Code::DeadlineMissed, message));
            }
        }
        if self.context.json && code != Code::Ok {
            let hint = format!("`dwcp transfers show {}` shows it again", transfer.id);
            return Err(CliError::new(code, describe_outcome(transfer))
                .with_hint(hint)
                .with_cause(transfer.cause.as_ref()));
        }
        Ok(code)
    }

    fn print_end(&self, transfer: &Transfer) -> Result<(), CliError> {
        for note in &transfer.notes {
            output::error(&format!("dwcp: note: {}", plain(note)));
        }
        if let Some(deadline) = transfer.deadline.as_ref().filter(|it| it.state == DeadlineState::Missed) {
            output::error(&format!("dwcp: deadline {}", crate::deadline::describe(deadline)));
        }
        if transfer.options.dry_run
            && let Some(deadline) = transfer.deadline.as_ref()
        {
            self.context.result(&format!("deadline {}\n", crate::deadline::describe(deadline)))?;
        }
        for (outcome, entry) in failures(transfer) {
            output::error(&format!("dwcp: {}: {entry}", outcome.word()));
        }
        match transfer.state {
            TransferState::Failed | TransferState::Cancelled => {
                output::error(&format!("dwcp: {}", describe_outcome(transfer)));
                // A dry run that exceeds --max-delete shows what would be deleted.
                let would_delete = transfer.changes.as_ref().is_some_and(|changes| changes.deleted > 0);
                if transfer.options.dry_run && would_delete {
                    self.context.result(&summary(transfer, self.context.verbose))?;
                }
                Ok(())
            }
            TransferState::Partial => {
                output::error(&format!("dwcp: {}", describe_outcome(transfer)));
                self.context.result(&summary(transfer, self.context.verbose))
            }
            TransferState::Queued
            | TransferState::Connecting
            | TransferState::Running
            | TransferState::Finishing
            | TransferState::Interrupted
            | TransferState::Paused
            | TransferState::Done => self.context.result(&summary(transfer, self.context.verbose)),
        }
    }

    /// Converts a lost connection or failed request to an error that says what becomes of the transfer.
    fn give_up(&mut self, error: ClientError) -> CliError {
        self.display.clear();
        let (id, failure) = (self.id, CliError::from(error));
        if !self.is_known && failure.code != Code::Unreachable {
            return failure;
        }
        let fate = match (self.owner, failure.code) {
            (Owner::Command, _) => {
                format!(
                    "transfer {id} completes only if it already has all data; see `dwcp transfers show {id}`"
                )
            }
            (Owner::Daemon, Code::Unreachable) => format!(
                "transfer {id} is stored and resumes when the daemon is back; then run `dwcp transfers follow {id}`"
            ),
            (Owner::Daemon, _) => {
                format!("transfer {id} continues; follow it with `dwcp transfers follow {id}`")
            }
        };
        failure.with_fate(&fate)
    }

    /// If stdout is closed before the outcome is known, the command must not report success.
    fn unread(&self, failure: CliError) -> CliError {
        if self.owner == Owner::Daemon {
            self.context.note(&format!("transfer {} continues in the daemon", self.id));
        }
        if failure.code == Code::Ok { CliError::new(Code::General, "") } else { failure }
    }
}

/// The error for a transfer that has ended, but whose report cannot be read.
pub(crate) fn unreported(id: TransferId, error: ClientError) -> CliError {
    CliError::from(error)
        .with_hint(format!("transfer {id} has run; `dwcp transfers show {id}` shows its result"))
}

/// A one-line description of an unsuccessful outcome.
fn describe_outcome(transfer: &Transfer) -> String {
    let (id, counts) = (transfer.id, &transfer.counts);
    if transfer.state != TransferState::Partial {
        let why = transfer.error.as_deref().map_or_else(String::new, |error| format!(": {}", plain(error)));
        return format!("transfer {id} {}{why}", transfer.state.name());
    }
    let left_out = transfer.failures.iter().filter(|failure| failure.left_out).count();
    let what = match left_out as u64 {
        0 => "failed",
        count if count == counts.failures => "left out",
        _ => "failed or left out",
    };
    format!("transfer {id} is partial: {} {what}", units::count(counts.failures, "entry", "entries"))
}

/// Why an entry did not arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryOutcome {
    /// An error occurred.
    Failed,
    /// It was skipped: its type is not sent, it vanished, or an earlier source has the same name.
    LeftOut,
    /// Unknown, because only the first entries are reported individually.
    Either,
}

impl EntryOutcome {
    fn of(failure: &TransferFailure) -> Self {
        if failure.left_out { Self::LeftOut } else { Self::Failed }
    }

    /// The label printed before the entry.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::LeftOut => "left out",
            Self::Either => "failed or left out",
        }
    }
}

/// One line per entry that did not arrive, then the number of unlisted ones. The error of a failed transfer is omitted,
/// because it is printed separately.
pub(crate) fn failures(transfer: &Transfer) -> Vec<(EntryOutcome, String)> {
    let overall =
        if transfer.state == TransferState::Failed { transfer.error.as_deref().map(plain) } else { None };
    let mut lines = Vec::new();
    for failure in &transfer.failures {
        let error = plain(&failure.error);
        let line = failure.path.as_ref().map_or_else(|| error.clone(), |path| format!("{path}: {error}"));
        if overall.as_ref() != Some(&line) {
            lines.push((EntryOutcome::of(failure), line));
        }
    }
    let unlisted = transfer.counts.failures.saturating_sub(transfer.failures.len() as u64);
    if unlisted > 0 && !lines.is_empty() {
        let all_failed = transfer.failures.iter().all(|failure| !failure.left_out);
        lines.push((
            if all_failed { EntryOutcome::Failed } else { EntryOutcome::Either },
            format!("and {unlisted} more"),
        ));
    }
    lines
}

/// Printed once each time the connection is lost.
pub(crate) const AWAY: &str = "the connection to the daemon was lost; reconnecting";
/// Queue capacity. A full queue applies backpressure to the daemon, so that a slow terminal cannot exhaust memory.
const REPORTS_MAX: usize = 16;
/// The node walks and samples the sources before it answers.
const QUOTE_TIMEOUT: Duration = Duration::from_secs(60);
const LINE_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(state: TransferState) -> Transfer {
        let transfer = serde_json::from_str(include_str!("../../tests/fixtures/transfer.json")).unwrap();
        Transfer { state, changes: None, ..transfer }
    }

    #[test]
    fn skipped_entries_are_not_called_failed() {
        let (pipe, full) = ("in/pipe: vanished while its directory was read", "in/left out: cannot write it");
        let mut transfer = ended(TransferState::Partial);
        let failure = |line: &str| {
            let (path, error) = line.split_once(": ").unwrap();
            let path = dwcp_api::PathText::new(path).ok();
            TransferFailure { path, error: error.to_owned(), left_out: line == pipe }
        };
        transfer.failures = vec![failure(pipe), failure(full)];
        transfer.counts.failures = 2;
        let lines = [(EntryOutcome::LeftOut, pipe.to_owned()), (EntryOutcome::Failed, full.to_owned())];
        assert_eq!(failures(&transfer), lines);
        assert_eq!(describe_outcome(&transfer), "transfer 7 is partial: 2 entries failed or left out");
        (transfer.failures, transfer.counts.failures) = (vec![failure(pipe)], 1);
        assert_eq!(describe_outcome(&transfer), "transfer 7 is partial: 1 entry left out");
        transfer.counts.failures = 3;
        assert_eq!(failures(&transfer)[1], (EntryOutcome::Either, "and 2 more".to_owned()));
        transfer.failures[0].left_out = false;
        assert_eq!(failures(&transfer)[1], (EntryOutcome::Failed, "and 2 more".to_owned()));
        // Printed only once, as the transfer's error.
        (transfer.state, transfer.error) = (TransferState::Failed, Some(pipe.to_owned()));
        assert!(failures(&transfer).is_empty());
    }
}
