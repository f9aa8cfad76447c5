//! `dwcp sync --watch`: runs the watch in the foreground, across the outages of its ssh login, or stores it in the node.
mod session;

use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use dwcp_api::{SafeguardedRequest, Watch, WatchState};
use dwcp_rsync::{JobPlan, Printer, RoutePlan, Supervision, WatchPlan};
use dwcp_sys::roots::{JobRoot, Role};

use super::earlier_runs;
use super::route::Route;
use crate::applied;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::signals::{self, Interrupts};
use session::{Progress, Stop};

/// Turns the request of a transfer into that of a watch, and validates it.
fn checked_request(
    mut request: SafeguardedRequest,
    plan: &WatchPlan,
) -> Result<SafeguardedRequest, CliError> {
    request.rescan_interval_seconds = plan.rescan_interval_seconds;
    request.rule_files.clone_from(&plan.rule_files);
    request.check_watch().map_err(CliError::usage)?;
    for (what, path) in &plan.written {
        check_outside(&request, what, Path::new(path))?;
    }
    Ok(request)
}

fn check_outside(request: &SafeguardedRequest, what: &str, written: &Path) -> Result<(), CliError> {
    let canonical = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        JobRoot::local(path.as_os_str().as_bytes(), Role::Destination).canonical().ok()
    };
    let Some(written) = canonical(written) else { return Ok(()) };
    let mut sources = request.sources.iter().filter_map(|source| canonical(source.as_path()));
    match sources.find(|source| written.starts_with(source)) {
        Some(source) => Err(CliError::usage(format!(
            "{what} is inside the watched source {}, so each transfer would cause another; move it elsewhere",
            plain(&source.to_string_lossy())
        ))),
        None => Ok(()),
    }
}

/// Stores the watch in the configured node and prints its ID.
pub(super) async fn store(
    context: &Context,
    request: SafeguardedRequest,
    plan: &WatchPlan,
) -> Result<Code, CliError> {
    let request = &checked_request(request, plan)?;
    let client = context.client()?;
    let stored = client.apply(async |client| client.create_watch(request).await).await?;
    let watch = &stored.document;
    // A script gets the ID of an existing watch too.
    if context.json { output::json(&stored) } else { output::result(&format!("{}\n", watch.id)) }?;
    if watch.state == WatchState::Suspended {
        let reason = plain(watch.last_error.as_deref().unwrap_or_default());
        return Err(CliError::general(format!("watch {} is stored, but suspended: {reason}", watch.id))
            .with_hint(format!(
                "it resumes once the cause is gone; `dwcp watches remove {}` removes it",
                watch.id
            )));
    }
    if let Some(error) = watch.last_error.as_deref() {
        output::error(&format!("dwcp: warning: {}", plain(error)));
    }
    if stored.changed {
        context.note(&format!("watch {} runs in the node; `dwcp watches` shows its state", watch.id));
    } else {
        applied::note_unchanged(context, &format!("Watch {} already has these options", watch.id));
    }
    Ok(Code::Ok)
}

/// Runs the first transfer, and then one for each batch of changes, until the command is interrupted. `job` opens the route
/// again if its ssh login is lost.
pub(super) async fn run(
    context: &Context,
    mut opened: (Route, SafeguardedRequest),
    job: &JobPlan,
    plan: &WatchPlan,
    supervision: &Supervision,
) -> Result<Code, CliError> {
    if let (Route::Configured(context), request) = &opened {
        refuse_stored_rival(context, request).await?;
    }
    // On a terminal, the signal means that the user has left.
    if plan.has_log && !io::stdin().is_terminal() && !io::stderr().is_terminal() {
        signals::ignore_hangup()?;
    }
    // After `--copy-as`, ssh would log in with another user's keys.
    let may_reconnect = matches!(job.route, RoutePlan::Ssh(_)) && job.copy_as.is_none();
    let printer = &supervision.printer;
    let mut progress = Progress::default();
    let mut interrupts = Interrupts::new()?;
    loop {
        let (route, request) = opened;
        let stop = match checked_request(request, plan) {
            Ok(request) => session::run(&route, &request, supervision, &mut progress, &mut interrupts).await,
            Err(failure) => Stop::Exit(Err(failure)),
        };
        route.close().await;
        match stop {
            Stop::Lost(failure) if may_reconnect && progress.has_started => {
                session::print_failure(context, printer, failure)
            }
            Stop::Withdrawn(failure) if job.copy_as.is_none() && progress.has_started => {
                session::print_failure(context, printer, failure)
            }
            Stop::Lost(failure) | Stop::Withdrawn(failure) => return Err(failure),
            Stop::Exit(result) => return result,
        }
        opened = tokio::select! {
            opened = reconnect(context, job, printer) => opened?,
            code = interrupts.next() => return Ok(code),
        };
        context.note("dwcp: the watch is connected again, and compares everything");
    }
}

/// Fails if a stored watch has the destination and one of the sources, because it would go on with its own rules.
async fn refuse_stored_rival(context: &Context, request: &SafeguardedRequest) -> Result<(), CliError> {
    let watches = context.client()?.watches().await?.watches;
    let is_rival = |watch: &&Watch| {
        watch.order.is_none() && request.overlaps(&watch.peer, &watch.sources, &watch.destination)
    };
    let Some(Watch { id, .. }) = watches.iter().find(is_rival) else { return Ok(()) };
    Err(CliError::general(format!("the stored watch {id} already sends this source to this destination"))
        .with_hint(format!("add --detach to change its options, or run `dwcp watches remove {id}` first")))
}

async fn reconnect(
    context: &Context,
    job: &JobPlan,
    printer: &Printer,
) -> Result<(Route, SafeguardedRequest), CliError> {
    let mut pause = RECONNECT_PAUSE_MIN;
    loop {
        printer.print_notice(&format!("the watch connects again in {} s", pause.as_secs()));
        tokio::time::sleep(pause).await;
        earlier_runs::check_route(job)?;
        match Route::open(context, job.clone()).await {
            Ok(opened) => return Ok(opened),
            Err(failure) if session::is_signal(failure.code) => return Err(failure),
            Err(failure) => session::print_failure(context, printer, failure),
        }
        pause = RECONNECT_PAUSE_MAX.min(pause * 2);
    }
}

const RECONNECT_PAUSE_MIN: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(30);
