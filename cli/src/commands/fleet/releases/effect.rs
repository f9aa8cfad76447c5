//! `--dry-run` and `--if-effect` of the actions on releases. The daemon computes the effect, and puts it into words.
use dwcp_api::client::ClientError;
use dwcp_api::{Problem, ReleaseCommand, ReleaseEffect};

use super::REQUEST_TIMEOUT;
use crate::commands::fleet::orders;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};

pub(super) async fn dry_run(context: &Context, command: ReleaseCommand) -> Result<Code, CliError> {
    let effect = context.client_with_timeout(REQUEST_TIMEOUT)?.preview_release_action(&command).await?;
    let printed = if context.json {
        output::json(&effect)
    } else {
        output::result(&format!("after this action, {}", text(&effect)))
    };
    output::ignore_closed(printed)?;
    context.note(&format!(
        "nothing was changed. To run it only with this effect, add --if-effect {}",
        plain(&effect.token)
    ));
    Ok(Code::Ok)
}

/// The summary of an effect, with its changes and notes below it.
pub(super) fn text(effect: &ReleaseEffect) -> String {
    Vec::from_iter(effect.lines().iter().map(|line| plain(line))).join("\n  ") + "\n"
}

/// The error for an action that has not succeeded. `recovery` says how to resolve a doubt.
pub(super) fn failure(error: ClientError, recovery: &str) -> CliError {
    match &error {
        ClientError::Refused(problem) if problem.kind == Problem::EFFECT_CHANGED => {
            let lines = Vec::from_iter(problem.errors.iter().map(|line| plain(line))).join("\n        ");
            CliError::from(error).with_hint(format!("after this action, {lines}"))
        }
        _ => orders::submission_error(error, recovery),
    }
}
