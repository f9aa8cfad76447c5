//! The durable store of jobs: SQLite in one file or a PostgreSQL server, written by one thread. Called by the app
//! through channels; knows rows and nothing of what they mean. Writes that wait together are made durable together.
mod access;
mod allocations;
mod backup;
mod database;
mod doubts;
mod incoming;
mod jobs;
mod layout;
mod numbers;
mod opening;
mod performance;
mod postgres;
mod sqlite;
#[cfg(test)]
mod tests;
mod thread;
mod tunnels;

use std::path::PathBuf;
use std::sync::mpsc;

use dwcp_api::TransferState;
use tokio::sync::oneshot;

use crate::access::{ApiKey, AuditRecord};
use crate::history::{Allocation, Horizon, Sample};
use crate::jobs::JobRecord;
pub(crate) use backup::{Aside, COPY_BYTES_MAX, await_restart, forget_pending, inspect, is_in_use};
use database::{Database, Fault};
pub(crate) use opening::Place;
pub(crate) use postgres::Server;

/// Why the store does not do what it should.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// It cannot be used at all.
    #[error(
        "the job store {file} cannot be used: {reason}. Free the disk or mend its rights if that is the reason; \
         otherwise move it away (mv {file} {file}.broken): the history of transfers is lost then, and unfinished ones \
         have to be ordered again. It is tried again every few seconds"
    )]
    Unusable {
        /// The file.
        file: String,
        /// What the database or the system says.
        reason: String,
    },
    /// Another control uses it.
    #[error("the job store {file} cannot be used: another dwcp-control has it open. Stop that one first")]
    Owned {
        /// The file, or the server.
        file: String,
    },
    /// It was written by a later version.
    #[error(
        "the job store {file} has layout {found}, this version knows {known}: start the newer version again, or use a new, empty store"
    )]
    Newer {
        /// The file.
        file: String,
        /// Number of migrations that it has seen.
        found: i64,
        /// Ours.
        known: i64,
    },
    /// The server cannot be used.
    #[error(
        "the job store at {server} cannot be used: {reason}. Look at `state.postgres_url`, at the server and at what it logs; \
         `state.backend: embedded` needs no server, and knows nothing of what is there. It is tried again every few seconds"
    )]
    Server {
        /// Where, without secrets.
        server: String,
        /// What it says, or why it says nothing.
        reason: String,
    },
    /// A copy of a store cannot be used, and why. Whoever brought it knows it by another name than we do.
    #[error("the copy cannot be used: {0}")]
    Copy(String),
    /// One operation failed.
    #[error("the job store did not take a change: {0}")]
    Operation(String),
    /// Its thread is gone.
    #[error("the job store is closed")]
    Closed,
}

impl StoreError {
    /// Replaces advice about a file with advice about a server.
    fn on_server(self) -> Self {
        match self {
            Self::Unusable { file, reason } => Self::Server { server: file, reason },
            other => other,
        }
    }

    fn unusable(file: &str, fault: &Fault) -> Self {
        let file = file.to_owned();
        match fault {
            Fault::Owned => Self::Owned { file },
            fault => Self::Unusable { file, reason: fault.to_string() },
        }
    }
}

/// One change.
pub(crate) enum Change {
    /// A new job.
    Insert,
    /// What changed of a job.
    Update,
}

/// What one page of history asks for.
#[derive(Debug, Clone)]
pub(crate) struct PageQuery {
    pub(crate) state: Option<TransferState>,
    pub(crate) peer: Option<String>,
    /// Only ids below.
    pub(crate) below: Option<u64>,
    pub(crate) limit: u16,
}

type Done = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// Hears whether the store takes writes, and what it knew where it was opened just now.
type Probed = Box<dyn FnOnce(Result<Option<Recovered>, StoreError>) + Send>;

type Work = Box<dyn FnOnce(&mut dyn Database) + Send>;

enum Request {
    Write { record: Box<JobRecord>, change: Change, done: Done },
    Probe { done: Probed },
    One { id: u64, reply: oneshot::Sender<Result<Option<JobRecord>, StoreError>> },
    Do { work: Work },
    Copy { target: PathBuf, reply: oneshot::Sender<Result<(), StoreError>> },
    ByKey { key: String, reply: oneshot::Sender<Result<Option<JobRecord>, StoreError>> },
    Page { query: PageQuery, reply: oneshot::Sender<Result<Vec<JobRecord>, StoreError>> },
}

