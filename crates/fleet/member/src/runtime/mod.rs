//! Runs the core's tasks on the driver's thread, by the time that the driver gives.
//!
//! A task is an `async` function, from which the compiler generates the state machine. Tasks run one at a time in the
//! sequence in which they were woken, so equal inputs give equal outputs.
mod signal;
mod task;
#[cfg(test)]
mod tests;
mod timer;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use async_task::Runnable;
pub use signal::Changes;
pub(crate) use signal::Signal;
pub use task::Task;
pub(crate) use task::TaskSet;
use timer::Timers;

/// One reading of a node's clocks.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// The monotonic clock.
    pub instant: Instant,
    /// The same clock, as the dataplane reports it.
    pub monotonic_ns: u64,
    /// The time since the node's process started.
    pub uptime: Duration,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// The tasks and timers of one core. Clones share them.
#[derive(Clone)]
pub(crate) struct Runtime(Rc<State>);

struct State {
    now: Cell<Now>,
    timers: Timers,
    woken: mpsc::Sender<Runnable>,
    ready: mpsc::Receiver<Runnable>,
    detached: RefCell<Vec<Task<()>>>,
}

/// The error of [`Runtime::timeout`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TimedOut;

impl Runtime {
    pub(crate) fn new(now: Now) -> Self {
        let (woken, ready) = mpsc::channel();
        let now = Cell::new(now);
        Self(Rc::new(State { now, timers: Timers::default(), woken, ready, detached: RefCell::default() }))
    }

    /// The time of the latest input.
    pub(crate) fn now(&self) -> Now {
        self.0.now.get()
    }

    pub(crate) fn advance(&self, now: Now) {
        self.0.now.set(now);
        self.0.timers.fire_until(now.instant);
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.0.timers.next()
    }

    /// Runs one task until it waits. Returns false if none is ready.
    pub(crate) fn run_one(&self) -> bool {
        self.0.ready.try_recv().map(Runnable::run).is_ok()
    }

    pub(crate) fn spawn<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> Task<T> {
        Task::spawn(Box::pin(future), self.0.woken.clone())
    }

    /// Starts a task that runs to its end, unless the core is dropped.
    pub(crate) fn spawn_detached(&self, future: impl Future<Output = ()> + 'static) {
        let mut detached = self.0.detached.borrow_mut();
        detached.retain(|task| !task.is_finished());
        detached.push(self.spawn(future));
    }

    /// Runs `future` to its end even if the caller is cancelled.
    pub(crate) async fn shield<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> T {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.spawn_detached(async move { drop(sender.send(future.await)) });
        match receiver.await {
            Ok(value) => value,
            // The core is being dropped.
            Err(_) => std::future::pending().await,
        }
    }

    pub(crate) fn cancel_detached(&self) {
        drop(self.0.detached.take());
        // Dropping a task cancels the tasks that it owns, which queues them too.
        self.0.ready.try_iter().for_each(drop);
    }

    pub(crate) fn task_set<T>(&self) -> TaskSet<T> {
        TaskSet::new(self.clone())
    }

    /// Sleeps at least until the next input, so a task sees how long its own work has taken.
    pub(crate) async fn sleep(&self, duration: Duration) {
        self.0.timers.wait_until(self.now().instant + duration).await;
    }

    /// Sleeps until the uptime's next multiple of `period`, so that the tasks of an idle node wake together.
    pub(crate) async fn tick(&self, period: Duration) {
        let into_period = Duration::from_nanos((self.now().uptime.as_nanos() % period.as_nanos()) as u64);
        self.sleep(period - into_period).await;
    }

    pub(crate) async fn timeout<T>(
        &self,
        duration: Duration,
        future: impl Future<Output = T>,
    ) -> Result<T, TimedOut> {
        tokio::select! {
            biased;
            value = future => Ok(value),
            () = self.sleep(duration) => Err(TimedOut),
        }
    }
}
