//! A queue of blocking jobs with a bounded number of threads, which start on demand and exit when they are idle. The
//! threads are never joined, because storage may hang.
use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(super) struct Pool {
    shared: Arc<Shared>,
    threads_max: Cell<usize>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    has_job: Condvar,
}

#[derive(Default)]
struct State {
    /// The callers bound the number of jobs.
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    threads: usize,
    idle: usize,
}

impl Pool {
    /// With one thread, jobs run in the order of submission.
    pub(super) fn new(threads_max: usize) -> Self {
        Self { shared: Arc::default(), threads_max: Cell::new(threads_max) }
    }

    /// Surplus threads stay until they are idle.
    pub(super) fn set_threads_max(&self, threads_max: usize) {
        self.threads_max.set(threads_max);
    }

    pub(super) fn submit(&self, job: impl FnOnce() + Send + 'static) {
        self.shared.lock().jobs.push_back(Box::new(job));
        self.shared.has_job.notify_one();
        self.start_thread();
    }

    /// Starts a thread if jobs are waiting for one. After a failure, the next call tries again.
    pub(super) fn start_thread(&self) {
        let mut state = self.shared.lock();
        if state.jobs.len() <= state.idle || state.threads >= self.threads_max.get() {
            return;
        }
        let shared = Arc::clone(&self.shared);
        match std::thread::Builder::new().name("dwcp-pieces".to_owned()).spawn(move || shared.run()) {
            Ok(_) => state.threads += 1,
            Err(error) => tracing::debug!(%error, "cannot start a storage thread of an order"),
        }
    }

    /// Drops the jobs that have not started.
    pub(super) fn clear(&self) {
        self.shared.lock().jobs.clear();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        while let Some(job) = self.next_job() {
            job();
        }
    }

    fn next_job(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let mut state = self.lock();
        state.idle += 1;
        let waited = self.has_job.wait_timeout_while(state, IDLE_TIMEOUT, |state| state.jobs.is_empty());
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.idle -= 1;
        let job = state.jobs.pop_front();
        state.threads -= usize::from(job.is_none());
        job
    }
}

const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
