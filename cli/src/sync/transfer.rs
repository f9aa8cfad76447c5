//! Runs the plan of a transfer: once, detached, or as a watch.
use std::os::unix::fs::FileTypeExt as _;

use dwcp_api::{Direction, SafeguardedRequest, SyncFlag};
use dwcp_rsync::{Ended, Run, Supervision, TransferPlan};
use tokio::time::Instant;

use super::follow::{Following, many_sources};
use super::route::{self, Route};
use super::{earlier_runs, file_selection, watch};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::{output, submission};

pub(super) async fn run(context: &Context, plan: TransferPlan) -> Result<Code, CliError> {
    let TransferPlan { job, run, mut supervision } = plan;
    let destination = job.operands.destination.clone();
    if !dwcp_rsync::is_rsync() {
        context.explain_limit(&job.resolved.options.bandwidth_limit);
    }
    let route_use = earlier_runs::check_route(&job)?;
    let record_route = || earlier_runs::record_route(route_use.as_ref());
    let again = matches!(run, Run::Watch(_)).then(|| job.clone());
    let (route, mut request) = Route::open(context, job).await?;
    if reads_device(&request) {
        // The time of a device does not show whether its content has changed.
        request.options.skip_unchanged = false;
    }
    if matches!(run, Run::Once | Run::Watch(_)) {
        supervision.printer.print_heading(&destination)?;
    }
    let is_dry_run = request.options.dry_run;
    let result = match (&run, &again) {
        (Run::Watch(plan), Some(job)) => {
            // A route counts once it has worked, but a watch does not end by itself.
            record_route();
            return watch::run(context, (route, request), job, plan, &supervision).await;
        }
        (Run::Once | Run::Watch(_), _) => run_once(&route, request, &supervision).await,
        (Run::Detached, _) => detach(route.context(), request).await,
        (Run::StoredWatch(plan), _) => watch::store(route.context(), request, plan).await,
    };
    if !is_dry_run && matches!(result, Ok(Code::Ok | Code::SyncPartial | Code::Vanished | Code::MaxDelete)) {
        record_route();
    }
    route.close().await;
    result
}

/// Runs a request to its end and prints the outcome.
async fn run_once(
    route: &Route,
    request: SafeguardedRequest,
    supervision: &Supervision,
) -> Result<Code, CliError> {
    let mut ended = follow(route, &request, following(&request, supervision)).await?;
    print_end(route, &request, &mut ended, supervision).await
}

/// How the options ask for a transfer to be followed.
pub(super) fn following<'a>(request: &SafeguardedRequest, supervision: &'a Supervision) -> Following<'a> {
    let printer = &supervision.printer;
    Following {
        // A dry run is printed at its end, in order, because it is often compared with another one.
        printer: Some(printer).filter(|_| printer.needs_items() && !request.options.dry_run),
        shows_progress: printer.shows_progress(),
        keeps_partial: supervision.keeps_partial,
        stop_at: supervision.stop_at.map(Instant::from_std),
        withdrawal: None,
    }
}

/// Runs a request to its end.
pub(super) async fn follow(
    route: &Route,
    request: &SafeguardedRequest,
    following: Following<'_>,
) -> Result<Ended, CliError> {
    let mut ended = many_sources::run(route, request, following).await?;
    if earlier_runs::accepts_unknown_disk(route, request, &ended).await? {
        ended = many_sources::run(route, request, following).await?;
    }
    earlier_runs::relay_refusals(route, request, &ended);
    Ok(ended)
}

/// Prints the outcome of a transfer, and returns its exit code.
pub(super) async fn print_end(
    route: &Route,
    request: &SafeguardedRequest,
    ended: &mut Ended,
    supervision: &Supervision,
) -> Result<Code, CliError> {
    let printer = &supervision.printer;
    printer.print_report(ended)?;
    let code = match ended.exit_code(supervision.owners) {
        Code::FileIo if file_selection::has_failed(route, request, &ended.transfer).await? => {
            Code::FileSelection
        }
        code => code,
    };
    printer.print_outcome(ended, supervision.owners, code)?;
    Ok(code)
}

async fn detach(context: &Context, request: SafeguardedRequest) -> Result<Code, CliError> {
    let request = &many_sources::shortened(request)?;
    let client = context.client_with_timeout(route::REQUEST_TIMEOUT)?;
    let transfer = submission::create_transfer(&client, request, None, context.return_timeout()).await?;
    if context.json { output::json(&transfer) } else { output::result(&format!("{}\n", transfer.id)) }?;
    Ok(Code::Ok)
}

fn reads_device(request: &SafeguardedRequest) -> bool {
    let is_device = |source: &dwcp_api::PathText| match request.direction {
        Direction::Send => source.as_path().metadata().is_ok_and(|found| found.file_type().is_block_device()),
        Direction::Fetch => source.as_path().starts_with("/dev") && !source.as_path().starts_with("/dev/shm"),
    };
    request.sync.has(SyncFlag::Inplace) && request.sources.iter().any(is_device)
}
