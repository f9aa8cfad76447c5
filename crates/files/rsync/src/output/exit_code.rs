//! Chooses the exit code from the result of a transfer.
use dwcp_api::{CauseKind, TransferState};
use dwcp_terminal::exit::Code;

use super::Ended;
use super::failures::Failure;
use crate::mode;

/// rsync's exit code for the outcome.
pub(super) fn of(ended: &Ended) -> Code {
    let summary = ended.report.as_ref().and_then(|report| report.summary);
    let causes = || ended.transfer.failure_causes.iter().chain(&ended.transfer.cause);
    let has = |kind| causes().any(|cause| cause.kind == kind);
    match (ended.transfer.state, summary) {
        (TransferState::Done, _) => Code::Ok,
        // A move that deletes first counts the limit as an error, so that its sender keeps the sources.
        (_, Some(summary))
            if summary.errors == 1 && !summary.over_max_delete && has(CauseKind::MaxDelete) =>
        {
            Code::MaxDelete
        }
        _ if mode::is_rsync() && is_disk_failure(ended) => Code::FileIo,
        (TransferState::Partial | TransferState::Failed, Some(summary)) => {
            // The removal of source files can fail after the summary is written.
            let explained = summary.vanished + u64::from(summary.over_max_delete);
            if summary.errors > 0 || ended.transfer.counts.failures > explained || explained == 0 {
                Code::SyncPartial
            } else if summary.vanished > 0 {
                Code::Vanished
            } else {
                Code::MaxDelete
            }
        }
        (TransferState::Partial, None) => Code::SyncPartial,
        _ => Code::General,
    }
}

/// Whether rsync would have stopped with an error in file I/O: the disk is full, or the destination cannot be used.
fn is_disk_failure(ended: &Ended) -> bool {
    let transfer = &ended.transfer;
    let has_summary = ended.report.as_ref().is_some_and(|report| report.summary.is_some());
    Failure::all_of(transfer).iter().any(Failure::is_lack_of_space)
        || transfer.state == TransferState::Failed && !has_summary
}
