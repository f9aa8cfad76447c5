//! Runs one blocking call on a short-lived thread, so that the handshake loop never waits for it. A handshake has at
//! most one task at a time, so the limits on unfinished handshakes also bound the threads.
use std::sync::Arc;
use std::{io, thread};

use crossbeam_channel::{Receiver, TryRecvError, bounded};
use nix::sys::eventfd::EventFd;

/// A call that is in progress. Dropping it discards the result.
#[derive(Debug)]
pub(super) struct Task<T>(Receiver<T>);

impl<T: Send + 'static> Task<T> {
    /// Starts `call`, and writes to `wake` when its result is available.
    pub(super) fn start(
        name: &str,
        wake: &Arc<EventFd>,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, result) = bounded(1);
        let wake = Arc::clone(wake);
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            if sender.send(call()).is_ok() {
                // This fails only if the counter is full, and then the loop wakes up anyway.
                let _ = wake.write(1);
            }
        })?;
        Ok(Self(result))
    }

    /// Returns the result once, or `None` while the call is running.
    pub(super) fn poll(&self) -> io::Result<Option<T>> {
        match self.0.try_recv() {
            Ok(result) => Ok(Some(result)),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => {
                Err(io::Error::other("a helper thread ended without a result"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_call_does_not_block_the_caller_and_wakes_it_when_done() {
        let wake = Arc::new(EventFd::new().unwrap());
        let (release, blocked) = bounded(0);
        let task = Task::start("test", &wake, move || blocked.recv().unwrap()).unwrap();
        assert_eq!(task.poll().unwrap(), None);
        release.send(7).unwrap();
        assert_eq!(wake.read(), Ok(1));
        assert_eq!(task.poll().unwrap(), Some(7));
    }
}
