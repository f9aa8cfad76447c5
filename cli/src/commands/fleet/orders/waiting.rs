//! Decides when a command stops waiting for an order that not every receiver has finished, and with which exit code.
use std::time::Duration;

use dwcp_api::{Order, OrderPart, OrderPartState, OrderState, ReleaseOutcome};
use dwcp_outcome::CauseKind;

use super::text;
use crate::exit::Code;
use crate::output::plain;
use crate::release_text;

/// What a command does once only unreachable receivers remain.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OnAbsence {
    Wait,
    /// It exits with this code, or with 6 if a receiver has failed.
    Exit(Code),
    /// It has undone a release, and exits with 10. It does not wait for the sites that still await the stable release's
    /// window, because they have nothing to undo.
    ExitUndone,
}

/// Whether a command has undone a candidate, and follows the stable release's original order. That order's size, duration
/// and receivers do not describe the command's work.
pub(super) fn is_return_to_stable(order: &Order, on_absence: OnAbsence) -> bool {
    matches!(on_absence, OnAbsence::ExitUndone)
        && order.release.is_some()
        && release_text::of_rollback(order).is_none()
}

/// A result that replaces the one of the order's state.
pub(super) struct Verdict {
    pub(super) code: Code,
    pub(super) text: String,
}

/// Completes once `--max-wait` has passed, and never without that option.
pub(crate) async fn wait_limit(max_wait: Option<Duration>) {
    match max_wait {
        Some(limit) => tokio::time::sleep(limit).await,
        None => std::future::pending().await,
    }
}

pub(super) fn verdict(order: &Order, succeed_at: Option<u8>, on_absence: OnAbsence) -> Option<Verdict> {
    // A release that was stopped has failed, however many sites have it.
    if let Some(text) = stopped_release(order) {
        return Some(Verdict { code: Code::Partial, text });
    }
    if order.state == OrderState::Done && is_return_to_stable(order, on_absence) {
        let release = release_text::of_order(order).unwrap_or_else(|| format!("order {}", order.id));
        return Some(Verdict {
            code: Code::Ok,
            text: format!("{release} is in place at {}", text::receivers(order)),
        });
    }
    let total = order.receivers.len();
    // A receiver that is done has an error if entries were left out.
    let is_complete = |part: &&OrderPart| part.state == OrderPartState::Done && part.error.is_none();
    let complete = order.receivers.iter().filter(is_complete).count();
    let remaining = unfinished(order).count();
    let needed = succeed_at.map(|percent| (total * usize::from(percent)).div_ceil(100));
    if complete < total && needed.is_some_and(|needed| complete >= needed) {
        return Some(stop(order, Code::Ok, "--succeed-at is reached"));
    }
    if order.state.is_final() || remaining == 0 {
        return None;
    }
    if needed.is_some_and(|needed| complete + remaining < needed) {
        return Some(stop(order, Code::Partial, "too many have failed for --succeed-at"));
    }
    let is_awaited = |part: &&OrderPart| !(matches!(on_absence, OnAbsence::ExitUndone) && is_ready(part));
    let has_awaited = unfinished(order).any(|part| is_awaited(&part));
    let code = match on_absence {
        OnAbsence::Wait => return None,
        OnAbsence::Exit(code) => code,
        OnAbsence::ExitUndone if has_awaited => Code::Unfinished,
        OnAbsence::ExitUndone => Code::Ok,
    };
    let code = if complete + remaining < total {
        Code::Partial
    } else if needed.is_some() {
        // The share that was asked for is not reached.
        Code::Unfinished
    } else {
        code
    };
    if !has_awaited {
        return Some(stop(order, code, "the others wait for their window"));
    }
    let are_absent =
        unfinished(order).filter(is_awaited).all(|part| part.state == OrderPartState::Unreachable);
    are_absent.then(|| stop(order, code, "only unreachable ones remain"))
}

/// `order 17: 9 of 10 receivers done, and REASON; it continues for lima (unreachable)`
pub(super) fn stop(order: &Order, code: Code, reason: &str) -> Verdict {
    let mut text = format!("order {}: {}, and {reason}", order.id, text::receivers_done(order));
    let names = unfinished(order).map(|part| format!("{} ({})", plain(&part.name), part.state.name()));
    let names: Vec<String> = names.collect();
    if !names.is_empty() {
        text += &format!("; it continues for {}", release_text::first_names(&names));
    }
    Verdict { code, text }
}

/// Whether every remaining receiver is unreachable or waits, and not all of them wait only for their turn to switch.
pub(super) fn is_stalled(order: &Order) -> bool {
    !unfinished(order).all(is_ready)
        && unfinished(order)
            .all(|part| matches!(part.state, OrderPartState::Unreachable | OrderPartState::Waiting))
}

fn is_ready(part: &OrderPart) -> bool {
    part.cause.as_ref().is_some_and(|cause| cause.kind == CauseKind::Ready)
}

fn stopped_release(order: &Order) -> Option<String> {
    let release = order.release.as_ref()?;
    // After an abort, that is the earlier order of the stable release.
    let event = match release.rolled_back_by.filter(|rollback| *rollback > order.id) {
        Some(rollback) => format!("was rolled back by order {rollback}"),
        None if release.halted => "is halted".to_owned(),
        None if release.outcome == Some(ReleaseOutcome::Aborted) => match &release.ended_by {
            Some(actor) => format!("was aborted by {}", plain(actor)),
            None => "was aborted".to_owned(),
        },
        None => return None,
    };
    let notice = order.notice.as_ref().map(|notice| format!(": {}", plain(notice))).unwrap_or_default();
    Some(format!("order {} {event}{notice}", order.id))
}

fn unfinished(order: &Order) -> impl Iterator<Item = &OrderPart> {
    order.receivers.iter().filter(|part| !part.state.is_final())
}
