//! The durable record that a host keeps for each guest. It is stored as JSON, so later releases must read this form.
use serde::{Deserialize, Serialize};

/// One host's part in the life of one guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Always [`FORMAT`].
    pub format: u32,
    /// What this host may do with the guest.
    pub role: Role,
    /// The host that the copy came from or is leaving for. It appears only in messages.
    pub peer: String,
    /// A random number for each host on which this copy has been the primary, oldest first. A primary may replace a
    /// standby only if its own history contains the standby's last number.
    pub history: Vec<u64>,
    /// The guest on this host.
    pub layout: Layout,
    /// When the files in `layout` were frozen, in Unix milliseconds. A standby without it has no complete version.
    pub taken_ms: Option<u64>,
    /// The disks may have overlays.
    pub has_overlays: bool,
    /// The complete version is in the stage files, and the files in `layout` may be incomplete. A missing stage file has
    /// already been installed.
    pub is_staged: bool,
    /// The files whose stage files may exist.
    pub staging: Vec<GuestFile>,
    /// The standbys that this primary has written.
    pub standbys: Vec<Standby>,
    /// The host on which this primary has found another primary.
    pub conflict: Option<String>,
}

/// What a host may do with a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It may run the guest.
    Primary,
    /// It is handing the guest over. It stays responsible for as long as libvirt still has the domain.
    Leaving(Handover),
    /// It may have a paused copy, and must not resume it.
    Arriving(Handover),
    /// It has become the primary, but has yet to define or start the guest.
    Starting {
        /// The guest is to run, and not only to be defined.
        runs: bool,
    },
    /// It stores a copy, which libvirt does not know.
    Standby,
}

/// One attempt to move a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The number that the destination adds to its history when it takes over.
    pub ticket: u64,
    /// The guest is running.
    pub is_live: bool,
}

/// A guest's definition and its files, with the paths of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The domain's UUID.
    pub uuid: String,
    /// The persistent definition, without overlays.
    pub xml: String,
    /// libvirt starts the guest when its host boots.
    pub autostart: bool,
    /// The files that the guest writes.
    pub files: Vec<GuestFile>,
}

/// A writable disk, or the UEFI variables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestFile {
    /// The disk's name in the guest, such as `vda`; or `nvram`.
    pub target: String,
    /// Its absolute path.
    pub path: String,
    /// What the path leads to.
    pub kind: FileKind,
    /// `raw` or `qcow2`.
    pub format: String,
}

/// How a [`GuestFile`] is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileKind {
    /// A disk in a regular file.
    Image,
    /// A disk on a block device.
    Device,
    /// The UEFI variables.
    Variables,
}

/// A primary's note of a standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The standby's host.
    pub host: String,
    /// As [`Record::taken_ms`].
    pub taken_ms: u64,
}

impl Record {
    /// A record without files or history.
    #[must_use]
    pub fn new(role: Role) -> Self {
        Self {
            format: FORMAT,
            role,
            peer: String::new(),
            history: Vec::new(),
            layout: Layout::default(),
            taken_ms: None,
            has_overlays: false,
            is_staged: false,
            staging: Vec::new(),
            standbys: Vec::new(),
            conflict: None,
        }
    }

    /// The record after this host has become the primary under a new number.
    #[must_use]
    pub fn promoted(&self, number: u64, role: Role) -> Self {
        let kept = &self.history[self.history.len().saturating_sub(HISTORY_MAX - 1)..];
        Self { role, history: [kept, &[number]].concat(), ..self.clone() }
    }

    /// Whether `other` is a copy of this guest from a host on which it has run, or from this one.
    #[must_use]
    pub fn descends_from(&self, other: &Self) -> bool {
        other.history.last().is_some_and(|number| self.history.contains(number))
    }
}

/// The version of the record's form.
pub const FORMAT: u32 = 1;
const HISTORY_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_record_keeps_its_form() {
        let text = r#"{"format":1,"role":{"leaving":{"ticket":7,"is_live":true}},"peer":"berlin","history":[1,2],"layout":{"uuid":"u","xml":"<domain/>","autostart":true,"files":[{"target":"vda","path":"/a","kind":"image","format":"raw"}]},"taken_ms":5,"has_overlays":true,"is_staged":false,"staging":[],"standbys":[{"host":"rome","taken_ms":4}],"conflict":null}"#;
        let record: Record = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
    }

    #[test]
    fn the_history_keeps_its_newest_numbers() {
        let last = (0..1000)
            .fold(Record::new(Role::Primary), |record, number| record.promoted(number, Role::Primary));
        assert_eq!(last.history, Vec::from_iter(1000 - HISTORY_MAX as u64..1000));
    }
}
