//! Interprets the dataplane's events about an attempt.
use dwcp_abi::ipc::{JobFinished, JobState, Outcome};
use dwcp_api::TransferState;
use dwcp_outcome::{Cause, list, released};

/// The state of a job whose attempt is in progress.
#[must_use]
pub fn running_state(state: JobState) -> TransferState {
    match state {
        JobState::Connecting => TransferState::Connecting,
        JobState::Running => TransferState::Running,
        JobState::Finishing => TransferState::Finishing,
    }
}

/// The state in which an attempt ends its job. `None` if another attempt could complete the job.
#[must_use]
pub fn final_state(finished: &JobFinished<'_>) -> Option<TransferState> {
    match finished.outcome {
        Outcome::Done => Some(TransferState::Done),
        Outcome::Partial if finished.counts.entries_done > 0 => Some(TransferState::Partial),
        Outcome::Partial | Outcome::Failed => Some(TransferState::Failed),
        Outcome::Cancelled => Some(TransferState::Cancelled),
        Outcome::Interrupted | Outcome::Postponed | Outcome::NoSpace => None,
    }
}

/// Decodes the causes of an attempt that has ended with this outcome.
#[must_use]
pub fn causes(outcome: Outcome, encoded: &[u8]) -> Vec<Cause> {
    if outcome == Outcome::Done { Vec::new() } else { list::decode(encoded, released::Origin::Failures) }
}
