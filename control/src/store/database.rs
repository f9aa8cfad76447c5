//! The database interface of the store: parameterised statements, rows and transactions. SQLite ([`super::sqlite`]) and
//! PostgreSQL ([`super::postgres`]) implement it. Tables and statements are written once, in the module for each table.
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;

/// A database error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    /// The data is corrupt.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// The database is temporarily unreachable.
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
    /// Another process has locked the database.
    #[error("another dwcp-control has it open")]
    Owned,
    /// The database does not accept a value, so the same write would fail again.
    #[error("{0}")]
    Rejected(String),
    /// Any other error from the database.
    #[error("{0}")]
    Refused(String),
}

/// A parameter or column value. Booleans are stored as 0 or 1, and times as milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    Null,
    Integer(i64),
    Text(String),
    Bytes(Vec<u8>),
}

impl Value {
    /// A JSON document in ASCII, which a database of any encoding stores as it is.
    pub(super) fn json(document: &impl Serialize) -> Result<Self, Fault> {
        let text = serde_json::to_string(document).map_err(|error| Fault::Refused(error.to_string()))?;
        let mut ascii = String::with_capacity(text.len());
        // Other characters occur only inside strings, where JSON allows an escape for each UTF-16 code unit.
        for unit in text.encode_utf16() {
            match u8::try_from(unit) {
                Ok(byte) if byte.is_ascii() => ascii.push(byte.into()),
                _ => ascii.push_str(&format!("\\u{unit:04x}")),
            }
        }
        Ok(Self::Text(ascii))
    }
}

/// One row of a query result.
#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) columns: Arc<[String]>,
    pub(super) values: Vec<Value>,
}

/// A connection. Statements must number their parameters `$1`, `$2`, … in order of first appearance, so that both
/// databases bind them the same way.
pub(super) trait Database: Send {
    /// Runs a statement, and returns the number of changed rows.
    fn execute(&mut self, sql: &str, values: &[Value]) -> Result<u64, Fault>;
    /// Runs a query.
    fn query(&mut self, sql: &str, values: &[Value]) -> Result<Vec<Row>, Fault>;
    /// Starts a transaction.
    fn begin(&mut self) -> Result<(), Fault>;
    /// Commits durably. On failure the caller rolls back.
    fn commit(&mut self) -> Result<(), Fault>;
    /// Aborts the transaction.
    fn rollback(&mut self);
    /// The schema version, which is the number of applied migrations.
    fn schema_version(&mut self) -> Result<i64, Fault>;
    /// Atomically applies one migration and records the new version.
    fn migrate(&mut self, step: &str, number: usize) -> Result<(), Fault>;
    /// Commits a no-op write, to test whether the database accepts writes.
    fn probe(&mut self) -> Result<(), Fault>;
    /// Writes a consistent backup to a new SQLite file.
    fn backup(&mut self, target: &Path) -> Result<(), Fault>;
    /// Advances the ID sequences past rows that were inserted with explicit IDs.
    fn sync_sequences(&mut self) -> Result<(), Fault>;
}

/// Runs `work` in a transaction.
///
/// # Errors
/// The error of `work` or of the database. The transaction is then rolled back.
pub(super) fn atomically<T>(
    database: &mut dyn Database,
    work: impl FnOnce(&mut dyn Database) -> Result<T, Fault>,
) -> Result<T, Fault> {
    database.begin()?;
    let done = work(database).and_then(|value| database.commit().map(|()| value));
    if done.is_err() {
        database.rollback();
    }
    done
}

impl Row {
    fn value(&self, name: &str) -> Result<&Value, Fault> {
        let index = self.columns.iter().position(|column| column == name);
        index
            .and_then(|index| self.values.get(index))
            .ok_or_else(|| Fault::Damaged(format!("no column {name}")))
    }

    pub(super) fn optional_integer(&self, name: &str) -> Result<Option<i64>, Fault> {
        match self.value(name)? {
            Value::Null => Ok(None),
            Value::Integer(value) => Ok(Some(*value)),
            other => Err(Fault::Damaged(format!("{name} is {other:?}"))),
        }
    }

    pub(super) fn integer(&self, name: &str) -> Result<i64, Fault> {
        self.optional_integer(name)?.ok_or_else(|| Fault::Damaged(format!("{name} is missing")))
    }

    /// Reads a `u64` from the bits of a signed column.
    pub(super) fn number(&self, name: &str) -> Result<u64, Fault> {
        self.integer(name).map(i64::cast_unsigned)
    }

    /// Reads an integer, and checks that it fits in `T`.
    pub(super) fn small<T: TryFrom<i64>>(&self, name: &str) -> Result<T, Fault> {
        let value = self.integer(name)?;
        T::try_from(value).map_err(|_| Fault::Damaged(format!("{name} is {value}")))
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool, Fault> {
        self.integer(name).map(|value| value != 0)
    }

    pub(super) fn optional_text(&self, name: &str) -> Result<Option<String>, Fault> {
        match self.value(name)? {
            Value::Null => Ok(None),
            Value::Text(text) => Ok(Some(text.clone())),
            other => Err(Fault::Damaged(format!("{name} is {other:?}"))),
        }
    }

    pub(super) fn text(&self, name: &str) -> Result<String, Fault> {
        self.optional_text(name)?.ok_or_else(|| Fault::Damaged(format!("{name} is missing")))
    }

    pub(super) fn bytes(&self, name: &str) -> Result<Vec<u8>, Fault> {
        match self.value(name)? {
            Value::Bytes(bytes) => Ok(bytes.clone()),
            other => Err(Fault::Damaged(format!("{name} is {other:?}"))),
        }
    }
}

/// The databases have only signed 64-bit integers, so the bits are reinterpreted.
impl From<u64> for Value {
    fn from(value: u64) -> Self {
        Self::Integer(value.cast_signed())
    }
}

impl From<u32> for Value {
    fn from(value: u32) -> Self {
        Self::Integer(value.into())
    }
}

impl From<u16> for Value {
    fn from(value: u16) -> Self {
        Self::Integer(value.into())
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<&String> for Value {
    fn from(text: &String) -> Self {
        Self::Text(text.clone())
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes)
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}
