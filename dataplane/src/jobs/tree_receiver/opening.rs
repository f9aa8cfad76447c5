//! Opens a job's receiver: looks up the peer's rights, has the plan resolved, pins the destination, and finds the
//! directories and files that the plan needs.
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime};

use dwcp_abi::wire::hello::FEATURE_CHANGING_FILES;
use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_fstree::snapshots::{Circumstances, IncomingSnapshot};
use dwcp_fstree::{
    Capabilities, Freeing, Job, OwnFiles, Plan, Receiver, Resources, Rights, Root, Totals, Transfer,
};
use dwcp_sys::roots::JobRoot;
use dwcp_sys::roots::memory::{Acceptance, Checked};

use super::{Destination, ReceiveTree};
use crate::files::clock_guard::abandoned_before_by_wall_clock;
use crate::files::stalls::ThreadWatch;
use crate::jobs::backup_dir::BackupRequest;
use crate::jobs::earlier_runs::End;
use crate::jobs::expected_schedule::Expectation;
use crate::jobs::pins::{Attempt, destination_root};
use crate::jobs::sync_job::ReportFile;
use crate::jobs::watch_pin::WatchPin;
use crate::jobs::{proofs, receipts};
use crate::runtime_config::{Refusal, WriteTerms};
use crate::shared::SharedState;
use crate::sync_node::PartialTag;

pub(super) struct Opened {
    pub(super) receiver: Receiver,
    /// The peer may read the destination.
    pub(super) may_read: bool,
    pub(super) report: Option<ReportFile>,
    /// Set if the job is a batch of a watch.
    pub(super) watch_pin: Option<WatchPin>,
    /// Set for a dry run on an unknown disk.
    pub(super) acceptance: Option<Acceptance>,
    /// Set on a temporary node. It must outlive the receiver.
    pub(super) partial_tag: Option<PartialTag>,
    pub(super) ending: Ending,
}

/// The steps that follow a receiver which has finished.
#[derive(Default)]
pub(super) struct Ending {
    snapshot: Option<IncomingSnapshot>,
    schedule: Option<Expectation>,
}

impl Ending {
    pub(super) fn run(self, mut totals: Totals) -> Result<Totals, Refusal> {
        if let Some(snapshot) = self.snapshot {
            snapshot.publish(&mut totals)?;
        }
        if let Some(schedule) = self.schedule.filter(|_| totals.errors == 0) {
            schedule.succeed();
        }
        Ok(totals)
    }
}

