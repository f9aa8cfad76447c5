//! The changes that a host can make.
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Basis, Overlay};
use crate::record::{Checkpoint, GuestFile, Record};

/// One change to a host. It applies to the files in the stored record, is durable when it returns, and can be repeated
/// after an interruption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Replaces the record.
    Store(Box<Record>),
    /// Deletes the record.
    Forget,
    /// Exports all disks as they are at one instant, and copies the guest's other files at that instant.
    BeginBackup {
        /// The checkpoint since which the export should name the changed blocks.
        basis: Option<Basis>,
        /// The checkpoint to create at that instant.
        checkpoint: Option<Checkpoint>,
    },
    /// Puts overlays on all disks at one instant, and copies the guest's other files at that instant.
    AddOverlays,
    /// Ends the backup, and deletes its scratch files and the copies of the other files.
    Thaw,
    /// Returns the UEFI variables and the TPM's state to their copies.
    Rewind,
    /// Removes a checkpoint's bitmaps from the disks.
    RemoveCheckpoint(Checkpoint),
    /// Writes a disk's overlay into it, and returns the domain to the disk. It does nothing if the overlay is no longer the
    /// disk's top, or if the guest has been saved.
    Merge(Overlay),
    /// Deletes an overlay that has been merged, or has arrived at the new primary.
    RemoveOverlay(Overlay),
    /// Creates a file's stage from its old version, so that only differences need to travel.
    PrepareStage(GuestFile, Stage),
    /// Fails if another guest uses one of the files.
    RequireUnused,
    /// Turns the stage files into the guest's files, and notes their stamps in the record.
    Install,
    /// Copies the stage files over the guest's files, and keeps them.
    InstallCopy,
    /// Notes the present stamps in the record.
    Seal,
    /// Deletes the stage files.
    RemoveStage,
    /// Ends an outgoing migration, and waits until libvirt has decided its result.
    AbortMigration,
    /// Defines the domain with a guard, so that libvirt cannot start it.
    DefineGuarded,
    /// Removes the domain's guard. If it is not defined, this defines it, on its overlays if the record has any.
    Define,
    /// Undefines the domain, and keeps the definition that it had. A running domain continues.
    Undefine,
    /// Destroys and undefines a domain that has never run on this host.
    Discard,
    /// Makes libvirt's own changes to the definitions durable.
    Flush,
    /// Resumes or boots the domain, unless it runs.
    Run,
    /// Prepares the domain's next start: on the files that it uses now, and with the record's autostart setting.
    Adopt,
}

/// The form in which a new version of a file arrives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The new file itself.
    File,
    /// The whole disk as the guest sees it, from which a qcow2 file is built.
    Content,
    /// These ranges of the disk as the guest sees it, which are written into the old file.
    Changes(Vec<Range<u64>>),
}
