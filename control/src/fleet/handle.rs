//! Passes the requests of routes and of other features to the thread that owns the core.
use std::rc::Rc;
use std::sync::{Arc, Mutex, mpsc};

use dwcp_member::fleet::Fleet;
use dwcp_member::fleet::reports::Summary;
use dwcp_member::runtime::Task;
use dwcp_member::{Core, Input};
use tokio::sync::{oneshot, watch};

use crate::util::lock;

/// The other threads' side of the core.
pub(crate) struct CoreHandle {
    sender: mpsc::Sender<Message>,
    /// The driver takes it when it starts.
    inbox: Mutex<Option<mpsc::Receiver<Message>>>,
    /// Its watchers are notified only if the orders have changed.
    summary: watch::Sender<Arc<Summary>>,
}

/// A request to the driver. Neither an input nor a task can cross threads, so the driver creates them.
pub(super) enum Message {
    Input(Box<dyn FnOnce() -> Input + Send>),
    Command(Box<Start>),
}

type Start = dyn FnOnce(&mut Core) -> Task<()> + Send;

impl Default for CoreHandle {
    fn default() -> Self {
        let (sender, inbox) = mpsc::channel();
        Self { sender, inbox: Mutex::new(Some(inbox)), summary: watch::Sender::default() }
    }
}

impl CoreHandle {
    /// Runs a command in the core. Dropping the future cancels it.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        command: impl AsyncFnOnce(&Rc<Fleet>) -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        let (mut sender, receiver) = oneshot::channel();
        self.send(Message::Command(Box::new(|core| {
            core.start(async move |fleet| {
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    result = command(fleet) => drop(sender.send(result)),
                }
            })
        })));
        async { receiver.await.expect("the driver runs until the process ends") }
    }

    /// Reads the core's state.
    pub(crate) fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Fleet) -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        self.run(async |fleet| query(fleet))
    }

    pub(crate) fn give(&self, input: impl FnOnce() -> Input + Send + 'static) {
        self.send(Message::Input(Box::new(input)));
    }

    /// The state after the core's latest inputs, for callers that cannot wait.
    pub(crate) fn summary(&self) -> Arc<Summary> {
        Arc::clone(&self.summary.borrow())
    }

    /// Fires when an order changes, or one of this node's parts ends.
    pub(crate) fn watch_orders(&self) -> watch::Receiver<Arc<Summary>> {
        self.summary.subscribe()
    }

    pub(super) fn take_inbox(&self) -> Option<mpsc::Receiver<Message>> {
        lock(&self.inbox).take()
    }

    pub(super) fn publish(&self, summary: Summary, have_orders_changed: bool) {
        self.summary.send_if_modified(|published| {
            *published = Arc::new(summary);
            have_orders_changed
        });
    }

    fn send(&self, message: Message) {
        self.sender.send(message).expect("the driver runs until the process ends");
    }
}
