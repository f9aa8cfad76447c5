//! The command's part in comparing a run with the earlier ones ([`dwcp_sys::roots::memory`]). The nodes check their own
//! mounts and disks. Only the command knows the route, and it stands in for the near node if rsync takes over.
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use dwcp_api::{Cause, CauseKind, Direction, PathText, SafeguardedRequest, SyncFlag, TransferState};
use dwcp_fstree::{Filters, LongList, Selection, Side, SyncSpec};
use dwcp_rsync::{Ended, HandedOver, JobPlan, RemoteDirectory, RoutePlan};
use dwcp_sys::roots::memory::{Memory, Reach, Refused, RouteUse, Run};
use dwcp_sys::roots::{JobRoot, Role};

use super::follow::{Following, many_sources};
use super::route::{Route, absolute};
use crate::exit::CliError;

/// Fails if a job that deletes or moves would take another route than before. Returns the route to record.
pub(super) fn check_route(job: &JobPlan) -> Result<Option<RouteUse>, CliError> {
    let route = if matches!(job.route, RoutePlan::Peer(_)) { "peer" } else { "ssh" };
    if !job.removes_sources && !job.resolved.options.delete {
        return Ok(None);
    }
    let used = job.routed_directory.clone().map(|remote| route_use(remote, route));
    used.iter().try_for_each(|used| Memory::of_user().check_route(used)).map_err(refused)?;
    Ok(used)
}

pub(super) fn record_route(used: Option<&RouteUse>) {
    // A command must work with a read-only home.
    drop(used.map(|used| Memory::of_user().record_route(used)));
}

fn route_use(RemoteDirectory { host, directory }: RemoteDirectory, route: &'static str) -> RouteUse {
    RouteUse { host, directory, route }
}

/// Identifies the local destination of a pull to the far end, without revealing it.
pub(super) fn counterpart(destination: &PathText) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&std::fs::read("/etc/machine-id").unwrap_or_default());
    hasher.update(destination.as_path().components().as_path().as_os_str().as_bytes());
    hasher.finalize().to_hex()[..32].to_owned()
}

/// Lets backup disks take turns. If the receiver has refused an unknown disk, this makes a dry run, after which the
/// receiver accepts the disk if nothing on it would be lost. Returns whether the request is worth another run.
pub(super) async fn accepts_unknown_disk(
    route: &Route,
    request: &SafeguardedRequest,
    ended: &Ended,
) -> Result<bool, CliError> {
    if !causes(ended).any(|cause| cause.kind == CauseKind::UnknownDisk) {
        return Ok(false);
    }
    let mut dry_run = request.clone();
    dry_run.options.dry_run = true;
    let tried = many_sources::run(route, &dry_run, Following::default()).await?;
    Ok(tried.transfer.state == TransferState::Done)
}

/// Lets `dwcp confirm` on this host accept what the far end of an ssh login has refused.
pub(super) fn relay_refusals(route: &Route, request: &SafeguardedRequest, ended: &Ended) {
    if !matches!(route, Route::Temporary(_)) {
        return;
    }
    let Ended { transfer, .. } = ended;
    let messages = transfer.error.iter().chain(transfer.failures.iter().map(|failure| &failure.error));
    let memory = std::cell::LazyCell::new(Memory::of_user);
    // Without a writable home, the command in the message still works at the far end.
    messages.for_each(|message| drop(memory.relay_refusal(&request.peer, message)));
}

fn causes(ended: &Ended) -> impl Iterator<Item = &Cause> {
    ended.transfer.cause.iter().chain(&ended.transfer.failure_causes)
}

/// Checks and records the local end of a command that the installed rsync is about to run.
pub(crate) fn check_before_rsync(command: HandedOver) -> Result<(), CliError> {
    let HandedOver { direction, paths, resolved, routed_directory } = command;
    let (deletes, moves) = (resolved.options.delete, resolved.sync.has(SyncFlag::RemoveSourceFiles));
    let is_dry_run = resolved.options.dry_run;
    let memory = Memory::of_user();
    let used = if deletes || moves { routed_directory.map(|remote| route_use(remote, "ssh")) } else { None };
    used.iter().try_for_each(|used| memory.check_route(used)).map_err(refused)?;

    let role = if direction == Direction::Send { Role::Source } else { Role::Destination };
    let root = |path: &Vec<u8>| absolute(path).map(|path| JobRoot::local(path.as_bytes(), role));
    let roots = paths.local.iter().map(root).collect::<Result<Vec<_>, _>>()?;
    let mut spec = SyncSpec::default();
    spec.lists = dwcp_api::watcher::rules(&resolved.sync, &resolved.options)
        .map_err(|error| CliError::usage(error.to_string()))?;
    let filters = Filters::for_side(Side::Sender, &spec, &[]).map_err(CliError::usage)?;
    let long_list = resolved.sync.long_list.as_ref().map(open_long_list).transpose()?;
    let reach = |index: usize, point: &Path| {
        let (is_listed, is_selected) = if let Some(list) = &long_list {
            let selection = Selection::of_long_list(list, index as u16);
            let point = point.as_os_str().as_bytes();
            (selection.leads_to_listed(point), selection.covers(point))
        } else {
            let listed = resolved.sync.paths.get(index).map_or(&[][..], Vec::as_slice);
            let listed =
                || listed.iter().map(|path| path.as_path().strip_prefix(".").unwrap_or(path.as_path()));
            let is_listed = listed().any(|path| path.starts_with(point));
            (
                is_listed,
                listed().next().is_none() || is_listed || listed().any(|path| point.starts_with(path)),
            )
        };
        let name = if role == Role::Source {
            roots[index].sent_path(point)
        } else {
            point.as_os_str().as_bytes().to_vec()
        };
        if !is_selected || filters.exclude_directory(&name) {
            Reach::Outside
        } else if is_listed {
            Reach::Named
        } else if resolved.options.one_file_system {
            Reach::Boundary
        } else {
            Reach::Inside
        }
    };
    let run = Run { roots: &roots, counterpart: &paths.remote, deletes, moves, is_dry_run, ..Run::default() };
    memory.check(&run, reach).map_err(refused)?;
    if !is_dry_run {
        record_route(used.as_ref());
    }
    Ok(())
}

fn open_long_list(list: &dwcp_api::LongList) -> Result<Arc<LongList>, CliError> {
    let id = list.id().map_err(CliError::usage)?;
    let file = list.file.as_ref().map_or(Err(io::ErrorKind::NotFound.into()), |file| file.try_clone());
    let opened = file.and_then(|file| LongList::open(file, id)).map(Arc::new);
    opened.map_err(|error| CliError::general(format!("--files-from: cannot read the sorted list: {error}")))
}

fn refused(refused: Refused) -> CliError {
    let cause = Cause::from(&dwcp_outcome::Cause::new(CauseKind::Unconfirmed, refused.to_string()));
    CliError::general(refused.to_string()).with_cause(Some(&cause))
}
