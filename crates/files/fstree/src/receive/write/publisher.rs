//! The thread that runs a job's batches, one at a time. On fast storage a batch has only a few packs, so a new thread for
//! each would cost a large share of the job's time.
use std::convert::Infallible;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Mutex, PoisonError};
use std::thread;

use dwcp_sys::threads;

use super::batch::Batch;
use crate::paths::temp_name::TemporaryNames;

/// A handle to the thread, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct Publisher {
    requests: Sender<Publication>,
    /// The mutex only makes the type `Sync`.
    results: Mutex<Receiver<thread::Result<Batch>>>,
}

/// The arguments of [`Batch::run`], and the signal that is dropped after it.
pub(super) struct Publication {
    pub(super) batch: Batch,
    pub(super) names: Option<TemporaryNames>,
    pub(super) signal: crossbeam_channel::Sender<Infallible>,
}

impl Publisher {
    pub(super) fn spawn() -> io::Result<Self> {
        let (requests, received) = channel::<Publication>();
        let (finished, results) = channel();
        let serve = move || {
            for publication in received {
                // The job's thread drops the handle without waiting only if it has panicked.
                drop(finished.send(catch_unwind(AssertUnwindSafe(|| publication.run()))));
            }
        };
        threads::optional("publish", |builder| builder.spawn(serve))?;
        Ok(Self { requests, results: Mutex::new(results) })
    }

    pub(super) fn start(&self, publication: Publication) {
        self.requests.send(publication).expect("the thread outlives its handle");
    }

    /// Waits for the started batch.
    pub(super) fn wait(&mut self) -> Batch {
        let results = self.results.get_mut().unwrap_or_else(PoisonError::into_inner);
        results.recv().expect("the thread outlives its handle").unwrap_or_else(|panic| resume_unwind(panic))
    }
}

impl Publication {
    pub(super) fn run(mut self) -> Batch {
        self.batch.run(self.names.as_ref());
        drop(self.signal);
        self.batch
    }
}
