//! The handles of running tasks. Dropping a handle cancels its task.
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::mpsc;
use std::task::{Context, Poll, Waker};

use async_task::Runnable;

use super::Runtime;

/// A task whose result is a `T`.
#[derive(Debug)]
#[must_use]
pub struct Task<T>(Option<async_task::Task<T>>);

impl<T: 'static> Task<T> {
    pub(super) fn spawn(future: Pin<Box<dyn Future<Output = T>>>, woken: mpsc::Sender<Runnable>) -> Self {
        // The queue is closed only after the core is dropped.
        let (runnable, task) = async_task::spawn_local(future, move |runnable| drop(woken.send(runnable)));
        runnable.schedule();
        Self(Some(task))
    }

    /// Whether it has ended.
    pub fn is_finished(&self) -> bool {
        self.0.as_ref().is_none_or(async_task::Task::is_finished)
    }

    /// Takes the result, if the task has ended.
    pub fn try_take(&mut self) -> Option<T> {
        self.take_or_register(&mut Context::from_waker(Waker::noop()))
    }

    fn take_or_register(&mut self, context: &mut Context<'_>) -> Option<T> {
        let Poll::Ready(value) = Pin::new(self.0.as_mut()?).poll(context) else { return None };
        self.0 = None;
        Some(value)
    }
}

/// Tasks that run concurrently.
pub(crate) struct TaskSet<T> {
    runtime: Runtime,
    tasks: Vec<Task<T>>,
}

impl<T> TaskSet<T> {
    pub(super) fn new(runtime: Runtime) -> Self {
        Self { runtime, tasks: Vec::new() }
    }
}

impl<T: 'static> TaskSet<T> {
    pub(crate) fn spawn(&mut self, future: impl Future<Output = T> + 'static) {
        self.tasks.push(self.runtime.spawn(future));
    }

    /// The results in the sequence in which the tasks were started.
    pub(crate) async fn join_all(self) -> Vec<T> {
        let mut results = Vec::new();
        for task in self.tasks.into_iter().filter_map(|task| task.0) {
            results.push(task.await);
        }
        results
    }

    /// Waits for the result of any task. It never returns if the set is empty.
    pub(crate) async fn join_next(&mut self) -> T {
        poll_fn(|context| self.take_next(context).map_or(Poll::Pending, Poll::Ready)).await
    }

    pub(crate) fn try_join_next(&mut self) -> Option<T> {
        self.take_next(&mut Context::from_waker(Waker::noop()))
    }

    fn take_next(&mut self, context: &mut Context<'_>) -> Option<T> {
        let value = self.tasks.iter_mut().find_map(|task| task.take_or_register(context))?;
        self.tasks.retain(|task| task.0.is_some());
        Some(value)
    }
}
