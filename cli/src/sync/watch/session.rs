//! Runs a watcher on a thread, and a transfer for each of its batches, for as long as one route lasts.
use std::io;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::time::Duration;

use dwcp_api::watcher::{BatchEnd, BatchOutcome, Event, Start, Watcher, destination_change, new_key};
use dwcp_api::{ChangeBatch, SafeguardedRequest};
use dwcp_rsync::{Ended, Printer, Supervision};
use dwcp_sys::roots::memory::Memory;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::signals::Interrupts;
use crate::sync::follow::{Following, Withdrawal};
use crate::sync::route::Route;
use crate::sync::transfer;

/// What a watch remembers from one route to the next.
#[derive(Default)]
pub(super) struct Progress {
    /// The first transfer has run.
    pub(super) has_started: bool,
    is_announced: bool,
    pins: Vec<u8>,
    checkpoint_s: Option<i64>,
    /// The identity that a configured node's peer had at the first batch.
    peer_identity: Option<String>,
    /// The reason why the watch sends nothing, if it is suspended.
    suspension: Option<String>,
}

/// Why a session has ended.
pub(super) enum Stop {
    Exit(Result<Code, CliError>),
    /// A temporary node or its remote shell has ended.
    Lost(CliError),
    /// The temporary nodes must end, because their transfers have outdated rules.
    Withdrawn(CliError),
}

impl From<CliError> for Stop {
    fn from(failure: CliError) -> Self {
        Self::Exit(Err(failure))
    }
}

/// The transfer of a batch, if one is running.
type Running<'a> = Option<Pin<Box<dyn Future<Output = Finished> + 'a>>>;

struct Finished {
    batch: ChangeBatch,
    request: SafeguardedRequest,
    result: Result<Ended, CliError>,
}

struct Session<'a> {
    route: &'a Route,
    request: &'a SafeguardedRequest,
    supervision: &'a Supervision,
    withdrawal: &'a Withdrawal,
    progress: &'a mut Progress,
    watcher: Watcher,
    key: u64,
    ordinary: Running<'a>,
    aside: Running<'a>,
}

/// Sends the changes until the command is interrupted, or the route is lost.
pub(super) async fn run(
    route: &Route,
    request: &SafeguardedRequest,
    supervision: &Supervision,
    progress: &mut Progress,
    interrupts: &mut Interrupts,
) -> Stop {
    let watcher = match start(request, progress).await {
        Ok(watcher) => watcher,
        Err(error) => return stopped(error),
    };
    let withdrawal = &Withdrawal::default();
    let mut session = Session {
        route,
        request,
        supervision,
        withdrawal,
        progress,
        watcher,
        key: new_key(),
        ordinary: None,
        aside: None,
    };
    loop {
        let handled = tokio::select! {
            // A transfer that has ended reports more than the signal or the loss that has ended it.
            biased;
            finished = end_of(&mut session.ordinary) => session.handle_end(finished).await,
            finished = end_of(&mut session.aside) => session.handle_end(finished).await,
            code = interrupts.next() => Err(Stop::Exit(Ok(code))),
            failure = route.lost() => Err(Stop::Lost(failure)),
            event = session.watcher.next() => session.handle_event(event).await,
        };
        if let Err(stop) = handled {
            session.await_transfers(&stop).await;
            return stop;
        }
    }
}