pub(super) fn open(
    node: &SharedState,
    mut tree: ReceiveTree,
    watch: &ThreadWatch,
) -> Result<Opened, Refusal> {
    let job = tree.job;
    let Place { mut root, rights, append_only } = place(node, &tree)?;
    let may_read = rights.may_read();
    watch.idle(|| tree.sync.exchange_lists(node.streams.state(), job))?;
    tree.request.sync = std::mem::take(&mut tree.sync.spec);
    let moves = tree.request.sync.has(SyncFlag::RemoveSourceFiles);
    let capabilities = Capabilities::of_process();
    let mut plan = Plan::resolve(&tree.request, &describe(node, &tree), rights, capabilities)?;

    let (Destination::Exported(name) | Destination::Local { path: name, .. }) = &tree.destination;
    let attempt = Attempt { job, number: tree.attempt, tree: tree.request.tree };
    let destination = destination_root(name, &root)?;
    let mut watch_pin =
        tree.sync.watch.map(|batch| WatchPin::new(node, job.peer, batch, destination.clone(), may_read));
    let end = End { node, job, tree: attempt.tree, sync: &tree.request.sync, is_watch: watch_pin.is_some() };
    let (missing_mounts, Checked { absent, acceptance, .. }) = match &mut watch_pin {
        Some(pin) => pin.verify(attempt, |is_confirmed| end.check_destination(&destination, is_confirmed))?,
        None => {
            (attempt.verify_destination(node, &destination)?, end.check_destination(&destination, false)?)
        }
    };
    let bare = absent
        .into_iter()
        .filter_map(|mount| Some((mount.point.into_os_string().into_encoded_bytes(), mount.refusal?)));

    let files = attempt.files(node);
    let tag = node.job_tag(job);
    let mut resources = Resources {
        tag,
        state: Some(node.streams.state().to_owned()),
        abandoned_before: node.clock.abandoned_before(),
        missing_mounts,
        bare_mount_points: bare.collect(),
        link_check: Some(end.link_check()),
        backup_journal: files.journal(),
        rules_journal: Some(files.rules()),
        moves_journal: Some(files.moves()),
        attempt: tree.attempt,
        file_lists: end.cache_of_receiver(&destination),
        counts: node.first_seen.changes_path(tag),
        ..Resources::default()
    };
    // A job that writes no file would delete the partial files that have its tag.
    let shares_tag = plan.writes_files() && node.config().temporary.is_some();
    let partial_tag = shares_tag.then(|| claim_tag(&destination, &mut resources)).flatten();
    if let Some(time) = resources.abandoned_before {
        node.first_seen.forget_before(time);
    }
    if plan.freeing() != Some(Freeing::DeleteBefore) {
        resources.placed_since = node.first_seen.attempt(tag, tree.attempt);
    } else if tree.attempt <= 1 {
        // This pass places nothing, so the start of the job is recorded by the next one.
        node.first_seen.forget(tag);
    }
    resources.is_destination_link =
        tree.fetched.is_some() && resources.placed_since.is_some_and(|since| is_link_since(name, since));
    find_directories(node, &tree, &plan, &root, &destination, &mut resources)?;
    if let Some(backups) = &resources.backup_dir {
        end.check_backup_dir(&tree.request.backup_dir, backups.canonical.clone(), &destination)?;
    }
    let peer_name = node.peer_name(job.peer);
    let peer = if node.config().temporary.is_none() { &peer_name.0[..] } else { &[] };
    let here = Circumstances { peer, rights, capabilities, hold: append_only, now: jiff::Timestamp::now() };
    let snapshot = IncomingSnapshot::begin(&root, &mut tree.request, here)?;
    if let Some(snapshot) = &snapshot {
        plan = Plan::resolve(&tree.request, &describe(node, &tree), rights, capabilities)?;
        (root, resources.bases) = (snapshot.destination()?, snapshot.bases()?);
    }
    if tree.request.sync.has(SyncFlag::Proof) {
        let (Destination::Exported(name) | Destination::Local { path: name, .. }) = &tree.destination;
        resources.prover = Some(proofs::prover(node, job, name)?);
    }
    let ending = Ending { snapshot, schedule: expect_schedule(node, &tree) };
    let report = tree
        .request
        .sync
        .has_report()
        .then(|| ReportFile::open(node.streams.state(), job, &files, tree.sync.report));
    let mut report = report.transpose()?;
    if let Some((report, _)) = &mut report
        && node.config().temporary.is_some()
        && !moves
    {
        report.allow_joining_result();
    }
    let (report, report_file) = report.unzip();
    if let Some((report, mailbox)) = report.as_ref().zip(tree.sync.receipts)
        && !node.lacks(job.peer, FEATURE_CHANGING_FILES)
    {
        resources.source_remover = Some(receipts::send(job, report.reader(), mailbox));
    }
    let receiver = Receiver::open(root, plan, Resources { report: report_file, ..resources })?;
    watch_pin.iter().try_for_each(WatchPin::confirm)?;
    Ok(Opened { receiver, may_read, report, watch_pin, acceptance, partial_tag, ending })
}

/// A destination, and what the job's owner may do there.
struct Place {
    root: Root,
    rights: Rights,
    append_only: Option<Duration>,
}

