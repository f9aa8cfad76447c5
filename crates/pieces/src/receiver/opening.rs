//! Opens the `dwcp_fstree` receiver with an order's options, within the author's rights. A dry run opens it here too, so
//! it refuses the same options as the order does.
use std::path::Path;

use dwcp_abi::wire::{ErrorCode, SyncFlag, TreeOptions};
use dwcp_fstree::{BackupDir, DigestKind, FetchScope, FetchSources, Options, Receiver, Root, Side};
use dwcp_outcome::CauseKind;

use super::state::State;
use crate::error::Error;
use crate::options::{ParsedOptions, invalid};

/// What the order asks for, and what its author may do at the destination. The fields mean the same as those of a
/// [`super::SinkSpec`].
pub(super) struct Rules<'a> {
    pub(super) options: TreeOptions,
    pub(super) filters: &'a [u8],
    pub(super) source_path: Option<&'a [u8]>,
    pub(super) may_read: bool,
    pub(super) privileged: bool,
    pub(super) backup_dir: Option<BackupDir>,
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
    let parsed = ParsedOptions::parse(rules.options, rules.filters)?;
    let filters = parsed.filters(Side::Receiver)?;
    let forbidden = |text| Err(Error::new(ErrorCode::Forbidden, text));
    if rules.options.has(TreeOptions::DRY_RUN) || rules.options.has(TreeOptions::STREAM) {
        return forbidden("an order cannot be a dry run or a stream; use `dwcp send`");
    }
    if !parsed.safeguards.backup_dir.is_empty() && rules.backup_dir.is_none() {
        return forbidden("--backup-dir cannot be used at this destination");
    }
    // The author could test whether any name matches its patterns by checking whether the limit is exceeded.
    if !rules.may_read && parsed.safeguards.limit().is_some() && !filters.is_empty() {
        return forbidden(
            "a write-only export does not accept --max-delete together with --include or --exclude",
        );
    }
    let wanted = Options::of(rules.options);
    let permitted = Options {
        digest_kind: DIGEST,
        write_only: !rules.may_read,
        ..if rules.privileged { wanted } else { wanted.unprivileged() }
    };
    // As in a fetch, a local path gets file capabilities only together with owners.
    let takes_capabilities = rules.privileged && (wanted.owner || matches!(root, Root::Export { .. }));
    let mut receiver = match mode {
        Mode::DryRun => Receiver::open(root, [0; 8], Options { dry_run: true, ..permitted })?,
        Mode::Write(state) => {
            let options = Options {
                caller_verifies: true,
                skip_unchanged: false,
                checksum: false,
                max_delete: parsed.safeguards.limit(),
                placed_since: Some(state.started),
                dir_metadata_memory_max: DIRECTORY_MEMORY_MAX,
                ..permitted
            };
            Receiver::open(root, state.tag, options)?
        }
    };
    if takes_capabilities {
        receiver.allow_privileged_attributes();
    }
    if !rules.privileged && wanted.needs_privilege() {
        receiver.note(CauseKind::ExportUnprivileged, UNPRIVILEGED);
    }
    let has_backup_dir = rules.backup_dir.is_some();
    if let Some(backup_dir) = rules.backup_dir {
        receiver = receiver.backing_up(backup_dir)?;
    }
    if parsed.sync.has(SyncFlag::Backup) {
        receiver = receiver.with_backup_suffix(&parsed.sync, has_backup_dir, &directory.join("backups"))?;
    }
    // The source applies the rules and lists, but is not trusted to. As in a fetch, the receiver applies them again.
    let selects = !parsed.rules.is_empty() || !parsed.sync.lists.is_empty();
    if let Some(path) = rules.source_path.filter(|_| selects) {
        let sources = FetchSources::Exported(vec![path.to_vec()]);
        receiver =
            receiver.with_scope(FetchScope::new(&sources, &parsed.sync, parsed.rules).map_err(invalid)?);
    }
    // The source sees which pieces are requested, so it may test only the files that its own entries could replace.
    let readable =
        rules.source_path.map_or_else(FetchScope::default, |path| FetchScope::of(&[path.to_vec()]));
    receiver = receiver.searching(readable, [parsed.filters(Side::Sender)?, parsed.filters(Side::Receiver)?]);
    if rules.options.has(TreeOptions::SYNC) {
        receiver = receiver.with_sync(parsed.sync, Vec::new(), None)?;
    }
    Ok(receiver.with_filters(filters).spilling_to(directory))
}

/// The receiver's packs never leave the process, so the cheapest digest suffices.
pub(super) const DIGEST: DigestKind = DigestKind::Crc32c;
const DIRECTORY_MEMORY_MAX: u32 = 16 << 20;
const UNPRIVILEGED: &str = "owners, set-user-ID bits and devices are not preserved: the export is not `privileged` (see \
    `exports` at the receiver)";
