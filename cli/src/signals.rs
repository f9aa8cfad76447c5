//! Handles Ctrl-C, and SIGTERM from service managers, CI and timeout(1). Only commands that must print or clean up
//! before exiting use this; the others keep the default action.
use std::cell::Cell;
use std::time::Duration;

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
    hangup: Option<Signal>,
}

thread_local! {
    /// tokio never restores a signal's default action, and discards a signal that has no listener. The listeners
    /// therefore stay here between two phases of a command.
    static IDLE: Cell<Option<Listeners>> = const { Cell::new(None) };
    static INCLUDES_HANGUP: Cell<bool> = const { Cell::new(false) };
}

/// Makes SIGHUP an interrupt too, unless nohup(1) has arranged that it is ignored. Without `/proc` that is unknown, and
/// the signal keeps its action.
pub(crate) fn include_hangup() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    INCLUDES_HANGUP.set(ignored.is_some_and(|mask| mask & 1 << (nix::libc::SIGHUP - 1) == 0));
}

/// Makes SIGHUP harmless, because logrotate sends it to a program whose log it has rotated.
pub(crate) fn ignore_hangup() -> Result<(), CliError> {
    INCLUDES_HANGUP.set(false);
    IDLE.set(IDLE.take().map(|listeners| Listeners { hangup: None, ..listeners }));
    // Unlike `SIG_IGN`, a handler is not inherited.
    signal(SignalKind::hangup())
        .map(drop)
        .map_err(|error| CliError::general(format!("cannot wait for signals: {error}")))
}

/// The exit code of a signal that has arrived, but that no phase of the command has reported.
pub(crate) async fn pending() -> Option<Code> {
    /// The handler may run on another thread.
    const DELIVERY_TIMEOUT: Duration = Duration::from_millis(20);
    let mut interrupts = Interrupts { listeners: Some(IDLE.take()?), is_terminated: false };
    tokio::time::timeout(DELIVERY_TIMEOUT, interrupts.next()).await.ok()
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
            None => Listeners {
                interrupt: listen(interrupt)?,
                terminate: listen(terminate)?,
                hangup: INCLUDES_HANGUP.get().then(|| listen(SignalKind::hangup())).transpose()?,
            },
        };
        Ok(Self { listeners: Some(listeners), is_terminated: false })
    }

    /// Waits for a signal and returns its exit code. Only the first SIGTERM is reported, because timeout(1) sends it
    /// twice. A second Ctrl-C is reported, because it means that the user does not want to wait.
    pub(crate) async fn next(&mut self) -> Code {
        let listeners = self.listeners.as_mut().expect("only `drop` takes the listeners");
        tokio::select! {
            _ = listeners.interrupt.recv() => Code::Interrupted,
            Some(()) = async { listeners.hangup.as_mut()?.recv().await } => Code::HungUp,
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
