//! Runs the program that an export names after an arrival. No shell is involved, and the details of the arrival reach
//! the program only as environment variables, so a peer cannot influence what runs.
mod due;
mod location;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dwcp_api::{IncomingDirection, IncomingTransfer};
use dwcp_config::Export;
use dwcp_orchestration::order::last_lines;
use dwcp_outcome::CauseKind;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::Notify;

use crate::work::{Work, WorkLog};
pub(crate) use location::{WritableExport, export_on_path, writable_exports};

/// One run of a hook.
#[derive(Debug)]
pub(crate) struct Hook {
    program: PathBuf,
    timeout: Duration,
    export: String,
    writable_exports: Vec<WritableExport>,
    /// The names without their prefix `DWCP_HOOK_`.
    variables: Vec<(&'static str, OsString)>,
}

/// Why a hook has failed. The author of an order sees the text, so it has neither the program's path nor its output.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("could not be started: {0}")]
    Start(std::io::Error),
    #[error(
        "was not started, because a peer could replace its program; move that out of the writable exports"
    )]
    Replaceable,
    #[error("has failed ({0})")]
    Status(std::process::ExitStatus),
    #[error("was killed after its time limit of {0:?}")]
    Timeout(Duration),
}

/// A failed run.
#[derive(Debug)]
pub(crate) struct HookFailure {
    pub(crate) error: HookError,
    /// The last lines of the error output.
    pub(crate) output: String,
}

impl Hook {
    /// The export's hook, if it has one, for an arrival at the path `below` the export. `all` has the node's exports.
    pub(crate) fn of(export: &Export, below: &[u8], all: &[Export]) -> Option<Self> {
        if export.hook.as_os_str().is_empty() {
            return None;
        }
        let mut destination = export.path.clone();
        let components = below.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
        destination.extend(components.map(std::ffi::OsStr::from_bytes));
        Some(Self {
            program: export.hook.clone(),
            timeout: export.hook_timeout.unwrap_or(Export::HOOK_TIMEOUT),
            export: export.name.clone(),
            writable_exports: writable_exports(all),
            variables: vec![("EXPORT", export.name.clone().into()), ("DESTINATION", destination.into())],
        })
    }

    /// Adds the variable `DWCP_HOOK_<name>`.
    #[must_use]
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<OsString>) -> Self {
        self.variables.push((name, value.into()));
        self
    }

    /// Runs the program, and logs the result with the end of its error output. If the future is dropped while the
    /// program runs, its process group is killed.
    pub(crate) async fn run(self) -> Result<(), HookFailure> {
        let mut output = Vec::new();
        let result = self.execute(&mut output).await;
        let export = &self.export;
        let program = self.program.display();
        let output = last_lines(&String::from_utf8_lossy(&output), OUTPUT_BYTES_MAX);
        match &result {
            Ok(()) => tracing::info!(component = "hooks", export, %program, output, "the hook has run"),
            Err(error) => tracing::error!(component = "hooks", export, %program, output, "the hook {error}"),
        }
        result.map_err(|error| HookFailure { error, output })
    }

    /// Runs a hook whose result no order reports, and counts a failure. Returns whether it has succeeded.
    pub(crate) async fn run_counted(self, work: &WorkLog) -> bool {
        let export = self.export.clone();
        let Err(failure) = self.run().await else { return true };
        let message = format!("the hook of the export {export} {}", failure.error);
        work.fail(Work::Hook.trouble(CauseKind::HookFailed, message));
        false
    }

    /// Runs before each start, because symbolic links can change while the configuration does not.
    async fn check_location(&self) -> Result<(), HookError> {
        let program = self.program.clone();
        let exports = self.writable_exports.clone();
        let search = tokio::task::spawn_blocking(move || export_on_path(&program, &exports).is_some());
        match tokio::time::timeout(self.timeout, search).await {
            Ok(Ok(false)) => Ok(()),
            Ok(Ok(true)) => Err(HookError::Replaceable),
            Ok(Err(error)) => Err(HookError::Start(error.into())),
            // The file system of an export or of the program is stalled.
            Err(elapsed) => Err(HookError::Start(elapsed.into())),
        }
    }

    async fn execute(&self, output: &mut Vec<u8>) -> Result<(), HookError> {
        self.check_location().await?;
        let mut command = Command::new(&self.program);
        // Control's environment may have secrets, and the socket of its service manager.
        command.env_clear().env("PATH", SEARCH_PATH);
        command.envs(self.variables.iter().map(|(name, value)| (format!("DWCP_HOOK_{name}"), value)));
        command.current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut leader =
            GroupLeader(command.process_group(0).kill_on_drop(true).spawn().map_err(HookError::Start)?);
        let child = &mut leader.0;
        let mut reading = std::pin::pin!(read_end(child.stderr.take(), output));
        let waiting = async {
            tokio::select! {
                biased;
                () = &mut reading => child.wait().await,
                // A background process of the hook may keep the pipe open.
                status = child.wait() => {
                    let _is_complete = tokio::time::timeout(OUTPUT_LINGER, &mut reading).await;
                    status
                }
            }
        };
        match tokio::time::timeout(self.timeout, waiting).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(HookError::Status(status)),
            Ok(Err(error)) => Err(HookError::Start(error)),
            Err(_) => Err(HookError::Timeout(self.timeout)),
        }
    }
}

/// A hook's process. If it is dropped before it has exited, its whole process group is killed.
struct GroupLeader(Child);

impl Drop for GroupLeader {
    fn drop(&mut self) {
        // A child has no ID once it is reaped, so a hook that has ended keeps its background processes.
        if let Some(id) = self.0.id() {
            // The group may have ended just now.
            let _killed = killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL);
        }
    }
}

/// Reads a pipe to its end, so that the writer never blocks, and keeps the last bytes.
async fn read_end(pipe: Option<ChildStderr>, output: &mut Vec<u8>) {
    let Some(mut pipe) = pipe else { return };
    let mut buffer = [0; READ_BYTES];
    while let Ok(count @ 1..) = pipe.read(&mut buffer).await {
        output.extend_from_slice(&buffer[..count]);
        output.drain(..output.len().saturating_sub(READ_BYTES));
    }
}

/// Wakes the task that runs the hooks of transfers, and tells a stop whether that task has work.
#[derive(Default)]
pub(crate) struct Arrivals {
    added: Notify,
    /// The number of arrivals that were announced.
    announced: AtomicU64,
    /// How many of those were announced before the task last found nothing to run.
    handled: AtomicU64,
}

impl Arrivals {
    /// Announces a transfer whose end is stored, if its export has a hook.
    pub(crate) fn handle_end(&self, transfer: &IncomingTransfer, exports: &[Export]) {
        let has_hook = |export: &Export| {
            transfer.export.as_ref() == Some(&export.name) && !export.hook.as_os_str().is_empty()
        };
        if transfer.direction == IncomingDirection::Receive && exports.iter().any(has_hook) {
            self.announced.fetch_add(1, Ordering::SeqCst);
            self.added.notify_one();
        }
    }

    /// Whether the hook of an announced transfer may still have to run.
    pub(crate) fn has_pending(&self) -> bool {
        self.handled.load(Ordering::SeqCst) < self.announced.load(Ordering::SeqCst)
    }
}

const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const OUTPUT_BYTES_MAX: usize = 1024;
/// This exceeds the reported output, so that the start of its first line can be found.
const READ_BYTES: usize = 2 * OUTPUT_BYTES_MAX;
const OUTPUT_LINGER: Duration = Duration::from_millis(100);
