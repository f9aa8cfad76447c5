//! Converts the fleet state to and from snapshot records.
use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{
    FleetHead, FleetInvitation, FleetJoinTime, FleetProfile, FleetRecord, FleetSnapshotRecord, FleetTable,
    LongBytes, RecordContent, RecordName, SnapshotRecord, TableVersion,
};

use super::{FleetState, Profile, Sequences};
use crate::attributes::Attributes;
use crate::encoding::append;
use crate::records::{Record, Table, table_named};
use crate::text::clean;

impl FleetState {
    /// Appends the state to a snapshot.
    pub(crate) fn write_snapshot(&self, bytes: &mut Vec<u8>) {
        self.append_head(bytes);
        self.append_revision(bytes);
        for (fingerprint, profile) in &self.profiles {
            append_profile(bytes, fingerprint, profile, &packed(&profile.sequences));
        }
        for (expires_at, key) in self.invitations.iter() {
            append_invitation(bytes, expires_at, key);
        }
        for (name, table) in &self.store.records().tables {
            append_table(bytes, name, table);
            table.records.values().for_each(|record| append_record(bytes, name, record));
        }
    }

    pub(crate) fn append_head(&self, bytes: &mut Vec<u8>) {
        let (owner_key, sequences) = (optional(self.owner_key.as_ref()), &packed(&self.owner_sequences));
        write(bytes, FleetSnapshotRecord::Head(FleetHead { owner_key, sequences }));
        if self.is_restricted {
            write(bytes, FleetSnapshotRecord::Restricted(0));
        }
    }

    pub(crate) fn append_revision(&self, bytes: &mut Vec<u8>) {
        if self.revision > 0 {
            write(bytes, FleetSnapshotRecord::Revision(self.revision));
        }
    }

    /// Adds one snapshot record to the state.
    pub(crate) fn restore(&mut self, record: &FleetSnapshotRecord<'_>) -> Result<(), CodecError> {
        let table = |name| table_named(name).ok_or(CodecError::Unknown { field: "table", value: 0 });
        match *record {
            FleetSnapshotRecord::Head(head) => {
                (self.owner_key, self.owner_sequences) =
                    (head.owner_key.try_into().ok(), unpacked(head.sequences));
            }
            FleetSnapshotRecord::Profile(stored) => {
                let profile = Profile {
                    admitted_at: stored.admitted_at,
                    requested_at: 0,
                    data_address: clean(stored.data_address),
                    attributes: Attributes::from_wire(&stored.attributes),
                    approved_key: stored.approved_key.try_into().ok(),
                    sequences: unpacked(stored.sequences),
                };
                self.profiles.insert(stored.fingerprint, profile);
            }
            FleetSnapshotRecord::Restricted(_) => self.is_restricted = true,
            FleetSnapshotRecord::Revision(revision) => self.revision = revision,
            FleetSnapshotRecord::JoinTime(time) => {
                let profile = self.profiles.get_mut(&time.fingerprint);
                profile.ok_or(CodecError::Unknown { field: "member", value: 0 })?.requested_at =
                    time.requested_at;
            }
            FleetSnapshotRecord::Invitation(used) => {
                self.invitations.insert((used.expires_at, used.key));
            }
            FleetSnapshotRecord::Table(stored) => {
                let table = self.store.table_mut(table(stored.table.table)?);
                (table.version, table.last_serial) = (stored.table.version, stored.last_serial);
            }
            FleetSnapshotRecord::Record(FleetRecord { content, serial, version, by_owner_key }) => {
                let (owner, key, value) =
                    (content.name.owner, clean(content.name.key), content.value.0.into());
                let record = Record { owner, key, serial, version, value, by_owner_key };
                self.store.insert(table(content.name.table)?, record);
            }
        }
        Ok(())
    }
}

/// Appends a profile with the given packed sequence numbers.
pub(crate) fn append_profile(
    bytes: &mut Vec<u8>,
    fingerprint: &[u8; 32],
    profile: &Profile,
    sequences: &[u8],
) {
    profile.attributes.with_wire(|attributes| {
        let stored = FleetProfile {
            fingerprint: *fingerprint,
            admitted_at: profile.admitted_at,
            data_address: profile.data_address.as_bytes(),
            attributes,
            approved_key: optional(profile.approved_key.as_ref()),
            sequences,
        };
        write(bytes, FleetSnapshotRecord::Profile(stored));
    });
    if profile.requested_at != 0 {
        let time = FleetJoinTime { fingerprint: *fingerprint, requested_at: profile.requested_at };
        write(bytes, FleetSnapshotRecord::JoinTime(time));
    }
}

pub(crate) fn append_invitation(bytes: &mut Vec<u8>, expires_at: u64, key: [u8; 32]) {
    write(bytes, FleetSnapshotRecord::Invitation(FleetInvitation { expires_at, key }));
}

/// Appends a table's counters, without its records.
pub(crate) fn append_table(bytes: &mut Vec<u8>, name: &str, table: &Table) {
    let counters = TableVersion { table: name.as_bytes(), version: table.version };
    write(bytes, FleetSnapshotRecord::Table(FleetTable { table: counters, last_serial: table.last_serial }));
}

pub(crate) fn append_record(bytes: &mut Vec<u8>, table: &str, record: &Record) {
    let Record { owner, serial, version, by_owner_key, .. } = *record;
    let name = RecordName { table: table.as_bytes(), owner, key: record.key.as_bytes() };
    let content = RecordContent { name, value: LongBytes(&record.value) };
    write(bytes, FleetSnapshotRecord::Record(FleetRecord { content, serial, version, by_owner_key }));
}

fn write(bytes: &mut Vec<u8>, record: FleetSnapshotRecord<'_>) {
    append(bytes, &SnapshotRecord::Fleet(record));
}

fn optional(key: Option<&[u8; 32]>) -> &[u8] {
    key.map_or(&[], |key| key)
}

fn packed(sequences: &Sequences) -> Vec<u8> {
    sequences.iter().flat_map(u64::to_le_bytes).collect()
}

fn unpacked(bytes: &[u8]) -> Sequences {
    let mut sequences = Sequences::default();
    for chunk in bytes.as_chunks().0 {
        sequences.insert(u64::from_le_bytes(*chunk));
    }
    sequences
}
