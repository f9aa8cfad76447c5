//! What the core asks its driver to do.
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dwcp_cluster::{CallError, OwnerKey, RecordWrite, Records, WriteError};
use dwcp_config::Export;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::OrderId;
use dwcp_outcome::CauseKind;
use tokio::sync::oneshot;

use super::Query;
use crate::swarm::{DeclaredPart, OrderKey};

/// One action of a driver.
pub enum Output {
    /// Write records, as this member or with the owner key. The driver gives the new state before the result.
    Write(RecordWrite, Option<OwnerKey>, Reply<Result<Arc<Records>, WriteError>>),
    /// Call a member, which may be this one.
    Call(OutgoingCall, Reply<Result<Vec<u8>, CallError>>),
    /// Replace the dataplane's parts. A part that is left out ends, and its partial files and state are deleted.
    SetParts(Vec<DeclaredPart>),
    /// Set the peers from which a part pulls. With none, the dataplane chooses.
    SetPartners(OrderKey, Vec<String>),
    /// Dial a peer from which a part is about to pull.
    Preconnect(String),
    /// Ask the dataplane.
    Query(Box<Query>),
    /// Run a hook, and kill it if the reply is cancelled.
    Hook(Box<HookRun>, Reply<Result<(), HookFailure>>),
    /// Access the state directory. The driver performs these requests one after the other.
    File(FileRequest),
    /// Run a long, pure computation on another thread.
    Compute(Box<dyn FnOnce() -> Completion + Send>),
    /// Delay a stop of the node for as long as the core holds this name of its work.
    InhibitStop(Weak<str>),
    /// Append to the audit log.
    Audit(AuditEntry),
    /// Count a failure.
    Failed(Trouble),
    /// Set or clear the fault of placement in the node's health.
    PlacementError(Option<String>),
}

/// A call to a member's service.
pub struct OutgoingCall {
    /// The member.
    pub to: ReplicaId,
    /// The name of the service.
    pub service: &'static str,
    /// The request.
    pub request: Vec<u8>,
    /// The time after which the call fails.
    pub timeout: Duration,
    /// Whether the driver may repeat the request until it is answered.
    pub is_idempotent: bool,
}

/// One run of an export's hook.
#[derive(Debug)]
pub struct HookRun {
    /// The export, which has a hook.
    pub export: Export,
    /// The order's destination below the export.
    pub below: Vec<u8>,
    /// The variables, without their prefix `DWCP_HOOK_`.
    pub variables: BTreeMap<&'static str, String>,
}

/// A failed run of a hook.
#[derive(Debug)]
pub struct HookFailure {
    /// What has happened, to follow the words "the hook".
    pub error: String,
    /// The end of the error output.
    pub output: String,
}

/// A request for files. The paths are relative to the state directory.
pub enum FileRequest {
    /// Read a file, which may not exist.
    Read(String, Reply<io::Result<Option<Vec<u8>>>>),
    /// Read up to this many files of a directory, and skip those that cannot be read. The result is by name.
    ReadDirectory(String, usize, Reply<BTreeMap<String, Vec<u8>>>),
    /// Make these changes in sequence, and stop at the first failure.
    Change(Vec<FileChange>, Reply<io::Result<()>>),
}

/// One change in the state directory.
#[derive(Debug)]
pub enum FileChange {
    /// Replace a file atomically and durably, and create its directory if necessary.
    Replace(String, Vec<u8>),
    /// Remove a file if it exists.
    Remove(String),
    /// Remove a directory with its content, if it exists.
    RemoveDirectory(String),
}

/// An event of an order.
#[derive(Debug)]
pub struct AuditEntry {
    /// `None` for a submission that has no ID yet.
    pub order: Option<OrderId>,
    /// The member that has caused it.
    pub member: String,
    /// The closest HTTP status.
    pub status: u16,
    /// What has happened.
    pub detail: String,
}

/// One item of work that is blocked or has failed.
#[derive(Debug, Clone)]
pub struct Trouble {
    /// The kind of work.
    pub work: Work,
    /// The kind of cause.
    pub cause: CauseKind,
    /// The description, which may come from a peer.
    pub message: String,
}

/// What the core does without an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// An order that is neither a release nor a transfer of a data set.
    Order,
    /// A release.
    Release,
    /// Storing, moving and verifying a data set.
    DataSet,
    /// A hook whose result no order reports.
    Hook,
    /// Writing the node's journal or its records.
    State,
}

impl Work {
    pub(crate) fn trouble(self, cause: CauseKind, message: String) -> Trouble {
        Trouble { work: self, cause, message }
    }
}

/// Identifies the task that waits for an output's result.
pub struct Reply<T>(oneshot::Sender<T>);

/// A result on its way to the task that waits for it.
#[must_use]
pub struct Completion(Box<dyn FnOnce() + Send>);

impl<T: Send + 'static> Reply<T> {
    /// Makes the input that delivers `result`.
    pub fn with(self, result: T) -> Completion {
        // The task may have been cancelled since.
        Completion(Box::new(move || drop(self.0.send(result))))
    }

    /// Whether the task no longer waits.
    pub fn is_cancelled(&self) -> bool {
        self.0.is_closed()
    }

    /// Returns once the task no longer waits.
    pub async fn cancelled(&mut self) {
        self.0.closed().await;
    }
}

impl Completion {
    pub(crate) fn deliver(self) {
        (self.0)();
    }
}

/// The outputs that the driver has not taken. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Outbox(Rc<RefCell<VecDeque<Output>>>);

impl Outbox {
    pub(crate) fn push(&self, output: Output) {
        self.0.borrow_mut().push_back(output);
    }

    pub(crate) fn pop(&self) -> Option<Output> {
        self.0.borrow_mut().pop_front()
    }

    /// Queues an output, and waits for its result.
    pub(crate) async fn request<T>(&self, output: impl FnOnce(Reply<T>) -> Output) -> T {
        let (sender, receiver) = oneshot::channel();
        self.push(output(Reply(sender)));
        match receiver.await {
            Ok(result) => result,
            // A driver drops a reply only when its process ends.
            Err(_) => std::future::pending().await,
        }
    }

    pub(crate) async fn read_file(&self, path: &str) -> io::Result<Option<Vec<u8>>> {
        self.request(|reply| Output::File(FileRequest::Read(path.to_owned(), reply))).await
    }

    pub(crate) async fn change_files(&self, changes: Vec<FileChange>) -> io::Result<()> {
        self.request(|reply| Output::File(FileRequest::Change(changes, reply))).await
    }

    pub(crate) async fn compute<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        self.request(|reply| Output::Compute(Box::new(|| reply.with(work())))).await
    }

    /// Delays a stop of the node until the result is dropped.
    #[must_use]
    pub(crate) fn inhibit_stop(&self, work: String) -> Arc<str> {
        let work = work.into();
        self.push(Output::InhibitStop(Arc::downgrade(&work)));
        work
    }

    pub(crate) fn fail(&self, trouble: Trouble) {
        self.push(Output::Failed(trouble));
    }
}
