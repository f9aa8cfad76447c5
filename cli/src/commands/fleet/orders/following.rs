//! Follows an order until it ends or [`waiting`] has a verdict, across restarts of the daemon.
//! The order survives this command.
use std::time::{Duration, SystemTime};

use dwcp_api::client::{ClientError, OrderReports};
use dwcp_api::{Applied, Order, OrderPartState, OrderState, Problem, Timestamp};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use super::waiting::{self, OnAbsence, Verdict};
use super::{entries, savings, text};
use crate::arguments::OrderFollowing;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::progress::Display;
use crate::signals::Interrupts;

/// One item of the report stream. `Ok(None)` means that the connection was lost and is being retried.
type Report = Result<Option<Order>, ClientError>;

/// Shows the progress of an order that this command has submitted, prints its outcome and returns its exit code.
pub(crate) async fn follow(
    context: &Context,
    id: u64,
    options: OrderFollowing,
    on_absence: OnAbsence,
) -> Result<Code, CliError> {
    show(context, id, Origin::Submitted, options, on_absence).await
}

/// Like [`follow`], for an order that the user has named.
pub(super) async fn follow_named(
    context: &Context,
    id: u64,
    options: OrderFollowing,
) -> Result<Code, CliError> {
    show(context, id, Origin::Named, options, OnAbsence::Wait).await
}

/// Where the ID of an order comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The node has returned it for this command's request.
    Submitted,
    /// The same, for a request that an earlier order may have fulfilled already.
    Requested { changed: bool },
    /// The user has named it, so the order may not exist.
    Named,
}

