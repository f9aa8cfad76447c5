//! On-disk records across epochs. Each record of the inner replica keeps its key, and its value is prefixed with the
//! epoch. After a crash during a transition, records of other epochs are ignored.
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::messages::{Anchor, EpochRecord};
use super::{Epochs, LINKS_MAX};
use crate::core::executed_log::Ledger;
use crate::epoch_config::EpochConfig;
use crate::io::{Corrupt, Key, Output, StableCheckpoint, Start};
use crate::shared_bytes::Bytes;
use crate::types::{Digest, domain};
use crate::wire::{Reader, Wire};

/// The epoch layer's state, as loaded from disk.
#[derive(Debug, Default)]
pub(super) struct EpochRecords {
    pub(super) record: Option<EpochRecord>,
    pub(super) origin: Option<Arc<[u8]>>,
    pub(super) links: BTreeMap<u64, StableCheckpoint>,
    /// Keys of the inner replica's records.
    pub(super) keys: BTreeSet<Key>,
    pub(super) lost: bool,
    /// There is no epoch record yet.
    pub(super) is_new: bool,
}

/// Splits the records into those of the epoch layer and those of the current epoch's replica.
pub(super) fn split_by_layer(start: Start) -> Result<(EpochRecords, Start), Corrupt> {
    let records = match start {
        Start::Fresh => return Ok((EpochRecords { is_new: true, ..EpochRecords::default() }, Start::Fresh)),
        Start::Lost => {
            return Ok((EpochRecords { is_new: true, lost: true, ..EpochRecords::default() }, Start::Lost));
        }
        Start::Resume(records) => records,
    };
    let record = records.iter().find(|(key, _)| *key == Key::Epoch).map(|(_, value)| value);
    let Some(record) = record else {
        // The epoch record is persisted first, so without it the replica cannot have sent anything.
        let sound = records.is_empty();
        let stored = EpochRecords { is_new: true, ..EpochRecords::default() };
        return if sound { Ok((stored, Start::Fresh)) } else { Err(Corrupt) };
    };
    let record = EpochRecord::decoded(record)?;
    let epoch = record.anchor.epoch_config.epoch;
    let mut stored = EpochRecords { lost: record.lost, record: Some(record), ..EpochRecords::default() };
    let mut inner = Vec::new();
    for (key, value) in records {
        match key {
            Key::Epoch => {}
            Key::Origin { epoch: of } if of == epoch => stored.origin = Some(value.into()),
            Key::Origin { .. } => {}
            Key::Link { epoch: of } => {
                stored.links.insert(of, StableCheckpoint::decoded(&value)?);
            }
            Key::StableCheckpoint | Key::Batch { .. } | Key::Protocol { .. } => {
                stored.keys.insert(key);
                let mut input = Reader::new(&value);
                if u64::read(&mut input)? == epoch {
                    inner.push((key, input.take(input.left())?.to_vec()));
                }
            }
        }
    }
    Ok((stored, Start::Resume(inner)))
}

impl Anchor {
    /// Starts a log at `position` with an application state that no earlier epoch has certified. Returns the anchor, and
    /// the records from which a replica resumes. The caller must ensure that the earlier epochs no longer decide.
    #[must_use]
    pub fn with_state(epoch_config: EpochConfig, position: u64, state: &[u8]) -> (Self, Vec<(Key, Bytes)>) {
        let mut origin = Ledger::default().head(0).encoded();
        origin.extend_from_slice(state);
        let origin_key = Key::Origin { epoch: epoch_config.epoch };
        let anchor = Self { epoch_config, position, origin: Digest::of(domain::SNAPSHOT, &origin) };
        let record = EpochRecord { anchor: anchor.clone(), lost: false };
        (anchor, Vec::from([(origin_key, origin.into()), (Key::Epoch, record.encoded().into())]))
    }
}

impl Epochs {
    pub(super) fn persist(&mut self, key: Key, value: &Bytes) {
        if key == crate::core::LOST && !self.lost {
            // The records come from a stale backup. Persist this so that it also applies in the next epoch.
            self.lost = true;
            self.persist_epoch();
        }
        if key == Key::StableCheckpoint {
            self.previous_batches.clear();
        }
        self.keys.insert(key);
        let value = value.with_prefix(&self.anchor.epoch_config.epoch.encoded());
        self.outputs.push_back(Output::Persist { key, value });
    }

    pub(super) fn forget(&mut self, key: Key) {
        if key == crate::core::LOST {
            // Clear the flag first. In the opposite order, a crash in between would discard the votes cast since
            // recovery.
            self.lost = false;
            self.persist_epoch();
        }
        self.keys.remove(&key);
        self.outputs.push_back(Output::Forget { key });
    }

    pub(super) fn persist_epoch(&mut self) {
        let record = EpochRecord { anchor: self.anchor.clone(), lost: self.lost };
        self.outputs.push_back(Output::Persist { key: Key::Epoch, value: record.encoded().into() });
    }

    /// Deletes the records of an epoch's replica, and epoch ends beyond `LINKS_MAX`.
    pub(super) fn forget_epoch(&mut self, epoch: u64) {
        let keys = core::mem::take(&mut self.keys);
        self.outputs.extend(keys.into_iter().map(|key| Output::Forget { key }));
        self.outputs.push_back(Output::Forget { key: Key::Origin { epoch } });
        while self.links.len() > LINKS_MAX
            && let Some((epoch, _)) = self.links.pop_first()
        {
            self.outputs.push_back(Output::Forget { key: Key::Link { epoch } });
        }
    }
}
