//! One operation that runs ahead of the thread that needs its result.
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;

use super::pool::{Pool, Work};
use super::{Operation, lock};

/// A started operation. Dropping it cancels the operation, unless a thread has begun it.
pub struct Task<R> {
    shared: Arc<Shared<R>>,
    is_queued: bool,
}

struct Shared<R> {
    pool: Arc<Pool>,
    operation: Operation,
    call: Mutex<Option<Box<dyn FnOnce() -> R + Send>>>,
    result: Mutex<Option<thread::Result<R>>>,
    done: Condvar,
    /// A notification costs a system call even if no thread waits. The lock of `result` orders this flag.
    has_waiter: AtomicBool,
}

impl<R: Send + 'static> Task<R> {
    pub(super) fn start(pool: &Arc<Pool>, operation: Operation, call: Box<dyn FnOnce() -> R + Send>) -> Self {
        let shared = Arc::new(Shared {
            pool: Arc::clone(pool),
            operation,
            call: Mutex::new(Some(call)),
            result: Mutex::new(None),
            done: Condvar::new(),
            has_waiter: AtomicBool::new(false),
        });
        let queued = Arc::downgrade(&shared);
        let run = move || queued.upgrade().into_iter().for_each(|shared| shared.run());
        let is_queued = pool.submit(operation, [Work::Single(Box::new(run))]);
        Self { shared, is_queued }
    }
}

impl<R> Task<R> {
    /// Returns the result. If no thread has begun the operation, it runs on this one.
    pub fn wait(self) -> R {
        self.shared.run();
        let mut slot = lock(&self.shared.result);
        loop {
            if let Some(result) = slot.take() {
                return result.unwrap_or_else(|panic| resume_unwind(panic));
            }
            self.shared.has_waiter.store(true, Ordering::Relaxed);
            slot = self.shared.done.wait(slot).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Cancels the operation. If a thread has begun it, this waits for its result instead.
    pub fn cancel(self) -> Option<R> {
        let has_begun = lock(&self.shared.call).take().is_none();
        has_begun.then(|| self.wait())
    }

    /// Whether [`Task::wait`] would return immediately.
    #[must_use]
    pub fn is_done(&self) -> bool {
        lock(&self.shared.result).is_some()
    }

    /// Whether the operation runs even without [`Task::wait`]. It does not if the window has no threads.
    #[must_use]
    pub const fn is_queued(&self) -> bool {
        self.is_queued
    }
}

impl<R> Shared<R> {
    fn run(&self) {
        let Some(call) = lock(&self.call).take() else { return };
        let mut slice = self.pool.begin(self.operation);
        let result = catch_unwind(AssertUnwindSafe(call));
        slice.operations += u32::from(self.operation != Operation::Batch);
        drop(slice);
        *lock(&self.result) = Some(result);
        if self.has_waiter.load(Ordering::Relaxed) {
            self.done.notify_one();
        }
    }
}

impl<R> std::fmt::Debug for Task<R> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Task({:?})", self.shared.operation)
    }
}
