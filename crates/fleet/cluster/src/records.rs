//! Owned records: replicated values in named tables. Only a record's owner or the owner key can change it. The state
//! machine does not interpret the values, so a reader must validate them.
use std::collections::BTreeMap;
use std::sync::Arc;

/// The tables. The list is fixed, so that a member cannot exhaust a limit on their number. Members with different lists
/// would diverge.
pub const TABLES: &[&str] = &[
    // Keep one table per line.
    "orders",
    "parts",
    "reservations",
    "datasets",
    "copies",
    "pools",
    "rollouts",
];

/// The tables whose records describe data that outlives their owner's membership. In the other tables, any member may
/// delete the records of a former member.
pub const PROTECTED_TABLES: &[&str] = &["datasets"];

/// The longest value of a record.
pub const RECORD_VALUE_BYTES_MAX: usize = 64 << 10;

/// The records at one position of the log. A non-voter has only those that concern it. Cloning is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    pub(crate) tables: BTreeMap<&'static str, Arc<Table>>,
    pub(crate) is_caught_up: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) version: u64,
    pub(crate) last_serial: u64,
    /// By key and owner.
    pub(crate) records: BTreeMap<(String, [u8; 32]), Arc<Record>>,
}

/// One record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The fingerprint of the member that created it.
    pub owner: [u8; 32],
    /// Its key, which is unique among that member's records in the table.
    pub key: String,
    /// A number that is unique in the table. It counts from 1 and is fixed at creation.
    pub serial: u64,
    /// The table's version after the last write of this record.
    pub version: u64,
    /// The value.
    pub value: Arc<[u8]>,
    /// Whether the last write was signed with the owner key instead of by `owner`.
    pub by_owner_key: bool,
}

impl Records {
    /// The records of a table, sorted by key and then by owner.
    pub fn table<'a>(&'a self, table: &str) -> impl Iterator<Item = &'a Record> + use<'a> {
        self.with_prefix(table, "")
    }

    /// The records of a table whose keys start with `prefix`.
    pub fn with_prefix<'a>(
        &'a self,
        table: &str,
        prefix: &str,
    ) -> impl Iterator<Item = &'a Record> + use<'a> {
        let from = self.tables.get(table).map(|table| table.records.range((prefix.to_owned(), [0; 32])..));
        let prefix = prefix.to_owned();
        let records = from.into_iter().flatten().map(|(_, record)| &**record);
        records.take_while(move |record| record.key.starts_with(&prefix))
    }

    /// One record.
    pub fn get(&self, table: &str, owner: &[u8; 32], key: &str) -> Option<&Record> {
        self.tables.get(table)?.records.get(&(key.to_owned(), *owner)).map(|record| &**record)
    }

    /// The number of writes that have changed the table.
    pub fn table_version(&self, table: &str) -> u64 {
        self.tables.get(table).map_or(0, |table| table.version)
    }

    /// Whether a command of this process has been decided. Until then, the records may be older than they were before a
    /// restart, so the absence of a record proves nothing.
    pub fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Whether both have the same content. This holds only for two states of one log. The size counts too, because
    /// an excerpt can gain or lose records without a write.
    pub(crate) fn has_versions_of(&self, other: &Self) -> bool {
        let summary =
            |records: &Self, table| records.tables.get(table).map(|it| (it.version, it.records.len()));
        TABLES.iter().all(|table| summary(self, table) == summary(other, table))
    }
}

/// Returns the table with this name.
pub(crate) fn table_named(name: &[u8]) -> Option<&'static str> {
    TABLES.iter().copied().find(|table| table.as_bytes() == name)
}
