//! Opens the store, with retries. If the disk is full, the file is corrupt or the server is unreachable, control keeps
//! running but refuses new requests.
use std::path::{Path, PathBuf};

use super::database::{Database, Fault, Row, Value};
use super::id_counter::LastId;
use super::in_doubt::InDoubt;
use super::{Recovered, Server, StoreError, backup, jobs, now_ms, postgres, sqlite, writer};

/// The location of the store.
#[derive(Debug, Clone)]
pub(crate) enum Location {
    /// An SQLite file.
    File(PathBuf),
    /// A PostgreSQL server. `backup_path` is the path that the SQLite file would have; staged backups are stored next
    /// to it.
    Server { server: Server, backup_path: PathBuf },
}

/// The database, or a placeholder until it can be opened.
pub(super) struct DatabaseHandle {
    pub(super) database: Box<dyn Database>,
    pub(super) last_id: LastId,
    location: Location,
    is_open: bool,
}

impl DatabaseHandle {
    /// Opens the store, or installs the placeholder.
    ///
    /// # Errors
    /// Another control has the store open, or a later version wrote it.
    pub(super) fn new(location: Location) -> Result<(Self, Result<Recovered, StoreError>), StoreError> {
        let (database, found): (Box<dyn Database>, _) = match open(&location) {
            Ok((database, recovered)) => (database, Ok(recovered)),
            Err(error @ (StoreError::Owned { .. } | StoreError::Newer { .. })) => return Err(error),
            Err(error) => (Box::new(Unavailable(error.to_string())), Err(error)),
        };
        let last_id = LastId::open(&location);
        let found = found.map(|recovered| with_next_id(recovered, &last_id));
        Ok((Self { database, last_id, location, is_open: found.is_ok() }, found))
    }

    /// Tests whether the store accepts writes. Returns the recovered state if this call opened it.
    pub(super) fn probe(&mut self) -> Result<Option<Recovered>, StoreError> {
        if self.is_open {
            return self.database.probe().map(|()| None).map_err(writer::operation);
        }
        match open(&self.location) {
            Ok((database, recovered)) => {
                (self.database, self.is_open) = (database, true);
                self.last_id = LastId::open(&self.location);
                tracing::info!(component = "store", "the store is open now");
                Ok(Some(with_next_id(recovered, &self.last_id)))
            }
            Err(error) => {
                self.database = Box::new(Unavailable(error.to_string()));
                Err(error)
            }
        }
    }

    /// An empty in-doubt list for this store.
    pub(super) fn in_doubt(&self) -> InDoubt {
        let (Location::File(store_path) | Location::Server { backup_path: store_path, .. }) = &self.location;
        InDoubt::new(store_path)
    }

    /// Runs `work` with a database on which every operation fails with `fault`.
    pub(super) fn with_failing_database(&mut self, fault: &Fault, work: impl FnOnce(&mut Self)) {
        let database = std::mem::replace(&mut self.database, Box::new(Unavailable(fault.to_string())));
        work(self);
        self.database = database;
    }
}

fn with_next_id(recovered: Recovered, last_id: &LastId) -> Recovered {
    Recovered { next_id: last_id.next(recovered.next_id), ..recovered }
}

fn open(location: &Location) -> Result<(Box<dyn Database>, Recovered), StoreError> {
    let (mut database, name): (Box<dyn Database>, String) = match location {
        Location::File(file) => {
            match backup::adopt_pending(file, now_ms()) {
                // Another control holds the store. Do not try to open it. If that process had just exited, the open
                // would succeed without the staged backup having been restored.
                Err(error @ StoreError::Owned { .. }) => return Err(error),
                adopted => report(adopted),
            }
            (Box::new(sqlite::Sqlite::open(file)?), file.display().to_string())
        }
        Location::Server { server, backup_path } => {
            let mut database = postgres::open(server)?;
            let unusable =
                |fault: Fault| StoreError::Server { server: server.name(), reason: fault.to_string() };
            InDoubt::load(backup_path).resolve(&mut *database).map_err(unusable)?;
            report(backup::import_pending(&mut *database, backup_path, now_ms()));
            (database, server.name())
        }
    };
    let recovered = jobs::recover(&mut *database).map_err(|fault| match location {
        Location::File(_) => StoreError::unusable(&name, &fault),
        Location::Server { .. } => StoreError::unusable(&name, &fault).on_server(),
    })?;
    Ok((database, recovered))
}

/// Logs the result of restoring a staged backup.
fn report(adopted: Result<Option<PathBuf>, StoreError>) {
    match adopted {
        Ok(None) => {}
        Ok(Some(kept)) => {
            let kept = kept.display().to_string();
            tracing::warn!(
                component = "store",
                kept,
                "state restored from a backup, with its transfers and watches paused; the previous state is kept"
            );
        }
        Err(error) => {
            tracing::error!(component = "store", %error, "backup not restored; the state is unchanged")
        }
    }
}

/// A placeholder database on which every operation fails with this message.
struct Unavailable(String);

impl Unavailable {
    fn fail<T>(&self) -> Result<T, Fault> {
        Err(Fault::Refused(self.0.clone()))
    }
}

impl Database for Unavailable {
    fn execute(&mut self, _: &str, _: &[Value]) -> Result<u64, Fault> {
        self.fail()
    }

    fn query(&mut self, _: &str, _: &[Value]) -> Result<Vec<Row>, Fault> {
        self.fail()
    }

    fn begin(&mut self) -> Result<(), Fault> {
        self.fail()
    }

    fn commit(&mut self) -> Result<(), Fault> {
        self.fail()
    }

    fn rollback(&mut self) {}

    fn schema_version(&mut self) -> Result<i64, Fault> {
        self.fail()
    }

    fn migrate(&mut self, _: &str, _: usize) -> Result<(), Fault> {
        self.fail()
    }

    fn probe(&mut self) -> Result<(), Fault> {
        self.fail()
    }

    fn backup(&mut self, _: &Path) -> Result<(), Fault> {
        self.fail()
    }

    fn sync_sequences(&mut self) -> Result<(), Fault> {
        self.fail()
    }
}
