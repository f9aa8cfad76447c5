//! `dwcp sync --watch`: runs a watcher on a thread and a transfer for each of its batches, or stores the watch in the
//! node.
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;

use dwcp_api::watcher::{BatchOutcome, Event, Watcher, destination_change, new_key};
use dwcp_api::{Cause, CauseKind, ChangeBatch, SafeguardedRequest, Transfer, TransferState, WatchState};
use dwcp_outcome::released;
use dwcp_rsync::WatchPlan;
use dwcp_sys::roots::memory::Memory;
use dwcp_sys::roots::{JobRoot, Role};

use super::route::Route;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::signals::Interrupts;

/// Turns the request of a transfer into that of a watch, and validates it.
pub(super) fn checked_request(
    mut request: SafeguardedRequest,
    plan: &WatchPlan,
) -> Result<SafeguardedRequest, CliError> {
    request.rescan_interval_seconds = plan.rescan_interval_seconds;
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
pub(super) async fn store(context: &Context, request: &SafeguardedRequest) -> Result<Code, CliError> {
    let client = context.client()?;
    let watch =
        crate::older_node::submit(request, async |request| client.create_watch(request).await).await?;
    if context.json { output::json(&watch) } else { output::result(&format!("{}\n", watch.id)) }?;
    if watch.state == WatchState::Suspended {
        let reason = plain(watch.last_error.as_deref().unwrap_or_default());
        return Err(CliError::general(format!("watch {} is stored, but suspended: {reason}", watch.id))
            .with_hint(format!(
                "it resumes once the cause is gone; `dwcp watches remove {}` removes it",
                watch.id
            )));
    }
    context.note(&format!("watch {} runs in the node; `dwcp watches` shows its state", watch.id));
    Ok(Code::Ok)
}

/// Fails if the receiver has refused a watch's transfer because its destination has changed. [`run`] reports that.
pub(super) fn check_destination(transfer: &Transfer) -> Result<(), CliError> {
    let error = transfer.error.as_deref().filter(|_| transfer.state == TransferState::Failed);
    match error.filter(|_| is_destination_changed(transfer.cause.as_ref())) {
        Some(error) => Err(CliError::general(error).with_cause(transfer.cause.as_ref())),
        None => Ok(()),
    }
}

fn is_destination_changed(cause: Option<&Cause>) -> bool {
    cause.is_some_and(|cause| cause.kind == CauseKind::DestinationChanged)
}

/// Runs `request`, and then a transfer for each batch of changes, until the command is interrupted.
pub(super) async fn run(
    route: &Route,
    request: SafeguardedRequest,
    mut run_once: impl AsyncFnMut(SafeguardedRequest) -> Result<Code, CliError>,
) -> Result<Code, CliError> {
    let (context, mut interrupts) = (route.context(), Interrupts::new()?);
    let mut watcher = start(&request).await.map_err(stopped)?;
    let mut marks = Marks { key: new_key(), pins: Vec::new(), support: Support::KeyAndPins };
    let mut peer_identity = None;
    let mut has_started = false;
    let mut is_announced = false;
    let mut suspension = Suspension(None);
    loop {
        let event = tokio::select! {
            event = watcher.next() => event.map_err(stopped)?,
            code = interrupts.next() => return Ok(code),
            failure = route.lost() => return Err(failure),
        };
        match event {
            Event::Pinned(pins) => {
                marks.pins = pins;
                watcher.answer(BatchOutcome::Done).await.map_err(stopped)?;
            }
            Event::Batch(batch) => {
                let mut unmarked = if has_started { request.for_batch(&batch) } else { request.clone() };
                unmarked.rescan_interval_seconds = None;
                let result = loop {
                    let result = match find_identity(route, &request.peer).await {
                        Ok(found) => {
                            check_identity(&request.peer, &mut peer_identity, found)?;
                            run_once(marks.apply(unmarked.clone())).await
                        }
                        Err(failure) => Err(failure),
                    };
                    if !result.as_ref().is_err_and(|failure| marks.reduce(failure)) {
                        break result;
                    }
                };
                if let Err(failure) = &result
                    && is_destination_changed(failure.cause.as_deref())
                {
                    // After a refused batch of paths, a full comparison may still rebuild the destination.
                    if batch == ChangeBatch::EVERYTHING {
                        let change = destination_change(&failure.message).unwrap_or(&failure.message);
                        suspension.begin(&format!("the destination {change}"));
                    } else {
                        context.note("dwcp: the destination has changed, so everything is compared");
                    }
                    watcher.answer_destination_changed().await.map_err(stopped)?;
                    continue;
                }
                suspension.end(context);
                let outcome = match result {
                    // The first transfer fails as it would without --watch, for example because of a wrong path.
                    Ok(Code::General) if !has_started => return result,
                    Ok(code) => outcome_of(code),
                    Err(failure) if is_retried(route, failure.code, has_started) => {
                        failure.print(context.json);
                        outcome_of(failure.code)
                    }
                    Err(failure) => return Err(failure),
                };
                has_started = true;
                watcher.answer(outcome).await.map_err(stopped)?;
            }
            Event::Waiting { .. } if !std::mem::replace(&mut is_announced, true) => {
                context.note("dwcp: watching for changes; Ctrl-C stops");
            }
            Event::Waiting { .. } => {}
            Event::Suspended(reason) if !has_started => return Err(CliError::general(plain(&reason))),
            Event::Suspended(reason) => suspension.begin(&reason),
            Event::Warning(warning) => output::error(&format!("dwcp: {}", plain(&warning))),
        }
    }
}

/// The present identity of a configured node's peer. The peer of a temporary node cannot change.
async fn find_identity(route: &Route, peer: &str) -> Result<Option<String>, CliError> {
    let Route::Configured(context) = route else { return Ok(None) };
    let peers = context.client()?.peers().await?.peers;
    Ok(peers.into_iter().find(|known| known.name == peer).map(|known| known.fingerprint))
}

/// Fails if the peer's name now belongs to another machine than at the `first` batch. The node cannot notice that,
/// because each batch is a new transfer.
fn check_identity(peer: &str, first: &mut Option<String>, found: Option<String>) -> Result<(), CliError> {
    let Some(found) = found else { return Ok(()) };
    let first = first.get_or_insert_with(|| found.clone());
    if *first == found {
        return Ok(());
    }
    let text = format!("the peer {peer} is now another machine: its identity was {first}, and is {found}");
    Err(CliError::general(plain(&text))
        .with_hint("nothing was changed there; start the watch again if the new machine is meant"))
}

/// The identity that all transfers of the watch share.
struct Marks {
    key: u64,
    pins: Vec<u8>,
    support: Support,
}

/// The marks that the node accepts. A configured node may be older than the command.
enum Support {
    KeyAndPins,
    /// Releases 0.3.0 to 0.5.0.
    Key,
    /// Release 0.2.0.
    Nothing,
}

impl Marks {
    fn apply(&self, request: SafeguardedRequest) -> SafeguardedRequest {
        match self.support {
            Support::KeyAndPins => request.in_watch(self.key).with_watch_pins(&self.pins),
            Support::Key => request.in_watch(self.key),
            Support::Nothing => request,
        }
    }

    /// Omits one more mark if the node has refused an unknown one, and so has created no transfer. Returns whether to
    /// repeat the request.
    fn reduce(&mut self, failure: &CliError) -> bool {
        let is_unknown =
            |field| failure.kind.is_some() && released::is_unknown_field(&failure.message, field);
        self.support = match self.support {
            Support::KeyAndPins if is_unknown("watch_pins") => Support::Key,
            Support::KeyAndPins | Support::Key if is_unknown("watch") => Support::Nothing,
            Support::KeyAndPins | Support::Key | Support::Nothing => return false,
        };
        true
    }
}

/// The reason why the watch sends nothing, if it is suspended.
struct Suspension(Option<String>);

impl Suspension {
    fn begin(&mut self, reason: &str) {
        if self.0.replace(reason.to_owned()).as_deref() != Some(reason) {
            output::error(&format!("dwcp: the watch is suspended: {}", plain(reason)));
        }
    }

    fn end(&mut self, context: &Context) {
        if self.0.take().is_some() {
            context.note("dwcp: the watch has resumed with a full comparison");
        }
    }
}

async fn start(request: &SafeguardedRequest) -> io::Result<Watcher> {
    let (ours, theirs) = UnixStream::pair()?;
    std::thread::Builder::new().name("watch".to_owned()).spawn(move || {
        if let Err(error) = dwcp_watch::serve(theirs, Memory::of_user()) {
            output::error(&format!("dwcp: {error}"));
        }
    })?;
    ours.set_nonblocking(true)?;
    Watcher::start(tokio::net::UnixStream::from_std(ours)?, request, &[]).await
}

fn outcome_of(code: Code) -> BatchOutcome {
    match code {
        Code::Ok => BatchOutcome::Done,
        Code::SyncPartial | Code::Vanished | Code::MaxDelete => BatchOutcome::Partial,
        _ => BatchOutcome::Failed,
    }
}

/// Whether the watch continues after an error. A configured node may be restarting or draining, but temporary nodes do
/// not come back.
fn is_retried(route: &Route, code: Code, has_started: bool) -> bool {
    let may_pass = matches!(code, Code::General | Code::Unreachable | Code::Timeout | Code::Refused);
    outcome_of(code) == BatchOutcome::Partial
        || has_started && may_pass && matches!(route, Route::Configured(_))
}

fn stopped(error: io::Error) -> CliError {
    CliError::general(format!("the watcher has stopped: {error}"))
}
