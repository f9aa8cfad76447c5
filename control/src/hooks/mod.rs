//! Runs the program that an export names after an arrival. No shell is involved, and the details of the arrival reach
//! the program only as environment variables, so a peer cannot influence what runs.
mod due;
mod location;
mod program;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use dwcp_api::{IncomingDirection, IncomingTransfer};
use dwcp_config::Export;
use dwcp_outcome::CauseKind;
use tokio::sync::Notify;

use crate::work::{Work, WorkLog};
pub(crate) use location::{WritableExport, export_on_path, writable_exports};
pub(crate) use program::{Program, ProgramError};

/// One run of a hook.
#[derive(Debug)]
pub(crate) struct Hook {
    program: Program,
    export: String,
}

/// A failed run.
#[derive(Debug)]
pub(crate) struct HookFailure {
    pub(crate) error: ProgramError,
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
        let program =
            Program::new(export.hook.clone(), export.hook_timeout.unwrap_or(Export::HOOK_TIMEOUT), all);
        Some(
            Self { program, export: export.name.clone() }
                .with("EXPORT", &export.name)
                .with("DESTINATION", destination),
        )
    }

    /// Adds the variable `DWCP_HOOK_<name>`.
    #[must_use]
    pub(crate) fn with(self, name: &str, value: impl Into<OsString>) -> Self {
        Self { program: self.program.with_variable(&format!("DWCP_HOOK_{name}"), value), ..self }
    }

    /// Runs the program, and logs the result with the end of its error output. If the future is dropped while the
    /// program runs, its process group is killed.
    pub(crate) async fn run(self) -> Result<(), HookFailure> {
        let (result, output) = self.program.run(None).await;
        let (export, program) = (&self.export, self.program.path().display());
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
