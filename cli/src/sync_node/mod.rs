//! Temporary nodes, which let `dwcp sync` work without any set-up. A [`Pair`] is a *near* node on this host, which
//! accepts the command's transfers, and a *far* node, which serves the named paths on another host or on this one.
//!
//! ```text
//! dwcp sync, with the near node ─► ssh ─► dwcp temporary-node, with the far node
//!             └────────── lanes: inside ssh, or direct ───────────┘
//! ```
//!
//! For two local paths, both nodes run in the command's process. [`dwcp_sync_node`] has the node and the far end.
mod backlog;
mod held_errors;
mod job;
mod jobs;
mod lanes;
mod login_failure;
mod more_connections;
mod process;
mod route;
mod session;
mod silence;
mod ssh;

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dwcp_api::{DetailedReport, PathText, SafeguardedRequest, TransferId};
use dwcp_sync_node::Failure;
use dwcp_sync_node::message::Message;
pub(crate) use dwcp_sync_node::{SUBCOMMAND, pattern, protecting_rules};
use dwcp_sys::roots::{Attachments, JobFiles};
use dwcp_sys::state_files;
use dwcp_vm::libvirt::{Request, Response};
use tokio::sync::{mpsc, oneshot, watch};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::progress::Report;
use crate::signals::Interrupts;
use jobs::Submission;
pub(crate) use login_failure::Exit;
use session::{Channels, SessionSetup, Started};
pub(crate) use ssh::{Login, RemoteShell, shell_word};

/// The hidden subcommand `dwcp temporary-node`.
pub(crate) async fn run_node(options: &[OsString]) -> Result<Code, CliError> {
    dwcp_sync_node::serve(options).await.map_err(node_error)?;
    Ok(Code::Ok)
}

/// The command's error for the failure of a temporary node.
fn node_error(failure: Failure) -> CliError {
    let code = if failure.is_usage { Code::Usage } else { Code::General };
    CliError { hint: failure.hint, ..CliError::new(code, failure.message) }
}

/// The far end's paths, as typed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    /// The sources.
    pub(crate) read: Vec<OsString>,
    /// The destination, and any other directories that the transfer uses there.
    pub(crate) write: Vec<OsString>,
    /// Identifies this host and the local destination of a pull.
    pub(crate) counterpart: String,
    /// The local destination of a pull is missing or empty.
    pub(crate) is_destination_empty: bool,
    /// The sources are writable too, for `--remove-source-files`.
    pub(crate) removes_sources: bool,
    /// The user has chosen the number of lanes.
    pub(crate) has_lane_count: bool,
    /// The user has asked for compression.
    pub(crate) always_compresses: bool,
    /// The Unix sockets at which the near node listens. Each leads through a tunnel to the same path at the far end.
    pub(crate) sockets: Vec<String>,
    /// The far end must serve `dwcp vm`.
    pub(crate) needs_guests: bool,
    /// The interval of the far end's heartbeats, if the command watches [`Pair::silence`].
    pub(crate) heartbeat: Option<Duration>,
}

/// Two running temporary nodes that are each other's only peer. Dropping it stops both.
pub(crate) struct Pair {
    context: Context,
    started: Started,
    submissions: mpsc::Sender<Submission>,
    /// The ID of the latest transfer.
    last_id: Cell<u64>,
    /// The channels of the batches of a watch that the command may still follow. Other transfers never overlap.
    followed: RefCell<Vec<mpsc::Sender<Report>>>,
    session: SessionThread,
}

impl Pair {
    /// Starts the far node through the user's remote shell.
    pub(crate) async fn over_ssh(
        context: &Context,
        login: &Login,
        access: &Access,
    ) -> Result<Self, CliError> {
        Self::start(context, SessionSetup::new(context, Some(login), access)?).await
    }

    /// Starts both nodes on this host. Paths are relative to the working directory, and are not expanded.
    pub(crate) async fn local(context: &Context, access: &Access) -> Result<Self, CliError> {
        Self::start(context, SessionSetup::new(context, None, access)?).await
    }

    async fn start(context: &Context, plan: SessionSetup) -> Result<Self, CliError> {
        // The default action of a signal would leave the near node's directory behind.
        let mut interrupts = Interrupts::new()?;
        let (started_sender, started) = oneshot::channel();
        let (submissions, submitted) = mpsc::channel(1);
        let session =
            SessionThread::spawn(plan, Channels { started: started_sender, submissions: submitted })?;
        let started = tokio::select! {
            started = started => started,
            code = interrupts.next() => return Err(CliError::new(code, "")),
        };
        let Ok(started) = started else { return Err(session.failure().await) };
        Ok(Self {
            context: context.clone(),
            started,
            submissions,
            last_id: Cell::new(0),
            followed: RefCell::default(),
            session,
        })
    }

    /// The command's context.
    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// Starts a transfer, and returns its ID and its reports. This removes the files of the earlier transfers, unless the
    /// command still follows one.
    pub(crate) async fn start_transfer(
        &self,
        request: &SafeguardedRequest,
    ) -> Result<(TransferId, mpsc::Receiver<Report>), CliError> {
        if let Some((key, pins)) = request.watch_key_and_pins() {
            JobFiles::of_watched_sources(&self.started.state, key).replace_encoded(&pins).map_err(
                |error| {
                    CliError::general(format!("cannot store the identity of the watch's sources: {error}"))
                },
            )?;
        }
        let is_batch = request.sync.watch.is_some();
        let long_list = request.sync.long_list.as_ref().and_then(|list| list.file.as_ref());
        let (request, lists) = job::checked(request)?;
        let attachments = Attachments::of(&self.started.state);
        self.followed.borrow_mut().retain(|reports| !reports.is_closed());
        if self.followed.borrow().is_empty() {
            attachments.release();
        }
        let not_stored =
            |error| CliError::general(format!("cannot store the lists of patterns and paths: {error}"));
        if let Some((digest, lists)) = request.options.sync.attached_digest().zip(lists) {
            attachments.store_lists(&digest, &lists).map_err(not_stored)?;
        }
        if let Some((list, file)) = request.options.sync.long_list().zip(long_list) {
            attachments.adopt_long_list(&list.digest, file).map_err(not_stored)?;
        }
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
        let (reports, receiver) = mpsc::channel(REPORTS_MAX);
        self.followed.borrow_mut().extend(is_batch.then(|| reports.clone()));
        match self.submissions.send(Submission { id, request, reports }).await {
            Ok(()) => Ok((TransferId(id), receiver)),
            Err(_) => Err(self.lost().await),
        }
    }

