//! Resolves an order's destination and its `--backup-dir`. The rules for that directory are those of a transfer. Every
//! function but [`locate`] may block on the file system.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use dwcp_abi::ipc::swarm::Scan;
use dwcp_abi::wire::{ErrorCode, Safeguards, TreeOptions};
use dwcp_fstree::{BackupDir, Escaped, Options, Receiver, Root};

use super::context::Context;
use super::locations::Location;
use super::queries::{Answer, Queries};
use crate::jobs::pins::destination_root;
use crate::runtime_config::Refusal;

/// Checks the backup directory, and answers with the destination's canonical path.
pub(super) fn locate(queries: &Queries, query: &Scan<'_>, cx: &Context) {
    let location = Location::new(&query.path, &cx.config);
    let options = query.options;
    let filters = query.filters.to_vec();
    queries.start(query.token, cx, move || {
        backup_dir(&location, options, &filters, PathBuf::new())?;
        Ok(Answer::Bytes(canonical(&location.root()?)?.into_os_string().into_encoded_bytes()))
    });
}

/// The backup directory that the safeguards in `filters` name, if any.
pub(super) fn backup_dir(
    location: &Location,
    options: TreeOptions,
    filters: &[u8],
    journal: PathBuf,
) -> Result<Option<BackupDir>, Refusal> {
    let split = Safeguards::split(options, filters);
    let (safeguards, _) =
        split.map_err(|error| (ErrorCode::Protocol, format!("invalid safeguards: {error}")))?;
    if safeguards.backup_dir.is_empty() {
        return Ok(None);
    }
    let refused =
        |why| (ErrorCode::Forbidden, format!("--backup-dir {}: {why}", Escaped(safeguards.backup_dir)));
    let replaces_file = is_file(location)?;
    let root = backup_root(location, as_path(safeguards.backup_dir), replaces_file)?;
    let root = root.ok_or_else(|| refused("it lies outside the export of the destination"))?;
    let backups = canonical(&root)?;
    let destination = canonical(&location.root()?)?;
    // A backup would overwrite an entry of the destination.
    let collides = if replaces_file {
        destination.parent() == Some(&backups)
    } else {
        destination.starts_with(&backups)
    };
    if collides {
        return Err(refused("it is the destination or contains it; choose a directory inside or next to it"));
    }
    // The access rules of another export would apply to the backups.
    let is_entered = |export: &PathBuf| export.starts_with(&backups) || backups.starts_with(export);
    if nested_exports(location).any(|export| is_entered(&export) && !destination.starts_with(&export)) {
        return Err(refused("it contains or lies in another export; choose another directory"));
    }
    let inside = backups.strip_prefix(&destination).ok().map(|inside| inside.as_os_str().as_bytes().to_vec());
    Ok(Some(BackupDir { root, canonical: backups, inside, journal }))
}

/// The backup directory under the destination's confinement, or `None` if its path leaves the export.
fn backup_root(location: &Location, given: &Path, replaces_file: bool) -> Result<Option<Root>, Refusal> {
    let export = Path::new("/").join(as_path(&location.export));
    let mut base = export.join(as_path(&location.path));
    if replaces_file {
        base.pop();
    }
    // `..` is resolved here, because the destination may not exist yet and a path below an export must not have it.
    let mut path = PathBuf::new();
    for component in base.join(given).components() {
        if component == Component::ParentDir {
            path.pop();
        } else {
            path.push(component);
        }
    }
    let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
    Ok(match location.root()? {
        Root::Local { .. } => Some(Root::Local { destination: bytes(&path) }),
        Root::Export { directory, .. } => {
            path.strip_prefix(&export).ok().map(|below| Root::Export { directory, destination: bytes(below) })
        }
    })
}

/// The canonical paths of the exports inside the location's export. The storage of other exports may hang.
fn nested_exports(location: &Location) -> impl Iterator<Item = PathBuf> {
    let paths = location.config.exports.iter().map(|export| as_path(&export.path));
    let nested =
        paths.filter(|path| !location.export.is_empty() && path.starts_with(as_path(&location.export)));
    nested.map(|path| path.canonicalize().unwrap_or_else(|_| path.to_owned()))
}

/// Whether the destination exists and is not a directory.
fn is_file(location: &Location) -> Result<bool, Refusal> {
    let receiver = Receiver::open(location.root()?, [0; 8], Options { dry_run: true, ..Options::default() });
    receiver.map(|receiver| receiver.replaces_file()).map_err(|error| (error.code(), error.to_string()))
}

fn canonical(root: &Root) -> Result<PathBuf, Refusal> {
    let path = destination_root(b"the destination", root)?.canonical();
    path.map_err(|error| (ErrorCode::Io, format!("cannot resolve the path: {error}")))
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}
