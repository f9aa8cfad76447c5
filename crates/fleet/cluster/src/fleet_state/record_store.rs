//! Applies writes to the owned records: checks rights, conditions and quotas, and then changes all records or none.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dwcp_abi::codec::{Encoded, Reader};
use dwcp_abi::wire::{RecordName, RecordOperation};

use super::Signer;
use crate::outcome::Outcome;
use crate::record_write::{RecordId, WRITE_BYTES_MAX, WRITE_OPERATIONS_MAX, WRITE_TOO_LARGE, record_key};
use crate::records::{PROTECTED_TABLES, RECORD_VALUE_BYTES_MAX, Record, Records, TABLES, Table, table_named};

/// The records and the space that each owner uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RecordStore {
    records: Records,
    /// Only owners that have records are listed.
    used_bytes: BTreeMap<[u8; 32], usize>,
}

/// A put, or a delete if it has no value.
struct Change<'a> {
    id: RecordId,
    value: Option<&'a [u8]>,
}

impl RecordStore {
    pub(crate) fn records(&self) -> &Records {
        &self.records
    }

    /// Applies a sequence of encoded operations.
    pub(crate) fn write(
        &mut self,
        signer: Signer,
        operations: &[u8],
        is_member: impl Fn(&[u8; 32]) -> bool,
    ) -> Result<(), Outcome> {
        let changes = self.evaluate(operations)?;
        for change in &changes {
            self.authorize(signer, change, &is_member).map_err(Outcome::Rejected)?;
        }
        self.check_quotas(&changes).map_err(Outcome::Rejected)?;
        let mut changed_tables = BTreeSet::new();
        for Change { id, value } in changes {
            let previous = self.remove(&id);
            if previous.is_none() && value.is_none() {
                continue;
            }
            let table = self.table_mut(id.table);
            table.version += u64::from(changed_tables.insert(id.table));
            let Some(value) = value else { continue };
            table.last_serial += u64::from(previous.is_none());
            let record = Record {
                owner: id.owner,
                key: id.key,
                serial: previous.map_or(table.last_serial, |previous| previous.serial),
                version: table.version,
                value: value.into(),
                by_owner_key: signer == Signer::OwnerKey,
            };
            self.insert(id.table, record);
        }
        Ok(())
    }

