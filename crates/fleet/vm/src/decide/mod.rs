//! The decisions, without I/O. [`Procedure`] runs a sync or a move, and [`local`] has the commands that need only one
//! host. Both see a host as a [`View`], and change it through [`Action`]s.
mod admission;
pub mod local;
mod procedure;
mod recovery;
mod steps;

use serde::{Deserialize, Serialize};

use crate::record::Record;
pub use procedure::Procedure;
pub use steps::{End, Goal, Input, Outcome, Plan, Settings, Step};

/// What a host knows about a guest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The durable record.
    pub record: Option<Record>,
    /// libvirt's domain of that name.
    pub domain: Option<Domain>,
    /// The size of the overlays.
    pub overlay_bytes: u64,
    /// An overlay holds data. This is determined only after a guest that is shut off has been undefined.
    pub is_overlay_written: bool,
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

/// One change to a host. It applies to the files in the stored record, is durable when it returns, and can be repeated
/// after an interruption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Replaces the record.
    Store(Box<Record>),
    /// Deletes the record.
    Forget,
    /// Puts overlays on all disks at one instant.
    Freeze,
    /// Writes the overlays into the disks, returns the domain to those, and deletes the overlays.
    Merge,
    /// Deletes the overlays.
    RemoveOverlays,
    /// Creates each missing stage file as a copy of its file, so that only differences need to travel.
    PrepareStage,
    /// Turns the stage files into the guest's files.
    Install,
    /// Copies the stage files over the guest's files, and keeps them.
    InstallCopy,
    /// Deletes the stage files.
    RemoveStage,
    /// Ends an outgoing migration, and waits until libvirt has decided its result.
    AbortMigration,
    /// Defines the domain, on its overlays if the record has any.
    Define,
    /// Undefines the domain, unless its definition differs from the record's. A running domain continues.
    Undefine,
    /// Destroys and undefines a domain that has never run on this host.
    Discard,
    /// Makes libvirt's own changes to the definitions durable.
    Flush,
    /// Resumes or boots the domain, unless it runs.
    Run,
    /// Sets libvirt's autostart as the record says.
    SetAutostart,
}

fn store(record: Record) -> Action {
    Action::Store(Box::new(record))
}
