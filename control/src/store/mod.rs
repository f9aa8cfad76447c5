//! The durable job store: an SQLite file or a PostgreSQL database, accessed by one thread. The app calls it through
//! channels. It stores rows without interpreting them, and commits queued writes together.
#![cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "only that backend uses some parts"))]
mod access;
mod allocations;
mod backup;
mod database;
mod downgrade;
mod id_counter;
mod in_doubt;
mod incoming;
mod jobs;
pub(crate) mod offline_backup;
mod open;
mod peer_identities;
mod performance;
#[cfg_attr(not(feature = "postgres"), path = "postgres/absent.rs")]
mod postgres;
mod restored_work;
mod restricted_work;
mod schedules;
mod schema;
mod sqlite;
#[cfg(test)]
mod tests;
mod trims;
mod tunnels;
mod watches;
mod writer;

use std::path::PathBuf;
use std::sync::mpsc;

use dwcp_api::TransferState;
use dwcp_outcome::CauseKind;
use tokio::sync::oneshot;

use crate::auth::api_keys::{ApiKey, AuditRecord};
use crate::jobs::JobRecord;
use crate::monitoring::history::{Allocation, Horizon, Sample};
use crate::work::{self, WorkLog};
pub(crate) use backup::{
    BACKUP_BYTES_MAX, TempFile, check_backup, forget_pending, inspect, is_in_use, stage_restore,
};
use database::{Database, Fault};
pub(crate) use downgrade::downgrade;
pub(crate) use open::Location;
pub(crate) use postgres::Server;
pub(crate) use schedules::StoredSchedule;
use trims::Trims;
pub(crate) use watches::StoredWatch;

/// A store error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// `--downgrade` has named another schema than that of the last release.
    #[error(
        "the database can be converted only to schema 22, which is that of DWCP 0.6.0, and not to {0}; an earlier \
         version needs a backup that it has made"
    )]
    TooOld(usize),
    /// `--downgrade` has found no database.
    #[error("there is no database {0}; pass the node's state directory with --state-dir")]
    Missing(String),
    /// The store cannot be opened.
    #[error(
        "the job store {file} cannot be used: {reason}. Free disk space or fix its permissions if that is the \
         cause. Otherwise move it away (mv {file} {file}.broken); the transfer history is then lost, and \
         unfinished transfers must be submitted again. Control retries every few seconds"
    )]
    Unusable {
        /// The file.
        file: String,
        /// The error from the database or the operating system.
        reason: String,
    },
    /// Another control has the store open.
    #[error("the job store {file} cannot be used: another dwcp-control has it open. Stop that one first")]
    Owned {
        /// The file, or the server.
        file: String,
    },
    /// The store was written by a later version.
    #[error(
        "the job store {file} has schema {found}, but this version supports only {known}: start the newer \
         version again, or use a new, empty store"
    )]
    Newer {
        /// The file.
        file: String,
        /// The store's schema version.
        found: i64,
        /// The newest schema version that this program knows.
        known: i64,
    },
    /// The server cannot be used.
    #[error(
        "the job store at {server} cannot be used: {reason}. Check `state.postgres_url`, the server and its log. \
         `state.backend: embedded` needs no server, but does not have the server's data. Control retries every \
         few seconds"
    )]
    Server {
        /// The server's name, without credentials.
        server: String,
        /// The error from the server or the connection.
        reason: String,
    },
    /// A backup is unusable. The message omits the temporary file name, which the user does not know.
    #[error("the backup cannot be used: {0}")]
    Copy(String),
    /// One operation failed.
    #[error("a job store operation failed: {0}")]
    Operation(String),
    /// The store's thread has exited.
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

/// The kind of a write.
pub(crate) enum Change {
    /// A new job.
    Insert,
    /// An existing job.
    Update,
}

/// A query for one page of history.
#[derive(Debug, Clone)]
pub(crate) struct PageQuery {
    pub(crate) state: Option<TransferState>,
    pub(crate) peer: Option<String>,
    /// Only IDs below this one.
    pub(crate) below: Option<u64>,
    pub(crate) limit: u16,
}

type Done = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// Receives the result of a probe, with the recovered state if the probe opened the store.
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

