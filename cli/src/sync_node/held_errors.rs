//! Holds back the error output of a remote shell until the far end has answered. If the far end lacks one program and
//! another takes over, that output describes a problem that has been solved, and cron would mail it after every run.
use std::io::Write as _;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::process::ChildStderr;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// How long the output is held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    UntilAnswer,
    /// At most [`BRIEF_HOLD`] from its arrival. A shell that lacks a program exits sooner than that.
    Briefly,
}

/// What remains of the error output of a remote shell that has ended.
#[derive(Debug, Default)]
pub(crate) struct ErrorOutput {
    /// The part that has not been printed.
    pub(super) held: Vec<u8>,
    /// Its end, whether that has been printed or not.
    pub(crate) tail: Vec<u8>,
}

impl ErrorOutput {
    /// Prints the part that has not been printed.
    pub(crate) fn flush(&mut self) {
        // There is no other place to report a failure.
        drop(std::io::stderr().write_all(&std::mem::take(&mut self.held)));
    }

    fn push(&mut self, bytes: &[u8]) {
        self.held.extend(bytes);
        self.tail.extend(bytes);
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES_MAX));
    }
}

/// The error output of one remote shell.
pub(crate) struct HeldErrors {
    /// Dropping it releases the output.
    hold: Option<oneshot::Sender<()>>,
    /// Dropping it makes the task return the output that it still holds.
    finish: oneshot::Sender<()>,
    task: JoinHandle<ErrorOutput>,
}

impl HeldErrors {
    pub(super) fn new(pipe: ChildStderr, duration: Hold) -> Self {
        let (hold, released) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        Self { hold: Some(hold), finish, task: tokio::spawn(forward(pipe, duration, released, finished)) }
    }

    /// Prints the output so far, and all later output as it arrives.
    pub(super) fn release(&mut self) {
        self.hold = None;
    }

    /// Stops reading the output.
    pub(crate) async fn finish(self) -> ErrorOutput {
        drop(self.finish);
        self.task.await.unwrap_or_default()
    }
}

async fn forward(
    mut pipe: ChildStderr,
    duration: Hold,
    mut released: oneshot::Receiver<()>,
    finished: oneshot::Receiver<()>,
) -> ErrorOutput {
    // A child of the remote shell may keep the pipe open.
    let mut deadline = std::pin::pin!(async {
        drop(finished.await);
        tokio::time::sleep(LINGER).await;
    });
    let mut output = ErrorOutput::default();
    let mut buffer = [0; 4096];
    let mut is_held = true;
    let mut due = None;
    loop {
        tokio::select! {
            () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            read = pipe.read(&mut buffer) => match read {
                Ok(length @ 1..) => output.push(&buffer[..length]),
                Ok(0) | Err(_) => return output,
            },
            _ = &mut released, if is_held => is_held = false,
            () = &mut deadline => return output,
        }
        let is_due = due.is_some_and(|due| Instant::now() >= due);
        if !is_held || is_due || output.held.len() > HELD_BYTES_MAX {
            output.flush();
            due = None;
        } else if duration == Hold::Briefly && !output.held.is_empty() {
            due.get_or_insert(Instant::now() + BRIEF_HOLD);
        }
    }
}

const TAIL_BYTES_MAX: usize = 8 << 10;
const HELD_BYTES_MAX: usize = 64 << 10;
const BRIEF_HOLD: Duration = Duration::from_secs(2);
const LINGER: Duration = Duration::from_millis(100);