/// Handle of the store's thread; the thread ends when the last handle is gone.
#[derive(Clone)]
pub(crate) struct Store {
    requests: mpsc::Sender<Request>,
}

/// What the store knew when it was opened.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    /// Jobs that had not ended.
    pub(crate) unfinished: Vec<JobRecord>,
    /// Ids below were used.
    pub(crate) next_id: u64,
    pub(crate) incoming: crate::incoming::RecoveredIncoming,
    pub(crate) keys: Vec<ApiKey>,
    /// Tunnels that operators added.
    pub(crate) tunnels: Vec<dwcp_config::Tunnel>,
    /// When the last copy was made, and its bytes.
    pub(crate) backup: Option<(u64, u64)>,
}

impl Store {
    /// Opens or creates the store, and starts its thread. Where it cannot be used for now, that is said in place of
    /// what it knew, and every probe tries again.
    ///
    /// # Errors
    /// It will never be ours: another control has it, or a later version wrote it.
    pub(crate) fn open(place: Place) -> Result<(Self, Result<Recovered, StoreError>), StoreError> {
        let (opening, found) = opening::Opening::new(place)?;
        let (requests, inbox) = mpsc::channel();
        let start =
            std::thread::Builder::new().name("store".into()).spawn(move || thread::run(opening, inbox));
        start.map_err(|error| StoreError::Operation(error.to_string()))?;
        Ok((Self { requests }, found))
    }

    /// Writes; `done` is called in the store's thread once it is durable or has failed, in the order of the calls.
    pub(crate) fn write(
        &self,
        record: JobRecord,
        change: Change,
        done: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        if let Err(mpsc::SendError(request)) =
            self.requests.send(Request::Write { record: Box::new(record), change, done: Box::new(done) })
            && let Request::Write { done, .. } = request
        {
            done(Err(StoreError::Closed));
        }
    }

    /// Writes something that changes nothing, or opens a store that could not be opened before; `done` hears whether
    /// the store takes writes.
    pub(crate) fn probe(&self, done: impl FnOnce(Result<Option<Recovered>, StoreError>) + Send + 'static) {
        if let Err(mpsc::SendError(request)) = self.requests.send(Request::Probe { done: Box::new(done) })
            && let Request::Probe { done } = request
        {
            done(Err(StoreError::Closed));
        }
    }

    /// Forgets what is old, when the store comes to it.
    pub(crate) fn prune(&self, horizon: Horizon) {
        self.tell(
            move |database| {
                let removed = jobs::prune(database, horizon.transfers_ms)?;
                if removed > 0 {
                    tracing::info!(component = "store", removed, "old transfers removed");
                }
                incoming::prune(database, horizon.transfers_ms)?;
                performance::prune(database, horizon.performance_ms, horizon.minutes_ms)?;
                allocations::prune(database, horizon.allocations_ms)
            },
            |result| {
                if let Err(error) = result {
                    tracing::warn!(component = "store", %error, "what is old was not removed");
                }
            },
        );
    }

    /// Keeps how the node performed.
    pub(crate) fn record_performance(
        &self,
        sample: Sample,
        done: impl FnOnce(Result<(), Sample>) + Send + 'static,
    ) {
        let kept = sample.clone();
        self.tell(
            move |database| database::atomically(database, |database| performance::insert(database, &sample)),
            |result| done(result.map_err(|_| kept)),
        );
    }

    /// Keeps what of this is another than before.
    pub(crate) fn record_allocations(
        &self,
        at_ms: u64,
        given: Vec<Allocation>,
        done: impl FnOnce(Result<(), Vec<Allocation>>) + Send + 'static,
    ) {
        let kept = given.clone();
        self.tell(
            move |database| allocations::record(database, at_ms, &given),
            |result| done(result.map_err(|_| kept)),
        );
    }