/// A handle to the store's thread, which exits when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct Store {
    requests: mpsc::Sender<Request>,
    trims: Trims,
}

/// The state that was loaded when the store was opened.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    /// The unfinished jobs.
    pub(crate) unfinished: Vec<JobRecord>,
    /// The first unused job ID.
    pub(crate) next_id: u64,
    pub(crate) incoming: crate::incoming::RecoveredIncoming,
    pub(crate) keys: Vec<ApiKey>,
    /// Tunnels that operators added.
    pub(crate) tunnels: Vec<crate::tunnels::AddedTunnel>,
    pub(crate) backup: Option<LastBackup>,
}

/// The most recent successful backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LastBackup {
    pub(crate) unix_ms: u64,
    pub(crate) bytes: u64,
}

impl Store {
    /// Opens or creates the store, and starts its thread. If it is temporarily unusable, the inner result is the error,
    /// and every probe retries.
    ///
    /// # Errors
    /// Another control has the store open, or a later version wrote it.
    pub(crate) fn open(location: Location) -> Result<(Self, Result<Recovered, StoreError>), StoreError> {
        let (handle, found) = open::DatabaseHandle::new(location)?;
        let (requests, inbox) = mpsc::channel();
        let start =
            std::thread::Builder::new().name("store".into()).spawn(move || writer::run(handle, inbox));
        start.map_err(|error| StoreError::Operation(error.to_string()))?;
        Ok((Self { requests, trims: Trims::default() }, found))
    }

    /// Writes a job. `done` is called on the store's thread, in call order, once the write is durable or has failed.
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

    /// Tests the store with a no-op write, or retries opening it. `done` receives the result.
    pub(crate) fn probe(&self, done: impl FnOnce(Result<Option<Recovered>, StoreError>) + Send + 'static) {
        if let Err(mpsc::SendError(request)) = self.requests.send(Request::Probe { done: Box::new(done) })
            && let Request::Probe { done } = request
        {
            done(Err(StoreError::Closed));
        }
    }

    /// Removes expired rows in the background.
    pub(crate) fn prune(&self, horizon: Horizon, work: WorkLog) {
        self.run_detached(
            move |database| {
                let removed = jobs::prune(database, horizon.transfers_ms)?;
                if removed > 0 {
                    tracing::info!(component = "store", removed, "old transfers removed");
                }
                peer_identities::prune(database)?;
                restricted_work::prune(database)?;
                incoming::prune(database, horizon.transfers_ms)?;
                if let Some(before_ms) = horizon.audit_ms {
                    access::prune(database, before_ms)?;
                }
                performance::prune(database, horizon.performance_ms, horizon.minutes_ms)?;
                allocations::prune(database, horizon.allocations_ms)
            },
            move |result| {
                if let Err(error) = result {
                    tracing::warn!(component = "store", %error, "cannot remove expired rows");
                    work.fail(
                        work::Work::State
                            .trouble(CauseKind::Io, format!("cannot remove expired rows: {error}")),
                    );
                }
            },
        );
    }

    /// Stores a performance sample.
    pub(crate) fn record_performance(
        &self,
        sample: Sample,
        done: impl FnOnce(Result<(), Sample>) + Send + 'static,
    ) {
        let kept = sample.clone();
        self.run_detached(
            move |database| database::atomically(database, |database| performance::insert(database, &sample)),
            |result| done(result.map_err(|_| kept)),
        );
    }

    /// Stores the allocations that have changed.
    pub(crate) fn record_allocations(
        &self,
        at_ms: u64,
        current: Vec<Allocation>,
        done: impl FnOnce(Result<(), Vec<Allocation>>) + Send + 'static,
    ) {
        let kept = current.clone();
        self.run_detached(
            move |database| allocations::record(database, at_ms, &current),
            |result| done(result.map_err(|_| kept)),
        );
    }

    /// The performance history between two times (Unix milliseconds), merged to one sample per `width_ms`.
    pub(crate) async fn performance(
        &self,
        from_ms: u64,
        until_ms: u64,
        width_ms: u64,
    ) -> Result<Vec<Sample>, StoreError> {
        let samples = move |database: &mut dyn Database| performance::between(database, from_ms, until_ms);
        Ok(crate::monitoring::history::merge(self.run(samples).await?, width_ms))
    }

