//! Runs test steps concurrently in child xtask processes. Their output is logged and printed when they are awaited.
use std::{
    fs::File,
    path::PathBuf,
    process::{Child, ExitStatus, Stdio},
};

use anyhow::{Context as _, Result};

use super::{
    priority::{self, Priority},
    session::FAILED,
    tally::Tally,
};
use crate::shell;

/// A running child. Dropping it kills the child.
pub(super) struct Run {
    child: Child,
    log: PathBuf,
}

impl Run {
    /// Starts `cargo xtask` with these arguments, logging to the file `log` in the target directory.
    ///
    /// # Errors
    /// The file cannot be written, or this program cannot be started.
    pub(super) fn begin(words: &[&str], log: &str) -> Result<Self> {
        Self::with(Priority::Normal, words, log)
    }

    /// Like [`Self::begin`], but at a low priority, so that tests with timeouts do not wait for a compiler. Waiting for
    /// the run restores the normal priority; otherwise other work on the machine could starve it indefinitely.
    ///
    /// # Errors
    /// As [`Self::begin`].
    pub(super) fn begin_in_background(words: &[&str], log: &str) -> Result<Self> {
        Self::with(Priority::Idle, words, log)
    }

    fn with(priority: Priority, words: &[&str], log: &str) -> Result<Self> {
        let mut command = priority.command(shell::own_path().context("this program")?);
        let log = shell::target().join(log);
        let file = File::create(&log).with_context(|| log.display().to_string())?;
        command.args(words).stdin(Stdio::null()).stderr(file.try_clone()?).stdout(file);
        Ok(Self { child: command.spawn().context("this program")?, log })
    }

    /// Waits for the child, prints its output and returns its tally.
    ///
    /// # Errors
    /// It exited without printing a tally.
    pub(super) fn end(self) -> Result<Tally> {
        let (status, output) = self.wait()?;
        // Omit the child's summary, because the parent prints the total.
        for line in output.lines().filter(|line| Tally::parse(line).is_none()) {
            println!("{line}");
        }
        let counted = output.lines().rev().find_map(Tally::parse);
        let counted = counted.with_context(|| format!("it ended with {status}"))?;
        let failures = output.lines().skip_while(|line| !line.starts_with(FAILED)).skip(1);
        let failures = failures.take_while(|line| Tally::parse(line).is_none()).map(String::from);
        Ok(Tally { failures: failures.collect(), ..counted })
    }

    /// Waits for a child that has no tally, and prints its output.
    ///
    /// # Errors
    /// The log cannot be read.
    pub(super) fn show(self) -> Result<ExitStatus> {
        let (status, output) = self.wait()?;
        print!("{output}");
        Ok(status)
    }

    fn wait(mut self) -> Result<(ExitStatus, String)> {
        priority::restore(self.child.id());
        let status = self.child.wait().context("this program")?;
        let output = std::fs::read_to_string(&self.log).with_context(|| self.log.display().to_string())?;
        Ok((status, output))
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // Normally the child has already exited, so errors are ignored.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
