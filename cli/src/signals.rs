//! Handles Ctrl-C, and SIGTERM from service managers, CI and timeout(1). Only commands that must print or clean up
//! before exiting use this; the others keep the default action.
use std::cell::Cell;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{CliError, Code};

/// Receives both signals from the moment it is created, and those that its predecessor in this thread did not report.
pub(crate) struct Interrupts {
    /// Only `drop` takes them.
    listeners: Option<Listeners>,
    is_terminated: bool,
}

struct Listeners {
    interrupt: Signal,
    terminate: Signal,
}

thread_local! {
    /// tokio never restores a signal's default action, and discards a signal that has no listener. The listeners
    /// therefore stay here between two phases of a command.
    static IDLE: Cell<Option<Listeners>> = const { Cell::new(None) };
}

impl Interrupts {
    pub(crate) fn new() -> Result<Self, CliError> {
        Self::of(SignalKind::interrupt(), SignalKind::terminate())
    }

    fn of(interrupt: SignalKind, terminate: SignalKind) -> Result<Self, CliError> {
        let listen = |kind| {
            signal(kind).map_err(|error| CliError::general(format!("cannot wait for signals: {error}")))
        };
        let listeners = match IDLE.take() {
            Some(listeners) => listeners,
            None => Listeners { interrupt: listen(interrupt)?, terminate: listen(terminate)? },
        };
        Ok(Self { listeners: Some(listeners), is_terminated: false })
    }

    /// Waits for a signal and returns its exit code. Only the first SIGTERM is reported, because timeout(1) sends it
    /// twice. A second Ctrl-C is reported, because it means that the user does not want to wait.
    pub(crate) async fn next(&mut self) -> Code {
        let listeners = self.listeners.as_mut().expect("only `drop` takes the listeners");
        tokio::select! {
            _ = listeners.interrupt.recv() => Code::Interrupted,
            _ = listeners.terminate.recv(), if !self.is_terminated => {
                self.is_terminated = true;
                Code::Terminated
            }
        }
    }
}

impl Drop for Interrupts {
    fn drop(&mut self) {
        // The second SIGTERM of timeout(1) must not interrupt the clean-up after the first.
        if !self.is_terminated {
            IDLE.set(self.listeners.take());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_signal_between_two_phases_reaches_the_second() {
        // Other tests in this process would receive SIGINT and SIGTERM.
        let phase = || Interrupts::of(SignalKind::user_defined1(), SignalKind::user_defined2()).unwrap();
        drop(phase());
        let mut witness = signal(SignalKind::user_defined2()).unwrap();
        nix::sys::signal::raise(nix::sys::signal::Signal::SIGUSR2).unwrap();
        witness.recv().await;
        let code = tokio::time::timeout(Duration::from_secs(10), phase().next()).await;
        assert_eq!(code, Ok(Code::Terminated));
    }
}
