//! Resolves an order's destination and its `--backup-dir`. The rules for that directory are those of a transfer. Every
//! function but [`locate`], [`check_switch`] and [`find_files`] may block on the file system.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::swarm::{FindFiles, PathQuery, Presence, Scan};
use dwcp_abi::wire::{ErrorCode, Safeguards, TreeOptions};
use dwcp_fstree::{BackupDir, Request, Root};
use dwcp_order_storage::{DryRun, Release};

use super::context::Context;
use super::locations::{Location, part_directory, refusal_of};
use super::queries::{Answer, Queries};
use crate::jobs::backup_rules::{BackupCandidate, refused};
use crate::jobs::pins::destination_root;
use crate::runtime_config::Refusal;

/// Checks that the destination accepts the options, and answers with the destination's canonical path.
pub(super) fn locate(queries: &Queries, query: &Scan<'_>, cx: &Context) {
    let location = Location::new(&query.path, &cx.config);
    let options = query.options;
    let filters = query.filters.to_vec();
    let spill = cx.state_directory.clone();
    queries.start(query.token, cx, move || {
        if options != TreeOptions::NONE {
            let spec = dry_run_at(&location, options, &filters, &spill)?;
            dwcp_order_storage::dry_run(spec, &[]).map_err(|error| refusal_of(&error))?;
        }
        Ok(Answer::Bytes(canonical(&location.root()?)?.into_os_string().into_encoded_bytes()))
    });
}

/// Checks that releases can be switched in a directory.
pub(super) fn check_switch(queries: &Queries, query: &PathQuery<'_>, cx: &Context) {
    let location = Location::new(&query.path, &cx.config);
    queries.start(query.token, cx, move || {
        Release::probe(&location.root()?).map(|()| Answer::Done).map_err(|error| refusal_of(&error))
    });
}

/// Looks for the files that a finished receiver has delivered.
pub(super) fn find_files(queries: &Queries, query: &FindFiles<'_>, cx: &Context) {
    let FindFiles { tree, order, settled_by } = *query;
    let location = Location::new(&tree.path, &cx.config);
    let request = Request::of_order(tree.options, tree.filters);
    let directory = part_directory(&cx.state_directory, &order);
    queries.start(tree.token, cx, move || {
        let found = dwcp_order_storage::presence(&directory, &location.root()?, &request?, settled_by)
            .map_err(|error| refusal_of(&error))?;
        let mut bytes = [0; size_of::<Presence>()];
        let length = found.encode(&mut bytes).expect("the record has no padding");
        Ok(Answer::Bytes(bytes[..length].to_vec()))
    });
}

/// The parameters of a dry run at a destination.
pub(super) fn dry_run_at<'a>(
    location: &Location,
    options: TreeOptions,
    filters: &'a [u8],
    spill: &'a Path,
) -> Result<DryRun<'a>, Refusal> {
    Ok(DryRun {
        root: location.root()?,
        options,
        filters,
        may_read: location.may_read,
        privileged: location.privileged,
        // A dry run does not open the journal.
        backup_dir: backup_dir(location, options, filters, PathBuf::new())?,
        spill,
    })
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
        split.map_err(|error| Refusal::new(ErrorCode::Protocol, format!("invalid safeguards: {error}")))?;
    if safeguards.backup_dir.is_empty() {
        return Ok(None);
    }
    let given = safeguards.backup_dir;
    let replaces_file = is_file(location)?;
    let root = backup_root(location, as_path(given), replaces_file)?;
    let candidate = BackupCandidate {
        given,
        root: root.ok_or_else(|| refused(given, "it lies outside the export of the destination"))?,
        destination: &destination_root(b"the destination", &location.root()?)?,
        export: Some(&location.export[..]).filter(|export| !export.is_empty()),
        replaces_file,
        journal,
    };
    candidate.admit(&location.config).map(Some)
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
        Root::Restricted { own_files, .. } => Some(Root::Restricted { destination: bytes(&path), own_files }),
        Root::Export { directory, .. } => {
            path.strip_prefix(&export).ok().map(|below| Root::Export { directory, destination: bytes(below) })
        }
    })
}

/// Whether the destination exists and is not a directory.
fn is_file(location: &Location) -> Result<bool, Refusal> {
    Ok(location.root()?.is_file()?)
}

fn canonical(root: &Root) -> Result<PathBuf, Refusal> {
    let path = destination_root(b"the destination", root)?.canonical();
    path.map_err(|error| {
        Refusal::new(ErrorCode::Io, format!("cannot resolve the path: {error}"))
            .with_errno(error.raw_os_error())
    })
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}
