//! The sender's plan.
use std::fmt::Debug;
use std::ops::RangeInclusive;

use dwcp_abi::wire::{SyncFlag as Flag, TreeOptions};
use dwcp_outcome::Cause;

use super::passes;
use super::request::{Request, invalid};
use crate::filters::{Filters, Side};
use crate::paths::selection::Selection;
use crate::policies::{
    ContentPolicy, Depth, Freeing, ListedPaths, OnChange, OnMissing, RecordPolicy, ScanPolicies, Sorting,
    WalkPolicy,
};
use crate::storage::digest::DigestKind;
use crate::sync_spec::SyncSpec;

/// Everything that a [`crate::Scanner`] needs to know about its job.
#[derive(Debug)]
pub struct ScanPlan {
    /// What it does.
    pub policies: ScanPolicies,
    pub(crate) filters: Filters,
    /// The receiver's rules. As in rsync, `--prune-empty-dirs` spares the directories that they protect.
    pub(crate) unpruned: Filters,
    /// The listed paths of each source; `None` for one that is sent whole.
    pub(crate) selections: Vec<Option<Selection>>,
    /// The sizes of the files that are sent.
    pub(crate) sizes: RangeInclusive<u64>,
}

impl ScanPlan {
    /// The plan for an attempt, counted from 1, to send this many sources.
    ///
    /// # Errors
    /// A rule or a listed path is invalid.
    pub fn resolve(request: &Request, sources: usize, attempt: u32) -> Result<Self, Cause> {
        let sync = &request.sync;
        let walk = walk(request);
        let unpruned = walk.prunes_empty_directories.then(|| Filters::for_side(Side::Receiver, sync, &[]));
        Ok(Self {
            policies: ScanPolicies { walk, records: records(request), content: content(request, attempt) },
            filters: request.filters(Side::Sender)?,
            unpruned: unpruned.transpose().map_err(invalid)?.unwrap_or_default(),
            selections: Selection::parse(sync, sources).map_err(invalid)?,
            sizes: sync.sizes.clone(),
        })
    }

    /// The same plan for a destination that was missing or empty when the job started. The receiver would request every
    /// file, so none is offered. This is only a hint: the receiver still compares each file that it gets.
    #[must_use]
    pub fn for_empty_destination(mut self, request: &Request, attempt: u32) -> Self {
        // An earlier attempt has stored files, a basis may have them, or the receiver declines all of them.
        let sync = &request.sync;
        let declines_all = sync.has(Flag::Existing) || self.policies.content.freeing.is_some();
        self.policies.content.offers &= attempt > 1 || !sync.link_dest.is_empty() || declines_all;
        self
    }

    /// The same plan for a job that the receiver has started; see [`Filters::for_fetch`].
    #[must_use]
    pub fn for_fetch(self, request: &Request) -> Self {
        Self { filters: self.filters.for_fetch(&request.sync), ..self }
    }
}

pub(super) fn walk(request: &Request) -> WalkPolicy {
    let Request { tree, sync, .. } = request;
    let follows_rsync = sync.has(Flag::Rsync);
    // This flag marks a batch of a watch on the wire.
    let listed_paths = if sync.has(Flag::NoImpliedLinks) { ListedPaths::Changed } else { ListedPaths::Named };
    WalkPolicy {
        depth: match (sync.has(Flag::NoRecursive), sync.has(Flag::Dirs)) {
            (false, _) => Depth::Recursive,
            (true, true) => Depth::OneLevel,
            (true, false) => Depth::Nothing,
        },
        sorting: match (tree.has(TreeOptions::IN_ORDER), follows_rsync) {
            (true, _) => Sorting::Complete,
            (false, true) => Sorting::InBatches,
            (false, false) => Sorting::None,
        },
        listed_paths,
        on_missing: match (sync.has(Flag::DeleteMissing), sync.has(Flag::IgnoreMissing)) {
            (true, _) => OnMissing::Delete,
            (false, true) => OnMissing::Skip,
            (false, false) => OnMissing::Fail,
        },
        stays_on_file_systems: tree.has(TreeOptions::ONE_FILE_SYSTEM),
        omits_mount_points: sync.has(Flag::OmitMountPoints),
        prunes_empty_directories: sync.has(Flag::PruneEmptyDirs),
        follows_all_links: sync.has(Flag::CopyLinks),
        follows_directory_links: sync.has(Flag::CopyLinks) || sync.has(Flag::CopyDirlinks),
        follows_unsafe_links: sync.has(Flag::CopyUnsafeLinks),
        skips_links: sync.has(Flag::NoLinks),
        skips_silently: follows_rsync,
        checks_named_paths: follows_rsync,
        // The directories above a changed path are part of the source.
        omits_unused_parents: follows_rsync && listed_paths == ListedPaths::Named,
        sends_named_root: follows_rsync && !sync.has(Flag::NoImpliedDirs),
        only_shows: sync.has(Flag::List)
            && !sync.has(Flag::ListDigests)
            && !sync.has(Flag::FakeSuperSender)
            && tree.has(TreeOptions::DRY_RUN),
    }
}

