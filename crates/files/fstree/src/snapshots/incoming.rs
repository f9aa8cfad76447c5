//! One attempt's new snapshot: turns the job into an ordinary one with `--link-dest`, and publishes and prunes at its end.
use std::os::fd::OwnedFd;
use std::time::Duration;

use dwcp_abi::wire::{ErrorCode, FLAGS_AGAINST_SNAPSHOTS, SyncFlag, TreeOptions};
use dwcp_outcome::{Cause, CauseKind, Side};
use jiff::Timestamp;
use nix::errno::Errno;

use super::series::{Contents, INCOMING, LockedSeries, has_foreign_latest};
use super::thinning::expired;
use super::{Record, SnapshotName};
use crate::destination::dir_cache::Directories;
use crate::destination::target::{Destination, Root};
use crate::error::{Failure, refusal};
use crate::metadata::fake_super::STATUS_NAME;
use crate::metadata::mode;
use crate::paths::beneath::{self, Links, open_directory};
use crate::paths::export::Cursor;
use crate::paths::snapshot_records::has_snapshot_records;
use crate::plan::{Capabilities, Request, Rights};
use crate::receive::receiver::Totals;
use crate::sync_spec::Terms;

/// What the receiving node contributes to a snapshot.
#[derive(Debug, Clone, Copy)]
pub struct Circumstances<'a> {
    /// The name of the sending node, or nothing if that is a temporary one.
    pub peer: &'a [u8],
    /// The rights of the job's owner.
    pub rights: Rights,
    /// The rights of this process.
    pub capabilities: Capabilities,
    /// Set in an append-only export: no snapshot is removed before it has this age.
    pub hold: Option<Duration>,
    /// The receiver's clock.
    pub now: Timestamp,
}

/// A snapshot that a receiver is about to fill. Dropping it leaves the incoming directory for the next attempt.
#[derive(Debug)]
pub struct IncomingSnapshot {
    root: Root,
    /// `None` in a dry run.
    series: Option<LockedSeries>,
    /// The earlier snapshots, oldest first.
    earlier: Vec<Record>,
    record: Record,
    hold: Option<Duration>,
}

impl IncomingSnapshot {
    /// Locks the series at `root`, and creates it if necessary. It changes `request` into that of the receiver which
    /// fills [`Self::destination`] from [`Self::bases`]. Returns `None`, and changes nothing, without `--retain`.
    ///
    /// # Errors
    /// The options or the rights do not allow a snapshot, another job has the lock, or the storage fails.
    pub fn begin(root: &Root, request: &mut Request, here: Circumstances<'_>) -> Result<Option<Self>, Cause> {
        let Some(Terms { retention, utc_offset_s, group }) = request.sync.snapshot else { return Ok(None) };
        check_options(request, here.rights)?;
        if here.hold.is_some() {
            check_outside_of_series(root)?;
        }
        let failure = |errno| refusal(errno, "add a snapshot to it", root.destination());
        let directory = open_series(root, request)?;
        let mut contents =
            directory.as_ref().map(Contents::read).transpose().map_err(failure)?.unwrap_or_default();
        check_directory(root, directory.as_ref(), &contents, here)?;
        let fakes_owners =
            directory.as_ref().is_some_and(|directory| must_fake_owners(directory, request, here));
        let mut series = None;
        if let Some(directory) = directory.filter(|_| !request.tree.has(TreeOptions::DRY_RUN)) {
            let locked = LockedSeries::lock(directory).map_err(|errno| match errno {
                Errno::EWOULDBLOCK => Cause::new(CauseKind::Postponed, BUSY).with_path(root.destination()),
                errno => failure(errno),
            })?;
            contents = locked.contents().map_err(failure)?;
            series = Some(locked);
        }
        let name = SnapshotName { time: free_time(&contents, here.now)?, is_partial: false };
        let peer = u32::from_le_bytes(std::array::from_fn(|at| blake3::hash(here.peer).as_bytes()[at]));
        let record =
            Record { serial: contents.next_serial(), name, utc_offset_s, retention, group: group ^ peer };
        let is_resumed = series.is_some() && contents.names.contains(INCOMING.as_bytes());
        let root = root.with_destination(root.destination().to_vec()).map_err(failure)?;
        let snapshot = Self { root, series, earlier: contents.records, record, hold: here.hold };
        snapshot.adapt(request, is_resumed, fakes_owners);
        Ok(Some(snapshot))
    }

    fn adapt(&self, request: &mut Request, is_resumed: bool, fakes_owners: bool) {
        let sync = &mut request.sync;
        sync.link_dest = self.basis_names().map(String::into_bytes).collect();
        sync.flags = sync.flags.without(SyncFlag::NoMkpath);
        if fakes_owners {
            sync.flags = sync.flags.with(SyncFlag::FakeSuperReceiver);
            sync.keeps_real_symlinks = true;
        }
        // An interrupted job has left entries that the sources may no longer have, or that other rules selected.
        if is_resumed {
            request.tree = request.tree.with(TreeOptions::DELETE, true);
            sync.flags = sync.flags.with(SyncFlag::DeleteExcluded).with(SyncFlag::IgnoreErrors);
            sync.deletes_everywhere = true;
        }
    }

