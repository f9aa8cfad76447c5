//! Opening the store, now or later: a disk that is full, a file that is damaged or a server that is away keep control from
//! nothing but orders. Part of the store.
use std::path::{Path, PathBuf};

use super::database::{Database, Fault, Row, Value};
use super::doubts::Doubts;
use super::numbers::LastNumber;
use super::{Recovered, Server, StoreError, backup, jobs, now_ms, postgres, sqlite, thread};

/// Where the store is.
#[derive(Debug, Clone)]
pub(crate) enum Place {
    /// A file of our own.
    File(PathBuf),
    /// Somebody's server; copies that wait to be restored lie beside the file that would be the store without it.
    Server { server: Server, copies: PathBuf },
}

/// What there is in the store's place.
pub(super) struct Opening {
    pub(super) database: Box<dyn Database>,
    pub(super) numbers: LastNumber,
    place: Place,
    is_open: bool,
}

impl Opening {
    /// Opens the store, or stands in its place until it can be opened.
    ///
    /// # Errors
    /// It will never be ours: another control has it, or a later version wrote it.
    pub(super) fn new(place: Place) -> Result<(Self, Result<Recovered, StoreError>), StoreError> {
        let (database, found): (Box<dyn Database>, _) = match open(&place) {
            Ok((database, recovered)) => (database, Ok(recovered)),
            Err(error @ (StoreError::Owned { .. } | StoreError::Newer { .. })) => return Err(error),
            Err(error) => (Box::new(Absent(error.to_string())), Err(error)),
        };
        let numbers = LastNumber::open(&place);
        let found = found.map(|recovered| numbered(recovered, &numbers));
        Ok((Self { database, numbers, place, is_open: found.is_ok() }, found))
    }

    /// Whether the store takes writes; what it knew, where it was opened just now.
    pub(super) fn probe(&mut self) -> Result<Option<Recovered>, StoreError> {
        if self.is_open {
            return self.database.probe().map(|()| None).map_err(thread::operation);
        }
        match open(&self.place) {
            Ok((database, recovered)) => {
                (self.database, self.is_open) = (database, true);
                self.numbers = LastNumber::open(&self.place);
                tracing::info!(component = "store", "the store is open now");
                Ok(Some(numbered(recovered, &self.numbers)))
            }
            Err(error) => {
                self.database = Box::new(Absent(error.to_string()));
                Err(error)
            }
        }
    }

    /// For orders that a server may or may not have.
    pub(super) fn doubts(&self) -> Doubts {
        let (Place::File(beside) | Place::Server { copies: beside, .. }) = &self.place;
        Doubts::new(beside)
    }

    /// Does something while everything is refused for this reason.
    pub(super) fn refusing(&mut self, fault: &Fault, work: impl FnOnce(&mut Self)) {
        let database = std::mem::replace(&mut self.database, Box::new(Absent(fault.to_string())));
        work(self);
        self.database = database;
    }
}

fn numbered(recovered: Recovered, numbers: &LastNumber) -> Recovered {
    Recovered { next_id: numbers.next(recovered.next_id), ..recovered }
}

fn open(place: &Place) -> Result<(Box<dyn Database>, Recovered), StoreError> {
    let (mut database, name): (Box<dyn Database>, String) = match place {
        Place::File(file) => {
            match backup::adopt_pending(file, now_ms()) {
                // It would be opened without the copy if the other control ended now.
                Err(error @ StoreError::Owned { .. }) => return Err(error),
                adopted => report(adopted),
            }
            (Box::new(sqlite::Sqlite::open(file)?), file.display().to_string())
        }
        Place::Server { server, copies } => {
            let mut database = postgres::Postgres::open(server.clone())?;
            let unusable =
                |fault: Fault| StoreError::Server { server: server.name(), reason: fault.to_string() };
            Doubts::left(copies).settle(&mut database).map_err(unusable)?;
            report(backup::import_pending(&mut database, copies, now_ms()));
            (Box::new(database), server.name())
        }
    };
    let recovered = jobs::recover(&mut *database).map_err(|fault| match place {
        Place::File(_) => StoreError::unusable(&name, &fault),
        Place::Server { .. } => StoreError::unusable(&name, &fault).on_server(),
    })?;
    Ok((database, recovered))
}

/// What became of a copy that waited for this start.
fn report(adopted: Result<Option<PathBuf>, StoreError>) {
    match adopted {
        Ok(None) => {}
        Ok(Some(kept)) => {
            let kept = kept.display().to_string();
            tracing::warn!(component = "store", kept, "state restored from a copy; the former one is kept");
        }
        Err(error) => tracing::error!(component = "store", %error, "copy not used; the state is as it was"),
    }
}

/// No database: everything fails, for this reason.
struct Absent(String);

impl Absent {
    fn fail<T>(&self) -> Result<T, Fault> {
        Err(Fault::Refused(self.0.clone()))
    }
}

impl Database for Absent {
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

    fn layout(&mut self) -> Result<i64, Fault> {
        self.fail()
    }

    fn migrate(&mut self, _: &str, _: usize) -> Result<(), Fault> {
        self.fail()
    }

    fn probe(&mut self) -> Result<(), Fault> {
        self.fail()
    }

    fn copy(&mut self, _: &Path) -> Result<(), Fault> {
        self.fail()
    }

    fn settle(&mut self) -> Result<(), Fault> {
        self.fail()
    }
}
