//! Follows a transfer to its end. `send`, `fetch` and `transfers follow` use it. Neither Ctrl-C, SIGTERM nor a lost
//! connection ends a transfer that the daemon keeps.
pub(crate) mod changes;
mod display;

use std::time::Duration;

use dwcp_api::client::{Client, ClientError, TransferEvent};
use dwcp_api::{Direction, Problem, Transfer, TransferFailure, TransferId, TransferState};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::arguments::Following;
use crate::context::Context;
use crate::exit::{Code, Failure};
use crate::interrupts::Interrupts;
use crate::output::{self, plain};
use crate::units;
use display::Display;
pub(crate) use display::waits_for;

/// Who keeps a transfer going.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeper {
    /// The daemon, whoever follows it.
    Daemon,
    /// This command, which is one of its ends.
    Command,
}

/// A report, nothing where the daemon went away and is looked for, or why there are no more.
type Report = Result<Option<TransferEvent>, ClientError>;

/// Follows `id` and prints how it ended.
pub(crate) async fn run(
    context: &Context,
    client: Client,
    id: TransferId,
    following: Following,
    keeper: Keeper,
) -> Result<Code, Failure> {
    let interrupts = Interrupts::new()?;
    let reports = reports(&client, id, context.return_timeout());
    let display = Display::new(context, following.progress);
    let cancelled = None;
    Follower { context, client, id, following, keeper, interrupts, display, cancelled }.run(reports).await
}

/// Reports until the end or a failure. They come from a task of its own, so that no pause of the reader starts its
/// waits anew.
fn reports(client: &Client, id: TransferId, return_timeout: Duration) -> mpsc::Receiver<Report> {
    let (sender, receiver) = mpsc::channel(REPORTS_MAX);
    let mut reports = client.reports(id, return_timeout);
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
    keeper: Keeper,
    interrupts: Interrupts,
    display: Display,
    /// What to leave with where it was asked to cancel the transfer.
    cancelled: Option<Code>,
}

