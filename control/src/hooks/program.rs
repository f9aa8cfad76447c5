//! Runs a program that the configuration names, for a hook or a schedule: without a shell, with a clean environment and
//! a time limit, and only if no peer could have replaced it.
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dwcp_config::Export;
use dwcp_orchestration::order::last_lines;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, Command};

use super::location::{WritableExport, export_on_path, writable_exports};

/// A program with its arguments.
#[derive(Debug)]
pub(crate) struct Program {
    /// An absolute path, or a name in [`SEARCH_PATH`].
    path: PathBuf,
    arguments: Vec<String>,
    variables: Vec<(String, OsString)>,
    timeout: Duration,
    writable_exports: Vec<WritableExport>,
}

/// Why a program has failed. The author of an order sees the text, so it has neither the program's path nor its output.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramError {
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

impl Program {
    /// `exports` are all exports of the node.
    pub(crate) fn new(path: PathBuf, timeout: Duration, exports: &[Export]) -> Self {
        let writable_exports = writable_exports(exports);
        Self { path, arguments: Vec::new(), variables: Vec::new(), timeout, writable_exports }
    }

    pub(crate) fn with_arguments(self, arguments: &[String]) -> Self {
        Self { arguments: arguments.to_vec(), ..self }
    }

    pub(crate) fn with_variable(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.variables.push((name.to_owned(), value.into()));
        self
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs the program with its standard output in `output`. Also returns the last lines of its error output. If the
    /// future is dropped while the program runs, its process group is killed.
    pub(crate) async fn run(&self, output: Option<File>) -> (Result<(), ProgramError>, String) {
        let mut errors = Vec::new();
        let result = self.execute(output, &mut errors).await;
        (result, last_lines(&String::from_utf8_lossy(&errors), OUTPUT_BYTES_MAX))
    }

    /// Finds the program. This precedes each start, because symbolic links can change while the configuration does not.
    pub(crate) async fn locate(&self) -> Result<PathBuf, ProgramError> {
        let (path, exports) = (self.path.clone(), self.writable_exports.clone());
        let search = tokio::task::spawn_blocking(move || {
            // An absolute path replaces the directory. If no candidate exists, the last one gives the error.
            let candidates =
                Vec::from_iter(std::env::split_paths(SEARCH_PATH).map(|directory| directory.join(&path)));
            let found = candidates.iter().find(|candidate| candidate.is_file()).or(candidates.last());
            let found = found.cloned().unwrap_or(path);
            if export_on_path(&found, &exports).is_some() {
                return Err(ProgramError::Replaceable);
            }
            found.metadata().map(|_| found).map_err(ProgramError::Start)
        });
        // The file system of an export or of the program may be stalled.
        let searched = tokio::time::timeout(self.timeout, search).await.map_err(io::Error::from);
        searched.and_then(|joined| Ok(joined?)).map_err(ProgramError::Start)?
    }

    async fn execute(&self, output: Option<File>, errors: &mut Vec<u8>) -> Result<(), ProgramError> {
        let mut command = Command::new(self.locate().await?);
        // Control's environment may have secrets, and the socket of its service manager.
        command
            .args(&self.arguments)
            .env_clear()
            .env("PATH", SEARCH_PATH)
            .envs(self.variables.iter().cloned());
        let stdout = output.map_or_else(Stdio::null, Stdio::from);
        command.current_dir("/").stdin(Stdio::null()).stdout(stdout).stderr(Stdio::piped());
        let mut leader =
            GroupLeader(command.process_group(0).kill_on_drop(true).spawn().map_err(ProgramError::Start)?);
        let child = &mut leader.0;
        let mut reading = std::pin::pin!(read_end(child.stderr.take(), errors));
        let waiting = async {
            tokio::select! {
                biased;
                () = &mut reading => child.wait().await,
                // A background process of the program may keep the pipe open.
                status = child.wait() => {
                    let _is_complete = tokio::time::timeout(OUTPUT_LINGER, &mut reading).await;
                    status
                }
            }
        };
        match tokio::time::timeout(self.timeout, waiting).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(ProgramError::Status(status)),
            Ok(Err(error)) => Err(ProgramError::Start(error)),
            Err(_) => Err(ProgramError::Timeout(self.timeout)),
        }
    }
}

/// A program's process. If it is dropped before it has exited, its whole process group is killed.
struct GroupLeader(Child);

impl Drop for GroupLeader {
    fn drop(&mut self) {
        // A child has no ID once it is reaped, so a program that has ended keeps its background processes.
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

const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const OUTPUT_BYTES_MAX: usize = 1024;
/// This exceeds the reported output, so that the start of its first line can be found.
const READ_BYTES: usize = 2 * OUTPUT_BYTES_MAX;
const OUTPUT_LINGER: Duration = Duration::from_millis(100);