impl Origin {
    /// The JSON of an order. It has `changed` if the command can tell.
    pub(super) fn document(self, order: &Order) -> impl Serialize {
        #[derive(Serialize)]
        #[serde(untagged)]
        enum Document<'a> {
            Plain(&'a Order),
            Applied(Applied<&'a Order>),
        }
        match self {
            Self::Requested { changed } => Document::Applied(Applied { document: order, changed }),
            Self::Submitted | Self::Named => Document::Plain(order),
        }
    }

    /// Whether the order is an earlier one, which the command's request has only repeated.
    pub(super) fn is_repetition(self) -> bool {
        self == Self::Requested { changed: false }
    }
}

/// Like [`follow`], for an order of any origin.
pub(super) async fn show(
    context: &Context,
    id: u64,
    origin: Origin,
    options: OrderFollowing,
    on_absence: OnAbsence,
) -> Result<Code, CliError> {
    let OrderFollowing { succeed_at, max_wait, common: following } = options;
    let (client, mut interrupts) = (context.client()?, Interrupts::new()?);
    let source = client.order_reports(id, context.return_timeout());
    let source = if origin == Origin::Named { source } else { source.tolerating_initial_outage() };
    let (sender, mut reports) = mpsc::channel(1);
    tokio::spawn(read_reports(source, sender));
    let (mut display, mut cancelled) = (Display::new(context, following.progress), None);
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut limit = std::pin::pin!(waiting::wait_limit(max_wait));
    let mut latest: Option<Order> = None;
    let mut stalled_ticks = 0_u64;
    let ended = loop {
        tokio::select! {
            report = reports.recv() => match report {
                Some(Ok(Some(order))) => {
                    let verdict = if cancelled.is_none() { waiting::verdict(&order, succeed_at, on_absence) } else { None };
                    if verdict.is_some() || order.state.is_final() {
                        break Ok((order, verdict));
                    }
                    display.compare_by(text::progress_key(&order));
                    let shown = display.show(&order, order.bytes_done, order.bytes_total, text::progress(&order));
                    // If stdout is closed before the outcome is known, the command must not report success.
                    if let Err(error) = shown {
                        context.note(&format!("order {id} continues"));
                        break Err(CliError { code: Code::General, ..error });
                    }
                    latest = Some(order);
                }
                Some(Ok(None)) => display.away(context, "lost the connection to the daemon; the order continues"),
                Some(Err(error)) if origin == Origin::Named && latest.is_none() => {
                    break Err(error.into());
                }
                Some(Err(error)) => break Err(lost(id, error)),
                None => break Err(CliError::general("following ended without a report")),
            },
            code = interrupts.next() => {
                if !following.cancel_on_interrupt || cancelled.replace(code).is_some() {
                    display.clear();
                    context.note(&format!(
                        "order {id} continues\n  follow it: dwcp orders follow {id}\n  cancel it: dwcp orders cancel {id}"
                    ));
                    return Ok(code);
                }
                match client.cancel_order(id).await {
                    Err(ClientError::Refused(problem)) if problem.kind == Problem::FINISHED => {}
                    Err(error) => break Err(lost(id, error)),
                    Ok(_) => {}
                }
            }
            () = &mut limit => break match latest {
                Some(order) => {
                    let verdict = waiting::stop(&order, Code::Unfinished, "--max-wait has passed");
                    Ok((order, Some(verdict)))
                }
                None => Err(CliError::new(Code::Unfinished, format!("--max-wait has passed without a report on order {id}"))),
            },
            _ = ticks.tick() => {
                display.tick();
                if succeed_at.is_none() && max_wait.is_none() && latest.as_ref().is_some_and(waiting::is_stalled) {
                    stalled_ticks += 1;
                    if stalled_ticks == HINT_TICKS {
                        display.note(context, STALLED_HINT);
                    }
                }
            }
        }
    };
    display.clear();
    let (order, verdict) = ended?;
    // The savings take a moment to arrive, which `--quiet` and JSON must not cost a script.
    let prints_savings =
        verdict.is_none() && !origin.is_repetition() && !display.is_json() && !context.json && !context.quiet;
    let verdict = verdict.unwrap_or_else(|| Verdict {
        code: match cancelled {
            Some(code) if order.state == OrderState::Cancelled => code,
            Some(_) | None => exit_code(&order),
        },
        text: text::outcome(&order),
    });
    let printed = match (display.is_json(), context.json) {
        (true, _) => output::json_line(&origin.document(&order)),
        (false, true) => output::json(&origin.document(&order)),
        (false, false) => print_outcome(context, &order, &verdict),
    };
    output::ignore_closed(printed)?;
    if prints_savings && let Some(saved) = savings::wait_and_describe(&client, &order).await {
        output::ignore_closed(context.result(&format!("saved {saved}\n")))?;
    }
    if verdict.code != Code::Ok {
        let releases = if order.release.is_some() { ", and `dwcp releases` suggests a fix" } else { "" };
        return Err(CliError::new(verdict.code, verdict.text)
            .with_hint(format!("`dwcp orders show {id}` shows each receiver{releases}")));
    }
    if following.strict_deadline && is_late(&order) {
        return Err(CliError::new(Code::DeadlineMissed, format!("order {id} has missed its deadline")));
    }
    Ok(Code::Ok)
}

/// An order that continues after `--succeed-at` is judged by the present time.
fn is_late(order: &Order) -> bool {
    let end = order.ended_at.unwrap_or_else(|| Timestamp::from(SystemTime::now()));
    order.deadline.is_some_and(|deadline| end > deadline)
}

fn print_outcome(context: &Context, order: &Order, verdict: &Verdict) -> Result<(), CliError> {
    let notice = text::release_notice(order).filter(|notice| !verdict.text.contains(notice));
    entries::lines(order)
        .into_iter()
        .chain(text::failures(order))
        .chain(notice.map(|notice| format!("note: {notice}")))
        .for_each(|line| output::error(&format!("dwcp: {line}")));
    if verdict.code == Code::Ok { context.result(&format!("{}\n", verdict.text)) } else { Ok(()) }
}

/// 6 if only some receivers have the data or entries were left out, and 7 if none has because the author lacks a right.
fn exit_code(order: &Order) -> Code {
    let is_denied =
        |parts: &[dwcp_api::OrderPart]| parts.iter().all(|part| part.state == OrderPartState::Denied);
    match order.state {
        OrderState::Done => Code::Ok,
        OrderState::Partial => Code::Partial,
        OrderState::Failed if is_denied(&order.sources) || is_denied(&order.receivers) => Code::Permission,
        OrderState::Failed
        | OrderState::Cancelled
        | OrderState::Running
        | OrderState::Waiting
        | OrderState::Paused => Code::General,
    }
}

fn lost(id: u64, error: ClientError) -> CliError {
    let fate = format!("the order continues without this node; run `dwcp orders follow {id}` at any member");
    CliError::from(error).with_fate(&fate)
}

/// Delivers reports until the order ends or an error occurs.
async fn read_reports(mut source: OrderReports, reports: mpsc::Sender<Report>) {
    loop {
        let report = source.next().await;
        let is_last = match &report {
            Ok(order) => order.as_ref().is_some_and(|order| order.state.is_final()),
            Err(_) => true,
        };
        if reports.send(report).await.is_err() || is_last {
            return;
        }
    }
}

/// Receivers often wait for a moment, so the hint appears only after this many seconds.
const HINT_TICKS: u64 = 3;
const STALLED_HINT: &str = "  the remaining receivers are unreachable or must wait; --succeed-at 90% or --max-wait 10m would end this command earlier";
