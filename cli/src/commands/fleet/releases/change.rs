//! `dwcp releases promote`, `abort`, `hold`, `unhold` and `remove`.
use dwcp_api::{ReleaseAction, ReleaseChange, ReleaseChanged};

use super::REQUEST_TIMEOUT;
use crate::arguments::{ReleaseGroup, ReleaseHold, ReleaseTarget, Submission};
use crate::commands::fleet::orders::{self, OnAbsence};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};

pub(super) async fn promote(context: &Context, target: ReleaseTarget, full: bool) -> Result<Code, CliError> {
    let mut request = request(target, ReleaseAction::Promote);
    request.full = full;
    report(context, &send(context, &request).await?)
}

pub(super) async fn abort(
    context: &Context,
    target: ReleaseTarget,
    submission: Submission,
) -> Result<Code, CliError> {
    let changed = send(context, &request(target, ReleaseAction::Abort)).await?;
    let Some(order) = &changed.order else { return report(context, &changed) };
    context.note(&plain(&changed.summary));
    orders::show_submitted(context, order, submission, OnAbsence::ExitUndone).await
}

pub(super) async fn hold(
    context: &Context,
    hold: ReleaseHold,
    action: ReleaseAction,
) -> Result<Code, CliError> {
    let mut request = request(hold.target, action);
    request.sites = hold.sites;
    report(context, &send(context, &request).await?)
}

pub(super) async fn remove(context: &Context, destination: ReleaseGroup) -> Result<Code, CliError> {
    let target = ReleaseTarget { destination, release: None };
    report(context, &send(context, &request(target, ReleaseAction::Remove)).await?)
}

fn request(target: ReleaseTarget, action: ReleaseAction) -> ReleaseChange {
    let mut request = ReleaseChange::new(target.destination.path, action);
    request.selector = target.destination.to;
    request.release = target.release;
    request
}

async fn send(context: &Context, request: &ReleaseChange) -> Result<ReleaseChanged, CliError> {
    let changed = context.client_with_timeout(REQUEST_TIMEOUT)?.change_release(request).await;
    let recovery = "the change may still take effect: see `dwcp releases` before you repeat it";
    changed.map_err(|error| orders::submission_error(error, recovery))
}

fn report(context: &Context, changed: &ReleaseChanged) -> Result<Code, CliError> {
    let printed =
        if context.json { output::json(changed) } else { context.result(&(plain(&changed.summary) + "\n")) };
    output::ignore_closed(printed)?;
    Ok(Code::Ok)
}