fn records(request: &Request) -> RecordPolicy {
    let Request { tree, sync, .. } = request;
    let has_names = !tree.has(TreeOptions::NUMERIC_IDS);
    RecordPolicy {
        user_names: has_names && tree.has(TreeOptions::OWNER),
        group_names: has_names && tree.has(TreeOptions::GROUP),
        acl_names: has_names && tree.has(TreeOptions::ACLS),
        hard_links: tree.has(TreeOptions::HARD_LINKS),
        xattrs: tree.has(TreeOptions::XATTRS),
        labels: tree.has(TreeOptions::XATTRS) && sync.has(Flag::AllXattrs),
        acls: tree.has(TreeOptions::ACLS),
        access_times: sync.has(Flag::Atimes),
        devices: tree.has(TreeOptions::DEVICES),
        specials: tree.has(TreeOptions::SPECIALS),
        reads_fake_status: sync.has(Flag::FakeSuperSender),
    }
}

fn content(request: &Request, attempt: u32) -> ContentPolicy {
    let Request { tree, sync, .. } = request;
    let is_dry_run = tree.has(TreeOptions::DRY_RUN);
    let writes_volumes = tree.has(TreeOptions::WRITE_DEVICES);
    let freeing = passes::freeing(request);
    // A pass that only deletes needs no hashes.
    let compares_content = matches!(freeing, None | Some(Freeing::RemoveSources));
    let is_skipped_by_time = tree.has(TreeOptions::SKIP_UNCHANGED) && !tree.has(TreeOptions::CHECKSUM);
    let is_plain_update = (is_skipped_by_time || tree.has(TreeOptions::CHECKSUM))
        && !is_dry_run
        && !writes_volumes
        && freeing.is_none()
        && !tree.has(TreeOptions::IN_ORDER)
        && !sync.has(Flag::RemoveSourceFiles);
    ContentPolicy {
        digest_kind: DigestKind::of(*tree),
        only_announces: is_dry_run,
        attaches_digests: compares_content
            && (tree.has(TreeOptions::CHECKSUM) || sync.has(Flag::ListDigests)),
        verified_bytes: if is_dry_run { sync.digest_bytes() } else { None },
        is_skipped_by_time,
        offers_large_files: is_plain_update && is_skipped_by_time,
        // Each batch of a watch, which has this flag, sends other entries.
        keeps_file_list: is_plain_update && !sync.has(Flag::NoImpliedLinks),
        offers: may_skip_files(request, attempt) && !is_dry_run,
        // No receiver can copy from a volume.
        offers_copies: !writes_volumes,
        // With rsync's options, such a job has `--ignore-times`, so it probably replaces files and may have to wait for room.
        is_speculative: needs_every_file(request, attempt) && !sync.has(Flag::Rsync),
        uses_deltas: !sync.has(Flag::WholeFile),
        sends_holes_as_data: sync.has(Flag::Inplace),
        // Shared blocks would neither become holes, nor be written in place.
        may_share_blocks: !sync.has(Flag::Sparse) && !sync.has(Flag::Inplace),
        makes_holes: sync.has(Flag::Sparse),
        on_change: on_change(sync),
        removes_sources: sync.has(Flag::RemoveSourceFiles) && !is_dry_run,
        expects_proof: sync.has(Flag::Proof) && freeing.is_none(),
        freeing,
        is_mirrored: tree.has(TreeOptions::DELETE),
        keeps_directory_times: !sync.flags.has_any(&[Flag::NoTimes, Flag::OmitDirTimes]),
        // rsync sends the node, unless the user asks to write in place.
        reads_named_volumes: !sync.has(Flag::Rsync) || sync.has(Flag::Inplace),
        reads_all_volumes: sync.has(Flag::CopyDevices),
        writes_volumes,
    }
}

fn may_skip_files(request: &Request, attempt: u32) -> bool {
    attempt > 1
        || request.tree.has(TreeOptions::ONLY_FREES)
        || request.tree.has(TreeOptions::SKIP_UNCHANGED)
        || request.tree.has(TreeOptions::CHECKSUM)
        || request.sync.may_decline()
}

/// Whether the receiver is sure to open every object, so that a sender may send chunks before it has done so.
pub(super) fn needs_every_file(request: &Request, attempt: u32) -> bool {
    let sync = &request.sync;
    !may_skip_files(request, attempt)
        && sync.link_dest.is_empty()
        && !sync.flags.has_any(&[Flag::WholeFile, Flag::Inplace])
}

/// `--append` never delivers a changing file, because a source that is rewritten meanwhile would overwrite the collected
/// data. It accepts growth, as every job does.
pub(super) fn on_change(sync: &SyncSpec) -> OnChange {
    if sync.has(Flag::Append) {
        OnChange::Fail
    } else if sync.has(Flag::AllowChangingFiles) {
        OnChange::Deliver
    } else if sync.has(Flag::AllowChangingNewFiles) {
        OnChange::DeliverIfNew
    } else {
        OnChange::Fail
    }
}
