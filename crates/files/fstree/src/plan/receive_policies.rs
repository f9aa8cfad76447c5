//! Translates the options into the policies that a receiver with all rights would have.
use dwcp_abi::wire::{SyncFlag as Flag, TreeOptions, granted_set_id_bits};

use super::receive::Job;
use super::request::Request;
use super::scan::{needs_every_file, on_change};
use crate::policies::{
    BasisUse, Comparison, DeletionPolicy, MetadataPolicy, MetadataRules, NamingPolicy, OnExisting, Policies,
    QuickCheck, ReportPolicy, ReusePolicy, Run, SpacePolicy, UpdatePolicy, Writing,
};
use crate::storage::digest::DigestKind;

pub(super) fn requested(request: &Request, job: &Job) -> Policies {
    let mut policies = of_options(request, matches!(job, Job::Order { is_dry_run: true, .. }));
    match job {
        Job::Transfer(transfer) => {
            let sync = &request.sync;
            policies.deletion.is_limit_shared = transfer.is_watch;
            let baselines = transfer.uses_deltas && !sync.has(Flag::WholeFile);
            let compares = policies.quick_check.may_keep_files();
            // These need each file at once, or put the file that it would come from under another path.
            let forbids_moves = !policies.naming.is_plain()
                || sync.flags.has_any(&[
                    Flag::Inplace,
                    Flag::FakeSuperReceiver,
                    Flag::KeepDirlinks,
                    Flag::NoImpliedDirs,
                    Flag::RemoveSourceFiles,
                    Flag::Atimes,
                ]);
            policies.reuse = ReusePolicy {
                baselines,
                // A job that compares no files has no reason to sign them.
                patches: baselines && transfer.takes_patches && compares,
                moves_and_copies: baselines && !forbids_moves,
            };
            policies.space = SpacePolicy {
                // The early chunks of a postponed object would block the lanes. With rsync's options, there are none.
                postpones_objects: !needs_every_file(request, transfer.attempt) || sync.has(Flag::Rsync),
                waits_for_descriptors: true,
                gives_up_partial_files: transfer.is_temporary,
                ..SpacePolicy::default()
            };
            policies.report.counts |= policies.deletion.extraneous;
            policies.report.resent_files = !compares && !policies.inspects_entries && transfer.attempt <= 1;
            super::passes::restrict(request, &mut policies);
        }
        Job::Order { is_dry_run, .. } => {
            // The packs never leave the process, so the cheapest digest suffices.
            policies.digest_kind = DigestKind::Crc32c;
            // Pieces arrive in any order.
            policies.naming.in_order = false;
            if *is_dry_run {
                // The caller compares the count with the limit.
                policies.deletion.limit = None;
            } else {
                policies.quick_check.method = Comparison::ByCaller;
            }
            // No command gives an order these options, and they would exempt it from some of the rules on rights.
            policies.metadata.is_faked = false;
            policies.metadata.assumes_privilege = false;
            policies.metadata.labels = false;
        }
    }
    policies
}

fn of_options(request: &Request, is_simulated: bool) -> Policies {
    let Request { tree, sync, .. } = request;
    let is_dry_run = is_simulated || tree.has(TreeOptions::DRY_RUN);
    Policies {
        run: match (is_dry_run, sync.has(Flag::List)) {
            (false, _) => Run::Write,
            (true, false) => Run::Simulate,
            (true, true) => Run::List,
        },
        digest_kind: DigestKind::of(*tree),
        inspects_entries: tree.has(TreeOptions::SYNC),
        quick_check: quick_check(request),
        update: update(request),
        naming: NamingPolicy {
            backs_up: !is_dry_run && (sync.has(Flag::Backup) || !request.backup_dir.is_empty()),
            at_end: sync.has(Flag::DelayUpdates),
            in_order: !is_dry_run && tree.has(TreeOptions::IN_ORDER),
        },
        metadata: metadata(request),
        deletion: DeletionPolicy {
            extraneous: tree.has(TreeOptions::DELETE),
            only_before: false,
            obstacles: tree.has(TreeOptions::DELETE) || sync.has(Flag::Force),
            declined_obstacles: tree.has(TreeOptions::MAKE_ROOM),
            missing_paths: sync.has(Flag::DeleteMissing),
            stays_on_file_systems: tree.has(TreeOptions::ONE_FILE_SYSTEM),
            ignores_errors: sync.has(Flag::IgnoreErrors),
            is_everywhere: sync.deletes_everywhere,
            limit: request.max_delete,
            is_limit_shared: false,
        },
        report: ReportPolicy {
            summary: sync.has(Flag::Report),
            changes: sync.has(Flag::Itemize),
            unchanged: sync.has(Flag::ItemizeUnchanged),
            counts: is_dry_run,
            digests: sync.has(Flag::ListDigests),
            resent_files: false,
        },
        ..Policies::default()
    }
}

