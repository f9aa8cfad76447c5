//! Opens the `dwcp_fstree` receiver with an order's options, within the author's rights. A dry run opens it here too, so
//! it refuses the same options as the order does.
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_abi::wire::{ErrorCode, SyncFlag, TreeOptions};
use dwcp_fstree::{
    BackupDir, Capabilities, DigestKind, Job, Plan, Receiver, Request, Resources, Rights, Root,
};

use super::state::State;
use crate::error::Error;

/// What the order asks for, and what its author may do at the destination. The fields mean the same as those of a
/// [`super::SinkSpec`].
pub(super) struct Rules<'a> {
    pub(super) options: TreeOptions,
    pub(super) filters: &'a [u8],
    pub(super) source_path: Option<&'a [u8]>,
    pub(super) may_read: bool,
    pub(super) privileged: bool,
    pub(super) backup_dir: Option<BackupDir>,
    /// Takes the replaced entries if the order itself asks for no backups.
    pub(super) default_backup_dir: Option<BackupDir>,
}

/// Whether the receiver changes the destination.
#[derive(Clone, Copy)]
pub(super) enum Mode<'a> {
    Write(&'a State),
    DryRun,
}

/// Opens the destination. `directory` takes the journal of backups, and records that exceed their memory limit.
pub(super) fn open_receiver(
    root: Root,
    rules: Rules<'_>,
    mode: Mode<'_>,
    directory: &Path,
) -> Result<Receiver, Error> {
    let mut request = Request::of_order(rules.options, rules.filters)?;
    if !request.backup_dir.is_empty() && rules.backup_dir.is_none() {
        return Err(Error::new(ErrorCode::Forbidden, "--backup-dir cannot be used at this destination"));
    }
    let mut backup_dir = rules.backup_dir;
    let has_backups = !request.backup_dir.is_empty() || request.sync.has(SyncFlag::Backup);
    if !has_backups && let Some(default) = rules.default_backup_dir {
        request.backup_dir = default.canonical.as_os_str().as_bytes().to_vec();
        backup_dir = Some(default);
    }
    let rights = match root {
        Root::Local { .. } | Root::Restricted { .. } if rules.may_read && rules.privileged => {
            Rights::Operator
        }
        Root::Local { .. } | Root::Restricted { .. } | Root::Export { .. } => {
            Rights::Export { may_read: rules.may_read, is_privileged: rules.privileged }
        }
    };
    let job = Job::Order {
        source_path: rules.source_path.map(<[u8]>::to_vec),
        is_dry_run: matches!(mode, Mode::DryRun),
    };
    let plan = Plan::resolve(&request, &job, rights, Capabilities::of_process())?;
    let mut resources = Resources {
        state: Some(directory.to_owned()),
        backup_dir,
        backup_journal: directory.join("backups"),
        ..Resources::default()
    };
    if let Mode::Write(state) = mode {
        resources.tag = state.tag;
        resources.placed_since = Some(state.started);
    }
    Ok(Receiver::open(root, plan, resources)?)
}

/// The digest that the plan of an order expects in its packs.
pub(super) const DIGEST: DigestKind = DigestKind::Crc32c;
