//! `--remove-source-files` with `--delete-before`, under the name `rsync`. One transfer cannot do both, because its retry
//! would delete the files that it has moved. The first transfer therefore only deletes, and the second only moves.
use dwcp_api::{CauseKind, SafeguardedRequest, SyncExtraFlag, SyncFlag, Transfer, TransferState};

use super::failures::Failure;
use crate::multicall;
use crate::rsync_options::{Opt, Settings};

pub(super) fn is_requested(settings: &Settings) -> bool {
    let switches = [Opt::RemoveSourceFiles, Opt::Delete, Opt::DeleteBefore];
    multicall::is_rsync() && switches.into_iter().all(|switch| settings.has(switch))
}

/// Turns a mirror into a move after its `deletion` has ended. If that has failed, the user will repeat the command, so
/// the request stays a mirror, which reports the same failures.
pub(super) fn prepare(request: &mut SafeguardedRequest, deletion: &Transfer) -> Result<(), Failure> {
    if deletion.state != TransferState::Done {
        return Err(Failure::general(
            CauseKind::NothingDeleted.into(),
            "no source file is removed, because the deletion has failed".to_owned(),
        ));
    }
    request.options.delete = false;
    request.sync.flags.remove(&SyncFlag::DeleteExcluded);
    request.sync.extra_flags.remove(&SyncExtraFlag::IgnoreErrors);
    // `--delete` lets a file replace a directory, but a move could not count those entries against a limit.
    if request.safeguards.max_delete.take().is_none() {
        request.sync.extra_flags.insert(SyncExtraFlag::Force);
    }
    request.sync.flags.insert(SyncFlag::RemoveSourceFiles);
    Ok(())
}
