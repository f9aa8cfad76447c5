//! A member's *contacts*: the selectors of the members with which it exchanges data outside orders. The member and its
//! contacts appear in each other's partial excerpts. The contacts of a voter appear in all.
use crate::record_write::{RecordId, RecordPut, RecordWrite};
use crate::records::{Record, Records};
use crate::roster::Roster;

impl Records {
    /// The recorded contacts of a member.
    pub fn contacts(&self, member: &[u8; 32]) -> Vec<&str> {
        self.get(TABLE, member, KEY).into_iter().flat_map(selectors).collect()
    }

    /// The records of contacts that former members have left behind.
    pub fn orphaned_contacts(&self, roster: &Roster) -> Vec<RecordId> {
        let mut owners: std::collections::BTreeSet<_> = all(self).map(|record| record.owner).collect();
        roster.members.iter().for_each(|member| _ = owners.remove(&member.fingerprint));
        owners.into_iter().map(|owner| RecordId::new(TABLE, owner, KEY)).collect()
    }
}

impl RecordWrite {
    /// The write that replaces the contacts of a member.
    pub fn of_contacts(member: [u8; 32], selectors: &[String]) -> Self {
        let id = RecordId::new(TABLE, member, KEY);
        if selectors.is_empty() {
            return Self { deletes: vec![id], ..Self::default() };
        }
        Self { puts: vec![RecordPut { id, value: selectors.join("\n").into_bytes() }], ..Self::default() }
    }
}

pub(crate) fn all(records: &Records) -> impl Iterator<Item = &Record> {
    records.with_prefix(TABLE, KEY).filter(|record| is_record(TABLE, record))
}

pub(crate) fn is_record(table: &str, record: &Record) -> bool {
    table == TABLE && record.key == KEY
}

pub(crate) fn selectors(record: &Record) -> impl Iterator<Item = &str> {
    str::from_utf8(&record.value).unwrap_or_default().lines().take(CONTACTS_MAX)
}

/// The most selectors that count in one member's record.
pub const CONTACTS_MAX: usize = 64;
/// Released versions reject a write to an unknown table, but skip the values in this one that they cannot parse.
const TABLE: &str = "rollouts";
const KEY: &str = "contacts";