    /// Decodes the operations, checks the conditions and returns the changes.
    fn evaluate<'a>(&self, operations: &'a [u8]) -> Result<Vec<Change<'a>>, Outcome> {
        let (mut reader, mut changes, mut count) = (Reader::new(operations), Vec::<Change<'_>>::new(), 0);
        let require =
            |found: u64, wanted: u64| if found == wanted { Ok(()) } else { Err(Outcome::Changed(found)) };
        while reader.remaining() > 0 {
            count += 1;
            if count > WRITE_OPERATIONS_MAX || operations.len() > WRITE_BYTES_MAX {
                return Err(Outcome::Rejected(WRITE_TOO_LARGE));
            }
            match RecordOperation::read(&mut reader)
                .map_err(|_| Outcome::Rejected("the write is malformed"))?
            {
                RecordOperation::RequireRecord(wanted) => {
                    let found = self.get(&record_id(&wanted.name)?);
                    require(found.map_or(0, |record| record.version), wanted.version)?;
                }
                RecordOperation::RequireTable(wanted) => {
                    require(self.records.table_version(table(wanted.table)?), wanted.version)?;
                }
                RecordOperation::Put(put) if put.value.0.len() > RECORD_VALUE_BYTES_MAX => {
                    return Err(Outcome::Rejected("the record exceeds the limit of 64 KiB"));
                }
                RecordOperation::Put(put) => {
                    changes.push(Change { id: record_id(&put.name)?, value: Some(put.value.0) });
                }
                RecordOperation::Delete(name) => changes.push(Change { id: record_id(&name)?, value: None }),
            }
        }
        if changes.iter().map(|change| &change.id).collect::<BTreeSet<_>>().len() < changes.len() {
            return Err(Outcome::Rejected("the write changes a record more than once"));
        }
        Ok(changes)
    }

    fn authorize(
        &self,
        signer: Signer,
        change: &Change<'_>,
        is_member: impl Fn(&[u8; 32]) -> bool,
    ) -> Result<(), &'static str> {
        let Change { id, value } = change;
        let is_cleanup = value.is_none() && !is_member(&id.owner) && !PROTECTED_TABLES.contains(&id.table);
        match signer {
            Signer::Member(member) if member == id.owner || is_cleanup => Ok(()),
            Signer::Member(_) => Err("only a record's owner or the owner key can change it"),
            // A new record would claim the rights of a member that never wrote it.
            Signer::OwnerKey if value.is_some() && self.get(id).is_none() => {
                Err("the owner key can change or delete a record, but cannot create one")
            }
            Signer::OwnerKey => Ok(()),
        }
    }

    /// A write that does not increase an owner's use is always allowed, so a full store can be cleaned up.
    fn check_quotas(&self, changes: &[Change<'_>]) -> Result<(), &'static str> {
        let used = |owner: &[u8; 32]| self.used_bytes.get(owner).copied().unwrap_or(0);
        let mut total: usize = self.used_bytes.values().sum();
        let mut after = BTreeMap::new();
        for Change { id, value } in changes {
            let freed = self.get(id).map_or(0, |record| cost(&record.key, &record.value));
            let added = value.map_or(0, |value| cost(&id.key, value));
            let owner = after.entry(id.owner).or_insert_with(|| used(&id.owner));
            *owner = *owner + added - freed;
            total = total + added - freed;
        }
        for (_, bytes) in after.into_iter().filter(|(owner, bytes)| *bytes > used(owner)) {
            if bytes > OWNER_BYTES_MAX {
                return Err(
                    "this member's records would exceed the limit of 4 MiB; remove orders or data sets",
                );
            }
            if total > TOTAL_BYTES_MAX || total > SHARED_BYTES_MAX && bytes > GUARANTEED_BYTES {
                return Err(
                    "the cluster's records would exceed the limit of 14 MiB; remove orders or data sets, or run \
                     `dwcp cluster purge`",
                );
            }
        }
        Ok(())
    }

    fn get(&self, id: &RecordId) -> Option<&Record> {
        self.records.get(id.table, &id.owner, &id.key)
    }

    /// Copies the table if a reader still holds its previous state.
    pub(crate) fn table_mut(&mut self, table: &'static str) -> &mut Table {
        Arc::make_mut(self.records.tables.entry(table).or_default())
    }

    /// Adds the records of another copy of the state, unless this one has them in the same or a later version.
    pub(crate) fn merge(&mut self, other: &Records) {
        for name in TABLES {
            let serials = BTreeSet::from_iter(self.records.table(name).map(|record| record.serial));
            for record in other.table(name) {
                let id = RecordId::new(name, record.owner, record.key.as_str());
                let known = self.get(&id);
                // A voter that has returned to a snapshot may have used the serial number for another record.
                let is_taken =
                    serials.contains(&record.serial) && known.is_none_or(|it| it.serial != record.serial);
                if !is_taken && known.is_none_or(|known| known.version < record.version) {
                    self.remove(&id);
                    self.insert(name, record.clone());
                }
            }
        }
    }

    /// Adds a record that does not exist yet.
    pub(super) fn insert(&mut self, table: &'static str, record: Record) {
        *self.used_bytes.entry(record.owner).or_default() += cost(&record.key, &record.value);
        self.table_mut(table).records.insert((record.key.clone(), record.owner), Arc::new(record));
    }

    fn remove(&mut self, id: &RecordId) -> Option<Arc<Record>> {
        self.get(id)?;
        let record = self.table_mut(id.table).records.remove(&(id.key.clone(), id.owner))?;
        let used = self.used_bytes.entry(id.owner).or_default();
        *used -= cost(&record.key, &record.value);
        if *used == 0 {
            self.used_bytes.remove(&id.owner);
        }
        Some(record)
    }
}

fn table(name: &[u8]) -> Result<&'static str, Outcome> {
    table_named(name).ok_or(Outcome::Rejected("there is no such table"))
}

fn record_id(name: &RecordName<'_>) -> Result<RecordId, Outcome> {
    Ok(RecordId::new(table(name.table)?, name.owner, record_key(name.key).map_err(Outcome::Rejected)?))
}

fn cost(key: &str, value: &[u8]) -> usize {
    RECORD_COST + key.len() + value.len()
}

/// A fixed charge per record. It covers the record's framing in a snapshot, and bounds the number of records.
const RECORD_COST: usize = 128;
const OWNER_BYTES_MAX: usize = 4 << 20;
/// Above this total, an owner gets only [`GUARANTEED_BYTES`], so that a few members cannot block all others.
const SHARED_BYTES_MAX: usize = 14 << 20;
const GUARANTEED_BYTES: usize = 64 << 10;
/// The shared space plus the guarantee for 128 members. With the values (34 MiB) and the proposals (5 MiB), it fits the
/// largest snapshot (`SNAPSHOT_BYTES_MAX`).
const TOTAL_BYTES_MAX: usize = 22 << 20;
