//! What a host reports about a guest. Everything but the record is read from libvirt and the file system.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::record::{GuestFile, Record, Stamp};

/// What a host knows about a guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The durable record.
    pub record: Option<Record>,
    /// libvirt's domain of that name.
    pub domain: Option<Domain>,
    /// The parts of a primary's domain that other programs may change.
    pub shape: Option<Shape>,
    /// The present versions of the record's files.
    pub stamps: Vec<Stamp>,
    /// The overlays that the record announces, and any others that are the top of a disk.
    pub overlays: Vec<Overlay>,
    /// The backup job that [`super::Action::BeginBackup`] has started is running.
    pub has_backup: bool,
    /// The UEFI variables and the TPM's state of a running guest have copies from the instant of its freeze.
    pub has_copies: bool,
    /// [`super::Action::Undefine`] has removed another definition than the record's.
    pub was_redefined: bool,
}

/// A domain in libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// Its UUID.
    pub uuid: String,
    /// Its state.
    pub state: State,
    /// It is defined. An incoming migration defines its domain only after all RAM and disks have arrived.
    pub is_persistent: bool,
    /// It is off because QEMU has died.
    pub has_crashed: bool,
}

/// The state of a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Its CPUs run.
    Running,
    /// It has a process, but its CPUs are stopped.
    Paused,
    /// It has no process.
    Off,
}

/// A domain's definition, chains of disks and saved state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// The persistent definition without the paths of its disks, and the autostart setting.
    pub definition: String,
    /// The paths of each disk by its target, from the file that takes the writes down to the base.
    pub chains: BTreeMap<String, Vec<String>>,
    /// The file on which each disk will be after the next start.
    pub stored: BTreeMap<String, String>,
    /// It has a process.
    pub is_active: bool,
    /// Its RAM is in a managed save, which names the files of its disks.
    pub has_managed_save: bool,
    /// libvirt knows snapshots or checkpoints of it.
    pub has_snapshots: bool,
    /// A block job is copying one of its disks.
    pub has_block_job: bool,
}

/// A file that has taken a disk's writes during a move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overlay {
    /// The disk below it.
    pub file: GuestFile,
    /// Its own path.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// [`super::Action::Merge`] has written all of it into the disk.
    pub is_merged: bool,
    /// Another program's snapshot or checkpoint needs it.
    pub is_needed: bool,
}

impl View {
    /// The files of a standby that are missing, or have changed since they were installed.
    pub fn damaged_files(&self) -> impl Iterator<Item = &Stamp> {
        // The files of a staged version are being replaced, so they have no stamps yet.
        let record = self.record.as_ref().filter(|record| !record.is_staged);
        let installed = record.and_then(|record| record.stamps.as_ref());
        self.stamps.iter().filter(move |stamp| {
            stamp.version.is_none() || installed.is_some_and(|installed| !installed.contains(stamp))
        })
    }

    /// The domain, unless it only shares its name with the record's guest.
    pub(super) fn own_domain(&self) -> Option<&Domain> {
        let record = self.record.as_ref()?;
        self.domain.as_ref().filter(|domain| domain.uuid == record.layout.uuid)
    }
}

impl Shape {
    /// This shape with an overlay on each disk. Returns `None` if one is missing.
    pub(super) fn under(&self, overlays: &[Overlay]) -> Option<Self> {
        let mut shape = self.clone();
        for (target, chain) in &mut shape.chains {
            let overlay = overlays.iter().find(|overlay| overlay.file.target == *target)?;
            chain.insert(0, overlay.path.clone());
            shape.stored.insert(target.clone(), overlay.path.clone());
        }
        Some(shape)
    }
}