    /// Reads one page of a transfer's report, which may still grow.
    pub(crate) fn report_page(&self, id: TransferId, start: u64) -> io::Result<DetailedReport> {
        let path = Attachments::of(&self.started.state).report(id.0);
        dwcp_job_adapter::report::page(state_files::open(&path, state_files::Access::Read)?, start)
    }

    /// Reads the whole report of a transfer that the command still follows.
    pub(crate) fn report(&self, id: TransferId) -> io::Result<DetailedReport> {
        let page = |start| self.report_page(id, start);
        let mut report = page(0)?;
        while let Some(cursor) = report.next_cursor.take() {
            report.append(page(cursor.parse().map_err(io::Error::other)?)?);
        }
        Ok(report)
    }

    /// Whether the far node has an optional feature of [`dwcp_abi::wire::hello`].
    pub(crate) fn has_feature(&self, feature: u64) -> bool {
        self.started.features & feature != 0
    }

    /// The far node's name at the near node.
    pub(crate) fn peer(&self) -> &str {
        &self.started.peer
    }

    /// [`Access::read`] as a request must name it: absolute, with wildcards expanded. The far end chooses these paths,
    /// so the caller must compare them with what the user typed.
    pub(crate) fn read_paths(&self) -> &[PathText] {
        &self.started.read
    }

    /// [`Access::write`] as a request must name it, in the same order.
    pub(crate) fn write_paths(&self) -> &[PathText] {
        &self.started.write
    }

    /// The near node's sources that are not files.
    pub(crate) fn providers(&self) -> &dwcp_sync_node::Providers {
        &self.started.providers
    }

    /// Sends a request of `dwcp vm`, and waits for its response. If this future is dropped, the pair must be closed.
    pub(crate) async fn ask(&self, request: Request) -> Result<Response, CliError> {
        let guests =
            self.started.guests.as_ref().ok_or_else(|| CliError::general("the far end serves no guests"))?;
        let mut responses = guests.responses.clone();
        responses.mark_unchanged();
        guests.requests.send(Message::GuestRequest(request)).await;
        if responses.changed().await.is_err() {
            return Err(self.lost().await);
        }
        let response = responses.borrow().clone();
        response.ok_or_else(|| CliError::general("the far end has sent no response"))
    }

    /// Completes once nothing has arrived through ssh for this long.
    pub(crate) async fn silence(&self, limit: Duration) {
        let Some(mut arrivals) = self.started.guests.as_ref().map(|guests| guests.arrivals.clone()) else {
            return;
        };
        while let Ok(arrived) = tokio::time::timeout(limit, arrivals.changed()).await {
            // [`Self::lost`] explains a link that has ended.
            if arrived.is_err() {
                return tokio::time::sleep(limit).await;
            }
        }
    }

    /// Completes if ssh or one of the nodes ends.
    pub(crate) async fn lost(&self) -> CliError {
        self.session.failure().await
    }

    /// Stops both nodes and waits until they are gone. The partial files of an unfinished transfer stay.
    pub(crate) async fn close(mut self) {
        let Some((stop, thread)) = self.session.running.take() else { return };
        drop(stop);
        // The channel closes when the thread has done its work, so the join hardly blocks.
        while self.session.failure.changed().await.is_ok() {}
        // A panic has already been printed.
        drop(thread.join());
    }
}

const REPORTS_MAX: usize = 8;

/// The thread that serves the near node and the link. It is separate, so that heartbeats and relayed data continue
/// while the command blocks on its output.
struct SessionThread {
    failure: watch::Receiver<Option<Arc<CliError>>>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl SessionThread {
    fn spawn(plan: SessionSetup, channels: Channels) -> Result<Self, CliError> {
        let (stop_sender, stop) = oneshot::channel();
        let (failure_sender, failure) = watch::channel(None);
        let report = move |error| drop(failure_sender.send(Some(Arc::new(error))));
        let cannot_start = |error| CliError::general(format!("cannot start a thread: {error}"));
        let thread = thread::Builder::new().name("temporary".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(session::run(plan, channels, stop, &report));
                    // A pending DNS lookup must not delay the exit.
                    runtime.shutdown_background();
                }
                Err(error) => report(cannot_start(error)),
            }
        });
        Ok(Self { failure, running: Some((stop_sender, thread.map_err(cannot_start)?)) })
    }

    async fn failure(&self) -> CliError {
        match self.failure.clone().wait_for(Option::is_some).await.as_deref() {
            Ok(Some(error)) => CliError {
                hint: error.hint.clone(),
                cause: error.cause.clone(),
                ..CliError::new(error.code, &error.message)
            },
            Ok(None) | Err(_) => CliError::general("the temporary nodes stopped unexpectedly"),
        }
    }
}

impl Drop for SessionThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // A panic has already been printed.
            drop(thread.join());
        }
    }
}
