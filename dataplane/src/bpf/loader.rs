//! Loads the eBPF programs on a helper thread. On an overloaded machine the verifier can take a minute, and the calling
//! thread must keep feeding the systemd watchdog.
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::thread;

use super::{Options, Programs, Unavailable};

/// A load in progress. If it is dropped, the thread runs to completion and unloads the programs.
#[derive(Debug)]
pub struct Loading(Receiver<Result<Programs, Unavailable>>);

impl Loading {
    /// Starts the thread.
    ///
    /// # Errors
    /// [`Unavailable::NoThread`].
    pub fn start(options: Options) -> Result<Self, Unavailable> {
        let (sender, receiver) = sync_channel(1);
        let load = move || {
            // If the receiver is gone, the programs are no longer needed and are dropped here.
            drop(sender.send(Programs::load(options)));
        };
        thread::Builder::new()
            .name("dwcp-bpf".into())
            .spawn(load)
            .map_err(|error| Unavailable::NoThread { detail: error.to_string() })?;
        Ok(Self(receiver))
    }

    /// Returns the result once, or `None` while loading is in progress.
    #[must_use]
    pub fn finished(&self) -> Option<Result<Programs, Unavailable>> {
        match self.0.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                Some(Err(Unavailable::NoThread { detail: "it exited without a result".to_owned() }))
            }
        }
    }
}