    /// The directory that the receiver fills.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn destination(&self) -> Result<Root, Cause> {
        // A dry run compares with the bases alone, so it gets a directory that does not exist.
        self.below(&if self.series.is_some() { INCOMING.to_owned() } else { self.record.name.to_string() })
    }

    /// The snapshots with which the new one shares its unchanged files.
    ///
    /// # Errors
    /// The process has too many open files.
    pub fn bases(&self) -> Result<Vec<Root>, Cause> {
        self.basis_names().map(|name| self.below(&name)).collect()
    }

    /// The newest snapshot and, if that is partial, the newest complete one.
    fn basis_names(&self) -> impl Iterator<Item = String> {
        let partial = self.earlier.last().filter(|record| record.name.is_partial);
        let complete = self.earlier.iter().rfind(|record| !record.name.is_partial);
        partial.into_iter().chain(complete).map(|record| record.name.to_string())
    }

    fn below(&self, name: &str) -> Result<Root, Cause> {
        let series = self.root.destination();
        let path = if series.is_empty() {
            format!("{name}/").into()
        } else {
            [series, b"/", name.as_bytes(), b"/"].concat()
        };
        self.root.with_destination(path).map_err(|errno| refusal(errno, "open it", series))
    }

    /// Gives the snapshot its name and prunes the series, after the receiver has ended with these totals. It adds a note
    /// that names the snapshot, and a failure if the pruning fails.
    ///
    /// # Errors
    /// The snapshot cannot get its name. Nothing is pruned then.
    pub fn publish(self, totals: &mut Totals) -> Result<(), Cause> {
        let Self { root, series, earlier: mut records, mut record, hold } = self;
        record.name.is_partial = totals.errors > 0;
        // An empty snapshot would displace a partial one that has data.
        if record.name.is_partial && totals.entries + totals.objects + totals.skipped == 0 {
            return Ok(());
        }
        records.push(record);
        let mut removed = Vec::from_iter(expired(&records, hold, record.name.time).iter().map(|it| it.name));
        if let Some(series) = &series {
            series
                .add(&record)
                .map_err(|errno| refusal(errno, "name the new snapshot", root.destination()))?;
            if let Err((errno, action)) = prune(series, record.name, &mut removed) {
                totals.failed_at_end += 1;
                totals.failures.push(Failure::new(refusal(errno, action, root.destination()), b"", None));
            }
        }
        let others = records.iter().filter(|other| other.group != record.group).count();
        let mut text = describe(&record, records.len() - others - removed.len(), &removed, series.is_none());
        if others > 0 {
            text += &format!("; {others} of other jobs or sources stay, and only their own runs remove them");
        }
        let note = Cause::new(CauseKind::Snapshot, text).with_path(record.name.to_string().as_bytes());
        totals.changes.notes.push(note.at(Side::Receiver));
        Ok(())
    }
}

/// Removes the `expired` snapshots, and leaves those in the list that have lost their names. An error has its action.
fn prune(
    series: &LockedSeries,
    published: SnapshotName,
    expired: &mut Vec<SnapshotName>,
) -> Result<(), (Errno, &'static str)> {
    let candidates = std::mem::take(expired);
    if !published.is_partial {
        match series.move_latest(published) {
            // The file system has no symbolic links, and a restore needs none.
            Ok(()) | Err(Errno::EPERM | Errno::EOPNOTSUPP | Errno::ENOSYS) => {}
            // The link may still lead to an expired snapshot, which must then stay.
            Err(errno) => return Err((errno, "move the link `latest` in it")),
        }
    }
    let mut result = Ok(());
    for name in candidates {
        match series.retire(name) {
            Ok(is_retired) => expired.extend(is_retired.then_some(name)),
            Err(errno) => result = Err(errno),
        }
    }
    series.sweep().and(result).map_err(|errno| (errno, "remove an expired snapshot from it"))
}

fn describe(record: &Record, kept: usize, removed: &[SnapshotName], is_dry_run: bool) -> String {
    let kind = if record.name.is_partial { "partial" } else { "complete" };
    let (is, remain, were) = if is_dry_run {
        ("would be", "would be kept", "would be removed")
    } else {
        ("is", "kept", "removed")
    };
    let mut text = format!("the snapshot {is} {kind}; {kept} {remain}, {} {were}", removed.len());
    for (index, name) in removed.iter().take(NAMES_LISTED).enumerate() {
        text += &format!("{} {name}", if index == 0 { ":" } else { "," });
    }
    if removed.len() > NAMES_LISTED {
        text += ", …";
    }
    text
}

