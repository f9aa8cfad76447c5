//! Handles Ctrl-C, and SIGTERM from service managers, CI and timeout(1). Only commands that must print or clean up
//! before exiting use this; the others keep the default action.
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{CliError, Code};

/// Receives both signals from the moment it is created.
pub(crate) struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    is_terminated: bool,
}

impl Interrupts {
    pub(crate) fn new() -> Result<Self, CliError> {
        let listen = |kind| {
            signal(kind).map_err(|error| CliError::general(format!("cannot wait for signals: {error}")))
        };
        let (interrupt, terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        Ok(Self { interrupt, terminate, is_terminated: false })
    }

    /// Waits for a signal and returns its exit code. Only the first SIGTERM is reported, because timeout(1) sends it
    /// twice. A second Ctrl-C is reported, because it means that the user does not want to wait.
    pub(crate) async fn next(&mut self) -> Code {
        tokio::select! {
            _ = self.interrupt.recv() => Code::Interrupted,
            _ = self.terminate.recv(), if !self.is_terminated => {
                self.is_terminated = true;
                Code::Terminated
            }
        }
    }
}
