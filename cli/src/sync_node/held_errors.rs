//! Holds back the error output of a remote shell until the far end has answered. If the far end has no DWCP and rsync
//! takes over, that output describes a problem that has been solved, and cron would mail it after every run.
use std::io::Write as _;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::process::ChildStderr;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The error output of one remote shell.
pub(super) struct HeldErrors {
    /// Dropping it releases the output.
    hold: Option<oneshot::Sender<()>>,
    /// Dropping it makes the task return the output that it still holds.
    finish: oneshot::Sender<()>,
    task: JoinHandle<Vec<u8>>,
}

impl HeldErrors {
    pub(super) fn new(pipe: ChildStderr) -> Self {
        let (hold, released) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        Self { hold: Some(hold), finish, task: tokio::spawn(forward(pipe, released, finished)) }
    }

    /// Prints the output so far, and all later output as it arrives.
    pub(super) fn release(&mut self) {
        self.hold = None;
    }

    /// Returns the output that has not been printed.
    pub(super) async fn take(self) -> Vec<u8> {
        drop(self.finish);
        self.task.await.unwrap_or_default()
    }

    /// Prints the output that has not been printed.
    pub(super) async fn flush(self) {
        print(&self.take().await);
    }
}

async fn forward(
    mut pipe: ChildStderr,
    mut released: oneshot::Receiver<()>,
    finished: oneshot::Receiver<()>,
) -> Vec<u8> {
    // A child of the remote shell may keep the pipe open.
    let mut deadline = std::pin::pin!(async {
        drop(finished.await);
        tokio::time::sleep(LINGER).await;
    });
    let mut text = Vec::new();
    let mut is_held = true;
    loop {
        tokio::select! {
            read = pipe.read_buf(&mut text) => if !matches!(read, Ok(1..)) { return text },
            _ = &mut released, if is_held => is_held = false,
            () = &mut deadline => return text,
        }
        if !is_held || text.len() > HELD_BYTES_MAX {
            print(&text);
            text.clear();
        }
    }
}

fn print(text: &[u8]) {
    // There is no other place to report a failure.
    drop(std::io::stderr().write_all(text));
}

const HELD_BYTES_MAX: usize = 64 << 10;
const LINGER: Duration = Duration::from_millis(100);
