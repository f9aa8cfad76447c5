//! The cluster's replicated records, as one store with versions.
use std::collections::BTreeMap;

use dwcp_orchestration::placement::RawRecord;

/// One table. Members are identified by their number.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// Increases with each change.
    pub(super) version: u64,
    records: BTreeMap<(String, usize), Record>,
}

#[derive(Debug)]
struct Record {
    serial: u64,
    version: u64,
    value: Vec<u8>,
}

impl Table {
    /// The version of a record; 0 if it is absent.
    pub(super) fn version_of(&self, owner: usize, key: &str) -> u64 {
        self.records.get(&(key.to_owned(), owner)).map_or(0, |record| record.version)
    }

    pub(super) fn put(&mut self, owner: usize, key: &str, value: &impl serde::Serialize) {
        self.version += 1;
        let (version, value) = (self.version, serde_json::to_vec(value).expect("records can be encoded"));
        let serial = self.records.get(&(key.to_owned(), owner)).map_or(version, |record| record.serial);
        self.records.insert((key.to_owned(), owner), Record { serial, version, value });
    }

    pub(super) fn delete(&mut self, owner: usize, key: &str) {
        self.version += u64::from(self.records.remove(&(key.to_owned(), owner)).is_some());
    }

    /// All records. `name` gives the name of an owner that is still a member.
    pub(super) fn raw<'a>(&'a self, name: impl Fn(usize) -> Option<&'a str>) -> Vec<RawRecord<'a>> {
        let raw = self.records.iter().map(|(id, record)| RawRecord {
            owner: name(id.1),
            fingerprint: fingerprint(id.1),
            key: &id.0,
            serial: record.serial,
            version: record.version,
            is_by_owner_key: false,
            value: &record.value,
        });
        raw.collect()
    }
}

pub(super) fn fingerprint(member: usize) -> [u8; 32] {
    [member as u8; 32]
}
