//! Opens a job's receiver: checks the peer's rights, pins the destination, and applies the job's options.
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;

use dwcp_abi::wire::{ErrorCode, SyncFlag};
use dwcp_fstree::{FetchScope, Filters, Options, Receiver, Root, Side};
use dwcp_outcome::CauseKind;

use super::{Destination, ReceiveTree};
use crate::files::clock_guard::abandoned_before_by_wall_clock;
use crate::files::stalls::ThreadWatch;
use crate::jobs::backup_dir::BackupRequest;
use crate::jobs::pins::{Attempt, destination_root};
use crate::jobs::sync_job::{ReportFile, SyncJob};
use crate::jobs::watch_pin::WatchPin;
use crate::runtime_config::Refusal;
use crate::shared::SharedState;
use crate::temporary::PartialTag;

pub(super) struct Opened {
    pub(super) receiver: Receiver,
    /// The peer may read the destination.
    pub(super) may_read: bool,
    pub(super) report: Option<ReportFile>,
    /// Set if the job is a batch of a watch.
    pub(super) watch_pin: Option<WatchPin>,
    /// Set on a temporary node. It must outlive the receiver.
    pub(super) partial_tag: Option<PartialTag>,
}

pub(super) fn open(
    node: &SharedState,
    mut tree: ReceiveTree,
    watch: &ThreadWatch,
) -> Result<Opened, Refusal> {
    // A fetch gets file capabilities only if it also preserves owners. The same rule applies to set-user-ID bits.
    let wants_privileged = tree.options.owner || matches!(tree.destination, Destination::Exported(_));
    let (Destination::Exported(name) | Destination::Local(name)) = &tree.destination;
    let name = name.clone();
    let (root, may_read, privileged) = match tree.destination {
        Destination::Exported(path) => {
            let (config, peer) = (node.config(), node.peer_name(tree.job.peer));
            let (root, privileged) = config.destination(&peer, &path)?;
            (root, config.source(&peer, &path).is_ok(), privileged)
        }
        // The local operator requested this transfer.
        Destination::Local(destination) => (Root::Local { destination }, true, true),
    };
    watch.idle(|| tree.sync.exchange_lists(node.streams.state(), tree.job))?;
    let SyncJob { spec, is_enabled, watch: watch_job, report: mailbox, .. } = tree.sync;
    let invalid = |text| Refusal::new(ErrorCode::Protocol, text);
    let filters_of = |side| Filters::for_side(side, &spec, &tree.rules).map_err(invalid);
    let filters = filters_of(Side::Receiver)?;
    let filters = if tree.fetched.is_some() { filters.for_fetch(&spec) } else { filters };

    // The peer chooses the name of the merge file, and could infer that file's lines from what is deleted.
    if !may_read && filters.has_merges() && (tree.options.delete || spec.has(SyncFlag::Force)) {
        let text =
            "a write-only export does not accept --delete or --force together with dir-merge rules, -F or -C";
        return Err(Refusal::new(ErrorCode::Forbidden, text));
    }
    // A write-only peer could test whether any name matches its patterns by checking whether the limit is exceeded, and
    // the test would change nothing at the destination.
    if !may_read
        && tree.options.max_delete.is_some()
        && (!filters.is_empty() || spec.has(SyncFlag::DeleteMissing))
    {
        let text = "a write-only export does not accept --max-delete together with --include or --exclude";
        return Err(Refusal::new(ErrorCode::Forbidden, text));
    }
    let attempt = Attempt { job: tree.job, number: tree.attempt, deletes: tree.options.delete };
    let destination = destination_root(&name, &root)?;
    let mut watch_pin =
        watch_job.map(|job| WatchPin::new(node, tree.job.peer, job, destination.clone(), may_read));
    let missing_mounts = match &mut watch_pin {
        Some(pin) => pin.verify()?,
        None => attempt.verify_destination(node, &destination)?,
    };
    tree.options.assumes_privilege = spec.has(SyncFlag::Super);
    tree.options.fakes_privilege = spec.has(SyncFlag::FakeSuperReceiver);
    let wants_labels = spec.has(SyncFlag::AllXattrs);
    let refused = !privileged && tree.options.needs_privilege();
    let options = if privileged { tree.options } else { tree.options.unprivileged() };
    let tag = node.job_tag(tree.job);
    // The first pass of --delete-before writes no file, and would delete the partial files that have its tag.
    let writes_files = !(spec.has(SyncFlag::Existing) && spec.has(SyncFlag::IgnoreExisting));
    let (partial_tag, abandoned_before) = if writes_files && node.config().temporary.is_some() {
        (
            destination.canonical().ok().and_then(|path| PartialTag::claim(&path)),
            abandoned_before_by_wall_clock(),
        )
    } else {
        (None, node.clock.abandoned_before())
    };
    let name_tag = partial_tag.as_ref().map_or(tag, |claimed| claimed.tag);
    if let Some(time) = abandoned_before {
        node.first_seen.forget_before(time);
    }
    let placed_since = node.first_seen.attempt(tag, tree.attempt);
    let new_scope = || {
        tree.fetched.as_ref().map_or_else(
            || Ok(FetchScope::default()),
            |sources| FetchScope::new(sources, &spec, &tree.rules).map_err(invalid),
        )
    };
    let mut scope = new_scope()?;
    if tree.fetched.is_some() && placed_since.is_some_and(|since| is_link_since(&name, since)) {
        scope.note_destination_link();
    }
    let patches = options.baselines
        && node.first_seen.takes_patches(tag, tree.attempt)
        && node.accepts_patches(tree.job.peer);
    let options = Options { placed_since, abandoned_before, write_only: !may_read, patches, ..options };
    // Otherwise the sender may send chunks without waiting for the object to be opened.
    let postpones_objects = options.skip_unchanged || options.checksum || tree.attempt > 1;
    let started = partial_tag.as_ref().map(|_| std::time::SystemTime::now());
    let options =
        Options { postpones_objects, superseded_before: started.filter(|_| options.delete), ..options };
    let mut receiver = Receiver::open(root, name_tag, options)?;
    if options.baselines {
        receiver = receiver.searching(new_scope()?, [filters_of(Side::Sender)?, filters_of(Side::Receiver)?]);
    }
    if let Some(pin) = &watch_pin {
        pin.confirm()?;
        receiver.keep_destination();
    }
    let (job, replaces_file, files) = (tree.job, receiver.replaces_file(), attempt.files(node));
    let request = |path| BackupRequest {
        job,
        destination: &destination,
        replaces_file,
        path,
        journal: files.journal(),
    };
    let has_backup_dir = !tree.backup_dir.is_empty();
    if has_backup_dir {
        receiver = receiver.backing_up(request(&tree.backup_dir).resolve(node)?)?;
    }
    if spec.has(SyncFlag::Backup) {
        receiver = receiver.with_backup_suffix(&spec, has_backup_dir, &files.journal())?;
    }
    let resolve = |option: &str, path| request(path).resolve_link_dest(node, option);
    let link_dest =
        spec.link_dest.iter().map(|path| resolve(spec.basis_option(), path)).collect::<Result<_, _>>()?;
    if let Some(path) = spec.temp_dir() {
        receiver = receiver.with_temp_dir(resolve("--temp-dir", path)?)?;
    }
    // An older sender would stop reading the report at the first record that it does not know.
    if mailbox.is_none() || node.reads_detailed_reports(job.peer) {
        receiver.report_details(tree.attempt);
    }
    if mailbox.is_some() && !node.reads_causes(job.peer) {
        receiver.report_failures_as_text();
    }
    let report = spec.has_report().then(|| ReportFile::open(node.streams.state(), job, &files, mailbox));
    let (report, report_file) = report.transpose()?.unzip();
    if is_enabled {
        receiver = receiver.with_sync(spec, link_dest, report_file)?;
    } else {
        receiver.note_resent_files();
    }
    receiver = receiver.avoiding(missing_mounts);
    if node.config().temporary.is_some() {
        receiver.free_space_if_full();
    }
    if refused {
        receiver.note(CauseKind::ExportUnprivileged, UNPRIVILEGED);
    }
    if privileged && wants_labels {
        receiver.allow_security_labels();
    }
    if privileged && wants_privileged {
        receiver.allow_privileged_attributes();
    }
    if options.delete {
        receiver.count_changes(node.first_seen.changes_path(tag));
    }
    let receiver = receiver.with_scope(scope).with_filters(filters).spilling_to(node.streams.state());
    Ok(Opened { receiver, may_read, report, watch_pin, partial_tag })
}

/// Whether a local path is a symbolic link that was created at or after `since` (seconds and nanoseconds).
fn is_link_since(path: &[u8], since: (i64, i64)) -> bool {
    let found = fs::symlink_metadata(OsStr::from_bytes(path));
    found.is_ok_and(|found| found.is_symlink() && (found.ctime(), found.ctime_nsec()) >= since)
}

const UNPRIVILEGED: &str = "owners, set-user-ID bits and devices are not preserved: the export is not `privileged` (see \
    `exports` at the receiver)";