impl Follower<'_> {
    async fn run(mut self, mut reports: mpsc::Receiver<Report>) -> Result<Code, Failure> {
        let mut ticks = tokio::time::interval(LINE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                report = reports.recv() => match report {
                    Some(Ok(Some(TransferEvent::Progress(transfer)))) => self.display.progress(&transfer).map_err(unread)?,
                    Some(Ok(Some(TransferEvent::Finished(transfer)))) => return self.finish(&transfer),
                    Some(Ok(None)) => self.display.away(self.context, AWAY),
                    Some(Err(error)) => return Err(self.give_up(error)),
                    None => return Err(Failure::general("following ended without a report")),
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

    /// The first interrupt leaves, or cancels and goes on following where that was asked for; the second leaves.
    async fn interrupt(&mut self, mut code: Code) -> Result<Option<Code>, Failure> {
        let id = self.id;
        if self.following.cancel_on_interrupt && self.cancelled.is_none() {
            self.cancelled = Some(code);
            self.display
                .note(self.context, &format!("cancelling transfer {id}; Ctrl-C again leaves at once"));
            tokio::select! {
                cancelled = self.client.cancel_transfer(id) => return match cancelled {
                    Ok(_) => Ok(None),
                    // It has just ended: that is reported.
                    Err(ClientError::Refused(problem)) if problem.kind == Problem::FINISHED => Ok(None),
                    Err(error) => Err(self.give_up(error)),
                },
                again = self.interrupts.next() => code = again,
            }
        }
        self.display.clear();
        self.context.note(&match self.keeper {
            Keeper::Daemon => format!(
                "transfer {id} goes on in the daemon\n  follow it: dwcp transfers follow {id}\n  cancel it: dwcp transfers cancel {id}"
            ),
            Keeper::Command => format!("transfer {id} ends with this command"),
        });
        Ok(Some(code))
    }

    /// Where results are JSON, an end that is no success is an error like any other.
    fn finish(mut self, transfer: &Transfer) -> Result<Code, Failure> {
        let told =
            self.display.finish(transfer).and_then(|()| match (self.display.is_json(), self.context.json) {
                (true, _) => Ok(()),
                (false, true) => output::json(transfer),
                (false, false) => self.print_end(transfer),
            });
        // How it ended does not depend on who reads it.
        told.or_else(|failure| if failure.code == Code::Ok { Ok(()) } else { Err(failure) })?;
        let is_interrupted = match transfer.state {
            TransferState::Cancelled => true,
            // Ctrl-C also ends the program at the other end of a pipe: a stream may fail for that before it is cancelled.
            TransferState::Failed => self.keeper == Keeper::Command,
            _ => false,
        };
        let cancelled = self.cancelled.filter(|_| is_interrupted);
        let code = cancelled.unwrap_or_else(|| Code::of_transfer(transfer.state));
        if self.context.json && code != Code::Ok {
            let hint = format!("`dwcp transfers show {}` shows it again", transfer.id);
            return Err(Failure::new(code, how_it_ended(transfer)).with_hint(hint));
        }
        Ok(code)
    }

    fn print_end(&self, transfer: &Transfer) -> Result<(), Failure> {
        for note in &transfer.notes {
            output::error(&format!("dwcp: note: {}", plain(note)));
        }
        for (fate, entry) in failures(transfer) {
            output::error(&format!("dwcp: {}: {entry}", fate.word()));
        }
        match transfer.state {
            TransferState::Failed | TransferState::Cancelled => {
                output::error(&format!("dwcp: {}", how_it_ended(transfer)));
                // A dry run that exceeds --max-delete shows what would be deleted.
                let would_delete = transfer.changes.as_ref().is_some_and(|changes| changes.deleted > 0);
                if transfer.options.dry_run && would_delete {
                    self.context.result(&summary(transfer, self.context.verbose))?;
                }
                Ok(())
            }
            TransferState::Partial => {
                output::error(&format!("dwcp: {}", how_it_ended(transfer)));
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

    /// Without reports or an answer: says the way back to a transfer that goes on.
    fn give_up(&mut self, error: ClientError) -> Failure {
        self.display.clear();
        let failure = Failure::from(error);
        if failure.code != Code::Unreachable || self.keeper == Keeper::Command {
            return failure;
        }
        let id = self.id;
        failure.with_hint(format!(
            "transfer {id} is kept by the daemon and goes on with it: `dwcp transfers follow {id}` when it is back"
        ))
    }
}

/// Nobody reads on, and the end is not known: that is no success.
fn unread(failure: Failure) -> Failure {
    if failure.code == Code::Ok { Failure::new(Code::General, "") } else { failure }
}

/// An end that is no success, in a line.
fn how_it_ended(transfer: &Transfer) -> String {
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

/// What became of an entry that did not arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Something is wrong with it.
    Failed,
    /// It is of a kind that is not sent, or gone, or came from an earlier source.
    LeftOut,
    /// One or the other: only the first entries are told one by one.
    Either,
}

impl Fate {
    fn of(failure: &TransferFailure) -> Self {
        if failure.left_out { Self::LeftOut } else { Self::Failed }
    }

    /// In front of the entry.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::LeftOut => "left out",
            Self::Either => "failed or left out",
        }
    }
}

/// One line per entry that did not arrive, the last one saying how many more there are. Why a whole transfer failed is
/// not among them: that is said anyway.
pub(crate) fn failures(transfer: &Transfer) -> Vec<(Fate, String)> {
    let said = transfer.error.as_deref().filter(|_| transfer.state == TransferState::Failed).map(plain);
    let mut lines = Vec::new();
    for failure in &transfer.failures {
        let error = plain(&failure.error);
        let line = failure.path.as_ref().map_or_else(|| error.clone(), |path| format!("{path}: {error}"));
        if said.as_ref() != Some(&line) {
            lines.push((Fate::of(failure), line));
        }
    }
    let unlisted = transfer.counts.failures.saturating_sub(transfer.failures.len() as u64);
    if unlisted > 0 && !lines.is_empty() {
        let all_failed = transfer.failures.iter().all(|failure| !failure.left_out);
        lines.push((if all_failed { Fate::Failed } else { Fate::Either }, format!("and {unlisted} more")));
    }
    lines
}

/// Rate and ratio for people: `120 MiB/s, ratio 2.31`.
fn pace(transfer: &Transfer) -> String {
    if !has_pace(transfer) {
        return "rate -, ratio -".to_owned();
    }
    format!("{}, ratio {}", units::rate(transfer.rate_bytes_per_s), units::ratio(transfer.ratio))
}

/// Whether rate and ratio say anything of the path. Where nearly everything was there already, the time went into
/// comparing and the bytes into questions.
pub(crate) fn has_pace(transfer: &Transfer) -> bool {
    let counts = &transfer.counts;
    // A daemon that does not tell what all attempts have moved tells it of the last one.
    let moved = counts.bytes_moved.max(counts.bytes_done.saturating_sub(counts.bytes_resumed));
    !transfer.state.is_final() || moved.saturating_mul(PACE_SHARE) >= counts.bytes_done
}

fn summary(transfer: &Transfer, names: bool) -> String {
    let Some(changes) = &transfer.changes else { return moved(transfer) };
    let listed = if names { changes::names(changes) } else { String::new() };
    let moved = if transfer.options.dry_run { String::new() } else { moved(transfer) };
    let changed = changes::line(changes, transfer.direction, transfer.options.dry_run);
    format!("{listed}{moved}{changed}\n")
}

fn moved(transfer: &Transfer) -> String {
    let counts = &transfer.counts;
    let peer = plain(&transfer.peer);
    let way = match transfer.direction {
        Direction::Send => format!("sent to {peer}:{}", transfer.destination),
        Direction::Fetch => format!("fetched from {peer} into {}", transfer.destination),
    };
    let held = match counts.bytes_resumed {
        0 => String::new(),
        held => format!(", of which {} {}", units::bytes(held), why_held(transfer)),
    };
    format!(
        "{way}: {} in {}{held}, {} ({}, {} lanes)\n",
        units::bytes(counts.bytes_done),
        units::count(counts.entries_done, "entry", "entries"),
        units::elapsed(transfer.elapsed_seconds),
        pace(transfer),
        transfer.lanes,
    )
}

/// Why the last attempt has not sent what counts as resumed.
pub(crate) fn why_held(transfer: &Transfer) -> &'static str {
    let leaves_out = transfer.options.skip_unchanged || transfer.options.checksum;
    match (transfer.attempt > 1, leaves_out) {
        (false, _) => "were there already",
        (true, false) => "came from a former attempt",
        (true, true) => "were there already or came from a former attempt",
    }
}

/// Said once for each time that the daemon is started anew.
pub(crate) const AWAY: &str = "the connection to the daemon was lost; looking for it again";
/// More reports than this and the daemon waits: a slow terminal must not fill the memory.
const REPORTS_MAX: usize = 16;
const LINE_INTERVAL: Duration = Duration::from_secs(1);
/// One part in so many has to have moved.
const PACE_SHARE: u64 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(state: TransferState) -> Transfer {
        let transfer = serde_json::from_str(include_str!("../../tests/fixtures/transfer.json")).unwrap();
        Transfer { state, changes: None, ..transfer }
    }

    #[test]
    fn what_is_only_left_out_has_not_failed() {
        let (pipe, full) = ("in/pipe: vanished while its directory was read", "in/left out: cannot write it");
        let mut transfer = ended(TransferState::Partial);
        let failure = |line: &str| {
            let (path, error) = line.split_once(": ").unwrap();
            let path = dwcp_api::PathText::new(path).ok();
            TransferFailure { path, error: error.to_owned(), left_out: line == pipe }
        };
        transfer.failures = vec![failure(pipe), failure(full)];
        transfer.counts.failures = 2;
        let lines = [(Fate::LeftOut, pipe.to_owned()), (Fate::Failed, full.to_owned())];
        assert_eq!(failures(&transfer), lines);
        assert_eq!(how_it_ended(&transfer), "transfer 7 is partial: 2 entries failed or left out");
        (transfer.failures, transfer.counts.failures) = (vec![failure(pipe)], 1);
        assert_eq!(how_it_ended(&transfer), "transfer 7 is partial: 1 entry left out");
        transfer.counts.failures = 3;
        assert_eq!(failures(&transfer)[1], (Fate::Either, "and 2 more".to_owned()));
        transfer.failures[0].left_out = false;
        assert_eq!(failures(&transfer)[1], (Fate::Failed, "and 2 more".to_owned()));
        // Said once, as the reason for the whole.
        (transfer.state, transfer.error) = (TransferState::Failed, Some(pipe.to_owned()));
        assert!(failures(&transfer).is_empty());
    }

    #[test]
    fn where_nearly_all_was_there_no_rate_is_shown() {
        let mut transfer = ended(TransferState::Done);
        assert!(moved(&transfer).contains("(120 MiB/s, ratio 2.31, 32 lanes)"), "{}", moved(&transfer));
        transfer.counts.bytes_resumed = transfer.counts.bytes_done - 355;
        assert!(moved(&transfer).contains("(rate -, ratio -, 32 lanes)"), "{}", moved(&transfer));
        // What is under way shows that it is.
        transfer.state = TransferState::Running;
        assert!(has_pace(&transfer));
    }

    /// The link broke when nearly all had arrived.
    #[test]
    fn what_a_former_attempt_has_brought_was_not_there_before() {
        let mut transfer = ended(TransferState::Done);
        let done = transfer.counts.bytes_done;
        (transfer.counts.bytes_moved, transfer.counts.bytes_resumed) = (done, done - 355);
        for (attempt, skip_unchanged, expected) in [
            (1, true, ", of which 1.2 GiB were there already, "),
            (2, false, ", of which 1.2 GiB came from a former attempt, "),
            (2, true, ", of which 1.2 GiB were there already or came from a former attempt, "),
        ] {
            (transfer.attempt, transfer.options.skip_unchanged) = (attempt, skip_unchanged);
            let text = moved(&transfer);
            assert!(text.contains(expected) && text.contains("(120 MiB/s, ratio 2.31, "), "{text}");
        }
    }
}
