//! The interface between a member and its driver.
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use dwcp_cluster::{Call, Records, Roster};
use dwcp_orchestration::calendar::PromisedTransfer;

use crate::fleet::{Fleet, Service, tasks};
use crate::ports::{Completion, Host, Output, Replica};
use crate::runtime::{Now, Task};

/// Everything that a member decides about the fleet. Dropping it has the effect of a crash.
pub struct Core {
    fleet: Rc<Fleet>,
}

/// An event for a [`Core`].
pub enum Input {
    /// Time has passed.
    Timeout,
    /// This node's replica of the cluster has started, or with `None` has stopped.
    Replica(Option<Rc<dyn Replica>>),
    /// The replicated state at one position of the log.
    State(Arc<Records>, Arc<Roster>),
    /// A member calls one of this node's services.
    Call(Service, Call),
    /// The dataplane has reported a new state of a part.
    PartsChanged,
    /// The promised transfers that this node receives outside orders.
    PromisedIncoming(Vec<PromisedTransfer>),
    /// The result of an [`Output`].
    Completed(Completion),
}

impl Core {
    /// Creates a member that is in no cluster yet. All its random numbers follow from `seed`.
    pub fn new(host: Rc<dyn Host>, now: Now, seed: [u8; 32]) -> Self {
        let fleet = Rc::new(Fleet::new(host, now, seed));
        fleet.runtime.spawn_detached(tasks::run(Rc::clone(&fleet)));
        Self { fleet }
    }

    /// Takes an event. The driver then calls [`Core::poll_output`] until that returns `None`.
    pub fn handle(&mut self, now: Now, input: Input) {
        let fleet = &self.fleet;
        fleet.runtime.advance(now);
        match input {
            Input::Timeout => {}
            Input::Replica(replica) => fleet.cluster.handle_replica(replica),
            Input::State(records, roster) => fleet.cluster.handle_state(records, roster),
            Input::Call(service, call) => service.answer(fleet, call),
            Input::PartsChanged => fleet.swarms.handle_change(),
            Input::PromisedIncoming(transfers) => fleet.deadlines.board_mut().promised_incoming = transfers,
            Input::Completed(completion) => completion.deliver(),
        }
    }

    /// Starts an operator's command, such as [`crate::fleet::releases::change`]. Dropping the task cancels it.
    pub fn start<T: 'static>(&mut self, command: impl AsyncFnOnce(&Rc<Fleet>) -> T + 'static) -> Task<T> {
        let fleet = Rc::clone(&self.fleet);
        self.fleet.runtime.spawn(async move { command(&fleet).await })
    }

    /// The next thing to do. A task runs only after the outputs of the previous one are taken, so it sees their effects
    /// on the [`Host`].
    pub fn poll_output(&mut self) -> Option<Output> {
        loop {
            if let Some(output) = self.fleet.outbox.pop() {
                return Some(output);
            }
            if !self.fleet.runtime.run_one() {
                return None;
            }
        }
    }

    /// When the driver must give [`Input::Timeout`] at the latest.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.fleet.runtime.next_timeout()
    }

    /// The state, for queries such as [`crate::fleet::releases::list`].
    pub fn fleet(&self) -> &Fleet {
        &self.fleet
    }
}

impl Drop for Core {
    /// The tasks and the state refer to each other.
    fn drop(&mut self) {
        self.fleet.runtime.cancel_detached();
    }
}