fn place(node: &SharedState, tree: &ReceiveTree) -> Result<Place, Refusal> {
    let root = match &tree.destination {
        Destination::Exported(path) => {
            let config = node.config();
            let peer = node.peer_name(tree.job.peer);
            // The options move into the request while the job opens.
            let (root, terms) = if tree.sync.spec.makes_snapshot() || tree.request.sync.makes_snapshot() {
                config.snapshot_destination(&peer, path)?
            } else {
                let (root, is_privileged) = config.destination(&peer, path)?;
                (root, WriteTerms { is_privileged, append_only: None })
            };
            let WriteTerms { is_privileged, append_only } = terms;
            let rights = Rights::Export { may_read: config.source(&peer, path).is_ok(), is_privileged };
            return Ok(Place { root, rights, append_only });
        }
        Destination::Local { path, is_restricted: false } => Root::Local { destination: path.clone() },
        Destination::Local { path, is_restricted: true } => {
            let own_files = OwnFiles::for_writing(&node.config().own_paths);
            Root::Restricted { destination: path.clone(), own_files }
        }
    };
    Ok(Place { root, rights: Rights::Operator, append_only: None })
}

/// The record of a peer's schedule. A temporary node has no metrics that could report it.
fn expect_schedule(node: &SharedState, tree: &ReceiveTree) -> Option<Expectation> {
    let Destination::Exported(destination) = &tree.destination else { return None };
    if tree.request.tree.has(TreeOptions::DRY_RUN) || node.config().temporary.is_some() {
        return None;
    }
    let run = tree.request.sync.schedule()?;
    Some(Expectation::begin(node.streams.state(), node.peer_name(tree.job.peer), run, destination))
}

fn describe(node: &SharedState, tree: &ReceiveTree) -> Job {
    Job::Transfer(Transfer {
        attempt: tree.attempt,
        fetched: tree.fetched.clone(),
        uses_deltas: tree.uses_deltas,
        takes_patches: node.first_seen.takes_patches(node.job_tag(tree.job), tree.attempt),
        is_temporary: node.config().temporary.is_some(),
        is_watch: tree.sync.watch.is_some(),
    })
}

/// Lets a temporary node continue the partial files of its earlier runs.
fn claim_tag(destination: &JobRoot, resources: &mut Resources) -> Option<PartialTag> {
    resources.abandoned_before = abandoned_before_by_wall_clock();
    let claimed = PartialTag::claim(&destination.canonical().ok()?)?;
    resources.tag = claimed.tag;
    resources.superseded_before = Some(SystemTime::now());
    Some(claimed)
}

/// Resolves the directories that the options name, within the peer's rights.
fn find_directories(
    node: &SharedState,
    tree: &ReceiveTree,
    plan: &Plan,
    root: &Root,
    destination: &JobRoot,
    resources: &mut Resources,
) -> Result<(), Refusal> {
    let sync = &tree.request.sync;
    let backup_dir = Some(&tree.request.backup_dir[..]).filter(|path| !path.is_empty());
    let temp_dir = sync.temp_dir();
    if backup_dir.is_none() && temp_dir.is_none() && sync.link_dest.is_empty() {
        return Ok(());
    }
    let replaces_file = !plan.is_blind() && place(node, tree)?.root.is_file()?;
    let request = |path| BackupRequest {
        job: tree.job,
        root,
        destination,
        replaces_file,
        path,
        journal: resources.backup_journal.clone(),
    };
    resources.backup_dir = backup_dir.map(|path| request(path).resolve(node)).transpose()?;
    for path in &sync.link_dest {
        resources.bases.push(request(path).resolve_link_dest(node, plan.basis_option())?);
    }
    resources.temp_dir =
        temp_dir.map(|path| request(path).resolve_link_dest(node, "--temp-dir")).transpose()?;
    Ok(())
}

/// Whether a local path is a symbolic link that was created at or after `since` (seconds and nanoseconds).
fn is_link_since(path: &[u8], since: (i64, i64)) -> bool {
    let found = fs::symlink_metadata(OsStr::from_bytes(path));
    found.is_ok_and(|found| found.is_symlink() && (found.ctime(), found.ctime_nsec()) >= since)
}
