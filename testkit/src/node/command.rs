//! A `dwcp` command in progress, and its result.
use std::fs::File;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::logs::read;
use crate::process::Process;
use crate::wait::or_panic;

/// The arguments of a command: a list, or a string that is split at whitespace. No shell is involved.
pub trait Arguments {
    /// The single arguments.
    fn words(&self) -> Vec<&str>;
}

impl Arguments for str {
    fn words(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Arguments for String {
    fn words(&self) -> Vec<&str> {
        self.as_str().words()
    }
}

impl Arguments for [&str] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Arguments for [&str; N] {
    fn words(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl Arguments for Vec<&str> {
    fn words(&self) -> Vec<&str> {
        self.clone()
    }
}

impl<T: Arguments + ?Sized> Arguments for &T {
    fn words(&self) -> Vec<&str> {
        (**self).words()
    }
}

/// A command in progress. It is killed on drop.
pub struct Running {
    line: String,
    process: Process,
    stdout: File,
    stderr: File,
}

/// The result of a command.
#[derive(Debug)]
pub struct Finished {
    /// The exit code, or -1 after a signal.
    pub code: i32,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error.
    pub stderr: String,
}

impl Running {
    pub(super) fn start(command: &mut Command) -> Result<Self> {
        // Unlike a pipe, a file never blocks the command, and can be read while the command runs.
        let stdout = tempfile::tempfile()?;
        let stderr = tempfile::tempfile()?;
        command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        Ok(Self { line: format!("{command:?}"), process: Process::spawn(command)?, stdout, stderr })
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The standard output so far, followed by the standard error.
    pub fn output(&self) -> String {
        read(&self.stdout) + &read(&self.stderr)
    }

    /// Waits until the command exits, and panics on timeout.
    #[track_caller]
    pub fn wait(self) -> Finished {
        or_panic(self.finish())
    }

    pub(super) fn finish(mut self) -> Result<Finished> {
        let status =
            self.process.exit_status().with_context(|| format!("{}\n{}", self.line, self.output()))?;
        Ok(Finished {
            code: status.code().unwrap_or(-1),
            stdout: read(&self.stdout),
            stderr: read(&self.stderr),
        })
    }
}

impl Finished {
    /// The standard output, followed by the standard error.
    pub fn output(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// The last JSON document in the standard output.
    pub fn json(&self) -> Option<Value> {
        serde_json::Deserializer::from_str(&self.stdout).into_iter().last()?.ok()
    }
}
