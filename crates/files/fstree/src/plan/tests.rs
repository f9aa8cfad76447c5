//! Tests of the rules that turn options into a plan. Those on rights must be the same for every kind of job.
use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{ErrorCode, ListRecord, SyncFlag, TreeOptions};
use dwcp_outcome::CauseKind;

use super::{Capabilities, Job, Plan, Request, Rights, ScanPlan, Transfer};

const ROOT: Capabilities = Capabilities { changes_owners: true, creates_devices: true };

fn jobs() -> [Job; 3] {
    [
        Job::Transfer(Transfer { uses_deltas: true, takes_patches: true, ..Transfer::default() }),
        Job::Order { source_path: None, is_dry_run: false },
        Job::Order { source_path: None, is_dry_run: true },
    ]
}

fn request(tree: TreeOptions, flags: &[SyncFlag]) -> Request {
    let mut request = Request { tree: tree.with(TreeOptions::SYNC, true), ..Request::default() };
    request.sync.flags = flags.iter().copied().collect();
    request
}

#[test]
fn a_write_only_peer_cannot_probe_the_destination() {
    let mut merging = request(TreeOptions::DELETE, &[]);
    let mut record = [0; 32];
    let length = ListRecord::RuleText(b": secret").encode(&mut record).unwrap();
    merging.sync.lists = record[..length].to_vec();
    let limited = Request { max_delete: Some(0), ..request(TreeOptions::DELETE, &[SyncFlag::DeleteMissing]) };
    for probing in [merging, limited, request(TreeOptions::NONE, &[SyncFlag::Update])] {
        for job in jobs() {
            let resolve = |may_read| {
                Plan::resolve(&probing, &job, Rights::Export { may_read, is_privileged: true }, ROOT)
            };
            assert_eq!(resolve(false).unwrap_err().code(), ErrorCode::Forbidden, "{job:?}");
            resolve(true).unwrap();
        }
    }
}

#[test]
fn no_pair_of_flags_gains_a_right() {
    let tree = TreeOptions::OWNER
        .with(TreeOptions::GROUP, true)
        .with(TreeOptions::DEVICES, true)
        .with(TreeOptions::CHECKSUM, true);
    let rights = Rights::Export { may_read: false, is_privileged: false };
    let pairs = SyncFlag::ALL.iter().flat_map(|one| SyncFlag::ALL.iter().map(move |other| [*one, *other]));
    let plans =
        pairs.flat_map(|flags| jobs().map(|job| Plan::resolve(&request(tree, &flags), &job, rights, ROOT)));
    let mut accepted = 0;
    for Plan { policies, notes, .. } in plans.flatten() {
        let metadata = policies.metadata;
        let is_privileged = metadata.owner || metadata.group || metadata.devices || metadata.set_id_bits;
        assert!(metadata.is_faked || !is_privileged && notes.has(CauseKind::ExportUnprivileged));
        assert!(!metadata.file_capabilities && !metadata.labels && !policies.update.may_write_volumes);
        assert!(!policies.quick_check.may_keep_files() && !policies.reuse.patches);
        assert!(!policies.update.may_decline() && !policies.update.overwrites());
        accepted += 1;
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn owners_are_tried_without_the_capability_only_on_request() {
    let capabilities = Capabilities { changes_owners: false, ..ROOT };
    for (flags, is_tried) in [(&[][..], false), (&[SyncFlag::Super], true)] {
        let plan =
            Plan::resolve(&request(TreeOptions::OWNER, flags), &jobs()[0], Rights::Operator, capabilities)
                .unwrap();
        assert_eq!(plan.policies.metadata.owner, is_tried);
        assert_eq!(plan.policies.metadata.set_id_bits, is_tried);
        assert_eq!(plan.notes.has(CauseKind::OwnersNotKept), !is_tried);
    }
}

#[test]
fn an_empty_destination_gets_offers_only_if_it_may_decline_a_file() {
    let offers = |request: &Request, attempt| {
        let plan = ScanPlan::resolve(request, 1, attempt).unwrap();
        assert!(plan.policies.content.offers);
        plan.for_empty_destination(request, attempt).policies.content.offers
    };
    let quick_check = |flags| request(TreeOptions::SKIP_UNCHANGED, flags);
    let mut linking = quick_check(&[]);
    linking.sync.link_dest.push(b"../yesterday".to_vec());
    assert!(!offers(&quick_check(&[]), 1) && !offers(&quick_check(&[SyncFlag::Update]), 1));
    assert!(offers(&quick_check(&[]), 2));
    assert!(offers(&quick_check(&[SyncFlag::Existing]), 1));
    assert!(offers(&linking, 1));
}

#[test]
fn contradictory_options_are_refused() {
    // A listing must not write, and a backup without a suffix would have the name of its original.
    for flags in [&[SyncFlag::List][..], &[SyncFlag::Backup], &[SyncFlag::Inplace, SyncFlag::DelayUpdates]] {
        let plan = Plan::resolve(&request(TreeOptions::NONE, flags), &jobs()[0], Rights::Operator, ROOT);
        assert_eq!(plan.unwrap_err().code(), ErrorCode::Protocol, "{flags:?}");
    }
}

/// A later pass would take the files that have already been moved for extraneous ones.
#[test]
fn a_move_deletes_only_in_the_pass_before_it_copies() {
    let policies = |tree| {
        let moving = request(tree, &[SyncFlag::RemoveSourceFiles]);
        Plan::resolve(&moving, &jobs()[0], Rights::Operator, ROOT).unwrap().policies
    };
    let deleting = TreeOptions::DELETE.with(TreeOptions::ONLY_FREES, true);
    let removing_sources = deleting.with(TreeOptions::FREES_WHEN_FULL, true);
    assert!(!policies(TreeOptions::DELETE).deletion.extraneous);
    assert!(!policies(removing_sources).deletion.extraneous);
    assert!(policies(deleting).deletion.extraneous);
    assert!(!policies(deleting).update.creates);
}

#[test]
fn an_order_cannot_be_a_dry_run_or_a_stream() {
    for tree in [TreeOptions::DRY_RUN, TreeOptions::STREAM] {
        let plan = Plan::resolve(&request(tree, &[]), &jobs()[1], Rights::Operator, ROOT);
        assert_eq!(plan.unwrap_err().code(), ErrorCode::Forbidden, "{tree:?}");
    }
}

#[test]
fn a_dry_run_ignores_the_destination_if_the_peer_may_not_read_it() {
    for may_read in [false, true] {
        let rights = Rights::Export { may_read, is_privileged: false };
        let plan = Plan::resolve(&request(TreeOptions::DRY_RUN, &[]), &jobs()[0], rights, ROOT).unwrap();
        assert_eq!(plan.is_blind(), !may_read);
    }
}
