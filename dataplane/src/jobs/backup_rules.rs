//! Decides whether a directory may take the backups of `--backup-dir`, for transfers and for orders.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dwcp_abi::wire::ErrorCode;
use dwcp_fstree::{BackupDir, Escaped, Root};
use dwcp_sys::roots::JobRoot;

use super::pins::destination_root;
use crate::runtime_config::{Refusal, RuntimeConfig};

/// A backup directory that the caller has confined as it has confined the destination.
pub(crate) struct BackupCandidate<'a> {
    /// The value of the option.
    pub(crate) given: &'a [u8],
    pub(crate) root: Root,
    pub(crate) destination: &'a JobRoot,
    /// The directory of the destination's export, if it is in one.
    pub(crate) export: Option<&'a [u8]>,
    /// The destination is an existing file.
    pub(crate) replaces_file: bool,
    pub(crate) journal: PathBuf,
}

impl BackupCandidate<'_> {
    /// Applies the rules to the paths without their symbolic links.
    pub(crate) fn admit(self, config: &RuntimeConfig) -> Result<BackupDir, Refusal> {
        let backups = self.canonical(&destination_root(self.given, &self.root)?)?;
        let destination = self.canonical(self.destination)?;
        // A backup would overwrite an entry of the destination.
        let collides = if self.replaces_file {
            destination.parent() == Some(&backups)
        } else {
            destination.starts_with(&backups)
        };
        if collides {
            let why = "it is the destination or contains it; choose a directory inside or next to it";
            return Err(refused(self.given, why));
        }
        // The access rules of another export would apply to the backups.
        let is_entered = |export: &Path| export.starts_with(&backups) || backups.starts_with(export);
        let nested = self.nested_exports(config);
        if nested.iter().any(|export| is_entered(export) && !destination.starts_with(export)) {
            return Err(refused(
                self.given,
                "it contains or lies in another export; choose another directory",
            ));
        }
        let inside =
            backups.strip_prefix(&destination).ok().map(|inside| inside.as_os_str().as_bytes().to_vec());
        Ok(BackupDir { root: self.root, canonical: backups, inside, journal: self.journal })
    }

    /// The canonical paths of the exports inside the destination's export. The storage of other exports may hang.
    fn nested_exports(&self, config: &RuntimeConfig) -> Vec<PathBuf> {
        let Some(own) = self.export else { return Vec::new() };
        let paths = config.exports.iter().map(|export| Path::new(OsStr::from_bytes(&export.path)));
        let nested = paths.filter(|path| path.starts_with(OsStr::from_bytes(own)));
        nested.map(|path| path.canonicalize().unwrap_or_else(|_| path.to_owned())).collect()
    }

    fn canonical(&self, root: &JobRoot) -> Result<PathBuf, Refusal> {
        root.canonical().map_err(|error| {
            Refusal::new(ErrorCode::Io, format!("--backup-dir {}: {error}", Escaped(self.given)))
        })
    }
}

/// The refusal of the backup directory `given`.
pub(crate) fn refused(given: &[u8], why: &str) -> Refusal {
    Refusal::new(ErrorCode::Forbidden, format!("--backup-dir {}: {why}", Escaped(given)))
}