/// The command has checked all this, but a peer is not trusted to.
fn check_options(request: &Request, rights: Rights) -> Result<(), Cause> {
    if !rights.may_read() {
        return Err(Cause::new(ErrorCode::Forbidden, WRITE_ONLY));
    }
    let sync = &request.sync;
    let names_other_directory =
        !request.backup_dir.is_empty() || !sync.link_dest.is_empty() || sync.temp_dir().is_some();
    if names_other_directory
        || FLAGS_AGAINST_SNAPSHOTS.iter().any(|(flag, _)| sync.has(*flag))
        || request.tree.has(TreeOptions::DELETE)
        || request.tree.has(TreeOptions::WRITE_DEVICES)
        || request.tree.has(TreeOptions::ONLY_FREES)
    {
        return Err(Cause::new(ErrorCode::Protocol, "the job has an option that a snapshot cannot have"));
    }
    Ok(())
}

/// A series inside a snapshot would alter that snapshot.
fn check_outside_of_series(root: &Root) -> Result<(), Cause> {
    let failure = |errno| refusal(errno, "add a snapshot to it", root.destination());
    let mut cursor = Cursor::new(root.export()).map_err(failure)?;
    for component in beneath::components(root.destination(), Links::Refuse).unwrap_or_default() {
        if has_snapshot_records(cursor.directory()) {
            return Err(Cause::new(ErrorCode::Forbidden, NESTED).with_path(root.destination()));
        }
        match cursor.enter(component) {
            Err(Errno::ENOENT) => break,
            entered => entered.map_err(failure)?,
        }
    }
    Ok(())
}

fn check_directory(
    root: &Root,
    directory: Option<&OwnedFd>,
    contents: &Contents,
    here: Circumstances<'_>,
) -> Result<(), Cause> {
    let refuse = |text| Err(Cause::new(ErrorCode::Forbidden, text).with_path(root.destination()));
    if directory.is_some_and(has_foreign_latest) {
        return refuse(
            "its entry `latest` is not a symbolic link; move that away, or choose another directory",
        );
    }
    // A new series above an existing one would lock that one's sender out.
    if here.hold.is_some() && !contents.is_series() && contents.names.iter().any(|name| name != b"lost+found")
    {
        return refuse("in an append-only export, snapshots need a directory of their own; choose a new one");
    }
    Ok(())
}

/// Opens the directory of the series, and creates it durably. A dry run gets `None` if it is missing.
fn open_series(root: &Root, request: &Request) -> Result<Option<OwnedFd>, Cause> {
    let failure = |errno| refusal(errno, "add a snapshot to it", root.destination());
    let is_dry_run = request.tree.has(TreeOptions::DRY_RUN);
    let mut directories = Directories::new(1);
    directories.volumes.is_dry_run = is_dry_run;
    let path = if root.destination().is_empty() { Vec::new() } else { [root.destination(), b"/"].concat() };
    let mut destination = Destination::find(root.with_destination(path).map_err(failure)?, &mut directories)?;
    if request.sync.has(SyncFlag::NoMkpath) {
        destination.check_parent()?;
    }
    if !is_dry_run {
        destination.inside(&mut directories, mode(0o777))?;
        directories.volumes.flush().map_err(failure)?;
    }
    let reopened = destination.opened().map(|opened| open_directory(&**opened, b".", Links::Refuse));
    reopened.transpose().map_err(failure)
}

/// Whether the owners would be lost unless they were kept in attributes. If the file system has no attributes either,
/// the receiver reports the loss as for any job.
fn must_fake_owners(directory: &OwnedFd, request: &Request, here: Circumstances<'_>) -> bool {
    let may_set_owners = here.capabilities.changes_owners
        && !matches!(here.rights, Rights::Export { is_privileged: false, .. });
    request.tree.has(TreeOptions::OWNER)
        && !may_set_owners
        && !request.sync.flags.has_any(&[SyncFlag::Super, SyncFlag::FakeSuperReceiver])
        && dwcp_sys::xattr::value(directory, STATUS_NAME, &mut [0; 256]) != Err(Errno::EOPNOTSUPP)
}

/// The first second from `now` on that no snapshot has. It waits for that second, because a sender could otherwise push
/// the names into the future, and so expire earlier periods.
fn free_time(contents: &Contents, now: Timestamp) -> Result<Timestamp, Cause> {
    let candidates =
        (0..=WAIT_S_MAX).filter_map(|wait_s| Timestamp::from_second(now.as_second() + wait_s).ok());
    let time = candidates.into_iter().find(|time| contents.is_free(*time));
    let time =
        time.ok_or_else(|| Cause::new(CauseKind::Postponed, "snapshots with the present time exist"))?;
    std::thread::sleep(time.duration_since(now).try_into().unwrap_or_default());
    Ok(time)
}

const WAIT_S_MAX: i64 = 2;
const NAMES_LISTED: usize = 20;
const BUSY: &str = "another transfer is adding a snapshot to it";
const NESTED: &str = "it lies in a directory that has snapshots, which an append-only export does not allow; choose a \
    directory beside that one";
const WRITE_ONLY: &str = "a write-only export does not accept --retain, because a snapshot shares the files of earlier \
    ones; make the export append-only with `dwcp exports add NAME DIRECTORY --append-only 30d` there";
