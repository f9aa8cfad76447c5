//! What a driver provides for one attempt besides its plan: directories, files and times.
use std::fmt::Debug;
use std::fs::File;
use std::path::PathBuf;
use std::time::SystemTime;

use super::deletion::backups::BackupDir;
use super::proving::Prover;
use super::write::source_space::SourceRemover;
use crate::destination::target::Root;
use crate::metadata::capabilities::Capability;
use crate::metadata::may_chown;
use crate::plan::Capabilities;

/// The default suits a first attempt that keeps no state.
#[derive(Debug, Default)]
pub struct Resources {
    /// Distinguishes this job's temporary files from those of other jobs, and is the same in every attempt.
    pub tag: [u8; 8],
    /// Takes the records that exceed their memory limit, and large files for a destination that needs a spool.
    pub state: Option<PathBuf>,
    /// The start of the first attempt, in seconds and nanoseconds since 1970, if there was an earlier one.
    pub placed_since: Option<(i64, i64)>,
    /// Partial files of other jobs that were last changed before this time are removed when they are found.
    pub abandoned_before: Option<SystemTime>,
    /// A deletion also removes this user's temporary files of ended jobs if they are older than this.
    pub superseded_before: Option<SystemTime>,
    /// An entry for one of these mount points, which are relative to the destination, stops the job.
    pub missing_mounts: Vec<Vec<u8>>,
    /// Bare mount points that earlier jobs or fstab know, each with the message with which an entry below it stops the job.
    pub bare_mount_points: Vec<(Vec<u8>, String)>,
    /// Stops the job if `--keep-dirlinks` follows a link to a bare mount point.
    pub link_check: Option<dwcp_sys::roots::memory::LinkCheck>,
    /// An earlier attempt of a fetch has put a symbolic link in the destination's place.
    pub is_destination_link: bool,
    /// The directory of `--backup-dir`.
    pub backup_dir: Option<BackupDir>,
    /// As in [`BackupDir`], for backups beside their originals.
    pub backup_journal: PathBuf,
    /// Carries the destination's rule files to later attempts, as this job first found them.
    pub rules_journal: Option<PathBuf>,
    /// Tells later attempts of a move which entries this one has stored.
    pub moves_journal: Option<PathBuf>,
    /// The directories of [`crate::SyncSpec::link_dest`].
    pub bases: Vec<Root>,
    /// The directory of `--temp-dir`.
    pub temp_dir: Option<Root>,
    /// The report is appended to this file.
    pub report: Option<File>,
    /// Lets a move wait for the removal of its sources if the disk is full.
    pub source_remover: Option<Box<dyn SourceRemover>>,
    /// Set if the job asks for a proof of delivery.
    pub prover: Option<Prover>,
    /// The number of this attempt, for the report's records.
    pub attempt: u32,
    /// Carries the change counts to the next attempt. `--max-delete` adds a file with [`crate::DELETIONS_EXTENSION`], and a
    /// job with several passes one with [`crate::HISTORY_EXTENSION`].
    pub counts: Option<PathBuf>,
    /// The cache from which the file lists of this peer get their names.
    pub file_lists: Option<crate::RunCache>,
    /// The limits on memory and open files.
    pub limits: ReceiverLimits,
}

/// The limits of a receiver.
#[derive(Debug, Clone, Copy)]
pub struct ReceiverLimits {
    /// The limit on announced and unfinished objects; further ones are refused.
    pub objects_max: usize,
    /// The number of them that the limit on open files allows. In a transfer, further ones wait.
    pub open_objects_max: usize,
    /// The number of directories that are kept open.
    pub directories_max: usize,
    /// Bytes of memory for directories' final metadata. The rest spills to a file.
    pub dir_metadata_memory_max: u32,
    /// The number of received names that are held in memory. The others spill to a file.
    pub names_max: usize,
}

impl Default for ReceiverLimits {
    fn default() -> Self {
        let objects_max = 256;
        Self {
            objects_max,
            open_objects_max: dwcp_sys::limits::descriptors(objects_max),
            directories_max: 32,
            dir_metadata_memory_max: 16 << 20,
            names_max: 1 << 19,
        }
    }
}

impl Capabilities {
    /// Those of this process.
    #[must_use]
    pub fn of_process() -> Self {
        Self { changes_owners: may_chown(), creates_devices: Capability::Mknod.is_held() }
    }
}
