//! Describes the causes in the end of an order's part for the API.
use dwcp_api::{Cause, CauseKind, CauseSide, PathText, TransferFailure};
use dwcp_orchestration::order::{End, Ledger, Omission, Outcome, Report, Role};
use dwcp_outcome::released;

/// The cause of an end's error.
pub(super) fn of_end(end: &End, role: Role) -> Option<Cause> {
    let error = end.error.as_ref()?;
    if let Some(reported) = &end.report.cause {
        let is_at_source = reported.is_at_source || role == Role::Source;
        let mut cause = Cause::from(CauseKind::from_name(&reported.kind));
        cause.errno = reported.errno;
        cause.side = Some(if is_at_source { CauseSide::Sender } else { CauseSide::Receiver });
        cause.path = reported.path.as_deref().and_then(|path| PathText::new(path).ok());
        return Some(cause);
    }
    Some(Cause::from(match end.outcome {
        _ if end.report.has_hook_failed => CauseKind::HookFailed,
        _ if end.report.replaced_by.is_some() => CauseKind::Superseded,
        // A part that is done has an error only if entries were left out.
        Outcome::Done => CauseKind::LeftOut,
        Outcome::Denied => CauseKind::Forbidden,
        Outcome::NoSpace => CauseKind::NoSpace,
        Outcome::Withdrawn => CauseKind::Cancelled,
        Outcome::Expired => CauseKind::Timeout,
        Outcome::Missed => CauseKind::DeadlineMissed,
        Outcome::Failed => released::failure(error).kind,
    }))
}

/// The role of a participant.
pub(super) fn role_of(ledger: &Ledger, name: &str) -> Role {
    if ledger.order.sources.iter().any(|source| source == name) { Role::Source } else { Role::Receiver }
}

/// The notes of a report, each with its cause.
pub(super) fn notes(report: &Report) -> impl Iterator<Item = (String, Cause)> {
    let recorded = report.notes.iter().enumerate().map(|(index, text)| {
        let kind = report.note_kinds.get(index).map(|name| CauseKind::from_name(name));
        (text.clone(), kind.unwrap_or(CauseKind::Note))
    });
    let difference = report.difference.iter().map(|it| (it.text.clone(), CauseKind::ReleaseDiffers));
    let hook = report.hook_output.iter().map(|output| (format!("hook: {output}"), CauseKind::Note));
    recorded.chain(difference).chain(hook).map(|(text, kind)| (text, kind.into()))
}

/// An entry that was left out, with its cause.
pub(super) fn left_out(omission: &Omission) -> (TransferFailure, Cause) {
    let Omission { path, reason, kind } = omission;
    let mut cause =
        Cause::from(kind.as_deref().map_or_else(|| released::omission_kind(reason), CauseKind::from_name));
    cause.side = Some(CauseSide::Sender);
    // A backslash may be an escape, so such a path is not exact and is reported only as text.
    if !path.contains('\\') {
        cause.path = PathText::new(path.as_str()).ok();
    }
    let error = if cause.path.is_some() { reason.clone() } else { format!("{path}: {reason}") };
    (TransferFailure { path: cause.path.clone(), error, left_out: true }, cause)
}
