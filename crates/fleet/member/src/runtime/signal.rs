//! Wakes the tasks that watch some state. Tokio's watch channel would wake them in a random sequence.
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// The side that announces changes.
#[derive(Default)]
pub(crate) struct Signal(Rc<State>);

#[derive(Default)]
struct State {
    version: Cell<u64>,
    last_watcher: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Waker>>,
}

/// One watcher of some state.
pub struct Changes {
    state: Rc<State>,
    id: u64,
    seen: u64,
}

impl Signal {
    pub(crate) fn notify(&self) {
        self.0.version.update(|version| version + 1);
        self.0.waiting.take().into_values().for_each(Waker::wake);
    }

    /// Watches for the changes that follow this call.
    pub(crate) fn watch(&self) -> Changes {
        self.0.last_watcher.update(|id| id + 1);
        Changes { state: Rc::clone(&self.0), id: self.0.last_watcher.get(), seen: self.0.version.get() }
    }
}

impl Changes {
    /// Returns whether there is a change that this watcher has not seen, and marks it as seen.
    pub fn mark_seen(&mut self) -> bool {
        let version = self.state.version.get();
        std::mem::replace(&mut self.seen, version) != version
    }

    /// Waits for an unseen change. It always yields first, so that a loop cannot run ahead of its own outputs.
    pub(crate) async fn changed(&mut self) {
        let mut has_yielded = false;
        let wait = poll_fn(|context| {
            if self.seen == self.state.version.get() {
                self.state.waiting.borrow_mut().insert(self.id, context.waker().clone());
            } else if has_yielded {
                return Poll::Ready(());
            } else {
                context.waker().wake_by_ref();
            }
            has_yielded = true;
            Poll::Pending
        });
        wait.await;
        self.mark_seen();
    }

    /// Waits until a condition on the watched state holds.
    pub(crate) async fn until(mut self, holds: impl Fn() -> bool) {
        while !holds() {
            self.changed().await;
        }
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        self.state.waiting.borrow_mut().remove(&self.id);
    }
}
