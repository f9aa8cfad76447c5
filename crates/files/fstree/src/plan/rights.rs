//! The rules on what a peer may ask of a receiver, and on what the receiver can do.
use std::fmt::Debug;

use dwcp_abi::wire::{ErrorCode, SyncFlag as Flag, TreeOptions};
use dwcp_outcome::{Cause, CauseKind, Notes};

use super::request::Request;
use crate::error::EntryError;
use crate::filters::Filters;
use crate::policies::{Comparison, Policies};

/// What the owner of a job may do at the destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rights {
    /// This node's operator has chosen a local path.
    Operator,
    /// The destination is in an export.
    Export {
        /// The owner may also read it.
        may_read: bool,
        /// The export is `privileged`.
        is_privileged: bool,
    },
}

/// What the receiving process may do to its storage. The features of each file system are probed when the job
/// reaches it, because a tree can span several.
#[derive(Debug, Clone, Copy)]
pub struct Capabilities {
    /// It may give files to other users.
    pub changes_owners: bool,
    /// It may create device nodes.
    pub creates_devices: bool,
}

impl Rights {
    /// Whether the owner may learn about the files at the destination.
    #[must_use]
    pub const fn may_read(self) -> bool {
        matches!(self, Self::Operator | Self::Export { may_read: true, .. })
    }

    /// Refuses the options that would reveal the destination to a write-only peer. `filters` are the receiver's.
    pub(super) fn check(self, request: &Request, filters: &Filters) -> Result<(), Cause> {
        let sync = &request.sync;
        if self.may_read() {
            return Ok(());
        }
        // The peer chooses the name of the merge file, and could infer that file's lines from what is deleted.
        if filters.has_merges() && (request.tree.has(TreeOptions::DELETE) || sync.has(Flag::Force)) {
            return Err(Cause::new(ErrorCode::Forbidden, NO_MERGE_FILES));
        }
        // The peer could test whether any name matches its patterns by checking whether the limit is exceeded, and the
        // test would change nothing at the destination.
        if request.max_delete.is_some() && (!filters.is_empty() || sync.has(Flag::DeleteMissing)) {
            return Err(Cause::new(ErrorCode::Forbidden, NO_LIMIT));
        }
        // These reveal what the destination has, or change the files of other peers without replacing them.
        let needs_files =
            sync.flags.has_any(&[Flag::SizeOnly, Flag::KeepDirlinks, Flag::NoImpliedDirs, Flag::Inplace]);
        if needs_files || sync.may_decline() || !sync.link_dest.is_empty() {
            return Err(EntryError::new(ErrorCode::Forbidden, b"destination", NO_COMPARISON).cause);
        }
        Ok(())
    }

    /// Removes what these rights do not cover and the job can do without.
    pub(super) fn restrict(self, policies: &mut Policies, notes: &mut Notes) {
        let Self::Export { may_read, is_privileged } = self else {
            // The files come from a peer, so they get capabilities only together with owners, like set-ID bits.
            policies.metadata.file_capabilities &= policies.metadata.owner;
            return;
        };
        if !may_read {
            hide_destination(policies, notes);
        }
        if !is_privileged {
            drop_privileges(policies, notes);
        }
    }
}

impl Capabilities {
    /// Removes what is bound to fail.
    pub(super) fn restrict(self, policies: &mut Policies, notes: &mut Notes) {
        let metadata = &mut policies.metadata;
        let is_exempt = metadata.assumes_privilege || metadata.is_faked;
        if metadata.owner && !is_exempt && !self.changes_owners {
            notes.add(CauseKind::OwnersNotKept, NO_OWNERS);
            metadata.owner = false;
            metadata.set_id_bits = false;
        }
        if metadata.devices && (is_exempt || self.creates_devices) {
            policies.update.skips_devices = false;
        }
    }
}

/// The peer must not learn which files it need not send, their content, or what a dry run would delete.
fn hide_destination(policies: &mut Policies, notes: &mut Notes) {
    policies.hides_destination = true;
    if !policies.quick_check.is_by_caller() {
        policies.quick_check.method = Comparison::Off;
    }
    policies.reuse.patches = false;
    policies.reuse.moves_and_copies = false;
    policies.report.resent_files = false;
    if policies.is_dry_run() {
        policies.deletion.extraneous = false;
        policies.deletion.obstacles = false;
        notes.add(CauseKind::WriteOnly, UNSEEN);
    } else if policies.report.counts {
        notes.add(CauseKind::WriteOnly, ALL_NEW);
    }
}

fn drop_privileges(policies: &mut Policies, notes: &mut Notes) {
    policies.update.may_write_volumes = false;
    let metadata = &mut policies.metadata;
    metadata.file_capabilities = false;
    metadata.labels = false;
    // The rest then only writes attributes of `user.*`, which any peer may set.
    if metadata.is_faked {
        return;
    }
    if std::mem::take(&mut metadata.granted_set_id_bits) != 0 {
        notes.add(CauseKind::MetadataRefused, NO_SET_ID);
    }
    if metadata.owner || metadata.group || metadata.devices {
        notes.add(CauseKind::ExportUnprivileged, UNPRIVILEGED);
    }
    metadata.owner = false;
    metadata.group = false;
    metadata.set_id_bits = false;
    metadata.devices = false;
}

const NO_MERGE_FILES: &str =
    "a write-only export does not accept --delete or --force together with dir-merge rules, -F or -C";
const NO_LIMIT: &str =
    "a write-only export does not accept --max-delete together with --include or --exclude";
const NO_SET_ID: &str = "--chmod gives files no set-ID bits: the export is not `privileged`";
const UNPRIVILEGED: &str = "owners, set-user-ID bits and devices are not preserved: the export is not `privileged` (see \
    `exports` at the receiver)";
const NO_COMPARISON: &str = "a write-only export does not accept options that depend on its files: --update, --existing, \
    --ignore-existing, --size-only, --keep-dirlinks, --no-implied-dirs, --link-dest, --compare-dest, --copy-dest, \
    --append and --inplace";
const UNSEEN: &str =
    "the export is write-only, so every entry is counted as new and deletions are not listed";
const NO_OWNERS: &str = "owners are not kept: dwcp-dataplane may not change file owners; run \
    `sudo dwcp grant --owners` on the receiving node, or omit --owner";
const ALL_NEW: &str = "the export is write-only, so every entry is counted as new";
