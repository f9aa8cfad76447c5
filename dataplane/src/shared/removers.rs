//! Keeps the threads that remove the sources of moves, so that a job's next attempt can wait for them.
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;

use dwcp_engine::JobKey;

/// The thread of each job's latest attempt.
#[derive(Debug, Default)]
pub(crate) struct Removers(Mutex<HashMap<JobKey, JoinHandle<()>>>);

impl Removers {
    pub(crate) fn add(&self, job: JobKey, thread: JoinHandle<()>) {
        let mut threads = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        threads.retain(|_, other| !other.is_finished());
        threads.insert(job, thread);
    }

    /// Waits for the thread of a job's previous attempt, so that no source vanishes from under the next scan.
    pub(crate) fn await_previous(&self, job: JobKey) {
        let previous = self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&job);
        // A panic is already logged.
        previous.map(JoinHandle::join);
    }
}
