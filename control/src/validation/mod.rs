//! Validates this node for a remote caller, by running `dwcp validate` as a child process. The child has control's
//! user and sandbox, and its arguments come only from typed values, so a caller cannot make it do anything else.
pub(crate) mod routes;
pub(crate) mod tasks;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{ExpectedSettings, NodeValidation};
use dwcp_cluster::Cluster;
use dwcp_outcome::{Cause, CauseKind};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::http::listeners::ListenerStatus;
use crate::node::Node;

/// What a validation may use.
pub(crate) struct ValidationHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) listeners: Arc<ListenerStatus>,
    pub(crate) validator: Validator,
}

/// Runs one validation at a time.
#[derive(Default)]
pub(crate) struct Validator {
    /// The end of the previous run. The lock is held while a validation runs.
    ended: Mutex<Option<Instant>>,
}

/// Why a validation has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ValidationError {
    #[error("another validation is running on this node; retry when it has ended")]
    Busy,
    #[error("the `dwcp` command is neither next to dwcp-control nor in the same prefix's bin; install it")]
    NoCommand,
    #[error("the validation did not end within {} s; run `dwcp validate` on the node", RUN_TIMEOUT.as_secs())]
    Timeout,
    #[error("`dwcp validate` gave no result ({0}); run it on the node")]
    NoResult(String),
}

impl From<ValidationError> for Cause {
    fn from(error: ValidationError) -> Self {
        let kind = match error {
            ValidationError::Busy => CauseKind::Busy,
            ValidationError::NoCommand => CauseKind::NotFound,
            ValidationError::Timeout => CauseKind::Timeout,
            ValidationError::NoResult(_) => CauseKind::Io,
        };
        Self::new(kind, error.to_string())
    }
}

impl Validator {
    /// Validates the node whose control listens on `socket`. Waits until [`PAUSE`] has passed since the previous run.
    pub(crate) async fn run(
        &self,
        socket: &Path,
        expected: ExpectedSettings,
    ) -> Result<NodeValidation, ValidationError> {
        self.exclusively(async { run_command(command(&program()?, socket, expected)).await }).await
    }

    async fn exclusively<T>(
        &self,
        work: impl Future<Output = Result<T, ValidationError>>,
    ) -> Result<T, ValidationError> {
        let mut ended = self.ended.try_lock().map_err(|_| ValidationError::Busy)?;
        if let Some(ended) = *ended {
            tokio::time::sleep_until(ended + PAUSE).await;
        }
        let result = tokio::time::timeout(RUN_TIMEOUT, work).await.unwrap_or(Err(ValidationError::Timeout));
        *ended = Some(Instant::now());
        result
    }
}

/// The `dwcp` command of this installation. Control is either next to it or in `PREFIX/libexec/dwcp`.
fn program() -> Result<PathBuf, ValidationError> {
    let own = std::env::current_exe().map_err(|_| ValidationError::NoCommand)?;
    let in_prefix = own.ancestors().nth(3).map(|prefix| prefix.join("bin/dwcp"));
    let mut candidates = [own.with_file_name("dwcp")].into_iter().chain(in_prefix);
    candidates.find(|path| path.is_file()).ok_or(ValidationError::NoCommand)
}

fn command(program: &Path, socket: &Path, expected: ExpectedSettings) -> Command {
    let mut command = Command::new(program);
    command.arg("--socket").arg(socket).args(["validate", "--results-only"]);
    command.args(expected.rollout_percentage.map(|percent| format!("--expect-rollout={percent}")));
    command.args(expected.mode.map(|mode| format!("--expect-mode={}", mode.name())));
    command.args(expected.environment.map(|name| format!("--expect-environment={}", name.name())));
    // The service manager's variables are meant for control alone.
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

async fn run_command(mut command: Command) -> Result<NodeValidation, ValidationError> {
    let failed = |error: std::io::Error| ValidationError::NoResult(error.to_string());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let mut child = command.spawn().map_err(failed)?;
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await.map_err(failed)?;
    }
    let status = child.wait().await.map_err(failed)?;
    serde_json::from_slice(&output).map_err(|_| ValidationError::NoResult(status.to_string()))
}

/// The name under which members call each other for a validation.
pub(crate) const SERVICE: &str = "validate";
/// How long a member waits for another's reply.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(RUN_TIMEOUT.as_secs() + 30);
/// The minimum time between two runs.
const PAUSE: Duration = Duration::from_secs(5);
const RUN_TIMEOUT: Duration = Duration::from_secs(240);
/// Half of what a reply to another member may hold.
const OUTPUT_BYTES_MAX: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_second_validation_is_refused_during_the_first_and_delayed_after_it() {
        let validator = Validator::default();
        let nested = validator.exclusively(async { Ok(validator.exclusively(async { Ok(()) }).await) }).await;
        assert!(matches!(nested, Ok(Err(ValidationError::Busy))), "{nested:?}");
        let next = validator.exclusively(async { Ok(()) });
        assert!(tokio::time::timeout(Duration::ZERO, next).await.is_err(), "it started without a pause");
    }

    #[tokio::test]
    async fn endless_or_missing_output_is_an_error() {
        for program in ["yes", "false", "/nonexistent/dwcp"] {
            let result = run_command(Command::new(program)).await;
            assert!(matches!(result, Err(ValidationError::NoResult(_))), "{program}: {result:?}");
        }
    }
}