    /// The allocation changes since `from_ms`, newest first.
    pub(crate) async fn allocations(
        &self,
        from_ms: u64,
        limit: u16,
    ) -> Result<Vec<(u64, Allocation)>, StoreError> {
        self.run(move |database| allocations::since(database, from_ms, limit)).await
    }

    /// Stores an API key.
    pub(crate) async fn insert_key(&self, key: ApiKey) -> Result<(), StoreError> {
        self.run(move |database| access::insert_key(database, &key)).await
    }

    /// Deletes an API key.
    pub(crate) async fn delete_key(&self, id: String) -> Result<(), StoreError> {
        self.run(move |database| access::delete_key(database, &id)).await
    }

    /// Stores a tunnel.
    pub(crate) async fn insert_tunnel(&self, tunnel: crate::tunnels::AddedTunnel) -> Result<(), StoreError> {
        self.run(move |database| tunnels::insert(database, &tunnel)).await
    }

    /// Deletes the tunnel with this listen address.
    pub(crate) async fn delete_tunnel(&self, listen: String) -> Result<(), StoreError> {
        self.run(move |database| tunnels::delete(database, &listen)).await
    }

    /// Audit entries numbered below `below`, newest first.
    pub(crate) async fn audited(
        &self,
        below: Option<u64>,
        limit: u16,
    ) -> Result<Vec<AuditRecord>, StoreError> {
        self.run(move |database| access::audited(database, below, limit)).await
    }

    /// Adds an audit entry. `done` receives the result of the write.
    pub(crate) fn audit(
        &self,
        record: AuditRecord,
        done: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        let trims = self.trims.clone();
        self.run_detached(move |database| access::audit(database, &trims, &record), done);
    }

    /// Runs `work` on the store's thread, and calls `done` there with the result.
    fn run_detached(
        &self,
        work: impl FnOnce(&mut dyn Database) -> Result<(), Fault> + Send + 'static,
        done: impl FnOnce(Result<(), StoreError>) + Send + 'static,
    ) {
        let work = move |database: &mut dyn Database| done(work(database).map_err(writer::operation));
        if self.requests.send(Request::Do { work: Box::new(work) }).is_err() {
            tracing::error!(component = "store", "the store is closed");
        }
    }

    /// Runs `work` on the store's thread, and returns the result.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut dyn Database) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (reply, response) = oneshot::channel();
        let work = move |database: &mut dyn Database| {
            let result = work(database).map_err(writer::operation);
            // The requester may have gone away.
            drop(reply.send(result));
        };
        self.requests.send(Request::Do { work: Box::new(work) }).map_err(|_| StoreError::Closed)?;
        response.await.map_err(|_| StoreError::Closed)?
    }

    /// Writes a consistent backup to `target`, which must not exist.
    pub(crate) async fn copy(&self, target: PathBuf) -> Result<(), StoreError> {
        let (reply, response) = oneshot::channel();
        self.requests.send(Request::Copy { target, reply }).map_err(|_| StoreError::Closed)?;
        response.await.map_err(|_| StoreError::Closed)?
    }

    /// One job.
    pub(crate) async fn one(&self, id: u64) -> Result<Option<JobRecord>, StoreError> {
        let (reply, response) = oneshot::channel();
        self.requests.send(Request::One { id, reply }).map_err(|_| StoreError::Closed)?;
        response.await.map_err(|_| StoreError::Closed)?
    }

    /// The job with this idempotency key.
    pub(crate) async fn by_key(&self, key: String) -> Result<Option<JobRecord>, StoreError> {
        let (reply, response) = oneshot::channel();
        self.requests.send(Request::ByKey { key, reply }).map_err(|_| StoreError::Closed)?;
        response.await.map_err(|_| StoreError::Closed)?
    }

    /// Jobs, newest first.
    pub(crate) async fn page(&self, query: PageQuery) -> Result<Vec<JobRecord>, StoreError> {
        let (reply, response) = oneshot::channel();
        self.requests.send(Request::Page { query, reply }).map_err(|_| StoreError::Closed)?;
        response.await.map_err(|_| StoreError::Closed)?
    }
}

fn now_ms() -> u64 {
    dwcp_api::Timestamp::from(std::time::SystemTime::now()).unix_ms()
}
