//! The times for which tasks wait.
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Instant;

/// The timers that have not fired.
#[derive(Default)]
pub(super) struct Timers {
    pending: RefCell<BTreeMap<Key, Waker>>,
    last_serial: Cell<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    at: Instant,
    serial: u64,
}

/// Removes the timer of a wait that is cancelled, which would otherwise wake an idle node.
struct Registration<'a> {
    timers: &'a Timers,
    key: Key,
}

impl Timers {
    pub(super) fn next(&self) -> Option<Instant> {
        self.pending.borrow().first_key_value().map(|(key, _)| key.at)
    }

    pub(super) fn fire_until(&self, now: Instant) {
        let mut pending = self.pending.borrow_mut();
        while let Some(due) = pending.first_entry().filter(|entry| entry.key().at <= now) {
            due.remove().wake();
        }
    }

    pub(super) async fn wait_until(&self, at: Instant) {
        self.last_serial.update(|serial| serial + 1);
        let key = Key { at, serial: self.last_serial.get() };
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.pending.borrow_mut().insert(key, waker);
        let _registration = Registration { timers: self, key };
        poll_fn(|_| if self.pending.borrow().contains_key(&key) { Poll::Pending } else { Poll::Ready(()) })
            .await;
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.timers.pending.borrow_mut().remove(&self.key);
    }
}
