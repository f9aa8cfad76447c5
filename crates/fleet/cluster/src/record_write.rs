//! An atomic write of owned records, as the caller describes it, and its wire form.
use dwcp_abi::wire::{LongBytes, RecordContent, RecordName, RecordOperation, RecordVersion, TableVersion};

use crate::encoding::append;
use crate::text::printable;

/// Changes that are applied together if all conditions hold. A write may change each record once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordWrite {
    /// The versions that the writer has read.
    pub conditions: Vec<Condition>,
    /// The records to create or replace. New records get their serial numbers in this order.
    pub puts: Vec<RecordPut>,
    /// The records to delete. A record that does not exist is skipped.
    pub deletes: Vec<RecordId>,
}

/// Identifies a record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// One of [`TABLES`](crate::TABLES).
    pub table: &'static str,
    /// The fingerprint of the record's owner.
    pub owner: [u8; 32],
    /// The key: 1 to 128 bytes without control characters.
    pub key: String,
}

/// A record's new value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordPut {
    /// The record.
    pub id: RecordId,
    /// The value.
    pub value: Vec<u8>,
}

/// A precondition of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Condition {
    /// A record has this version.
    Record {
        /// The record.
        id: RecordId,
        /// The version; 0 requires that the record does not exist.
        version: u64,
    },
    /// A table has this version.
    Table {
        /// The table.
        table: &'static str,
        /// The version.
        version: u64,
    },
}

impl RecordId {
    /// Identifies the record of `owner` with `key` in `table`.
    pub fn new(table: &'static str, owner: [u8; 32], key: impl Into<String>) -> Self {
        Self { table, owner, key: key.into() }
    }

    fn name(&self) -> Result<RecordName<'_>, &'static str> {
        let key = record_key(self.key.as_bytes())?.as_bytes();
        Ok(RecordName { table: self.table.as_bytes(), owner: self.owner, key })
    }
}

impl RecordWrite {
    /// Encodes the write as a sequence of operations.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, &'static str> {
        let mut bytes = Vec::new();
        for condition in &self.conditions {
            let operation = match condition {
                Condition::Record { id, version } => {
                    RecordOperation::RequireRecord(RecordVersion { name: id.name()?, version: *version })
                }
                Condition::Table { table, version } => {
                    RecordOperation::RequireTable(TableVersion { table: table.as_bytes(), version: *version })
                }
            };
            append(&mut bytes, &operation);
        }
        for RecordPut { id, value } in &self.puts {
            if value.len() > WRITE_BYTES_MAX {
                return Err(WRITE_TOO_LARGE);
            }
            append(
                &mut bytes,
                &RecordOperation::Put(RecordContent { name: id.name()?, value: LongBytes(value) }),
            );
        }
        for id in &self.deletes {
            append(&mut bytes, &RecordOperation::Delete(id.name()?));
        }
        if bytes.len() > WRITE_BYTES_MAX { Err(WRITE_TOO_LARGE) } else { Ok(bytes) }
    }
}

/// Returns the key as text if it is valid.
pub(crate) fn record_key(bytes: &[u8]) -> Result<&str, &'static str> {
    let key = printable(bytes).filter(|key| !key.is_empty());
    key.ok_or("a record's key is 1 to 128 bytes without control characters")
}

/// The most conditions, puts and deletes in one write.
pub const WRITE_OPERATIONS_MAX: usize = 256;
/// About half of a consensus batch (`batch_bytes_max` in `crates/fleet/consensus`).
pub(crate) const WRITE_BYTES_MAX: usize = 256 << 10;
pub(crate) const WRITE_TOO_LARGE: &str = "the write exceeds the limit of 256 operations or 256 KiB";
