//! Temporary nodes, which let `dwcp sync` work without any set-up. A [`Pair`] is a *near* node on this host, which
//! accepts the command's transfers, and a *far* node, which serves the named paths on another host or on this one.
//!
//! ```text
//! dwcp sync ─┬────────► dwcp temporary-node ─► control, dataplane ─┐ lanes: direct, or
//!            └─► ssh ─► dwcp temporary-node ─► control, dataplane ◄┘ relayed inside ssh
//! ```
//!
//! Each node belongs to a `dwcp temporary-node` process ([`host`]), which removes it when its standard input closes.
//! The nodes therefore disappear even if the command is killed.
mod directory;
mod host;
mod link;
mod message;
mod node;
mod paths;
mod relay;
mod route;
mod session;
mod ssh;

use std::ffi::OsString;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use dwcp_api::PathText;
use tokio::sync::{oneshot, watch};

use crate::context::Context;
use crate::exit::CliError;
pub(crate) use directory::protecting_rules;
pub(crate) use host::run as run_node;
pub(crate) use paths::has_wildcard;
use session::{Plan, Started};
pub(crate) use ssh::Login;

/// The far end's paths, as typed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Access {
    /// The sources.
    pub(crate) read: Vec<OsString>,
    /// The destination, and any other directories that the transfer uses there.
    pub(crate) write: Vec<OsString>,
    /// The sources are writable too, for `--remove-source-files`.
    pub(crate) removes_sources: bool,
}

/// Two running temporary nodes that are each other's only peer. Dropping it stops both.
pub(crate) struct Pair {
    started: Started,
    session: SessionThread,
}

impl Pair {
    /// Starts the far node through the user's remote shell.
    pub(crate) async fn over_ssh(
        context: &Context,
        login: &Login,
        access: &Access,
    ) -> Result<Self, CliError> {
        Self::start(Plan::new(context, Some(login), access)?).await
    }

    /// Starts both nodes on this host. Paths are relative to the working directory, and are not expanded.
    pub(crate) async fn local(context: &Context, access: &Access) -> Result<Self, CliError> {
        Self::start(Plan::new(context, None, access)?).await
    }

    async fn start(plan: Plan) -> Result<Self, CliError> {
        let (started_sender, started) = oneshot::channel();
        let session = SessionThread::spawn(plan, started_sender)?;
        match started.await {
            Ok(started) => Ok(Self { started, session }),
            Err(_) => Err(session.failure().await),
        }
    }

    /// A context whose client reaches the near node.
    pub(crate) fn context(&self) -> &Context {
        &self.started.context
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

    /// Completes if ssh or one of the nodes ends.
    pub(crate) async fn lost(&self) -> CliError {
        self.session.failure().await
    }

    /// Stops both nodes and waits until they are gone. The partial files of an unfinished transfer stay.
    pub(crate) async fn close(self) {
        // The task fails only if the thread has panicked, which it has reported.
        drop(tokio::task::spawn_blocking(move || drop(self)).await);
    }
}

/// The thread that serves both nodes' links. It is separate, so that heartbeats and relayed data continue while the
/// command blocks on its output.
struct SessionThread {
    failure: watch::Receiver<Option<Arc<CliError>>>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl SessionThread {
    fn spawn(plan: Plan, started: oneshot::Sender<Started>) -> Result<Self, CliError> {
        let (stop_sender, stop) = oneshot::channel();
        let (failure_sender, failure) = watch::channel(None);
        let report = move |error| drop(failure_sender.send(Some(Arc::new(error))));
        let cannot_start = |error| CliError::general(format!("cannot start a thread: {error}"));
        let thread = thread::Builder::new().name("temporary".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(session::run(plan, started, stop, report));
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
            Ok(Some(error)) => {
                CliError { hint: error.hint.clone(), ..CliError::new(error.code, &error.message) }
            }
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