impl Session<'_> {
    async fn handle_event(&mut self, event: io::Result<Event>) -> Result<(), Stop> {
        match event.map_err(stopped)? {
            Event::Pinned(pins) => {
                self.progress.pins = pins;
                self.watcher.answer(BatchOutcome::Done).await.map_err(stopped)?;
            }
            Event::Batch(batch) => self.begin(batch).await?,
            Event::Waiting { .. } => {
                self.progress.checkpoint_s = self.watcher.checkpoint_s();
                if !std::mem::replace(&mut self.progress.is_announced, true) {
                    self.route.context().note("dwcp: watching for changes; Ctrl-C stops");
                }
            }
            Event::Suspended(reason)
                if self.watcher.has_new_rules() && (self.ordinary.is_some() || self.aside.is_some()) =>
            {
                if matches!(self.route, Route::Temporary(_)) {
                    return Err(Stop::Withdrawn(CliError::general(plain(&reason))));
                }
                self.withdrawal.send_replace(Some(plain(&reason)));
                self.suspend(&reason);
            }
            Event::Suspended(reason) if !self.progress.has_started => {
                return Err(CliError::general(plain(&reason)).into());
            }
            Event::Suspended(reason) => self.suspend(&reason),
            Event::Warning(warning) => self.supervision.printer.print_notice(&plain(&warning)),
        }
        Ok(())
    }

    async fn begin(&mut self, batch: ChangeBatch) -> Result<(), Stop> {
        let Self { route, supervision, withdrawal, .. } = *self;
        // The first transfer is exactly the one that the command would run without --watch.
        let request = if self.progress.has_started {
            self.request.for_batch(&batch)
        } else {
            batch.restrict(self.request.clone())
        };
        let request = request.in_watch(self.key).with_watch_pins(&self.progress.pins);
        match find_identity(route, &request.peer).await {
            Ok(found) => self.progress.check_identity(&request.peer, found)?,
            Err(failure) => return self.handle_end(Finished { batch, request, result: Err(failure) }).await,
        }
        withdrawal.send_replace(None);
        let mut following =
            Following { withdrawal: Some(withdrawal), ..transfer::following(&request, supervision) };
        let running = if batch.is_aside() {
            // The terminal has room for the progress of only one transfer.
            following = Following { printer: None, shows_progress: false, ..following };
            &mut self.aside
        } else {
            &mut self.ordinary
        };
        *running = Some(Box::pin(async move {
            let result = transfer::follow(route, &request, following).await;
            Finished { batch, request, result }
        }));
        Ok(())
    }

    async fn handle_end(&mut self, finished: Finished) -> Result<(), Stop> {
        let Finished { batch, request, result } = finished;
        let context = self.route.context();
        let end = result.as_ref().map_or(BatchOutcome::Failed.into(), |ended| BatchEnd::of(&ended.transfer));
        let printed = match result {
            Ok(ended) if end.is_destination_changed() => {
                // After a refused batch of paths, a full comparison may still rebuild the destination.
                if batch.is_everything() {
                    let error = ended.transfer.error.unwrap_or_default();
                    self.suspend(&format!(
                        "the destination {}",
                        destination_change(&error).unwrap_or(&error)
                    ));
                } else {
                    context.note("dwcp: the destination has changed, so everything is compared");
                }
                return self.watcher.report(&batch, end).await.map_err(stopped);
            }
            Ok(mut ended) => transfer::print_end(self.route, &request, &mut ended, self.supervision).await,
            Err(failure) => Err(failure),
        };
        if batch.is_everything() {
            self.progress.resume(context);
        }
        match printed {
            // The first transfer fails as it would without --watch, for example because of a wrong path.
            Ok(Code::General) if !self.progress.has_started => return Err(Stop::Exit(printed)),
            Ok(_) => {}
            Err(failure) if is_signal(failure.code) => return Err(failure.into()),
            Err(failure) if self.is_lost().await => return Err(Stop::Lost(failure)),
            Err(failure) if self.is_retried(failure.code) => {
                print_failure(context, &self.supervision.printer, failure)
            }
            Err(failure) => return Err(failure.into()),
        }
        self.progress.has_started = true;
        self.watcher.report(&batch, end).await.map_err(stopped)
    }

    fn suspend(&mut self, reason: &str) {
        if self.progress.suspension.replace(reason.to_owned()).as_deref() != Some(reason) {
            self.supervision.printer.print_notice(&format!("the watch is suspended: {}", plain(reason)));
        }
    }

    /// Whether the route has ended. A transfer may notice that first.
    async fn is_lost(&self) -> bool {
        matches!(self.route, Route::Temporary(_))
            && tokio::time::timeout(LOSS_DELAY, self.route.lost()).await.is_ok()
    }

    /// Whether the watch continues after an error. A configured node may be restarting or draining, and a disk may be full.
    fn is_retried(&self, code: Code) -> bool {
        let may_pass =
            matches!(code, Code::General | Code::Unreachable | Code::Timeout | Code::Refused | Code::FileIo);
        matches!(code, Code::SyncPartial | Code::Vanished | Code::MaxDelete)
            || self.progress.has_started && may_pass
    }

    /// Lets the running transfers handle a signal, so that they are cancelled or paused as without --watch.
    async fn await_transfers(&mut self, stop: &Stop) {
        let (Stop::Exit(Ok(code)) | Stop::Exit(Err(CliError { code, .. }))) = stop else { return };
        let transfers = [self.ordinary.take(), self.aside.take()].into_iter().flatten();
        for transfer in transfers.filter(|_| is_signal(*code)) {
            // A transfer that began after the signal has not received it.
            drop(tokio::time::timeout(CANCELLATION_MAX, transfer).await);
        }
    }
}

