//! The core's view of the cluster: the replicated state, writes to it, and calls to other members.
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{
    CallError, ClusterError, Finding, OwnerKey, RecordWrite, Records, Roster, RosterMember, WriteError,
};
use dwcp_consensus::ReplicaId;

use super::{Host, Outbox, OutgoingCall, Output};
use crate::runtime::{Changes, Runtime, Signal};

/// This node's running replica of the cluster. No method waits.
pub trait Replica {
    /// Its ID.
    fn id(&self) -> ReplicaId;
    /// The fingerprint that owns this node's records.
    fn fingerprint(&self) -> [u8; 32];
    /// The other members to which it has a route.
    fn reached(&self) -> Vec<ReplicaId>;
    /// The names of the members that run on several machines.
    fn duplicates(&self) -> Vec<String>;
    /// Set if the only voter has lost state, and refuses changes.
    fn outdated(&self) -> Option<Finding>;
    /// Why it cannot reach a quorum, if that is so.
    fn missing_quorum(&self) -> Option<String>;
    /// Whether the cluster has failed to decide its recent commands.
    fn is_failing(&self) -> bool;
    /// Signs `bytes` with the replica's key.
    fn sign(&self, domain: &str, bytes: &[u8]) -> [u8; 64];
    /// Verifies such a signature of a member.
    fn is_signed_by(&self, member: &RosterMember, domain: &str, bytes: &[u8], signature: &[u8; 64]) -> bool;
}

/// This node's membership, if any.
pub(crate) struct Cluster {
    host: Rc<dyn Host>,
    runtime: Runtime,
    outbox: Outbox,
    local: RefCell<Option<Rc<LocalMember>>>,
    changed: Signal,
}

/// This node as a member, for as long as one replica runs.
pub(crate) struct LocalMember {
    pub(crate) me: ReplicaId,
    pub(crate) replica: Rc<dyn Replica>,
    pub(crate) runtime: Runtime,
    outbox: Outbox,
    records: RefCell<Arc<Records>>,
    roster: RefCell<Arc<Roster>>,
    changed: Signal,
    /// A command that outlasts the replica must not act in the next cluster that the node joins.
    has_stopped: Cell<bool>,
}

impl Cluster {
    pub(crate) fn new(host: Rc<dyn Host>, runtime: Runtime, outbox: Outbox) -> Self {
        Self { host, runtime, outbox, local: RefCell::default(), changed: Signal::default() }
    }

    pub(crate) fn member(&self) -> Result<Rc<LocalMember>, ClusterError> {
        self.local.borrow().clone().ok_or_else(|| self.host.membership_error())
    }

    pub(crate) fn watch_member(&self) -> Changes {
        self.changed.watch()
    }

    pub(crate) fn handle_replica(&self, replica: Option<Rc<dyn Replica>>) {
        let local = replica.map(|replica| LocalMember {
            me: replica.id(),
            replica,
            runtime: self.runtime.clone(),
            outbox: self.outbox.clone(),
            records: RefCell::default(),
            roster: RefCell::default(),
            changed: Signal::default(),
            has_stopped: Cell::new(false),
        });
        if let Some(previous) = self.local.replace(local.map(Rc::new)) {
            previous.has_stopped.set(true);
        }
        self.changed.notify();
    }

    pub(crate) fn handle_state(&self, records: Arc<Records>, roster: Arc<Roster>) {
        let Some(local) = &*self.local.borrow() else { return };
        if !Arc::ptr_eq(&records, &local.records()) || !Arc::ptr_eq(&roster, &local.roster()) {
            local.records.replace(records);
            local.roster.replace(roster);
            local.changed.notify();
        }
    }
}

impl LocalMember {
    pub(crate) fn fingerprint(&self) -> [u8; 32] {
        self.replica.fingerprint()
    }

    pub(crate) fn records(&self) -> Arc<Records> {
        Arc::clone(&self.records.borrow())
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    /// Whether the records and the roster are at least as new as before this node's last start.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.records.borrow().is_caught_up() && self.roster.borrow().is_caught_up && !self.has_stopped.get()
    }

    /// Watches the records and the roster.
    pub(crate) fn watch_state(&self) -> Changes {
        self.changed.watch()
    }

    pub(crate) async fn write_records(&self, write: RecordWrite) -> Result<Arc<Records>, WriteError> {
        self.write(write, None).await
    }

    pub(crate) async fn write_records_as_owner(
        &self,
        key: &OwnerKey,
        write: RecordWrite,
    ) -> Result<Arc<Records>, WriteError> {
        self.write(write, Some(key.clone())).await
    }

    async fn write(&self, write: RecordWrite, key: Option<OwnerKey>) -> Result<Arc<Records>, WriteError> {
        if self.has_stopped.get() {
            return Err(WriteError::NoQuorum("this node's membership has changed meanwhile".to_owned()));
        }
        self.outbox.request(|reply| Output::Write(write, key, reply)).await
    }

    pub(crate) async fn call(
        &self,
        to: ReplicaId,
        service: &'static str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        self.send(OutgoingCall { to, service, request, timeout, is_idempotent: false }).await
    }

    pub(crate) async fn call_idempotent(
        &self,
        to: ReplicaId,
        service: &'static str,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        self.send(OutgoingCall { to, service, request, timeout, is_idempotent: true }).await
    }

    async fn send(&self, call: OutgoingCall) -> Result<Vec<u8>, CallError> {
        if self.has_stopped.get() {
            return Err(CallError::Unreachable);
        }
        self.outbox.request(|reply| Output::Call(call, reply)).await
    }
}
