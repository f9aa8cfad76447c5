//! The thread that registers memory and destroys verbs objects for the event loops. These calls pin pages or wait for
//! the device, which can take seconds on a loaded host. The thread runs them in the order of their submission.
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};
use std::{io, thread};

type Call = Box<dyn FnOnce() + Send>;

static CALLS: OnceLock<Sender<Call>> = OnceLock::new();

/// Starts the thread, unless it is running. It inherits the caller's CPUs, so a pinned thread must not call this.
pub(super) fn start() -> io::Result<()> {
    if CALLS.get().is_some() {
        return Ok(());
    }
    let (sender, calls) = channel::<Call>();
    thread::Builder::new()
        .name("dwcp-verbs".to_owned())
        .spawn(|| calls.into_iter().for_each(|call| call()))?;
    // If another caller was faster, dropping the sender ends the second thread.
    CALLS.get_or_init(|| sender);
    Ok(())
}

pub(super) fn run(call: impl FnOnce() + Send + 'static) {
    let calls = CALLS.get().expect("opening a device starts the thread");
    calls.send(Box::new(call)).expect("the thread never exits");
}

/// Waits for all earlier calls.
pub(super) fn wait() {
    let (sender, receiver) = channel::<()>();
    run(move || drop(sender));
    // The expected result is the error for a dropped sender.
    let _ = receiver.recv();
}

/// A value that is dropped on the background thread.
#[derive(Debug)]
pub(super) struct DeferredDrop<T: Send + 'static>(Option<T>);

impl<T: Send> DeferredDrop<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T: Send> Deref for DeferredDrop<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only `drop` takes the value")
    }
}

impl<T: Send> DerefMut for DeferredDrop<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only `drop` takes the value")
    }
}

impl<T: Send> Drop for DeferredDrop<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        run(move || drop(value));
    }
}
