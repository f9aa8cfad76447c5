//! Runs `dwcp-train` as a child process with one thread and the lowest priority, and checks the model that it writes.
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use dwcp_api::TrainingResult;
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::Component;

use crate::stored::{ReadError, read_model};

/// The name of the training program.
pub const TRAINER_NAME: &str = "dwcp-train";
/// How to get the training program, which only the package and the tarball include by default.
pub const TRAINER_ADVICE: &str = "to install the trainer, run `cargo xtask install --trainer` in a clone of the \
     repository, or add the package dwcp-train to your `cargo install --git` command";
/// The default time limit of a training run.
pub const BUDGET_DEFAULT: Duration = Duration::from_secs(600);
/// The longest time limit.
pub const BUDGET_MAX: Duration = Duration::from_secs(86_400);

/// Time for reading the data and for the validation, which the budget does not cover.
const GRACE: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many bytes are read from the end of the trainer's output.
const OUTPUT_BYTES_MAX: u64 = 4096;

/// One training run.
#[derive(Debug)]
pub struct Training<'a> {
    /// The path of `dwcp-train`.
    pub program: &'a Path,
    /// The component to train.
    pub component: Component,
    /// Directories, archives or files with training data.
    pub data: &'a [PathBuf],
    /// The seed.
    pub seed: u64,
    /// The trainer stops with its best model after this time.
    pub budget: Duration,
    /// The model that the new one must beat.
    pub present: Option<&'a AnyModel>,
    /// An existing private directory for the trainer's files.
    pub scratch: &'a Path,
    /// What to do with the trainer's progress lines.
    pub progress: Progress,
}

/// What happens to the trainer's standard error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It goes to this process's standard error.
    Shown,
    /// Only its last line is used, to explain a failure.
    Hidden,
}

/// A checked model, and how it compares.
#[derive(Debug)]
pub struct Trained {
    /// The model.
    pub model: AnyModel,
    /// The trainer's report.
    pub result: TrainingResult,
}

/// Why a training run produced no model.
#[derive(Debug, thiserror::Error)]
pub enum TrainError {
    /// The program cannot be started, or its files cannot be created.
    #[error("cannot run {TRAINER_NAME}: {0}")]
    Run(#[from] io::Error),
    /// The program reported an error or was killed.
    #[error("training failed: {0}")]
    Failed(String),
    /// The program ran far beyond its budget.
    #[error("training was stopped after {} s; use less data or a larger budget", .0.as_secs())]
    Overrun(Duration),
    /// The program's report is not understood.
    #[error("unexpected output from {TRAINER_NAME}: {0}; install the same version as the other programs")]
    Report(#[from] serde_json::Error),
    /// The program's model is invalid.
    #[error("{TRAINER_NAME} wrote an unusable model: {0}")]
    Model(#[from] ReadError),
}

impl Training<'_> {
    /// Trains, and blocks until the trainer has exited. The trainer is killed if the calling thread exits.
    ///
    /// # Errors
    /// If the trainer cannot run, fails or writes an invalid model.
    pub fn run(&self) -> Result<Trained, TrainError> {
        self.run_within(self.budget.saturating_mul(2).saturating_add(GRACE))
    }

    pub(crate) fn run_within(&self, limit: Duration) -> Result<Trained, TrainError> {
        let output = self.scratch.join("trained.safetensors");
        // Unlike pipes, files need no reader while the trainer runs.
        let stdout = dwcp_sys::fs::unnamed_file(self.scratch)?;
        let stderr = dwcp_sys::fs::unnamed_file(self.scratch)?;
        let mut command = self.command(&output)?;
        command.stdin(Stdio::null()).stdout(stdout.try_clone()?);
        if self.progress == Progress::Hidden {
            command.stderr(stderr.try_clone()?);
        }
        let status = wait(command.spawn()?, limit)?;
        if !status.success() {
            let line = last_line(stderr)?;
            // A last line without this prefix is only a progress line, left by a trainer that was killed.
            let cause = line.strip_prefix(TRAINER_NAME).and_then(|line| line.strip_prefix(": "));
            return Err(TrainError::Failed(cause.map_or_else(|| status.to_string(), str::to_owned)));
        }
        let result = serde_json::from_str(&last_line(stdout)?)?;
        let model = read_model(File::open(output).map_err(ReadError::Io)?, Some(self.component))?;
        Ok(Trained { model, result })
    }

    fn command(&self, output: &Path) -> io::Result<Command> {
        let mut command = Command::new(self.program);
        command.args(["--component", self.component.name(), "--seed", &self.seed.to_string()]);
        command.args(["--budget-seconds", &self.budget.as_secs().max(1).to_string()]);
        command.arg("--output").arg(output);
        for path in self.data {
            // An absolute path cannot be mistaken for an option.
            command.arg("--data").arg(std::path::absolute(path)?);
        }
        if let Some(present) = self.present {
            let path = self.scratch.join("present.safetensors");
            fs::write(&path, present.file().bytes())?;
            command.arg("--present").arg(path);
        }
        // The networks are so small that more threads train them more slowly on a busy host.
        command.env("RAYON_NUM_THREADS", "1").env_remove("NOTIFY_SOCKET");
        dwcp_sys::process::run_in_background(&mut command);
        Ok(command)
    }
}

fn wait(mut child: Child, limit: Duration) -> Result<ExitStatus, TrainError> {
    let start = Instant::now();
    while start.elapsed() < limit {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    child.kill()?;
    child.wait()?;
    Err(TrainError::Overrun(limit))
}

fn last_line(mut file: File) -> io::Result<String> {
    file.seek(io::SeekFrom::Start(file.metadata()?.len().saturating_sub(OUTPUT_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.trim_end().lines().last().unwrap_or_default().replace(char::is_control, " "))
}
