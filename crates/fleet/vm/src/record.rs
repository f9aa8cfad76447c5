//! The durable record that a host keeps for each guest. It is stored as JSON, so later releases must read this form.
use serde::{Deserialize, Serialize};

/// One host's part in the life of one guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// At most [`FORMAT`].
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
    /// A backup job, its scratch files, and frozen copies of the UEFI variables and the TPM's state may exist.
    #[serde(default)]
    pub is_frozen: bool,
    /// The versions of the files when a standby installed them, or when a leaving guest was frozen.
    #[serde(default)]
    pub stamps: Option<Vec<Stamp>>,
    /// The files of disks that have left this standby. They stay, and serve again if their disk returns.
    #[serde(default)]
    pub former_files: Vec<Stamp>,
    /// The primary's checkpoint from the instant of this standby's version.
    #[serde(default)]
    pub checkpoint: Option<String>,
    /// The checkpoints whose bitmaps may be in the guest's disks.
    #[serde(default)]
    pub checkpoints: Vec<Checkpoint>,
    /// The hosts that may have started a standby, and are asked before the guest starts here.
    #[serde(default)]
    pub logins: Vec<Login>,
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

/// A writable disk, the UEFI variables, or the state of an emulated TPM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestFile {
    /// The disk's name in the guest, such as `vda`; or `nvram` or `tpm`.
    pub target: String,
    /// Its absolute path.
    pub path: String,
    /// What the path leads to.
    pub kind: FileKind,
    /// `raw` or `qcow2`.
    pub format: String,
    /// The backing files, from the nearest to the base.
    #[serde(default)]
    pub backing: Vec<Layer>,
}

/// One backing file of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Its absolute path.
    pub path: String,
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
    /// The permanent state of an emulated TPM.
    Tpm,
}

/// The version of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Its path.
    pub path: String,
    /// A text that changes with the file, or `None` if the file is missing.
    pub version: Option<String>,
}

/// The instant of a refresh, since which QEMU marks each written block in a bitmap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The name of its bitmaps. No name is used twice.
    pub name: String,
    /// The standby's host.
    pub host: String,
    /// The disks that have a bitmap.
    pub disks: Vec<TrackedDisk>,
}

/// A disk that can store a bitmap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedDisk {
    /// As [`GuestFile::target`].
    pub target: String,
    /// Describes what a bitmap does not notice: the disk's size, its chain, and the versions of its backing files.
    pub identity: String,
}

/// How a primary reaches the host of a standby.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// As [`Standby::host`].
    pub host: String,
    /// The operand `[USER@]HOST`.
    pub operand: String,
    /// The option `--rsh`.
    pub rsh: Option<String>,
    /// The option `--dwcp-path`.
    pub dwcp_path: Option<String>,
    /// A command has used this login. Otherwise it is only the name of the host from which the guest has moved.
    pub is_tried: bool,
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
            is_frozen: false,
            stamps: None,
            former_files: Vec::new(),
            checkpoint: None,
            checkpoints: Vec::new(),
            logins: Vec::new(),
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

impl Layout {
    /// The files that are disks.
    pub fn disks(&self) -> impl Iterator<Item = &GuestFile> {
        self.files.iter().filter(|file| file.is_disk())
    }
}

impl GuestFile {
    /// A file without backing files.
    #[must_use]
    pub fn new(target: &str, path: &str, kind: FileKind, format: &str) -> Self {
        let [target, path, format] = [target, path, format].map(str::to_owned);
        Self { target, path, kind, format, backing: Vec::new() }
    }

    /// Whether it is neither the UEFI variables nor the TPM's state.
    #[must_use]
    pub fn is_disk(&self) -> bool {
        matches!(self.kind, FileKind::Image | FileKind::Device)
    }

    /// Its own path, and then those of its backing files.
    pub fn chain(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.path).chain(self.backing.iter().map(|layer| &layer.path))
    }
}

/// The version of the record's form. Version 1 lacks the fields that have defaults.
pub const FORMAT: u32 = 2;
const HISTORY_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_record_keeps_its_form() {
        let text = r#"{"format":2,"role":{"leaving":{"ticket":7,"is_live":true}},"peer":"berlin","history":[1,2],"layout":{"uuid":"u","xml":"<domain/>","autostart":true,"files":[{"target":"vda","path":"/a","kind":"image","format":"qcow2","backing":[{"path":"/b","format":"raw"}]}]},"taken_ms":5,"has_overlays":true,"is_staged":false,"staging":[],"standbys":[{"host":"rome","taken_ms":4}],"conflict":null,"is_frozen":true,"stamps":[{"path":"/a","version":"1"}],"former_files":[],"checkpoint":"c","checkpoints":[{"name":"d","host":"rome","disks":[{"target":"vda","identity":"i"}]}],"logins":[{"host":"rome","operand":"root@rome","rsh":null,"dwcp_path":null,"is_tried":true}]}"#;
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
