//! `dwcp releases promote`, `abort`, `hold`, `unhold` and `remove`.
use dwcp_api::{ReleaseAction, ReleaseChange, ReleaseChanged, ReleaseCommand};

use super::{REQUEST_TIMEOUT, effect};
use crate::arguments::{Confirmation, ReleaseGroup, ReleaseHold, ReleaseTarget, Submission};
use crate::commands::fleet::orders::{self, OnAbsence};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};

pub(super) async fn promote(
    context: &Context,
    target: ReleaseTarget,
    full: bool,
    confirmation: Confirmation,
) -> Result<Code, CliError> {
    let mut request = request(target, ReleaseAction::Promote);
    request.full = full;
    run(context, request, confirmation).await
}

pub(super) async fn abort(
    context: &Context,
    target: ReleaseTarget,
    submission: Submission,
    confirmation: Confirmation,
) -> Result<Code, CliError> {
    let request = request(target, ReleaseAction::Abort);
    if confirmation.dry_run {
        return effect::dry_run(context, ReleaseCommand::Change(request)).await;
    }
    let changed = send(context, request, confirmation).await?;
    let Some(order) = &changed.order else { return report(context, &changed) };
    context.note(text(&changed).trim_end());
    orders::show_submitted(context, order, submission, OnAbsence::ExitUndone).await
}

pub(super) async fn hold(
    context: &Context,
    hold: ReleaseHold,
    action: ReleaseAction,
) -> Result<Code, CliError> {
    let mut request = request(hold.target, action);
    request.sites = hold.sites;
    run(context, request, hold.confirmation).await
}

pub(super) async fn remove(
    context: &Context,
    destination: ReleaseGroup,
    confirmation: Confirmation,
) -> Result<Code, CliError> {
    let target = ReleaseTarget { destination, release: None };
    run(context, request(target, ReleaseAction::Remove), confirmation).await
}

fn request(target: ReleaseTarget, action: ReleaseAction) -> ReleaseChange {
    let mut request = ReleaseChange::new(target.destination.path, action);
    request.selector = target.destination.to;
    request.release = target.release;
    request
}

async fn run(
    context: &Context,
    request: ReleaseChange,
    confirmation: Confirmation,
) -> Result<Code, CliError> {
    if confirmation.dry_run {
        return effect::dry_run(context, ReleaseCommand::Change(request)).await;
    }
    report(context, &send(context, request, confirmation).await?)
}

async fn send(
    context: &Context,
    mut request: ReleaseChange,
    confirmation: Confirmation,
) -> Result<ReleaseChanged, CliError> {
    request.if_effect = confirmation.if_effect;
    let changed = context.client_with_timeout(REQUEST_TIMEOUT)?.change_release(&request).await;
    let recovery = "the change may still take effect: see `dwcp releases` before you repeat it";
    changed.map_err(|error| effect::failure(error, recovery))
}

fn report(context: &Context, changed: &ReleaseChanged) -> Result<Code, CliError> {
    let printed = if context.json { output::json(changed) } else { context.result(&text(changed)) };
    output::ignore_closed(printed)?;
    Ok(Code::Ok)
}

fn text(changed: &ReleaseChanged) -> String {
    changed.effect.as_ref().map_or_else(|| plain(&changed.summary) + "\n", effect::text)
}
