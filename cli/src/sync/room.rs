//! Makes room on a full destination. A transfer deletes, and removes its sources, only at its end. If it runs out of space
//! before that, a separate transfer frees the space, with all the usual checks.
use std::os::unix::fs::MetadataExt as _;

use dwcp_api::{PathText, SafeguardedRequest, SyncExtraFlag, SyncFlag, TransferState};

use super::follow::{Ended, Following};
use super::route::Route;
use super::{failures, many_sources};
use crate::deletion_limit;
use crate::exit::CliError;
use crate::rsync_options::{Opt, Settings, only_deleting};

/// Runs a request, and continues it after making room if that is possible. `is_local` says whether both ends are on this
/// host.
pub(super) async fn run(
    route: &Route,
    mut request: SafeguardedRequest,
    settings: &Settings,
    is_local: bool,
    following: Following<'_>,
) -> Result<Ended, CliError> {
    let context = route.context();
    let mut deletion = deletion(settings, &request);
    // A service keeps the transfer while it waits for space, and its limit cannot be lowered then.
    let when_full = deletion
        .as_ref()
        .filter(|_| matches!(route, Route::Configured(_)) && request.safeguards.max_delete.is_none());
    let mut ended = many_sources::run(route, &request, Following { when_full, ..following }).await?;
    let mut source_files = u64::MAX;
    while failures::only_lacks_space(&ended.transfer) {
        let Some(pass) = deletion.take().or_else(|| removal(&request).filter(|_| is_local)) else { break };
        let freeing = many_sources::run(route, &pass, following.silently()).await?;
        let has_freed = if pass.options.delete {
            deletion_limit::deduct(context, &mut request, &freeing.transfer);
            freeing.transfer.changes.as_ref().is_some_and(|changes| changes.deleted > 0)
        } else {
            // A report does not count the removed sources, so the next one shows whether there were any.
            let summary = freeing.report.as_ref().and_then(|report| report.summary);
            summary.is_some_and(|summary| summary.files < std::mem::replace(&mut source_files, summary.files))
                && freeing.transfer.state == TransferState::Done
        };
        if !has_freed {
            break;
        }
        let earlier = std::mem::replace(&mut ended, many_sources::run(route, &request, following).await?);
        add_items(&mut ended, earlier);
        ended.add_deletions(freeing);
    }
    if deletion.is_some() && failures::first_without_space(&ended.transfer).is_some() {
        context.note("dwcp: nothing is deleted to make room, because other entries have failed too");
    }
    Ok(ended)
}

/// The transfer that makes the deletions of a mirror early.
fn deletion(settings: &Settings, request: &SafeguardedRequest) -> Option<SafeguardedRequest> {
    let waits_for_end = settings.has(Opt::DeleteAfter) || settings.has(Opt::DelayUpdates);
    let mut pass = only_deleting(request).filter(|_| !waits_for_end && is_repeatable(request))?;
    // With this option, the directories that are in the way of files stay.
    pass.sync
        .extra_flags
        .extend((!request.sync.has(SyncFlag::IgnoreExisting)).then_some(SyncExtraFlag::MakeRoom));
    Some(pass)
}

/// The transfer that removes the sources that have arrived, if they are on the destination's disk.
fn removal(request: &SafeguardedRequest) -> Option<SafeguardedRequest> {
    let device = |path: &PathText| path.as_path().metadata().ok().map(|found| found.dev());
    // The names of one file must be in one transfer, and a named file would be missing from the next one.
    let is_useful = request.sync.has(SyncFlag::RemoveSourceFiles)
        && is_repeatable(request)
        && !request.options.hard_links
        && !request.sync.has_extra(SyncExtraFlag::DelayUpdates)
        && request.sync.paths.is_empty()
        && request
            .sources
            .iter()
            .all(|source| source.as_path().is_dir() && device(source) == device(&request.destination));
    let mut pass = is_useful.then(|| request.clone())?;
    pass.sync.flags.insert(SyncFlag::Existing);
    pass.sync.extra_flags.insert(SyncExtraFlag::MakeRoom);
    Some(pass)
}

/// A transfer that sent the first one's files again would take them for old versions, and replace their backups.
fn is_repeatable(request: &SafeguardedRequest) -> bool {
    let backs_up = request.sync.has(SyncFlag::Backup) || request.safeguards.backup_dir.is_some();
    let skips_by_time = request.options.skip_unchanged && !request.sync.has(SyncFlag::NoTimes);
    !backs_up || skips_by_time || request.options.checksum
}

/// Adds the changes of a transfer that has run out of space. If both name a path, the earlier item describes the change.
fn add_items(latest: &mut Ended, earlier: Ended) {
    latest.transfer.elapsed_seconds += earlier.transfer.elapsed_seconds;
    latest.transfer.counts.bytes_wire += earlier.transfer.counts.bytes_wire;
    if let Some((report, earlier)) = latest.report.as_mut().zip(earlier.report) {
        report.items.splice(..0, earlier.items);
    }
}
