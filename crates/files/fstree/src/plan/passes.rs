//! Adapts a job's policies to the pass that its owner has chosen for this attempt.
use dwcp_abi::wire::{SyncFlag as Flag, TreeOptions};

use super::request::Request;
use crate::policies::{
    Comparison, CopyingPass, Freeing, MetadataPolicy, MetadataRules, OnExisting, Policies, ReusePolicy,
};

/// How the attempt frees space, if it does nothing else.
pub(super) fn freeing(request: &Request) -> Option<Freeing> {
    let Request { tree, sync, .. } = request;
    if !tree.has(TreeOptions::ONLY_FREES) || !tree.has(TreeOptions::SYNC) || tree.has(TreeOptions::DRY_RUN) {
        return None;
    }
    Some(match (tree.has(TreeOptions::FREES_WHEN_FULL), sync.has(Flag::RemoveSourceFiles)) {
        (false, _) => Freeing::DeleteBefore,
        (true, false) => Freeing::DeleteWhenFull,
        (true, true) => Freeing::RemoveSources,
    })
}

/// Removes from a transfer's policies what does not belong to this pass.
pub(super) fn restrict(request: &Request, policies: &mut Policies) {
    if policies.is_dry_run() {
        return;
    }
    let freeing = freeing(request);
    let space = &mut policies.space;
    space.freeing = freeing;
    space.frees_when_full = freeing.is_none() && request.tree.has(TreeOptions::FREES_WHEN_FULL);
    // The next copying pass resumes the partial files.
    space.gives_up_partial_files &= freeing.is_none();

    let deletion = &mut policies.deletion;
    if deletion.extraneous && policies.update.is_only_copy && freeing != Some(Freeing::DeleteBefore) {
        deletion.extraneous = false;
        deletion.only_before = true;
        deletion.ignores_errors = false;
    }
    let Some(freeing) = freeing else { return };
    // With backups, an early deletion loses nothing.
    if freeing == Freeing::DeleteWhenFull && !policies.naming.backs_up {
        policies.space.next_pass =
            Some(CopyingPass { update: policies.update, quick_check: policies.quick_check });
    }
    policies.update.creates = false;
    policies.naming.in_order = false;
    policies.reuse = ReusePolicy::default();
    policies.report.unchanged = false;
    if freeing != Freeing::RemoveSources {
        policies.deletion.declined_obstacles =
            freeing == Freeing::DeleteWhenFull && !policies.update.keeps_existing();
        leave_entries_alone(policies);
    }
}

/// A pass that deletes needs only the names, so it neither compares entries nor changes their metadata.
fn leave_entries_alone(policies: &mut Policies) {
    policies.update.on_existing = OnExisting::Keep;
    policies.update.is_only_copy = false;
    policies.quick_check.method = Comparison::Off;
    let metadata = policies.metadata;
    let rules = MetadataRules {
        omits_times: true,
        keeps_modes: true,
        keeps_set_id_bits: true,
        sets_all_directory_bits: false,
        ..metadata.rules
    };
    policies.metadata = MetadataPolicy {
        owner: false,
        group: false,
        set_id_bits: false,
        xattrs: false,
        acls: false,
        rules,
        ..metadata
    };
}