fn quick_check(request: &Request) -> QuickCheck {
    let Request { tree, sync, .. } = request;
    // `--checksum` means that timestamps are not trusted.
    let method = if tree.has(TreeOptions::CHECKSUM) {
        Comparison::Content
    } else if !tree.has(TreeOptions::SKIP_UNCHANGED) {
        Comparison::Off
    } else if sync.has(Flag::SizeOnly) {
        Comparison::Size
    } else {
        Comparison::SizeAndTime
    };
    QuickCheck { method, window_s: sync.modify_window_s, placed_since: None }
}

fn update(request: &Request) -> UpdatePolicy {
    let Request { tree, sync, .. } = request;
    UpdatePolicy {
        creates: !sync.has(Flag::Existing),
        on_existing: match (sync.has(Flag::IgnoreExisting), sync.has(Flag::Update)) {
            (true, _) => OnExisting::Keep,
            (false, true) => OnExisting::ReplaceUnlessNewer,
            (false, false) => OnExisting::Replace,
        },
        writing: if sync.has(Flag::Inplace) { Writing::InPlace } else { Writing::NewFile },
        appends: sync.has(Flag::Append),
        keeps_prefix: sync.has(Flag::Append) && tree.has(TreeOptions::KEEPS_PREFIX),
        rewrites_equal_pages: sync.has(Flag::WholeFile),
        punches_holes: sync.has(Flag::Sparse),
        on_change: on_change(sync),
        skips_unsafe_links: sync.has(Flag::SafeLinks),
        // `Capabilities::restrict` clears this if devices can be created.
        skips_devices: sync.has(Flag::Rsync),
        may_write_volumes: true,
        writes_all_volumes: tree.has(TreeOptions::WRITE_DEVICES),
        basis: match (sync.has(Flag::CompareDest), sync.has(Flag::CopyDest)) {
            (true, _) => BasisUse::Omit,
            (false, true) => BasisUse::Copy,
            (false, false) => BasisUse::Link,
        },
        is_only_copy: sync.has(Flag::RemoveSourceFiles),
    }
}

fn metadata(request: &Request) -> MetadataPolicy {
    let Request { tree, sync, .. } = request;
    let owner = tree.has(TreeOptions::OWNER);
    let group = tree.has(TreeOptions::GROUP);
    let has_backups_beside = sync.has(Flag::Backup) && request.backup_dir.is_empty();
    MetadataPolicy {
        owner,
        group,
        set_id_bits: owner,
        // The user asks for these bits, whereas the sender's own bits are kept only together with its owners.
        granted_set_id_bits: granted_set_id_bits(sync.chmod.iter().copied()),
        assumes_privilege: sync.has(Flag::Super),
        is_faked: sync.has(Flag::FakeSuperReceiver),
        keeps_real_symlinks: sync.keeps_real_symlinks,
        numeric_ids: tree.has(TreeOptions::NUMERIC_IDS),
        hard_links: tree.has(TreeOptions::HARD_LINKS),
        xattrs: tree.has(TreeOptions::XATTRS),
        acls: tree.has(TreeOptions::ACLS),
        file_capabilities: true,
        labels: sync.has(Flag::AllXattrs),
        devices: tree.has(TreeOptions::DEVICES),
        specials: tree.has(TreeOptions::SPECIALS),
        executability: sync.has(Flag::Executability),
        // Owner and group together (`--archive`) ask for an exact copy of the tree, including its top directory.
        of_destination: owner && group || sync.has(Flag::Rsync),
        rules: MetadataRules {
            omits_times: sync.has(Flag::NoTimes),
            // As in rsync: renaming a deleted file would otherwise not show in its directory's time.
            omits_directory_times: sync.has(Flag::OmitDirTimes) || has_backups_beside,
            omits_link_times: sync.has(Flag::OmitLinkTimes),
            keeps_modes: sync.has(Flag::NoPerms),
            keeps_set_id_bits: sync.has(Flag::Rsync) || sync.has(Flag::NoPerms),
            sets_all_directory_bits: sync.has(Flag::Rsync) && !sync.has(Flag::NoPerms),
        },
    }
}
