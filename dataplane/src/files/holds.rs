//! Counts the threads and open files with which each job still uses its sources or its destination. They outlast the job's
//! end in the engine, because workers cache files and close them on other threads.
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_engine::JobKey;

/// The holds of all jobs.
#[derive(Default, Clone)]
pub(crate) struct Holds(Arc<Mutex<HashMap<JobKey, Held>>>);

#[derive(Default)]
struct Held {
    count: usize,
    waiter: Option<Box<dyn FnOnce() + Send>>,
}

/// One use of a job's storage. It must be dropped after the descriptors that it stands for.
pub(crate) struct Hold {
    holds: Holds,
    job: JobKey,
}

impl Holds {
    pub(crate) fn take(&self, job: JobKey) -> Hold {
        self.lock().entry(job).or_default().count += 1;
        Hold { holds: self.clone(), job }
    }

    /// Calls `waiter` when the job's last hold is released, instead of any earlier waiter. Returns false, and does not call
    /// it, if the job has no hold.
    pub(crate) fn on_release(&self, job: JobKey, waiter: impl FnOnce() + Send + 'static) -> bool {
        let mut holds = self.lock();
        let Some(held) = holds.get_mut(&job) else { return false };
        held.waiter = Some(Box::new(waiter));
        true
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<JobKey, Held>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut holds = self.holds.lock();
        let Some(held) = holds.get_mut(&self.job) else { return };
        held.count -= 1;
        if held.count == 0 {
            let waiter = holds.remove(&self.job).and_then(|held| held.waiter);
            drop(holds);
            if let Some(waiter) = waiter {
                waiter();
            }
        }
    }
}
