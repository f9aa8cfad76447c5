//! Edits a backup before it becomes the store, so that it starts no transfer, watch or schedule. Its work may have ended
//! or been cancelled since, and the files at either end may no longer be the ones for which it was meant.
use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_api::{PausedWork, SafeguardedRequest, TransferState};
use dwcp_outcome::{Cause, CauseKind};

use super::database::{Database, Fault, atomically};
use super::{StoredWatch, jobs, watches};
use crate::jobs::{JobRecord, JobRequest, SCHEDULE_KEY_PREFIX, WATCH_KEY_PREFIX, summary};

/// Gives each unfinished job of the backup the state that it has in the previous store. A job that has ended thus stays
/// ended, and the others repeat no attempt number.
pub(super) fn copy_job_states(previous: &mut dyn Database, backup: &mut dyn Database) -> Result<(), Fault> {
    atomically(backup, |backup| {
        for job in jobs::unfinished(backup)? {
            // A node that has lost its state reuses IDs, and a previous store may itself be an older backup.
            let is_later_state = |known: &JobRecord| {
                known.created_ms == job.created_ms
                    && (known.finished_ms.is_some() || known.attempt >= job.attempt)
            };
            if let Some(known) = jobs::one(previous, job.id)?.filter(is_later_state) {
                jobs::update(backup, &known)?;
            }
        }
        Ok(())
    })
}

/// Pauses all watches, schedules and unfinished jobs, and ends the jobs that an operator could not resume.
pub(super) fn pause(backup: &mut dyn Database, now_ms: u64) -> Result<(), Fault> {
    atomically(backup, |backup| {
        for mut job in jobs::unfinished(backup)? {
            job.lanes = 0;
            if let Some((state, reason)) = forced_end(&job) {
                job.state = state;
                job.finished_ms = Some(now_ms);
                job.causes = vec![Cause::new(CauseKind::Cancelled, reason)];
            } else {
                job.await_confirmation(Cause::new(CauseKind::Restored, "it was restored from a backup"));
            }
            jobs::update(backup, &job)?;
        }
        backup.execute("UPDATE schedules SET is_paused = 1", &[])?;
        backup.execute("UPDATE watches SET is_paused = 1", &[]).map(drop)
    })
}

/// The transfers that [`pause`] would pause.
pub(super) fn list_transfers(backup: &mut dyn Database) -> Result<Vec<PausedWork>, Fault> {
    let describe = |job: &JobRecord| {
        let JobRequest { direction, peer, sources, destination, options, .. } = &*job.request;
        let warning = if options.tree.has(TreeOptions::DELETE) { DELETES } else { "" };
        let removal = if options.sync.flags().has(SyncFlag::RemoveSourceFiles) { MOVES } else { "" };
        PausedWork {
            id: job.id,
            summary: summary(*direction, peer, sources, destination) + warning + removal,
        }
    };
    Ok(jobs::unfinished(backup)?.iter().filter(|job| forced_end(job).is_none()).map(describe).collect())
}

/// The watches that [`pause`] would pause.
pub(super) fn list_watches(backup: &mut dyn Database) -> Result<Vec<PausedWork>, Fault> {
    let describe = |watch: &StoredWatch| {
        let SafeguardedRequest { direction, peer, sources, destination, options, .. } = &watch.request;
        let warning = if options.delete { DELETES } else { "" };
        PausedWork { id: watch.id, summary: summary(*direction, peer, sources, destination) + warning }
    };
    Ok(watches::all(backup)?.iter().map(describe).collect())
}

/// The final state of a job that cannot be resumed, and the reason.
fn forced_end(job: &JobRecord) -> Option<(TransferState, &'static str)> {
    if job.is_cancelled {
        Some((TransferState::Cancelled, "it was cancelled before the restore"))
    } else if job.request.is_stream() {
        Some((TransferState::Failed, "a stream cannot be restored from a backup; start it again"))
    } else if job.key.as_ref().is_some_and(|key| key.starts_with(WATCH_KEY_PREFIX)) {
        Some((TransferState::Cancelled, "its watch was restored, and compares everything when it is resumed"))
    } else if job.key.as_ref().is_some_and(|key| key.starts_with(SCHEDULE_KEY_PREFIX)) {
        Some((TransferState::Cancelled, "its schedule was restored from a backup, and is paused"))
    } else {
        None
    }
}

const DELETES: &str = ", with --delete";
const MOVES: &str = ", with --remove-source-files";
