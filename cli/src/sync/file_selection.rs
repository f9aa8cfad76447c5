//! Recognises the unusable destinations for which rsync exits with 3 instead of 11 (`get_local_name` in its `main.c`).
use dwcp_api::{CauseKind, CauseSide, SafeguardedRequest, SyncFlag, Transfer};
use nix::errno::Errno;

use super::follow::{self, Following};
use super::route::Route;
use crate::exit::CliError;

/// Whether rsync would have failed to enter the destination of this failed transfer, as opposed to creating it.
pub(super) async fn has_failed(
    route: &Route,
    request: &SafeguardedRequest,
    transfer: &Transfer,
) -> Result<bool, CliError> {
    let Some(cause) = transfer.cause.as_ref().filter(|cause| cause.side != Some(CauseSide::Sender)) else {
        return Ok(false);
    };
    if cause.errno == Some(Errno::ENOTDIR as u16) && transfer.counts.entries_done == 0 {
        return Ok(true);
    }
    // For a single file, rsync enters the parent. In all other cases, it creates the destination as a directory.
    let may_name_file = request.sources.len() == 1 && !request.destination.as_bytes().ends_with(b"/");
    if cause.kind != CauseKind::MissingParent || !may_name_file {
        return Ok(false);
    }
    // The receiver has refused before it saw the source, which may be remote. A shallow dry run shows its type.
    let mut probe = request.clone();
    probe.options.dry_run = true;
    probe.sync.flags.retain(|flag| *flag != SyncFlag::NoMkpath);
    probe.sync.flags.extend([SyncFlag::NoRecursive, SyncFlag::Dirs, SyncFlag::Report]);
    let ended = follow::run(route, &probe, Following::default()).await?;
    let summary = ended.report.and_then(|report| report.summary);
    Ok(summary.is_some_and(|summary| summary.directories == 0 && summary.errors == 0))
}
