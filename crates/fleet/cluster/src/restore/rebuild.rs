//! Turns a copy of the state into the start of a new epoch.
//!
//! An absent member may have seen changes that no collected copy has. Every counter therefore skips far ahead, so that no
//! number gets a second meaning.
use std::path::Path;

use dwcp_abi::wire::ExcerptVersion;
use dwcp_consensus::{Anchor, EpochConfig};

use super::survey::{StateCopy, Survey};
use crate::error::ClusterError;
use crate::escrow::ReplicaKeys;
use crate::fleet_state::FleetState;
use crate::kv::Values;
use crate::member::continuity::RestorePoint;
use crate::records::TABLES;
use crate::role;
use crate::state_machine::is_common;
use crate::store::{Identity, Store};

/// Replaces the records in `file` with a log that starts from `chosen`.
pub(super) fn store(file: &Path, chosen: &StateCopy, survey: &Survey) -> Result<(), ClusterError> {
    let newest = survey.newest(&chosen.keys).unwrap_or(chosen);
    let epoch = newest.version.epoch + SERIAL_GAP;
    let position = newest.anchor.position + VERSION_GAP;
    let mut state = chosen.state.clone();
    let supplement = survey.supplement(chosen);
    if let Some(fleet) = &mut state.fleet {
        if let Some(private) = supplement.and_then(|supplement| supplement.fleet.as_ref()) {
            fleet.store.merge(private.store.records());
        }
        for other in survey.copies_of(&chosen.keys).filter_map(|copy| copy.state.fleet.as_ref()) {
            skip_used_numbers(fleet, other);
        }
        // An excerpt lacks the sequence numbers of other members. Signatures cover this position, so changing it
        // prevents the replay of their earlier actions.
        fleet.profiles.values_mut().for_each(|profile| profile.admitted_at = position);
    }
    // An excerpt has the settings, but not the other values. Without a supplement, only this node's own state has them.
    if let Some(source) = supplement.or(survey.own().map(|own| &own.state)) {
        let settings = chosen.state.values.iter().filter(|(key, _)| is_common(key.as_bytes()));
        let others = source.values.iter().filter(|(key, _)| !is_common(key.as_bytes()));
        state.values = Values::default();
        settings.chain(others).for_each(|(key, value)| state.values.put(key.clone(), value.clone()));
    }
    let voters = role::voters(&state.members).cloned().collect();
    let epoch_config = EpochConfig::new(epoch, state.protocol, voters, state.rotation)
        .ok_or_else(|| ClusterError::Impossible("the records do not list this node as a voter".into()))?;
    let replica = epoch_config.members[0].replica.0;
    let (anchor, records) = Anchor::with_state(epoch_config, position, &state.snapshot());
    let first = ExcerptVersion { epoch, revision: state.revision() };
    let point = RestorePoint { newest: newest.version, first, content: chosen.content };
    let ReplicaKeys { cluster, signing, random } = chosen.keys;
    Ok(Store::restore(
        file,
        &Identity { replica, cluster, signing, random, anchor },
        &records,
        &point.encode(),
    )?)
}

/// Moves the counters of `fleet` well beyond those of `other`, and adds the invitations and owner signatures that it has used.
fn skip_used_numbers(fleet: &mut FleetState, other: &FleetState) {
    fleet.revision = fleet.revision.max(other.revision + VERSION_GAP);
    for name in TABLES {
        let used = other.store.records().tables.get(name).cloned().unwrap_or_default();
        let table = fleet.store.table_mut(name);
        table.version = table.version.max(used.version + VERSION_GAP);
        table.last_serial = table.last_serial.max(used.last_serial + SERIAL_GAP);
    }
    for invitation in other.invitations.iter() {
        fleet.invitations.insert(invitation);
    }
    if fleet.owner_key == other.owner_key {
        for sequence in other.owner_sequences.iter() {
            fleet.owner_sequences.insert(sequence);
        }
    }
}

/// The gap in the numbers that operators read and type: serial numbers and epochs.
const SERIAL_GAP: u64 = 1_000_000;
const VERSION_GAP: u64 = 1_000_000_000;