    /// How the node performed within these times, in milliseconds since 1970: a sample for each `width_ms`.
    pub(crate) async fn performance(
        &self,
        from_ms: u64,
        until_ms: u64,
        width_ms: u64,
    ) -> Result<Vec<Sample>, StoreError> {
        let samples = move |database: &mut dyn Database| performance::between(database, from_ms, until_ms);
        Ok(crate::history::merge(self.ask(samples).await?, width_ms))
    }

    /// What the dataplane was given since then, newest first.
    pub(crate) async fn allocations(
        &self,
        from_ms: u64,
        limit: u16,
    ) -> Result<Vec<(u64, Allocation)>, StoreError> {
        self.ask(move |database| allocations::since(database, from_ms, limit)).await
    }

    /// Keeps an API key.
    pub(crate) async fn insert_key(&self, key: ApiKey) -> Result<(), StoreError> {
        self.ask(move |database| access::insert_key(database, &key)).await
    }

    /// Forgets an API key.
    pub(crate) async fn delete_key(&self, id: String) -> Result<(), StoreError> {
        self.ask(move |database| access::delete_key(database, &id)).await
    }

    /// Keeps a tunnel.
    pub(crate) async fn insert_tunnel(&self, tunnel: dwcp_config::Tunnel) -> Result<(), StoreError> {
        self.ask(move |database| tunnels::insert(database, &tunnel)).await
    }

    /// Forgets the tunnel at an address.
    pub(crate) async fn delete_tunnel(&self, listen: String) -> Result<(), StoreError> {
        self.ask(move |database| tunnels::delete(database, &listen)).await
    }

    /// Lines of the audit log below a number, newest first.
    pub(crate) async fn audited(
        &self,
        below: Option<u64>,
        limit: u16,
    ) -> Result<Vec<AuditRecord>, StoreError> {
        self.ask(move |database| access::audited(database, below, limit)).await
    }

    /// Adds a line to the audit log; `done` hears whether it is durable.
    pub(crate) fn audit(
        &self,
        record: AuditRecord,
        done: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        self.tell(move |database| access::audit(database, &record), done);
    }

    /// Does something in the store's thread; `done` hears there what became of it.
    fn tell(
        &self,
        work: impl FnOnce(&mut dyn Database) -> Result<(), Fault> + Send + 'static,
        done: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        let work = move |database: &mut dyn Database| done(work(database).map_err(thread::operation));
        if self.requests.send(Request::Do { work: Box::new(work) }).is_err() {
            tracing::error!(component = "store", "the store is closed");
        }
    }

    /// Does something in the store's thread.
    async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut dyn Database) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (reply, answer) = oneshot::channel();
        let work = move |database: &mut dyn Database| {
            let result = work(database).map_err(thread::operation);
            // A requester that went away does not need its answer.
            drop(reply.send(result));
        };
        self.requests.send(Request::Do { work: Box::new(work) }).map_err(|_| StoreError::Closed)?;
        answer.await.map_err(|_| StoreError::Closed)?
    }

    /// Writes a consistent copy to `target`, which must not exist.
    pub(crate) async fn copy(&self, target: PathBuf) -> Result<(), StoreError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(Request::Copy { target, reply }).map_err(|_| StoreError::Closed)?;
        answer.await.map_err(|_| StoreError::Closed)?
    }

    /// One job.
    pub(crate) async fn one(&self, id: u64) -> Result<Option<JobRecord>, StoreError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(Request::One { id, reply }).map_err(|_| StoreError::Closed)?;
        answer.await.map_err(|_| StoreError::Closed)?
    }

    /// The job that was ordered under this key.
    pub(crate) async fn by_key(&self, key: String) -> Result<Option<JobRecord>, StoreError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(Request::ByKey { key, reply }).map_err(|_| StoreError::Closed)?;
        answer.await.map_err(|_| StoreError::Closed)?
    }

    /// Jobs, newest first.
    pub(crate) async fn page(&self, query: PageQuery) -> Result<Vec<JobRecord>, StoreError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(Request::Page { query, reply }).map_err(|_| StoreError::Closed)?;
        answer.await.map_err(|_| StoreError::Closed)?
    }
}

fn now_ms() -> u64 {
    dwcp_api::Timestamp::from(std::time::SystemTime::now()).unix_ms()
}
