//! The embedded database: one SQLite file that one process owns.
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ToSql};

use super::database::{Database, Fault, Row, Value};
use super::{StoreError, schema};

/// An open database.
pub(super) struct Sqlite {
    pub(super) connection: Connection,
}

impl Sqlite {
    /// Opens or creates the file, checks it, and migrates it to the newest schema.
    ///
    /// # Errors
    /// The file is unusable; the message says what to do.
    pub(super) fn open(file: &Path) -> Result<Self, StoreError> {
        let mut database = Self::open_without_migrating(file)?;
        schema::migrate(&mut database, &file.display().to_string())?;
        Ok(database)
    }

    /// Opens the file without migrating it, in order to read a database with a later schema.
    pub(super) fn open_without_migrating(file: &Path) -> Result<Self, StoreError> {
        let name = file.display().to_string();
        let unusable = |fault: Fault| StoreError::unusable(&name, &fault);
        let connection = Connection::open(file).map_err(|error| unusable(error.into()))?;
        let restricted = std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600));
        restricted.map_err(|error| unusable(Fault::Refused(error.to_string())))?;
        prepare(&connection).map_err(unusable)?;
        Ok(Self { connection })
    }
}

impl Sqlite {
    /// Converts a write error. Adds the directory if the disk is full, because SQLite does not name it.
    fn fault(&self, error: rusqlite::Error) -> Fault {
        let directory = self.connection.path().and_then(|file| Path::new(file).parent());
        match (error.sqlite_error_code(), directory) {
            (Some(rusqlite::ErrorCode::DiskFull), Some(directory)) => {
                Fault::Refused(format!("{error}. Free disk space in {}", directory.display()))
            }
            _ => error.into(),
        }
    }

    /// Merges the write-ahead log into the main file, and closes the database.
    pub(super) fn checkpoint_and_close(self) -> Result<(), Fault> {
        self.connection.pragma_update_and_check(None, "journal_mode", "DELETE", |_| Ok(()))?;
        self.connection.close().map_err(|(_, error)| error.into())
    }
}

fn prepare(connection: &Connection) -> Result<(), Fault> {
    connection.busy_timeout(Duration::from_secs(2))?;
    // Lock exclusively, so that a second control fails instead of mixing in its jobs.
    connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    connection.pragma_update_and_check(None, "journal_mode", "WAL", |_| Ok(()))?;
    connection.pragma_update(None, "synchronous", "FULL")?;
    connection.execute_batch("BEGIN EXCLUSIVE; COMMIT;")?;
    let result: String = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    if result == "ok" { Ok(()) } else { Err(Fault::Damaged(result)) }
}

impl Database for Sqlite {
    fn execute(&mut self, sql: &str, values: &[Value]) -> Result<u64, Fault> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let changed = statement.execute(rusqlite::params_from_iter(values));
        Ok(changed.map_err(|error| self.fault(error))? as u64)
    }

    fn query(&mut self, sql: &str, values: &[Value]) -> Result<Vec<Row>, Fault> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let columns: Arc<[String]> = statement.column_names().map(String::from).collect();
        let mut rows = statement.query(rusqlite::params_from_iter(values))?;
        let mut found = Vec::new();
        while let Some(row) = rows.next()? {
            let values = (0..columns.len()).map(|index| value(row.get_ref(index)?));
            found.push(Row { columns: Arc::clone(&columns), values: values.collect::<Result<_, _>>()? });
        }
        Ok(found)
    }

    fn begin(&mut self) -> Result<(), Fault> {
        Ok(self.connection.execute_batch("BEGIN")?)
    }

    fn commit(&mut self) -> Result<(), Fault> {
        self.connection.execute_batch("COMMIT").map_err(|error| self.fault(error))
    }

    fn rollback(&mut self) {
        // After some errors SQLite has already rolled back, and this statement fails.
        drop(self.connection.execute_batch("ROLLBACK"));
    }

    fn schema_version(&mut self) -> Result<i64, Fault> {
        Ok(self.connection.pragma_query_value(None, "user_version", |row| row.get(0))?)
    }

    fn migrate(&mut self, step: &str, number: usize) -> Result<(), Fault> {
        let whole = format!("BEGIN; {step}; PRAGMA user_version = {number}; COMMIT;");
        self.connection.execute_batch(&whole).inspect_err(|_| {
            drop(self.connection.execute_batch("ROLLBACK"));
        })?;
        Ok(())
    }

    fn probe(&mut self) -> Result<(), Fault> {
        let same = format!("BEGIN IMMEDIATE; PRAGMA user_version = {}; COMMIT;", schema::newest());
        self.connection.execute_batch(&same).map_err(|error| {
            // An uncommitted transaction would block all later ones.
            drop(self.connection.execute_batch("ROLLBACK"));
            self.fault(error)
        })
    }

    fn backup(&mut self, target: &Path) -> Result<(), Fault> {
        let path = target.to_str().ok_or_else(|| Fault::Refused("the backup path is not UTF-8".into()))?;
        self.connection.execute("VACUUM INTO ?1", [path])?;
        Ok(())
    }

    fn sync_sequences(&mut self) -> Result<(), Fault> {
        // AUTOINCREMENT already accounts for existing rows.
        Ok(())
    }
}

fn value(found: ValueRef<'_>) -> Result<Value, Fault> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec());
    Ok(match found {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(value) => Value::Integer(value),
        ValueRef::Text(bytes) => {
            Value::Text(text(bytes).map_err(|_| Fault::Damaged("a text value is not UTF-8".into()))?)
        }
        ValueRef::Blob(bytes) => Value::Bytes(bytes.to_vec()),
        ValueRef::Real(value) => {
            return Err(Fault::Damaged(format!("unexpected floating-point value {value}")));
        }
    })
}

impl ToSql for Value {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        Ok(ToSqlOutput::Borrowed(match self {
            Self::Null => ValueRef::Null,
            Self::Integer(value) => ValueRef::Integer(*value),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Bytes(bytes) => ValueRef::Blob(bytes),
        }))
    }
}

impl From<rusqlite::Error> for Fault {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(rusqlite::ErrorCode::DatabaseBusy) => Self::Owned,
            Some(rusqlite::ErrorCode::DatabaseCorrupt | rusqlite::ErrorCode::NotADatabase) => {
                Self::Damaged(error.to_string())
            }
            _ => Self::Refused(error.to_string()),
        }
    }
}
