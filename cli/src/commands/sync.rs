//! `dwcp sync`, `ls` and `check`: `dwcp-rsync` turns the arguments into a plan, and [`crate::sync`] runs it.
use dwcp_rsync::{CheckArguments, LsArguments, SyncArguments};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::{signals, sync};

pub(super) async fn run(context: &Context, arguments: SyncArguments) -> Result<Code, CliError> {
    signals::include_hangup();
    match plan_and_run(context, arguments).await {
        // A terminal signals ssh too, and its end may be noticed first.
        Err(failure) => Err(signals::pending().await.map_or(failure, |code| CliError::new(code, ""))),
        result => result,
    }
}

async fn plan_and_run(context: &Context, arguments: SyncArguments) -> Result<Code, CliError> {
    // Here -v lists the changes, and nothing else.
    let mut context = context.clone();
    context.verbose = false;
    let plan = arguments.into_plan(context.rsync_verbosity(), &context).await?;
    sync::run(&context, plan).await
}

pub(super) async fn ls(context: &Context, arguments: LsArguments) -> Result<Code, CliError> {
    let plan = arguments.into_plan(context.rsync_verbosity(), context).await?;
    sync::ls(context, plan).await
}

pub(super) async fn check(context: &Context, arguments: CheckArguments) -> Result<Code, CliError> {
    let plan = arguments.into_plan(context.rsync_verbosity(), context).await?;
    sync::check(context, plan).await
}