impl Progress {
    fn resume(&mut self, context: &Context) {
        if self.suspension.take().is_some() {
            context.note("dwcp: the watch has resumed with a full comparison");
        }
    }

    /// Fails if the peer's name now belongs to another machine than at the first batch. The node cannot notice that,
    /// because each batch is a new transfer.
    fn check_identity(&mut self, peer: &str, found: Option<String>) -> Result<(), CliError> {
        let Some(found) = found else { return Ok(()) };
        let first = self.peer_identity.get_or_insert_with(|| found.clone());
        if *first == found {
            return Ok(());
        }
        let text =
            format!("the peer {peer} is now another machine: its identity was {first}, and is {found}");
        Err(CliError::general(plain(&text))
            .with_hint("nothing was changed there; start the watch again if the new machine is meant"))
    }
}

/// Reports an error after which the watch continues. Its hint would tell the user to run the command again.
pub(super) fn print_failure(context: &Context, printer: &Printer, failure: CliError) {
    if context.json {
        failure.print(true);
    } else {
        printer.print_notice(&failure.message);
    }
}

/// Whether an exit code stands for a signal.
pub(super) const fn is_signal(code: Code) -> bool {
    matches!(code, Code::Interrupted | Code::Terminated | Code::HungUp)
}

/// Completes when the transfer does, and never if there is none.
async fn end_of(running: &mut Running<'_>) -> Finished {
    let Some(transfer) = running else { return std::future::pending().await };
    let finished = transfer.await;
    *running = None;
    finished
}

/// The present identity of a configured node's peer. The peer of a temporary node cannot change.
async fn find_identity(route: &Route, peer: &str) -> Result<Option<String>, CliError> {
    let Route::Configured(context) = route else { return Ok(None) };
    let peers = context.client()?.peers().await?.peers;
    Ok(peers.into_iter().find(|known| known.name == peer).map(|known| known.fingerprint))
}

async fn start(request: &SafeguardedRequest, progress: &Progress) -> io::Result<Watcher> {
    let (ours, theirs) = UnixStream::pair()?;
    std::thread::Builder::new().name("watch".to_owned()).spawn(move || {
        if let Err(error) = dwcp_watch::serve(theirs, Memory::of_user()) {
            output::error(&format!("dwcp: {error}"));
        }
    })?;
    ours.set_nonblocking(true)?;
    let start = Start {
        pins: &progress.pins,
        checkpoint_s: progress.checkpoint_s,
        runs_aside: true,
        awaits_writers: false,
    };
    Watcher::open(tokio::net::UnixStream::from_std(ours)?, request, start).await
}

fn stopped(error: io::Error) -> Stop {
    CliError::general(format!("the watcher has stopped: {error}")).into()
}

const LOSS_DELAY: Duration = Duration::from_millis(500);
const CANCELLATION_MAX: Duration = Duration::from_secs(10);
